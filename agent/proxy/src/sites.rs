//! Finds the route for a host name and a path.

use std::{borrow::Cow, collections::BTreeMap};

use percent_encoding::percent_decode_str;

use crate::table::{PathRoute, Table};

#[derive(Debug, Default)]
pub(crate) struct Sites(BTreeMap<String, Vec<Route>>);

#[derive(Debug)]
struct Route {
    prefix: Vec<Vec<u8>>,
    route: PathRoute,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum NoRoute {
    UnknownHost,
    UnknownPath,
    /// Servers resolve `..` in different ways, so the path might leave its route's prefix.
    AmbiguousPath,
}

impl Sites {
    pub(crate) fn new(table: &Table) -> Self {
        let mut sites = BTreeMap::new();
        for (host, routes) in &table.sites {
            let prepare = |route: &PathRoute| Route {
                prefix: segments(&decode(&route.path)).map(<[u8]>::to_vec).collect(),
                route: route.clone(),
            };
            sites.insert(host.clone(), routes.iter().map(prepare).collect());
        }
        Self(sites)
    }

    /// `host` has no port. If a path has a route for each scheme, `is_https` chooses between them.
    pub(crate) fn find(&self, host: &str, path: &str, is_https: bool) -> Result<&PathRoute, NoRoute> {
        let host = host.strip_suffix('.').unwrap_or(host);
        let routes = self.0.get(host).or_else(|| self.0.get(&host.to_ascii_lowercase())).ok_or(NoRoute::UnknownHost)?;
        let has_prefixes = routes.iter().any(|route| !route.prefix.is_empty());
        let path = if has_prefixes { decode(path) } else { Cow::default() };
        // Java's servers ignore what follows a semicolon.
        if segments(&path).any(|segment| segment == b".." || segment.starts_with(b"..;")) {
            return Err(NoRoute::AmbiguousPath);
        }
        let matching = routes.iter().filter(|route| segments(&path).take(route.prefix.len()).eq(&route.prefix));
        let longest = matching.max_by_key(|route| (route.prefix.len(), route.route.https == is_https));
        longest.map(|route| &route.route).ok_or(NoRoute::UnknownPath)
    }
}

fn decode(path: &str) -> Cow<'_, [u8]> {
    percent_decode_str(path).into()
}

/// The segments as the most lenient server sees them.
fn segments(path: &[u8]) -> impl Iterator<Item = &[u8]> {
    path.split(|byte| matches!(byte, b'/' | b'\\')).filter(|segment| !matches!(segment, [] | [b'.']))
}
