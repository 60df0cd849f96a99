//! Whatever points to a page of the manual finds it.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::{Path, PathBuf},
};

use pulldown_cmark::{Event, Options, Parser, Tag, TagEnd};
use roster_tests::cluster::repository;

#[derive(Default)]
struct Page {
    anchors: BTreeSet<String>,
    /// The targets of its links and images, except URLs.
    links: Vec<String>,
    /// The links to Rust files whose text is code, such as `Apply::run`: that name, and the target.
    item_links: Vec<(String, String)>,
}

impl Page {
    fn read(path: &Path) -> Self {
        let mut page = Self::default();
        let mut heading = String::new();
        let markdown = fs::read_to_string(path).unwrap();
        let mut events = Parser::new_ext(&markdown, Options::ENABLE_TABLES).peekable();
        while let Some(event) = events.next() {
            match event {
                Event::Start(Tag::Link { dest_url, .. } | Tag::Image { dest_url, .. }) if !dest_url.contains("://") => {
                    if let Some(Event::Code(name)) = events.peek()
                        && dest_url.ends_with(".rs")
                    {
                        page.item_links.push((name.to_string(), dest_url.to_string()));
                    }
                    page.links.push(dest_url.into_string());
                }
                Event::Start(Tag::Heading { .. }) => heading.clear(),
                Event::Text(text) | Event::Code(text) => heading.push_str(&text),
                Event::End(TagEnd::Heading(_)) => {
                    page.anchors.insert(anchor(&heading));
                }
                _ => {}
            }
        }
        page
    }
}

/// The anchor that GitHub gives a heading.
fn anchor(heading: &str) -> String {
    heading.to_lowercase().replace(' ', "-").replace(|c: char| !c.is_alphanumeric() && c != '-' && c != '_', "")
}

fn entries(directory: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path())
}

/// The pages that a package installs, by their canonical paths.
fn pages() -> BTreeMap<PathBuf, Page> {
    let top = ["README.md", "CHANGELOG.md", "CONTRIBUTING.md", "SECURITY.md", "ctl/experiment/METHOD.md"]
        .map(|name| repository().join(name));
    let files = entries(&repository().join("docs")).chain(entries(&repository().join("docs/contributing")));
    let paths = files.filter(|path| path.extension().is_some_and(|it| it == "md"));
    paths.chain(top).map(|path| (path.canonicalize().unwrap(), Page::read(&path))).collect()
}

/// The file and the anchor that a link on a page leads to, if the file exists.
fn resolve<'a>(page: &Path, link: &'a str) -> Option<(PathBuf, Option<&'a str>)> {
    let (file, anchor) = link.split_once('#').map_or((link, None), |(file, anchor)| (file, Some(anchor)));
    let target = if file.is_empty() { page.to_owned() } else { page.with_file_name(file) };
    Some((target.canonicalize().ok()?, anchor))
}

#[test]
fn every_link_and_anchor_resolves() {
    let pages = pages();
    let links: Vec<_> = pages.iter().flat_map(|(path, page)| page.links.iter().map(move |link| (path, link))).collect();
    assert!(links.len() > 300, "only {} links were found", links.len());
    let resolves = |path: &Path, link: &str| match resolve(path, link) {
        Some((target, Some(anchor))) => pages.get(&target).is_some_and(|page| page.anchors.contains(anchor)),
        found => found.is_some(),
    };
    let broken: Vec<_> = links.into_iter().filter(|(path, link)| !resolves(path, link)).collect();
    assert!(broken.is_empty(), "broken links: {broken:#?}");
}

/// Whether the Rust source defines a function, type or constant of this name. For `Type::name`, it must also name the
/// type in the header of an `impl` block.
fn defines(source: &str, item: &str) -> bool {
    let (owner, name) = item.rsplit_once("::").map_or((None, item), |(owner, name)| (Some(owner), name));
    let (mut has_name, mut has_owner) = (false, owner.is_none());
    for line in source.lines().filter(|line| !line.trim_start().starts_with("//")) {
        let words: Vec<_> = line.split(|c: char| !c.is_alphanumeric() && c != '_').collect();
        has_name |=
            words.windows(2).any(|pair| matches!(pair[0], "fn" | "struct" | "enum" | "const") && pair[1] == name);
        has_owner |= words[0] == "impl" && owner.is_some_and(|owner| words.contains(&owner));
    }
    has_name && has_owner
}

#[test]
fn only_a_definition_satisfies_a_link_to_an_item() {
    let source = "// fn old\nimpl<'a> Apply<'a> {\n    pub async fn run<O>(self) { called() }\n}\n";
    assert!(defines(source, "run") && defines(source, "Apply::run"));
    for item in ["old", "called", "ru", "Plan::run", "Apply::called"] {
        assert!(!defines(source, item), "{item}");
    }
}

#[test]
fn every_linked_item_is_defined_in_its_file() {
    let mut count = 0;
    let mut missing = Vec::new();
    for (path, page) in pages() {
        for (item, link) in page.item_links {
            count += 1;
            if !fs::read_to_string(path.with_file_name(&link)).is_ok_and(|source| defines(&source, &item)) {
                missing.push(format!("{}: {link} does not define {item}", path.display()));
            }
        }
    }
    assert!(count > 20, "only {count} links to items were found");
    assert!(missing.is_empty(), "update these links: {missing:#?}");
}

#[test]
fn the_index_lists_every_page() {
    let pages = pages();
    let index = repository().join("docs/README.md").canonicalize().unwrap();
    let targets = pages[&index].links.iter().filter_map(|link| resolve(&index, link));
    let listed: BTreeSet<_> = targets.map(|(target, _)| target).collect();
    let missing: Vec<_> = pages.keys().filter(|path| **path != index && !listed.contains(*path)).collect();
    assert!(missing.is_empty(), "add these to docs/README.md: {missing:#?}");
}

/// Adds each path of a page that a text file in or below `path` names, with that file.
fn collect_mentions(path: &Path, found: &mut Vec<(String, PathBuf)>) {
    // The tests in `context.rs` create a build context with a `docs` of its own.
    let ignored = ["target", "node_modules", "ctl/src/images/build/context.rs"];
    if path.is_symlink() || ignored.iter().any(|name| path.ends_with(name)) {
        return;
    }
    if path.is_dir() {
        entries(path).for_each(|entry| collect_mentions(&entry, found));
    } else if let Ok(text) = String::from_utf8(fs::read(path).unwrap()) {
        for rest in text.split("docs/").skip(1) {
            let ends_path = |c: char| !c.is_ascii_alphanumeric() && c != '-' && c != '/';
            let name = rest.split(ends_path).next().unwrap_or_default();
            if rest[name.len()..].starts_with(".md") {
                found.push((format!("docs/{name}.md"), path.to_owned()));
            }
        }
    }
}

#[test]
fn every_page_that_the_source_names_exists() {
    let mut mentions = Vec::new();
    // A checkout may have other directories, such as a cluster's data or the results of an experiment.
    for directory in [".config", ".github", "agent", "controller", "ctl", "deploy", "lib", "proto", "tests"] {
        collect_mentions(&repository().join(directory), &mut mentions);
    }
    assert!(mentions.len() > 10, "only these were found: {mentions:#?}");
    mentions.retain(|(page, _)| !repository().join(page).exists());
    assert!(mentions.is_empty(), "missing pages, and the files that name them: {mentions:#?}");
}
