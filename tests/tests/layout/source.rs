//! Reads the modules of a crate, without its tests.

use std::{fs, path::Path};

use syn::{Attribute, Item, UseTree};

/// Names from the crate's root, or as written in the source.
pub(crate) type ItemPath = Vec<String>;

/// Calls `visit` for a module and for its descendants, whose files are in `directory`.
pub(crate) fn visit_modules(
    path: ItemPath,
    items: &[Item],
    directory: &Path,
    visit: &mut dyn FnMut(ItemPath, &[Item]),
) {
    for item in items {
        if let Item::Mod(child) = item
            && !is_for_tests(&child.attrs)
        {
            let name = child.ident.to_string();
            // A `#[path]` is relative to the directory of the file that has it.
            let resolve = |file| if path.is_empty() { directory.join(file) } else { directory.with_file_name(file) };
            let file = path_attribute(&child.attrs).map(resolve);
            let (path, directory) = ([path.clone(), vec![name.clone()]].concat(), directory.join(name));
            match &child.content {
                Some((_, items)) => visit_modules(path, items, &directory, visit),
                None => {
                    let items = parse(&file.unwrap_or_else(|| directory.with_extension("rs")));
                    visit_modules(path, &items, &directory, visit);
                }
            }
        }
    }
    visit(path, items);
}

/// Returns each path that a `use` names, with the name that it brings into scope. A glob has no name.
pub(crate) fn list_imports(mut path: ItemPath, tree: &UseTree) -> Vec<(Option<String>, ItemPath)> {
    let (name, alias) = match tree {
        UseTree::Path(tree) => {
            path.push(tree.ident.to_string());
            return list_imports(path, &tree.tree);
        }
        UseTree::Group(group) => return group.items.iter().flat_map(|tree| list_imports(path.clone(), tree)).collect(),
        UseTree::Glob(_) => return vec![(None, path)],
        UseTree::Name(tree) => (&tree.ident, None),
        UseTree::Rename(tree) => (&tree.ident, Some(tree.rename.to_string())),
    };
    if name != "self" {
        path.push(name.to_string());
    }
    vec![(alias.or_else(|| path.last().cloned()), path)]
}

pub(crate) fn is_for_tests(attributes: &[Attribute]) -> bool {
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

pub(crate) fn parse(file: &Path) -> Vec<Item> {
    let source = fs::read_to_string(file).unwrap_or_else(|error| panic!("{}: {error}", file.display()));
    syn::parse_file(&source).unwrap_or_else(|error| panic!("{}: {error}", file.display())).items
}
