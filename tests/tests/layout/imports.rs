//! No modules import each other in a cycle. A module and its descendants are one unit, so they may.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::Path,
};

use syn::{Attribute, Item, ItemMod, ItemUse, UseTree, visit::Visit};

use crate::package::Package;

/// Names from the crate's root, or as written in the source.
type ItemPath = Vec<String>;

/// What one module names, without its tests.
#[derive(Default)]
struct Module {
    paths: Vec<ItemPath>,
    /// The names that `use` brings into scope, which other modules may import from here.
    imports: BTreeMap<String, ItemPath>,
}

impl Module {
    fn add_use(&mut self, mut path: ItemPath, tree: &UseTree) {
        let (name, alias) = match tree {
            UseTree::Path(tree) => {
                path.push(tree.ident.to_string());
                return self.add_use(path, &tree.tree);
            }
            UseTree::Group(group) => return group.items.iter().for_each(|tree| self.add_use(path.clone(), tree)),
            UseTree::Glob(_) => return self.paths.push(path),
            UseTree::Name(tree) => (&tree.ident, None),
            UseTree::Rename(tree) => (&tree.ident, Some(tree.rename.to_string())),
        };
        if name != "self" {
            path.push(name.to_string());
        }
        self.imports.insert(alias.unwrap_or_else(|| path.last().unwrap().clone()), path.clone());
        self.paths.push(path);
    }
}

impl Visit<'_> for Module {
    fn visit_item_use(&mut self, item: &ItemUse) {
        if !is_for_tests(&item.attrs) {
            self.add_use(Vec::new(), &item.tree);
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

fn is_for_tests(attributes: &[Attribute]) -> bool {
    attributes.iter().any(|attribute| {
        attribute.meta.require_list().is_ok_and(|list| list.path.is_ident("cfg") && list.tokens.to_string() == "test")
    })
}

fn path_attribute(attributes: &[Attribute]) -> Option<String> {
    let attribute = attributes.iter().find(|attribute| attribute.path().is_ident("path"))?;
    match &attribute.meta.require_name_value().ok()?.value {
        syn::Expr::Lit(syn::ExprLit { lit: syn::Lit::Str(file), .. }) => Some(file.value()),
        _ => None,
    }
}

fn parse(file: &Path) -> Vec<Item> {
    let source = fs::read_to_string(file).unwrap_or_else(|error| panic!("{}: {error}", file.display()));
    syn::parse_file(&source).unwrap_or_else(|error| panic!("{}: {error}", file.display())).items
}

#[derive(Default)]
struct Crate {
    modules: BTreeMap<ItemPath, Module>,
}

impl Crate {
    /// Adds a module and its descendants, whose files are in `directory`.
    fn add(&mut self, path: ItemPath, items: &[Item], directory: &Path) {
        let mut module = Module::default();
        for item in items {
            module.visit_item(item);
            if let Item::Mod(child) = item
                && !is_for_tests(&child.attrs)
            {
                let name = child.ident.to_string();
                // A `#[path]` is relative to the directory of the file that has it.
                let resolve =
                    |file| if path.is_empty() { directory.join(file) } else { directory.with_file_name(file) };
                let file = path_attribute(&child.attrs).map(resolve);
                let (path, directory) = ([path.clone(), vec![name.clone()]].concat(), directory.join(name));
                match &child.content {
                    Some((_, items)) => self.add(path, items, &directory),
                    None => self.add(path, &parse(&file.unwrap_or_else(|| directory.with_extension("rs"))), &directory),
                }
            }
        }
        self.modules.insert(path, module);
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
        let (mut visited, mut cycles) = (BTreeSet::new(), Vec::new());
        for module in imports.keys() {
            find_cycles(&imports, &mut vec![module], &mut visited, &mut cycles);
        }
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
            source.add(Vec::new(), &parse(root), root.parent().unwrap());
            cycles.extend(source.cycles().into_iter().map(|cycle| format!("{}: {cycle}", package.name)));
        }
    }
    assert!(cycles.is_empty(), "move what these modules share to a module of its own:\n{}", cycles.join("\n"));
}

#[test]
fn a_cycle_is_found_however_its_imports_are_written() {
    let cycles = |source: &str| {
        let mut parsed = Crate::default();
        parsed.add(Vec::new(), &syn::parse_file(source).unwrap().items, Path::new(""));
        parsed.cycles()
    };
    for source in [
        "mod a { use crate::{b::{self, B}}; } mod b { use super::a::*; }",
        "mod a { fn f() { crate::b::g() } } mod b { struct B(Vec<super::a::A>); }",
        "use self::b::B as Renamed; mod a { use crate::Renamed; } mod b { use crate::a; }",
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
