//! No modules import each other in a cycle. A module and its descendants are one unit, so they may.
//! Neither do the top-level directories of a crate, whichever of their modules have the imports.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
};

use syn::{Item, ItemMod, ItemUse, visit::Visit};

use crate::{
    package::Package,
    source::{ItemPath, is_for_tests, list_imports, parse, visit_modules},
};

/// What one module names, without its tests.
#[derive(Default)]
struct Module {
    paths: Vec<ItemPath>,
    /// The names that `use` brings into scope, which other modules may import from here.
    imports: BTreeMap<String, ItemPath>,
}

impl Visit<'_> for Module {
    fn visit_item_use(&mut self, item: &ItemUse) {
        if !is_for_tests(&item.attrs) {
            for (name, path) in list_imports(Vec::new(), &item.tree) {
                if let Some(name) = name {
                    self.imports.insert(name, path.clone());
                }
                self.paths.push(path);
            }
        }
    }

    fn visit_path(&mut self, path: &syn::Path) {
        // A single name may be a variable.
        if path.segments.len() > 1 {
            self.paths.push(path.segments.iter().map(|segment| segment.ident.to_string()).collect());
        }
        syn::visit::visit_path(self, path);
    }

    /// `pub(in path)` imports nothing.
    fn visit_visibility(&mut self, _: &syn::Visibility) {}

    /// Each child is a module of its own.
    fn visit_item_mod(&mut self, _: &ItemMod) {}
}

#[derive(Default)]
struct Crate {
    modules: BTreeMap<ItemPath, Module>,
}

impl Crate {
    /// Adds the root module and its descendants, whose files are in `directory`.
    fn add(&mut self, items: &[Item], directory: &Path) {
        visit_modules(Vec::new(), items, directory, &mut |path, items| {
            let mut module = Module::default();
            items.iter().for_each(|item| module.visit_item(item));
            self.modules.insert(path, module);
        });
    }

    /// The module that defines what `path` names in the module `from`, or `None` if another crate does.
    fn resolve(&self, from: &[String], path: &[String]) -> Option<ItemPath> {
        let mut module = from.to_vec();
        for (index, name) in path.iter().enumerate() {
            let child = [module.clone(), vec![name.clone()]].concat();
            if name == "crate" {
                module.clear();
            } else if name == "super" {
                module.pop();
            } else if self.modules.contains_key(&child) {
                module = child;
            } else if let Some(import) = self.modules[&module].imports.get(name)
                && import[0] != *name
            {
                return self.resolve(&module, &[import, &path[index + 1..]].concat());
            } else if name != "self" {
                return (index > 0).then_some(module);
            }
        }
        Some(module)
    }

    /// The modules that each module imports from, except its ancestors and descendants.
    fn imports(&self) -> BTreeMap<ItemPath, BTreeSet<ItemPath>> {
        let mut imports = BTreeMap::new();
        for (path, module) in &self.modules {
            let used = module.paths.iter().filter_map(|named| self.resolve(path, named));
            imports
                .insert(path.clone(), used.filter(|used| !used.starts_with(path) && !path.starts_with(used)).collect());
        }
        imports
    }

    /// At least one cycle of each group of modules that import each other, as `a -> b -> a`.
    fn cycles(&self) -> Vec<String> {
        let imports = self.imports();
        let mut between_directories: BTreeMap<ItemPath, BTreeSet<ItemPath>> = BTreeMap::new();
        for (module, used) in imports.iter().filter(|(module, _)| !module.is_empty()) {
            let others = used.iter().filter(|used| used[0] != module[0]).map(|used| used[..1].to_vec());
            between_directories.entry(module[..1].to_vec()).or_default().extend(others);
        }
        let mut cycles = Vec::new();
        for imports in [&imports, &between_directories] {
            let mut visited = BTreeSet::new();
            for module in imports.keys() {
                find_cycles(imports, &mut vec![module], &mut visited, &mut cycles);
            }
        }
        cycles.sort();
        cycles.dedup();
        cycles
    }
}

/// A depth-first search from the last module of `chain`.
fn find_cycles<'a>(
    imports: &'a BTreeMap<ItemPath, BTreeSet<ItemPath>>,
    chain: &mut Vec<&'a ItemPath>,
    visited: &mut BTreeSet<&'a ItemPath>,
    cycles: &mut Vec<String>,
) {
    let (&module, earlier) = chain.split_last().unwrap();
    if let Some(start) = earlier.iter().position(|earlier| *earlier == module) {
        cycles.push(Vec::from_iter(chain[start..].iter().map(|module| module.join("::"))).join(" -> "));
    } else if visited.insert(module) {
        for used in &imports[module] {
            chain.push(used);
            find_cycles(imports, chain, visited, cycles);
            chain.pop();
        }
    }
}

#[test]
fn no_modules_import_each_other() {
    let mut cycles = Vec::new();
    for package in Package::all() {
        for root in package.crate_roots() {
            let mut source = Crate::default();
            source.add(&parse(root), root.parent().unwrap());
            cycles.extend(source.cycles().into_iter().map(|cycle| format!("{}: {cycle}", package.name)));
        }
    }
    assert!(cycles.is_empty(), "move what these modules share to a module of its own:\n{}", cycles.join("\n"));
}

#[test]
fn a_cycle_is_found_however_its_imports_are_written() {
    let cycles = |source: &str| {
        let mut parsed = Crate::default();
        parsed.add(&syn::parse_file(source).unwrap().items, Path::new(""));
        parsed.cycles()
    };
    for source in [
        "mod a { use crate::{b::{self, B}}; } mod b { use super::a::*; }",
        "mod a { fn f() { crate::b::g() } } mod b { struct B(Vec<super::a::A>); }",
        "use self::b::B as Renamed; mod a { use crate::Renamed; } mod b { use crate::a; }",
        "mod a { mod x { use crate::b::y::Y; } mod z {} } mod b { mod y {} mod w { use crate::a::z::Z; } }",
    ] {
        assert_eq!(cycles(source), ["a -> b -> a"], "{source}");
    }
    for source in [
        "mod a { use self::b::B; mod b { use super::A; } }",
        "mod a { use crate::b::B; } mod b { #[cfg(test)] mod tests { use crate::a::A; } }",
        "mod a { use crate::b::B; } mod b { use a::OfAnotherCrate; }",
    ] {
        assert_eq!(cycles(source), [""; 0], "{source}");
    }
}
