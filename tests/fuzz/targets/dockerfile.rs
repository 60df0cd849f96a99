//! A Dockerfile, with a `.dockerignore` after the first NUL, is either rejected with a valid line number or turned into
//! steps.

#![no_main]

use libfuzzer_sys::fuzz_target;
use roster_dockerfile::{Graph, Ignore, Options, StageState, parse};

fuzz_target!(|text: &str| {
    let (dockerfile, ignore) = text.split_once('\0').unwrap_or((text, ""));
    if let Ok(ignore) = Ignore::parse(ignore) {
        ignore.excludes_path("a/b.c");
    }
    let steps =
        |graph: Graph| graph.needed.iter().try_for_each(|stage| graph.steps(*stage, StageState::scratch()).map(drop));
    if let Err(problem) = parse(dockerfile).and_then(|file| Graph::new(file, Options::default())).and_then(steps) {
        assert!(!problem.kind.to_string().is_empty() && problem.line > 0);
        assert!(problem.line as usize <= dockerfile.lines().count().max(1), "{problem}");
    }
});
