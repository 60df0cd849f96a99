//! Images in registries: `rctl search`, and retries.

use std::{
    fs,
    io::{self, Read, Write},
    net::{Shutdown, TcpListener, TcpStream},
    path::Path,
    process::{Child, Stdio},
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    thread,
};

use roster_tests::{
    cluster::Cluster,
    drive::{Output, Rctl, pid},
    wait,
};
use serde_json::json;

pub(crate) const REGISTRY: &str = "127.0.0.1:5000";

/// Debian's docker-registry in the cluster's network. Killed on drop.
pub(crate) struct Registry(Child);

impl Registry {
    pub(crate) fn start(cluster: &Cluster, directory: &Path) -> Self {
        Self::start_with(cluster, directory, "")
    }

    /// `more` is appended to the registry's configuration.
    pub(super) fn start_with(cluster: &Cluster, directory: &Path, more: &str) -> Self {
        let config = directory.join("registry.yml");
        let data = directory.join("registry");
        let text = format!(
            "version: 0.1\nstorage: {{filesystem: {{rootdirectory: {}}}}}\nhttp: {{addr: '{REGISTRY}'}}\n{more}",
            data.display()
        );
        fs::write(&config, text).expect("written");
        let mut registry = cluster.netns.command("docker-registry");
        registry.arg("serve").arg(&config).env("OTEL_TRACES_EXPORTER", "none");
        Self(registry.stdout(Stdio::null()).stderr(Stdio::null()).spawn().expect("docker-registry"))
    }
}

impl Drop for Registry {
    fn drop(&mut self) {
        // Errors are ignored, because it may have exited already.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[test]
#[ignore = "needs root"]
fn what_was_pushed_is_found() {
    let cluster = Cluster::start();
    let directory = tempfile::tempdir().expect("a directory");
    let _registry = Registry::start(&cluster, directory.path());
    for name in ["team/shop", "workshop", "web"] {
        let name = format!("{REGISTRY}/{name}:1");
        cluster.ok(&["image", "tag", "roster-hello", &name]);
        wait::until("the registry to take the image", || {
            let pushed = cluster.rctl(&["push", &name]);
            if pushed.code == 0 { Ok(()) } else { Err(pushed) }
        });
    }
    let term = format!("{REGISTRY}/shop");
    let found = cluster.ok(&["search", &term]);
    assert!(found.starts_with("NAME") && found.lines().count() == 3, "{found}");
    assert_eq!(cluster.ok(&["search", "-q", &term]), format!("{REGISTRY}/team/shop\n{REGISTRY}/workshop\n"));
    assert_eq!(cluster.ok(&["search", &term, "--limit=1", "--format", "{{.Name}}"]), format!("{REGISTRY}/team/shop\n"));
    assert_eq!(cluster.json(&["search", &term, "--filter", "stars=1", "-o", "json"]).len(), 0);
    let refused = cluster.rctl(&["search", "127.0.0.1:1/shop"]);
    assert!(refused.code == 1 && refused.stderr.contains("127.0.0.1:1"), "{refused:?}");
    cluster.down();
}

/// The status with further headers, and the body.
type Response = (&'static str, &'static str);

/// A proxy for the registry, on port 5001. `intercept` sees each GET and HEAD request, and may respond to it.
fn gateway(cluster: &Cluster, intercept: impl Fn(&str) -> Option<Response> + Clone + Send + 'static) {
    let listener = cluster.netns.within(|| TcpListener::bind("127.0.0.1:5001")).expect("the port is free");
    let netns = cluster.netns.clone();
    let serve = move |mut client: &TcpStream| {
        let registry = netns.within(|| TcpStream::connect(REGISTRY))?;
        let (mut answers, mut back) = (registry.try_clone()?, client.try_clone()?);
        thread::spawn(move || io::copy(&mut answers, &mut back));
        let mut buffer = [0; 1 << 16];
        while let length @ 1.. = client.read(&mut buffer)? {
            let is_request = buffer.starts_with(b"GET /") || buffer.starts_with(b"HEAD /");
            if is_request && let Some((head, body)) = intercept(&String::from_utf8_lossy(&buffer[..length])) {
                let response = format!("HTTP/1.1 {head}\r\nContent-Length: {}\r\n\r\n{body}", body.len());
                client.write_all(response.as_bytes())?;
            } else {
                (&registry).write_all(&buffer[..length])?;
            }
        }
        registry.shutdown(Shutdown::Both)
    };
    thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let serve = serve.clone();
            thread::spawn(move || serve(&client));
        }
    });
}

