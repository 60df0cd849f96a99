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
}

impl Page {
    fn read(path: &Path) -> Self {
        let mut page = Self::default();
        let mut heading = String::new();
        for event in Parser::new_ext(&fs::read_to_string(path).unwrap(), Options::ENABLE_TABLES) {
            match event {
                Event::Start(Tag::Link { dest_url, .. } | Tag::Image { dest_url, .. }) if !dest_url.contains("://") => {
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
    let top = ["README.md", "CONTRIBUTING.md", "SECURITY.md"].map(|name| repository().join(name));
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
    let ignored = ["target", "node_modules", "ctl/src/build/context.rs"];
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
