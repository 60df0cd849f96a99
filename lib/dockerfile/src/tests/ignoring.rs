use proptest::prelude::*;

use crate::Ignore;

/// Each row has patterns, paths that they exclude, and paths that they keep.
const TABLE: &[(&str, &[&str], &[&str])] = &[
    ("node_modules", &["node_modules", "node_modules/a/b.js"], &["web/node_modules", "node_modules2"]),
    ("/target/", &["target", "target/debug"], &["a/target"]),
    ("*.log", &["a.log"], &["a/b.log", "a.log2"]),
    ("*/*.log", &["a/b.log"], &["b.log", "a/b/c.log"]),
    ("**/*.log", &["a.log", "a/b/c.log"], &["a.txt"]),
    ("**.go", &["a.go", "x/y/a.go"], &["a.gone"]),
    ("**/foo", &["foo", "a/foo", "a/b/foo/c"], &["afoo", "a/foob"]),
    ("a/**/z", &["a/z", "a/b/z", "a/b/c/z"], &["z", "az"]),
    ("a/**", &["a/b", "a/b/c"], &["a", "b"]),
    ("**", &["a", "a/b"], &[]),
    ("temp?", &["tempa", "tempb/x"], &["temp", "tempab"]),
    ("[a-c]x", &["ax", "cx"], &["dx", "x"]),
    ("[^a-c]x", &["dx"], &["ax"]),
    (r"\*x", &["*x"], &["ax"]),
    ("*\n!keep", &["a", "b/c"], &["keep", "keep/this"]),
    ("*\n!a/b\na/b/c", &["a/x", "a/b/c"], &["a/b/d"]),
    ("!a\na", &["a"], &["b"]),
    ("# a\n\n  b  \n.", &["b"], &["a", "# a"]),
    ("./a/../b", &["b"], &["a"]),
    ("\u{feff}a\r\nb\r\n", &["a", "b"], &["c"]),
    ("# comment\ra\rb\r", &["a", "b"], &["c"]),
    (".git\n*.md\n!README.md", &[".git/config", "a.md"], &["README.md", ".gitignore"]),
];

#[test]
fn patterns_mean_what_they_mean_to_docker() {
    for (text, out, kept) in TABLE {
        let ignore = Ignore::parse(text).unwrap_or_else(|error| panic!("{text}: {error}"));
        out.iter().for_each(|path| assert!(ignore.excludes_path(path), "{text:?} should leave out {path}"));
        kept.iter().for_each(|path| assert!(!ignore.excludes_path(path), "{text:?} should keep {path}"));
    }
}

#[test]
fn a_directory_is_skipped_unless_an_exception_can_match_in_it() {
    for (text, expected) in [
        ("a\n*.md\n!README.md", false),
        ("a\n!*.md\n!ab/c\n!a/c/d", false),
        ("!**/keep\na", false),
        ("a\n!a/b/c", true),
        ("a\n!*/?/*.txt", true),
        ("a\n!**/keep", true),
        ("a\n!**.go", true),
        ("a\n!a/b/**\nother", true),
    ] {
        assert_eq!(Ignore::parse(text).unwrap().has_exception_below("a/b"), expected, "{text:?}");
    }
}

#[test]
fn malformed_patterns_report_their_line() {
    assert_eq!(Ignore::parse("a\n[b").unwrap_err().to_string(), "line 2: a [ is not closed");
    assert_eq!(Ignore::parse("!").unwrap_err().to_string(), "line 1: a pattern must follow !");
}

proptest! {
    #[test]
    fn no_pattern_makes_it_panic(pattern in "[ab*?/!\\[\\]\\\\^-]{0,24}", path in "[ab/]{0,24}") {
        if let Ok(ignore) = Ignore::parse(&pattern) {
            ignore.excludes_path(&path);
        }
    }
}
