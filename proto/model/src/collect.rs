//! Collects iterators into B-trees by insertion, to shorten the build.
//!
//! `collect()` into a `BTreeMap` compiles a stable sort and a bulk builder for every iterator type, and into a
//! `BTreeSet` for every item type. Insertion shares its code with all other uses of the same map or set. `collect()`
//! runs faster on thousands of sorted items, so hot paths keep it.

use std::collections::{BTreeMap, BTreeSet};

/// Replacements for [`Iterator::collect`]. As there, the last of several equal keys or items wins.
pub trait CollectBTree: Iterator + Sized {
    fn collect_map<K: Ord, V>(self) -> BTreeMap<K, V>
    where
        Self: Iterator<Item = (K, V)>,
    {
        // A loop compiles to less code for each iterator type than `collect()` into a `Vec`.
        let mut entries = Vec::new();
        for entry in self {
            entries.push(entry);
        }
        map_from_entries(entries)
    }

    fn collect_set(self) -> BTreeSet<Self::Item>
    where
        Self::Item: Ord,
    {
        let mut set = BTreeSet::new();
        for item in self {
            set.replace(item);
        }
        set
    }

    /// Stops at the first error.
    fn try_collect_map<K: Ord, V, E>(self) -> Result<BTreeMap<K, V>, E>
    where
        Self: Iterator<Item = Result<(K, V), E>>,
    {
        let mut entries = Vec::new();
        for entry in self {
            entries.push(entry?);
        }
        Ok(map_from_entries(entries))
    }

    /// Stops at the first error.
    fn try_collect_set<T: Ord, E>(self) -> Result<BTreeSet<T>, E>
    where
        Self: Iterator<Item = Result<T, E>>,
    {
        let mut set = BTreeSet::new();
        for item in self {
            set.replace(item?);
        }
        Ok(set)
    }
}

impl<I: Iterator> CollectBTree for I {}

/// Inserts from the end, because a map keeps its first key, and equal keys can differ, as the paths `/a` and `/a/` do.
fn map_from_entries<K: Ord, V>(mut entries: Vec<(K, V)>) -> BTreeMap<K, V> {
    let mut map = BTreeMap::new();
    while let Some((key, value)) = entries.pop() {
        map.entry(key).or_insert(value);
    }
    map
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    #[test]
    fn the_last_duplicate_wins_as_with_collect() {
        let entries = [(2, 'a'), (1, 'b'), (2, 'c')];
        let map = BTreeMap::from(entries);
        assert_eq!(map[&2], 'c');
        assert_eq!(entries.into_iter().collect_map(), map);
        assert_eq!(entries.into_iter().map(Ok::<_, ()>).try_collect_map(), Ok(map));

        let items = [2, 1, 2];
        assert_eq!(items.into_iter().collect_set(), BTreeSet::from(items));
        assert_eq!(items.into_iter().map(Ok::<_, ()>).try_collect_set(), Ok(BTreeSet::from(items)));
    }

    #[test]
    fn the_last_spelling_of_equal_paths_is_kept() {
        let paths = || ["/a", "/a/"].into_iter().map(Path::new);
        let entries = || paths().map(|path| (path, ()));
        for map in [entries().collect(), entries().collect_map(), entries().map(Ok::<_, ()>).try_collect_map().unwrap()]
        {
            assert_eq!(format!("{map:?}"), r#"{"/a/": ()}"#);
        }
        for set in [paths().collect(), paths().collect_set(), paths().map(Ok::<_, ()>).try_collect_set().unwrap()] {
            assert_eq!(format!("{set:?}"), r#"{"/a/"}"#);
        }
    }

    #[test]
    fn collecting_stops_at_the_first_error() {
        let results = [Ok((1, 'a')), Err("first"), Err("second")];
        let mut rest = results.into_iter();
        assert_eq!((rest.by_ref().try_collect_map(), rest.len()), (Err("first"), 1));
        let mut rest = results.into_iter();
        assert_eq!((rest.by_ref().try_collect_set(), rest.len()), (Err("first"), 1));
    }
}