/// Issues a token to anyone, and rejects anonymous downloads of the manifests of `limited`.
fn rate_limit(request: &str) -> Option<Response> {
    let has = |header: &str| request.to_ascii_lowercase().contains(header);
    if request.starts_with("GET /token") {
        Some(("200 OK", if has("authorization: basic") { r#"{"token": "ann"}"# } else { r#"{"token": "nobody"}"# }))
    } else if !has("authorization: bearer") {
        Some(("401 Unauthorized\r\nWWW-Authenticate: Bearer realm=\"http://127.0.0.1:5001/token\"", ""))
    } else if request.starts_with("GET /v2/limited/manifests/") && has("bearer nobody") {
        Some(("429 Too Many Requests\r\nRetry-After: 600", ""))
    } else {
        None
    }
}

#[test]
#[ignore = "needs root"]
fn apply_uses_the_login_when_anonymous_pulls_are_over_the_limit() {
    let cluster = Cluster::start();
    // "ann:secret"
    let home =
        super::directory_with(&[("config.json", r#"{"auths": {"127.0.0.1:5001": {"auth": "YW5uOnNlY3JldA=="}}}"#)]);
    let _registry = Registry::start(&cluster, home.path());
    wait::until("the registry", || cluster.netns.within(|| TcpStream::connect(REGISTRY)));
    gateway(&cluster, rate_limit);
    // By the third image, the node knows of the limit and does not even resolve the tag anonymously.
    for (image, takes_login) in [("open:1", false), ("limited:1", true), ("other:1", true)] {
        cluster.ok(&["image", "tag", "roster-hello", &format!("{REGISTRY}/{image}")]);
        cluster.ok(&["push", &format!("{REGISTRY}/{image}")]);
        let spec = cluster.spec(&format!(
            "name: r\nservices:\n  s: {{image: '127.0.0.1:5001/{image}', command: 'true', restart: 'no', network_mode: none}}\n"
        ));
        let mut apply = cluster.rctl_command(&["apply", "--timeout=60s", &spec.to_string_lossy()]);
        let applied = apply.env("DOCKER_CONFIG", home.path()).output().expect("rctl starts");
        let output = String::from_utf8_lossy(&applied.stderr);
        assert!(applied.status.success() && output.contains("with your login") == takes_login, "{applied:?}");
    }
    cluster.down();
}

#[test]
#[ignore = "needs root"]
fn retries_of_a_failing_registry_are_reported() {
    const NAME: &str = "127.0.0.1:5001/shop:1";
    let cluster = Cluster::start();
    let (data, context) =
        (super::directory_with(&[]), super::directory_with(&[("Dockerfile", &format!("FROM {NAME}\n"))]));
    let _registry = Registry::start(&cluster, data.path());
    wait::until("the registry", || cluster.netns.within(|| TcpStream::connect(REGISTRY)));
    let failures = Arc::new(AtomicUsize::new(0));
    let left = failures.clone();
    gateway(&cluster, move |_| {
        let fails = left.try_update(Ordering::Relaxed, Ordering::Relaxed, |n| n.checked_sub(1)).is_ok();
        fails.then_some(("502 Bad Gateway", ""))
    });
    cluster.ok(&["image", "tag", "roster-hello", NAME]);
    let outlasts = |times, arguments: &[&str]| {
        failures.store(times, Ordering::Relaxed);
        let output = cluster.rctl(arguments);
        assert!(output.code == 0 && output.stderr.contains("502 Bad Gateway; trying again in 1 s"), "{output:?}");
        output.stdout
    };
    let pushed = outlasts(7, &["push", NAME]);
    assert_eq!(outlasts(1, &["image", "pull", NAME]), format!("pulled {NAME} on vm1\n"), "without its other names");
    outlasts(1, &["build", "--pull", &context.path().to_string_lossy()]);

    // A base image by digest, a file by URL, and `COPY --link`.
    let digest = pushed.split(['(', ')']).nth(1).expect("a digest");
    let text = format!(
        "FROM {REGISTRY}/shop@{digest} AS a\nADD http://{REGISTRY}/v2/_catalog /in/\n\
         FROM a\nCOPY --link --from=a /in /out\nRUN grep shop /out/_catalog\n"
    );
    super::built(&cluster, super::directory_with(&[("Dockerfile", &text)]).path(), &[]);
    cluster.down();
}

/// Accepts only "ann:secret".
fn require_login(request: &str) -> Option<Response> {
    (!request.contains("YW5uOnNlY3JldA==")).then_some(("401 Unauthorized\r\nWWW-Authenticate: Basic realm=\"r\"", ""))
}

#[test]
#[ignore = "needs root"]
fn apply_fails_without_the_login_that_it_needs() {
    let (cluster, data) = (Cluster::start(), super::directory_with(&[]));
    let registry = Registry::start(&cluster, data.path());
    wait::until("the registry", || cluster.netns.within(|| TcpStream::connect(REGISTRY)));
    gateway(&cluster, require_login);
    cluster.ok(&["image", "tag", "roster-hello", &format!("{REGISTRY}/web:1")]);
    cluster.ok(&["push", &format!("{REGISTRY}/web:1")]);
    let apply = |login: Option<&str>, tag: u32, keys: &str| {
        let config = login.map_or(json!({}), |auth| json!({"auths": {"127.0.0.1:5001": {"auth": auth}}}));
        let home = super::directory_with(&[("config.json", &config.to_string())]);
        let spec = cluster
            .spec(&format!("name: r\nservices:\n  s: {{image: '127.0.0.1:5001/web:{tag}', init: true, {keys}}}\n"));
        let mut command = cluster.rctl_command(&["apply", "--timeout=60s", "--settle=0s", &spec.to_string_lossy()]);
        Output::from(command.env("DOCKER_CONFIG", home.path()).output().unwrap())
    };
    let (valid, expired) = (Some("YW5uOnNlY3JldA=="), Some("YW5uOm9sZA=="));
    assert_eq!(apply(valid, 1, "").code, 0);
    let before = pid(&cluster.tasks()[0]);
    for refused in [apply(expired, 1, "user: root"), apply(None, 1, "pull_policy: always"), apply(valid, 2, "")] {
        assert!(refused.code == 1 && refused.stderr.contains("nothing was applied"), "{refused:?}");
    }
    drop(registry);
    let offline = apply(valid, 1, "");
    assert!(offline.code == 0 && offline.stderr.contains("warning"), "{offline:?}");
    assert_eq!(pid(&cluster.tasks()[0]), before);
    cluster.down();
}
