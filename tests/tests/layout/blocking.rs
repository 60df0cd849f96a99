//! The async code of the daemons does no file system work whose size a user controls. The agent has two async workers
//! and the controller one, so a large deletion there would stop the heartbeats.

use std::{collections::BTreeSet, path::Path};

use roster_tests::cluster::repository;

use crate::{
    call_graph::{Call, CallGraph, Function},
    package::Package,
    source::parse,
};

/// The ends of the paths of functions whose time grows with a directory or a file.
const BLOCKING: &[&str] =
    &["fs::remove_dir_all", "fs::read_dir", "fs::copy", "io::copy", "unistd::syncfs", "Dir::from_fd", "Dir::openat"];

/// Only rctl calls the async functions of this crate.
const SHARED_WITH_RCTL: &str = "roster_project_files";

/// Functions that may make such calls from async code, each with the reason.
const ALLOWED: &[(&str, &str)] = &[
    ("roster_agent::Host::open", "runs before the session begins"),
    ("roster_agent::sweep", "runs without a session"),
    ("roster_agent::session::machine::Machine::has_changed", "reads one entry"),
    ("roster_agent_builder::mounts::Held::drop", "a tmpfs with one file per mount"),
    ("roster_agent_containers::cdi::candidates", "the host's device descriptions"),
    (
        "roster_agent_containers::linux::containers::api_socket::Containers::api_sockets",
        "a tmpfs with one entry per task",
    ),
    ("roster_agent_containers::secrets::Files::retain", "a tmpfs with one file per secret"),
    ("roster_agent_image::store::Staging::drop", "uses blocking_in_place, except on the runtimes of tests"),
    ("roster_agent_network::dns::files::names", "a tmpfs with one file per task"),
    ("roster_agent_network::ipv6::forward", "the host's interfaces in /proc"),
    ("roster_controller::host::data_dir::DataDirectory::remove", "a few files, before the controller serves"),
    ("roster_proxy::supervisor::Supervisor::remove", "the proxy's own files on a tmpfs"),
    ("roster_proxy::supervisor::process::Process::find_all", "one entry per proxy process"),
    ("roster_runtime::cgroup::hierarchies::Hierarchies::create", "lists only cgroups"),
    ("roster_util::atomic::remove_abandoned", "a directory of the daemon's own files"),
    ("roster_util::atomic::remove_unfinished", "a directory of the daemon's own files"),
];

/// The calls of a function that may lead to blocking work.
struct Callees {
    /// The first call of one of [`BLOCKING`].
    blocking: Option<String>,
    /// Indexes into the graph's functions.
    functions: Vec<usize>,
}

impl Callees {
    fn resolve(graph: &CallGraph, caller: &Function, calls: &[Call]) -> Self {
        let blocking = calls.iter().find_map(|call| {
            let Call::Path(path) = call else { return None };
            let path = graph.expand(caller, path).join("::");
            let is_blocking = !path.starts_with("tokio::") && BLOCKING.iter().any(|end| path.ends_with(end));
            is_blocking.then_some(path)
        });
        Self { blocking, functions: calls.iter().flat_map(|call| graph.resolve(caller, call)).collect() }
    }

    /// The chains of calls through which these are known to block.
    fn list_chains<'c>(&'c self, chains: &'c [Option<String>]) -> impl Iterator<Item = &'c String> {
        self.blocking.iter().chain(self.functions.iter().filter_map(|index| chains[*index].as_ref()))
    }
}

/// Returns the chains of calls from async code to a blocking function that pass through none of `allowed`.
fn find_blocking_calls(graph: &CallGraph, allowed: &[&str]) -> BTreeSet<String> {
    let checked = graph.functions.iter().enumerate().filter(|(_, function)| !allowed.contains(&&*function.path()));
    let checked = Vec::from_iter(checked);
    let callees =
        Vec::from_iter(checked.iter().map(|(_, function)| Callees::resolve(graph, function, &function.calls)));
    // For each function that blocks, the calls through which it does.
    let mut chains: Vec<Option<String>> = vec![None; graph.functions.len()];
    let mut has_changed = true;
    while has_changed {
        has_changed = false;
        for ((index, function), callees) in checked.iter().zip(&callees) {
            if chains[*index].is_none() {
                let chain = callees.list_chains(&chains).next().map(|chain| format!("{} -> {chain}", function.path()));
                has_changed |= chain.is_some();
                chains[*index] = chain;
            }
        }
    }
    let mut found = BTreeSet::new();
    for (_, function) in checked {
        if function.crate_name() == SHARED_WITH_RCTL {
            continue;
        }
        let callees = Callees::resolve(graph, function, &function.async_calls);
        found.extend(callees.list_chains(&chains).map(|chain| format!("{} -> {chain}", function.path())));
    }
    found
}

#[test]
fn async_code_of_the_daemons_does_no_unbounded_file_system_work() {
    let workspace = repository();
    let is_of_daemon =
        |root: &&Path| ["agent", "controller", "lib"].iter().any(|top| root.starts_with(workspace.join(top)));
    let mut graph = CallGraph::default();
    for package in Package::all() {
        let name = format!("roster_{}", package.name.replace('-', "_"));
        for root in package.crate_roots().filter(is_of_daemon) {
            graph.add_crate(&name, &parse(root), root.parent().unwrap());
        }
    }
    let allowed = Vec::from_iter(ALLOWED.iter().map(|(path, _)| *path));
    for path in &allowed {
        assert!(graph.functions.iter().any(|function| function.path() == *path), "remove {path} from ALLOWED");
    }
    let found = Vec::from_iter(find_blocking_calls(&graph, &allowed));
    assert!(
        found.is_empty(),
        "run these through roster_util::task::blocking, or list in ALLOWED why the work is small:\n{}",
        found.join("\n")
    );
}

#[test]
fn a_blocking_call_is_found_however_async_code_reaches_it() {
    let count = |source: &str| {
        let common = "use std::fs; struct S { store: Store } fn tidy() { fs::remove_dir_all(p) } \
                      impl Store { fn remove(&self) { tidy() } } impl Other { fn remove(&self) {} }";
        let mut graph = CallGraph::default();
        graph.add_crate("roster_a", &syn::parse_file(&format!("{common} {source}")).unwrap().items, Path::new(""));
        find_blocking_calls(&graph, &[]).len()
    };
    for source in [
        "async fn f() { std::io::copy(a, b) }",
        "async fn f() { paths.try_for_each(fs::remove_dir_all) }",
        "fn f() { spawn(async move { paths.for_each(|_| tidy()) }) }",
        "mod m { use super::tidy as clean; async fn f() { select! { () = g() => clean(), } } }",
        "impl S { async fn f(&self) { self.g() } fn g(&self) { self.store.remove() } }",
        "impl Drop for S { fn drop(&mut self) { tidy() } }",
    ] {
        assert_eq!(count(source), 1, "{source}");
    }
    for source in [
        "async fn f() { blocking(move || tidy()).await; blocking_in_place(|| tidy()) }",
        "async fn f() { tokio::fs::remove_dir_all(p).await }",
        "async fn f(other: Other) { other.remove() }",
        "#[cfg(test)] mod tests { async fn f() { super::tidy() } }",
    ] {
        assert_eq!(count(source), 0, "{source}");
    }
}
