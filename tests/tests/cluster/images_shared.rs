//! Images that nodes fetch from other nodes of the cluster.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::{self, File},
    path::Path,
    process::{Child, Command},
};

use nix::sys::signal::Signal;
use roster_tests::{
    cluster::{IMAGE, repository},
    drive::Rctl,
    lab::{Daemon, OPERATOR, cluster::TestCluster},
    wait,
};
use tempfile::TempDir;

const PORT: u16 = 5000;

/// Removes the example image from all nodes, and builds an archive of it under another name.
fn image(cluster: &TestCluster, directory: &Path, name: &str) -> String {
    cluster.ok(&["image", "rm", IMAGE]);
    let archive = directory.join("image.tar");
    let built =
        Command::new(repository().join("deploy/hello/build")).arg(&archive).arg(name).status().expect("a shell");
    assert!(built.success(), "{built}");
    archive.to_string_lossy().into_owned()
}

fn everywhere(image: &str) -> String {
    format!(
        "name: shop\nservices:\n  web:\n    image: {image}\n    init: true\n    stop_grace_period: 1s\n    \
         deploy: {{mode: global}}\n"
    )
}

#[test]
#[ignore = "needs root"]
fn an_image_on_one_node_is_enough() {
    let cluster = TestCluster::up(3, 1);
    let directory = tempfile::tempdir().expect("a directory");
    let archive = image(&cluster, directory.path(), "only:here");
    cluster.ok(&["image", "load", "--node", "h2", &archive]);
    // A build fetches the image from another node, just as a task does.
    fs::write(directory.path().join("Dockerfile"), "FROM only:here\nRUN true\n").expect("ours");
    cluster.ok(&["build", "--node", "h1", &directory.path().to_string_lossy()]);
    cluster.apply(&everywhere("only:here"));
    cluster.until_running(3);
    let nodes = || holders(&cluster, "only:here").into_values().flatten().collect::<Vec<_>>();
    assert_eq!(nodes(), ["h1", "h2", "h3"]);

    // A rejected removal also leaves the image on the nodes that do not run it.
    let is_refused = |arguments: &[&str], reason: &str| {
        let before = nodes();
        let refused = cluster.rctl(&[&["image", "rm", "only:here"], arguments].concat());
        assert!(refused.code == 1 && refused.stderr.contains(reason), "{refused:?}");
        assert_eq!(nodes(), before);
    };
    cluster.ok(&["rm", "shop"]);
    cluster.apply(&everywhere("only:here").replace("mode: global", "replicas: 1"));
    is_refused(&[], "is used by a container");
    cluster.ok(&["scale", "web=0"]);
    is_refused(&[], "is needed by shop/web");
    cluster.ok(&["image", "rm", "only:here", "--node", "h1", "--node", "h3"]);
    is_refused(&["--node", "h2"], "is needed by shop/web");
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn a_load_does_not_read_the_layers_that_the_nodes_have() {
    let cluster = TestCluster::up(2, 1);
    let directory = tempfile::tempdir().expect("a directory");
    fs::write(directory.path().join("Dockerfile"), format!("FROM {IMAGE}\nRUN echo new > /new\n")).unwrap();
    cluster.ok(&["build", "-t", "top:1", &directory.path().to_string_lossy()]);
    let archive = directory.path().join("top.tar").to_string_lossy().into_owned();
    cluster.ok(&["image", "save", "top:1", "-o", &archive]);
    cluster.ok(&["image", "rm", "top:1"]);

    // Only a node that receives the lower layer can notice this damage.
    let mut bytes = fs::read(&archive).unwrap();
    let text = b"serves on port";
    let position = bytes.windows(text.len()).position(|window| window == text).unwrap();
    bytes[position] = b'X';
    fs::write(&archive, bytes).unwrap();
    cluster.ok(&["image", "load", &archive]);
    assert_eq!(holders(&cluster, "top:1").into_values().flatten().collect::<Vec<_>>(), ["h1", "h2"]);
    for node in ["h1", "h2"] {
        let output = cluster.ok(&["run", "--rm", "--node", node, "top:1", "cat", "/new", "/bin/serve"]);
        assert!(output.starts_with("new\n") && output.contains("serves on port"), "{output}");
    }

    cluster.ok(&["image", "rm", "top:1", IMAGE]);
    cluster.ok(&["image", "prune"]);
    let refused = cluster.rctl(&["image", "load", &archive]);
    assert_eq!(refused.code, 1, "{refused:?}");
    assert!(holders(&cluster, "top:1").is_empty());
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn a_loaded_tag_is_pinned_until_an_apply_or_a_restart() {
    let cluster = TestCluster::up(1, 1);
    let directory = tempfile::tempdir().expect("a directory");
    let build = |version: &str| {
        fs::write(directory.path().join("Dockerfile"), format!("FROM {IMAGE}\nENV VERSION={version}\n")).unwrap();
        cluster.ok(&["build", "-t", IMAGE, &directory.path().to_string_lossy()]);
    };
    let version_after = |command: &str, target: &str| {
        cluster.ok(&[command, "--settle=0s", target]);
        cluster.ok(&["exec", "web", "sh", "-c", "echo -n ${VERSION:-1}"])
    };
    let file = cluster.spec(&everywhere(IMAGE)).to_string_lossy().into_owned();
    assert_eq!(version_after("apply", &file), "1");
    build("2");
    assert_eq!(version_after("restart", "web.h1"), "1");
    assert_eq!(cluster.rctl(&["plan", &file]).code, 2);
    assert_eq!(version_after("apply", &file), "2");
    cluster.ok(&["image", "prune"]);
    assert_eq!(version_after("rollback", "shop"), "1");
    build("3");
    assert_eq!(cluster.ok(&["run", "--rm", "--entrypoint=sh", "web", "-c", "echo -n $VERSION"]), "3");
    assert_eq!(version_after("restart", "web"), "3");
    assert_eq!(cluster.rctl(&["plan", &file]).code, 0);
    build("4");
    assert_eq!(version_after("apply", &file), "4");
    cluster.ok(&["image", "prune"]);
    assert_eq!(version_after("rollback", "shop"), "3");
    cluster.down();
}

/// The hosts that have an image of that name, by image ID.
fn holders(cluster: &TestCluster, name: &str) -> BTreeMap<String, Vec<String>> {
    let mut holders: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for image in cluster.json(&["image", "ls", "-o", "json"]) {
        if image["names"].as_array().is_some_and(|names| names.iter().any(|known| known == name)) {
            let text = |field: &str| image[field].as_str().expect("text").to_owned();
            holders.entry(text("id")).or_default().push(text("node"));
        }
    }
    holders
}

#[test]
#[ignore = "needs root"]
fn two_nodes_keep_an_image_and_all_run_what_its_name_means_now() {
    let cluster = TestCluster::up_with_short_heartbeat(4, 1);
    let directory = tempfile::tempdir().expect("a directory");
    let archive = image(&cluster, directory.path(), "shop:1");
    let loaded = cluster.rctl(&["image", "load", &archive]);
    assert_eq!((loaded.code, loaded.stdout.lines().count()), (0, 2), "{loaded:?}");
    assert_eq!(loaded.stderr, "Other nodes fetch the image from there when they need it.\n");
    assert_eq!(holders(&cluster, "shop:1").values().map(Vec::len).collect::<Vec<_>>(), [2]);
    cluster.apply(&everywhere("shop:1"));
    cluster.until_running(4);
    assert_eq!(holders(&cluster, "shop:1").values().map(Vec::len).collect::<Vec<_>>(), [4]);

    // A newer image takes over the name, even on hosts that do not receive it.
    cluster.kill("h4");
    cluster.until_nodes("Down", &["h4"]);
    fs::write(directory.path().join("Dockerfile"), "FROM shop:1\nRUN echo second > /version\n").expect("ours");
    let built = cluster.rctl(&["build", "-t", "shop:1", &directory.path().to_string_lossy()]);
    assert!(built.code == 0 && !built.stderr.contains("warning"), "{built:?}");
    let holding = holders(&cluster, "shop:1");
    assert_eq!(holding.values().map(Vec::len).collect::<Vec<_>>(), [2], "{holding:?}");

    // A host that was down gets the tag before it starts a container.
    cluster.start("h4");
    cluster.until_nodes("Ready", &["h1", "h2", "h3", "h4"]);
    assert!(holders(&cluster, "shop:1").keys().eq(holding.keys()));
    cluster.until_running(4);
    // Its new replica runs the same image as the others, until the service is restarted.
    cluster.ok(&["exec", "web.h4", "sh", "-c", "test ! -e /version"]);
    cluster.ok(&["restart", "--settle=0s", "web"]);
    assert_eq!(cluster.ok(&["exec", "web.h4", "cat", "/version"]), "second\n");
    cluster.ok(&["rm", "shop"]);
    cluster.apply(&everywhere("shop:1"));
    cluster.until_running(4);
    for host in ["h1", "h2", "h3", "h4"] {
        assert_eq!(cluster.ok(&["exec", &format!("web.{host}"), "cat", "/version"]), "second\n");
    }
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn another_node_keeps_an_image_when_one_of_two_goes_away() {
    let cluster = TestCluster::up_with_short_heartbeat(4, 1);
    cluster.signal("h1", Daemon::Controller, Signal::SIGTERM);
    cluster.done(cluster.host("h1").start(Daemon::Controller, &["--image-care=2s"]));
    cluster.until_nodes("Ready", &["h1", "h2", "h3", "h4"]);
    let directory = tempfile::tempdir().expect("a directory");
    let archive = image(&cluster, directory.path(), "shop:1");
    cluster.ok(&["image", "load", "--node", "h2", "--node", "h3", &archive]);
    cluster.kill("h3");
    cluster.until_nodes("Down", &["h3"]);
    wait::until("another node to have it", || {
        let holding = holders(&cluster, "shop:1");
        if holding.values().any(|nodes| nodes.len() == 2) { Ok(()) } else { Err(holding) }
    });
    // The host's return changes nothing.
    cluster.start("h3");
    cluster.until_nodes("Ready", &["h1", "h2", "h3", "h4"]);
    assert_eq!(holders(&cluster, "shop:1").values().map(Vec::len).collect::<Vec<_>>(), [3]);
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn a_drain_copies_an_untagged_image_that_a_service_needs() {
    let cluster = TestCluster::up(2, 1);
    let directory = tempfile::tempdir().expect("a directory");
    fs::write(directory.path().join("Dockerfile"), format!("FROM {IMAGE}\nENV VERSION=2\n")).expect("a Dockerfile");
    cluster.ok(&["build", "--node", "h2", &directory.path().to_string_lossy()]);
    let untagged_on = |node: &str| {
        let images = cluster.json(&["image", "ls", "--node", node, "-o", "json"]);
        let image = images.iter().find(|image| image["names"].as_array().is_some_and(Vec::is_empty))?;
        image["id"].as_str().map(str::to_owned)
    };
    let id = untagged_on("h2").expect("the built image");
    cluster.apply(&everywhere(&id).replace("mode: global", "replicas: 0"));
    assert_eq!(untagged_on("h1"), None);
    cluster.ok(&["node", "drain", "h2"]);
    assert_eq!(wait::until("h1 to have the image", || untagged_on("h1").ok_or(())), id);
    cluster.down();
}

/// Debian's docker-registry in the operator's network, with an access log.
struct Registry {
    process: Child,
    directory: TempDir,
}

impl Registry {
    fn start(cluster: &TestCluster) -> Self {
        Self::start_with(cluster, "")
    }

    /// A registry that only accepts ann, whose password is "secret".
    fn start_closed(cluster: &TestCluster) -> Self {
        Self::start_with(cluster, "auth: {htpasswd: {realm: closed, path: USERS}}\n")
    }

    fn start_with(cluster: &TestCluster, more: &str) -> Self {
        let directory = tempfile::tempdir().expect("a directory");
        let config = directory.path().join("config.yml");
        let text = format!(
            "version: 0.1\nlog: {{accesslog: {{disabled: false}}, formatter: json}}\n\
             storage: {{filesystem: {{rootdirectory: {}}}}}\nhttp:\n  addr: '{OPERATOR}:{PORT}'\n{}",
            directory.path().join("data").display(),
            more.replace("USERS", &directory.path().join("users").to_string_lossy()),
        );
        let user = "ann:$2y$04$abcdefghijklmnopqrstuu2r9OfJnfCsdneAXAGHnS4UpFFP8WIrW\n";
        fs::write(directory.path().join("users"), user).expect("ours");
        fs::write(&config, text).expect("ours");
        let log = File::create(directory.path().join("log")).expect("ours");
        let mut command = cluster.done(cluster.lab.operator()).command("docker-registry");
        command.arg("serve").arg(&config).env("OTEL_TRACES_EXPORTER", "none");
        command.stdout(log.try_clone().expect("open")).stderr(log);
        let process = command.spawn().expect("docker-registry starts: apt-get install docker-registry");
        Self { process, directory }
    }

    /// Restarts the agents with this registry marked insecure. Otherwise they require TLS.
    fn open_to(&self, cluster: &TestCluster, hosts: &[&str]) {
        for host in hosts {
            cluster.signal(host, Daemon::Agent, Signal::SIGTERM);
            let insecure = format!("--insecure-registry={OPERATOR}:{PORT}");
            cluster.done(cluster.host(host).start(Daemon::Agent, &[&insecure]));
        }
    }

    /// How often each layer was fetched.
    fn fetched(&self) -> BTreeMap<String, usize> {
        let log = fs::read_to_string(self.directory.path().join("log")).expect("ours");
        let mut fetched = BTreeMap::new();
        for line in log.lines().filter(|line| line.contains("\"GET /v2/") && line.contains("/blobs/sha256:")) {
            let blob = line.split("/blobs/sha256:").nth(1).and_then(|rest| rest.get(..64)).expect("a digest");
            *fetched.entry(blob.to_owned()).or_default() += 1;
        }
        fetched
    }
}

impl Drop for Registry {
    fn drop(&mut self) {
        // Errors are ignored, because it may have exited already.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// Pushes the image and removes it from the nodes, so that only the registry has it.
fn push(cluster: &TestCluster, name: &str) {
    wait::until("the registry to take the image", || {
        let pushed = cluster.rctl(&["push", name]);
        if pushed.code == 0 { Ok(()) } else { Err(pushed) }
    });
    cluster.ok(&["image", "rm", name]);
}

#[test]
#[ignore = "needs root"]
fn a_tag_is_looked_up_once_for_all_replicas() {
    let cluster = TestCluster::up(3, 1);
    let registry = Registry::start(&cluster);
    let name = format!("{OPERATOR}:{PORT}/team/hello:v1");
    cluster.ok(&["image", "load", &image(&cluster, registry.directory.path(), &name)]);
    registry.open_to(&cluster, &["h1", "h2", "h3"]);
    push(&cluster, &name);
    let spec = cluster.spec(&everywhere(&name).replace("mode: global", "replicas: 1")).to_string_lossy().into_owned();
    let versions = |replicas: usize| -> BTreeSet<String> {
        cluster.until_running(replicas);
        let look = |replica: usize| {
            ["exec", &format!("web.{replica}"), "sh", "-c", "cat /version || echo first"].map(str::to_owned)
        };
        (1..=replicas).map(|replica| cluster.ok(&look(replica).each_ref().map(String::as_str))).collect()
    };
    cluster.ok(&["apply", "--settle=1s", &spec]);
    assert_eq!(versions(1), ["first\n".to_owned()].into());

    // The tag moves to a new image, which takes effect only at the next apply.
    let dockerfile = format!("FROM {name}\nRUN echo second > /version\n");
    fs::write(registry.directory.path().join("Dockerfile"), dockerfile).expect("ours");
    cluster.ok(&["build", "-t", &name, &registry.directory.path().to_string_lossy()]);
    push(&cluster, &name);
    cluster.ok(&["scale", "--settle=1s", "web=3"]);
    assert_eq!(versions(3), ["first\n".to_owned()].into());
    fs::write(&spec, everywhere(&name).replace("mode: global", "replicas: 3")).expect("ours");
    let plan = cluster.rctl(&["plan", &spec]);
    assert!(plan.code == 2 && plan.stdout.contains(&format!("image: {name}@sha256:")), "{plan:?}");
    cluster.ok(&["apply", "--settle=1s", &spec]);
    assert_eq!(versions(3), ["second\n".to_owned()].into());
    assert_eq!(cluster.rctl(&["plan", &spec]).code, 0, "nothing is left to do");

    // Without the registry, the service keeps its current image.
    drop(registry);
    let plan = cluster.rctl(&["plan", &spec]);
    assert!(plan.code == 0 && plan.stderr.contains("service web: it keeps the image that it has"), "{plan:?}");
    cluster.ok(&["rollback", "--settle=1s", "shop"]);
    assert_eq!(versions(1), ["first\n".to_owned()].into());
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn a_private_image_runs_on_every_node() {
    let cluster = TestCluster::up(3, 1);
    let registry = Registry::start_closed(&cluster);
    let name = format!("{OPERATOR}:{PORT}/team/hello:v1");
    cluster.ok(&["image", "load", &image(&cluster, registry.directory.path(), &name)]);
    registry.open_to(&cluster, &["h1", "h2", "h3"]);
    // "ann:secret", as `docker login` writes it.
    let login = format!(r#"{{"auths": {{"{OPERATOR}:{PORT}": {{"auth": "YW5uOnNlY3JldA=="}}}}}}"#);
    fs::write(registry.directory.path().join("config.json"), login).expect("ours");
    let as_ann = |arguments: &[&str]| {
        let mut command = cluster.rctl_command(arguments);
        command.env("DOCKER_CONFIG", registry.directory.path()).output().expect("rctl starts")
    };
    wait::until("the registry to take the image", || {
        let pushed = as_ann(&["push", &name]);
        if pushed.status.success() { Ok(()) } else { Err(pushed) }
    });
    cluster.ok(&["image", "rm", &name]);

    let applied = as_ann(&["apply", &cluster.spec(&everywhere(&name)).to_string_lossy()]);
    let output = String::from_utf8_lossy(&applied.stderr);
    assert!(applied.status.success() && output.contains("with your login"), "{applied:?}");
    cluster.until_running(3);

    // The same works with a digest reference.
    let pinned = cluster.ok(&["services", "--format", "{{.Image}}"]);
    assert!(pinned.contains("@sha256:"), "{pinned}");
    cluster.ok(&["rm", "shop"]);
    wait::until("no node to have it", || {
        cluster.ok(&["image", "prune", "--all"]);
        let left = cluster.json(&["image", "ls", "-o", "json"]);
        if left.is_empty() { Ok(()) } else { Err(left) }
    });
    let spec = cluster.spec(&everywhere(pinned.trim())).to_string_lossy().into_owned();
    let planned = cluster.rctl(&["plan", &spec]).stderr;
    assert!(
        planned.starts_with("warning: service web: registry ") && planned.contains("requires a login"),
        "{planned}"
    );
    let applied = as_ann(&["apply", "--timeout=60s", &spec]);
    assert!(applied.status.success(), "{applied:?}");

    // A build on the private image works too.
    cluster.ok(&["rm", "shop"]);
    cluster.ok(&["image", "prune", "--all"]);
    let directory = tempfile::tempdir().expect("a directory");
    fs::write(directory.path().join("Dockerfile"), format!("FROM {name}\nRUN true\n")).expect("ours");
    let directory = directory.path().to_string_lossy();
    assert!(!cluster.rctl(&["build", &directory]).stderr.is_empty(), "nobody has a login");
    let built = as_ann(&["build", &directory]);
    assert!(built.status.success(), "{built:?}");
    drop(registry);
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn each_layer_leaves_the_registry_once() {
    let cluster = TestCluster::up(5, 1);
    let registry = Registry::start(&cluster);
    let name = format!("{OPERATOR}:{PORT}/team/hello:v1");
    cluster.ok(&["image", "load", "--node", "h1", &image(&cluster, registry.directory.path(), &name)]);
    let hosts = ["h1", "h2", "h3", "h4", "h5"];
    is_refused(&cluster, &name, "ROSTER_INSECURE_REGISTRIES");
    registry.open_to(&cluster, &hosts);
    push(&cluster, &name);

    cluster.apply(&everywhere(&name));
    cluster.until_running(5);
    // The other nodes fetched it from each other.
    let direct =
        |host: &&str| cluster.host(host).log(Daemon::Agent).contains("got the image from another node reference=");
    assert_eq!(hosts.iter().filter(|host| direct(host)).count(), 4);
    let fetched = registry.fetched();
    assert!(!fetched.is_empty() && fetched.values().all(|times| *times == 1), "{fetched:?}");

    // The same holds when all nodes are asked to pull. Each reads the configuration, whose digest is the image ID.
    cluster.ok(&["rm", "shop"]);
    wait::until("no node to have it", || {
        cluster.ok(&["image", "prune", "--all"]);
        let left = cluster.json(&["image", "ls", "-o", "json"]);
        if left.is_empty() { Ok(()) } else { Err(left) }
    });
    cluster.ok(&["image", "pull", &name]);
    let (id, nodes) = holders(&cluster, &name).pop_first().expect("it was pulled");
    assert_eq!(nodes, hosts);
    let mut layers = registry.fetched();
    layers.retain(|blob, _| !id.ends_with(blob));
    assert!(!layers.is_empty() && layers.values().all(|times| *times == 2), "{layers:?}");
    drop(registry);
    cluster.down();
}

fn is_refused(cluster: &TestCluster, name: &str, remedy: &str) {
    wait::until("the refusal to name its remedy", || {
        let pulled = cluster.rctl(&["image", "pull", "--node", "h1", name]);
        if pulled.code == 1 && pulled.stderr.contains(remedy) { Ok(()) } else { Err(pulled) }
    });
}

#[test]
#[ignore = "needs root"]
fn a_registry_of_an_own_authority_is_trusted_by_a_setting() {
    let cluster = TestCluster::up(1, 1);
    let directory = tempfile::tempdir().expect("a directory");
    let new = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes";
    let script = format!(
        "{new} -subj /CN=authority -keyout ca.key -out ca.pem && {new} -subj /CN=registry -keyout key -out pem \
         -CA ca.pem -CAkey ca.key -addext subjectAltName=IP:{OPERATOR} -addext basicConstraints=CA:FALSE"
    );
    cluster.done(roster_tests::lab::run(Command::new("sh").current_dir(directory.path()).args(["-c", &script])));
    let path = directory.path().display();
    let registry = Registry::start_with(&cluster, &format!("  tls: {{certificate: {path}/pem, key: {path}/key}}\n"));
    let name = format!("{OPERATOR}:{PORT}/hello:1");
    cluster.ok(&["image", "tag", IMAGE, &name]);
    is_refused(&cluster, &name, "ROSTER_REGISTRY_CA");
    cluster.signal("h1", Daemon::Agent, Signal::SIGTERM);
    cluster.done(cluster.host("h1").start(Daemon::Agent, &[&format!("--registry-ca={path}/ca.pem")]));
    push(&cluster, &name);
    cluster.ok(&["image", "pull", &name]);
    drop(registry);
    cluster.down();
}
