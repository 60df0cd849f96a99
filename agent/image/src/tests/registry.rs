//! Tests of pulling, from Debian's docker-registry filled by skopeo and from a mock registry that sends wrong data.

use std::{
    io::{BufRead, BufReader},
    path::Path,
    process::{Child, Command, Stdio},
    sync::Arc,
};

use axum::http::StatusCode;
use serde_json::json;

use super::{
    Fixture,
    build::{INDEX, ImageSource, MANIFEST, Tar, docker_archive, for_platform, gzip, oci_archive},
    script::Script,
};
use crate::{
    Credentials, ErrorKind, ImageError, Pushed, RegistryConfig, digest::Digest, limits::Limits,
    platform::host_architecture,
};

/// A docker-registry process on its own port, killed on drop.
pub(super) struct Registry {
    process: Child,
    pub(super) address: String,
    _dir: tempfile::TempDir,
}

impl Registry {
    pub(super) fn skip_if_missing() -> bool {
        roster_util::testing::skip_without(&["docker-registry", "skopeo"])
    }

    fn start() -> Self {
        Self::start_with("")
    }

    /// Starts a registry that admits only the user ann, with the password "secret".
    fn start_closed() -> Self {
        Self::start_with("auth: {htpasswd: {realm: closed, path: USERS}}\n")
    }

    /// Starts a registry with additional configuration lines.
    pub(super) fn start_with(more: &str) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let config = dir.path().join("config.yml");
        let text = format!(
            "version: 0.1\nlog: {{level: info}}\nstorage:\n  filesystem: {{rootdirectory: {}}}\nhttp: {{addr: '127.0.0.1:0'}}\n",
            dir.path().join("data").display()
        );
        let users = dir.path().join("users");
        std::fs::write(&users, "ann:$2y$04$abcdefghijklmnopqrstuu2r9OfJnfCsdneAXAGHnS4UpFFP8WIrW\n").unwrap();
        let more = more.replace("USERS", &users.to_string_lossy());
        std::fs::write(&config, text + &more).unwrap();
        let mut process = Command::new("docker-registry")
            .arg("serve")
            .arg(&config)
            .env("OTEL_TRACES_EXPORTER", "none")
            .stderr(Stdio::piped())
            .stdout(Stdio::null())
            .spawn()
            .unwrap_or_else(|error| {
                panic!("docker-registry does not start ({error}): apt-get install docker-registry")
            });
        let mut log = BufReader::new(process.stderr.take().unwrap()).lines();
        let mut seen = Vec::new();
        let address = loop {
            let Some(Ok(line)) = log.next() else { panic!("docker-registry ended: {seen:#?}") };
            if let Some((_, rest)) = line.split_once("listening on ") {
                let end = rest.find(|c: char| c != '.' && c != ':' && !c.is_ascii_digit()).unwrap_or(rest.len());
                break rest[..end].to_owned();
            }
            seen.push(line);
        };
        // Drain its log so that the pipe does not fill up. The thread exits with the process.
        std::thread::spawn(move || log.for_each(drop));
        Self { process, address, _dir: dir }
    }

    /// `transport` is skopeo's name for the archive format.
    fn push(&self, transport: &str, archive: &Path, name: &str) {
        let target = format!("docker://{}/{name}", self.address);
        let output = Command::new("skopeo")
            .args(["--insecure-policy", "copy", "--quiet", "--dest-tls-verify=false"])
            .arg(format!("{transport}:{}", archive.display()))
            .arg(target)
            .output()
            .unwrap_or_else(|error| panic!("skopeo does not start ({error}): apt-get install skopeo"));
        assert!(output.status.success(), "skopeo: {}", String::from_utf8_lossy(&output.stderr));
    }
}

impl Drop for Registry {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

#[tokio::test]
#[ignore = "needs root"]
async fn mirrors_are_asked_first_and_may_fail() {
    if Registry::skip_if_missing() {
        return;
    }
    let (registry, mirror) = (Registry::start(), Registry::start());
    let archive = tempfile::NamedTempFile::new().unwrap();
    let fill = |registry: &Registry, name: &str| {
        let text = format!("{name} of {}", registry.address);
        let source = ImageSource::new("any:latest", vec![Tar::new().file("top", &text).finish()]);
        std::fs::write(archive.path(), docker_archive(std::slice::from_ref(&source))).unwrap();
        registry.push("docker-archive", archive.path(), name);
        source.id()
    };
    let (_, here, both) = (fill(&registry, "both"), fill(&registry, "here"), fill(&mirror, "both"));
    let hub = fill(&mirror, "library/hello:v1");
    let mirrors = ["127.0.0.1:1", &*format!("http://{}", mirror.address)]
        .map(|at| [at.parse(), format!("{}={at}", registry.address).parse()].map(Result::unwrap));
    let fixture = Fixture::with(Limits::default(), RegistryConfig::new(&[], &mirrors.concat()));
    let id = async |name: &str| fixture.store.pull(name).await.unwrap().id;
    assert_eq!(id("hello:v1").await, hub, "Docker Hub's");
    assert_eq!(id(&format!("{}/both", registry.address)).await, both);
    assert_eq!(id(&format!("{}/here", registry.address)).await, here, "the mirror lacks it");
}

#[tokio::test]
#[ignore = "needs root"]
async fn an_image_is_pulled_by_tag_and_digest() {
    if Registry::skip_if_missing() {
        return;
    }
    let fixture = Fixture::new();
    let registry = Registry::start();
    let base = Tar::new().dir("bin").file("bin/base", "base").finish();
    let source = |text: &str| ImageSource::new("any:latest", vec![base.clone(), Tar::new().file("top", text).finish()]);
    for (name, transport) in [("team/hello:v1", "docker-archive"), ("hello", "oci-archive")] {
        let source = source(name);
        let bytes = match transport {
            "docker-archive" => docker_archive(std::slice::from_ref(&source)),
            _ => oci_archive(&source, gzip),
        };
        let archive = fixture.dir.path().join("outer/archive.tar");
        std::fs::write(&archive, bytes).unwrap();
        registry.push(transport, &archive, name);
        let reference = format!("{}/{name}", registry.address);
        let image = fixture.store.ensure(&reference).await.unwrap();
        assert_eq!(image.id, source.id(), "the configuration came through as it was");
        assert_eq!(image.names.len(), 1);
        assert!(image.names[0].starts_with(&reference), "{:?}", image.names);
        assert_eq!(std::fs::read(image.layers[0].join("bin/base")).unwrap(), b"base");
        assert_eq!(std::fs::read_to_string(image.layers[1].join("top")).unwrap(), name);
        let pulled = fixture.store.pull(&reference).await.unwrap();
        assert_eq!(pulled.layers, image.layers);
    }
    assert_eq!(fixture.store.list().await.unwrap().len(), 2);

    let missing = format!("{}/hello:absent", registry.address);
    let error = fixture.store.ensure(&missing).await.unwrap_err();
    assert_eq!((error.kind(), error.is_transient()), (ErrorKind::NotFound, false), "{error}");
    let digest = format!("{}/hello@{}", registry.address, Digest::of(b"absent"));
    let error = fixture.store.ensure(&digest).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::NotFound, "{error}");

    let address = registry.address.clone();
    drop(registry);
    fixture.store.ensure(&format!("{address}/hello")).await.unwrap();
    let error = fixture.store.pull(&format!("{address}/hello")).await.unwrap_err();
    assert_eq!((error.kind(), error.is_transient()), (ErrorKind::Unavailable, true), "{error}");
    assert!(error.to_string().contains("refused"), "it says why: {error}");
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_tag_is_resolved_without_a_pull() {
    let fixture = Fixture::new();
    let mut script = Script::default();
    let source = ImageSource::hello("any:latest");
    let manifest = script.image(&source).to_string();
    let (name, script) = script.serve().await;
    let digest = Digest::of(manifest.as_bytes()).to_string();
    // The mock sends no digest header, so the manifest is downloaded and hashed.
    assert_eq!(fixture.store.remote_digest(&name, None, false).await.unwrap(), digest);
    assert!(script.asked("/blobs/").is_empty());
    let unknown = format!("{name}@{}", Digest::of(b"absent"));
    assert_eq!(fixture.store.remote_digest(&unknown, None, false).await.unwrap_err().kind(), ErrorKind::NotFound);
    assert!(fixture.store.origin(&name).is_none(), "it is not here");

    fixture.store.pull(&name).await.unwrap();
    let seen = fixture.store.origin(&name).unwrap();
    assert_eq!((seen.given, seen.digest), (false, digest));
    let loaded = ImageSource { names: vec![name.clone()], ..source };
    fixture.store.load(&docker_archive(&[loaded])[..]).await.unwrap();
    assert!(fixture.store.origin(&name).unwrap().given);
}

async fn pull_refused(script: Script) -> ImageError {
    let fixture = Fixture::with_limits(Limits { document_bytes: 16 << 10, ..Limits::default() });
    let before = fixture.contents();
    let (reference, _script) = script.serve().await;
    let error = fixture.store.ensure(&reference).await.unwrap_err();
    assert_eq!(fixture.contents(), before, "a refused pull left something ({error})");
    error
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_registry_tells_the_architectures_of_an_index_and_of_a_single_image() {
    let (fixture, mut script) = (Fixture::new(), Script::default());
    let mut source = ImageSource::hello("web");
    source.config["architecture"] = json!("arm64");
    let manifest = script.image(&source).to_string();
    let entry = json!({"mediaType": MANIFEST, "digest": Digest::of(b"other").to_string(), "size": 5});
    let platforms = [("linux", "amd64"), ("linux", "arm64"), ("windows", "386"), ("unknown", "unknown")];
    let entries = platforms.map(|(os, architecture)| for_platform(entry.clone(), os, architecture));
    let index = json!({"schemaVersion": 2, "mediaType": INDEX, "manifests": entries}).to_string();
    let digest = Digest::of(manifest.as_bytes()).to_string();
    script.manifest(&digest, manifest, MANIFEST);
    script.manifest("latest", index.clone(), INDEX);
    let (reference, _script) = script.serve().await;
    let (found, architectures) = fixture.store.remote_architectures(&reference, None).await.unwrap();
    assert_eq!(found, Digest::of(index.as_bytes()).to_string());
    assert_eq!(architectures, ["aarch64", "x86_64"]);
    let (_, architectures) = fixture.store.remote_architectures(&format!("{reference}@{digest}"), None).await.unwrap();
    assert_eq!(architectures, ["aarch64"]);
}

#[tokio::test]
#[ignore = "needs root"]
async fn of_a_registrys_platforms_this_hosts_is_pulled_and_found_by_both_digests() {
    let fixture = Fixture::new();
    let mut script = Script::default();
    let source = ImageSource::hello("web");
    let manifest = script.image(&source).to_string();
    let digest = Digest::of(manifest.as_bytes());
    let descriptor = json!({"mediaType": MANIFEST, "digest": digest.to_string(), "size": manifest.len()});
    let other = json!({"mediaType": MANIFEST, "digest": Digest::of(b"other").to_string(), "size": 5});
    let index = json!({"schemaVersion": 2, "mediaType": INDEX, "manifests": [
        for_platform(other, "linux", "s390x"), for_platform(descriptor, "linux", host_architecture()),
    ]})
    .to_string();
    script.manifest(&digest.to_string(), manifest, MANIFEST);
    script.manifest("latest", index.clone(), INDEX);
    let (reference, script) = script.serve().await;
    assert_eq!(fixture.store.ensure(&reference).await.unwrap().id, source.id());
    let asked = script.asked("/manifests/").len();
    for digest in [digest, Digest::of(index.as_bytes())] {
        assert_eq!(fixture.store.ensure(&format!("{reference}@{digest}")).await.unwrap().id, source.id());
    }
    assert_eq!(script.asked("/manifests/").len(), asked, "it was present");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root"]
async fn concurrent_requests_share_one_pull() {
    let fixture = Arc::new(Fixture::new());
    let mut script = Script::default();
    let source = ImageSource::hello("web");
    script.image(&source);
    let (reference, script) = script.serve().await;
    let mut tasks = tokio::task::JoinSet::new();
    for _ in 0..20 {
        let (fixture, reference) = (fixture.clone(), reference.clone());
        tasks.spawn(async move { fixture.store.ensure(&reference).await.unwrap().id });
    }
    while let Some(id) = tasks.join_next().await {
        assert_eq!(id.unwrap(), source.id());
    }
    assert_eq!(script.asked("/manifests/").len(), 1);
    assert!(fixture.store.coming.lock().len() <= 2, "pulls that ended are forgotten");
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_registry_that_lies_is_not_believed() {
    let source = ImageSource::hello("web");
    let wrong = ImageSource::hello("wrong");

    let mut script = Script::default();
    let manifest = script.image(&source);
    script.blob(&manifest["layers"][0]["digest"], &gzip(&wrong.layers[0]));
    assert_eq!(pull_refused(script).await.kind(), ErrorKind::Invalid);

    let mut script = Script::default();
    let manifest = script.image(&source);
    let longer = [gzip(&source.layers[0]), vec![0; 1000]].concat();
    script.blob(&manifest["layers"][0]["digest"], &longer);
    let error = pull_refused(script).await;
    assert!(error.to_string().contains("more"), "{error}");

    let mut script = Script::default();
    let manifest = script.image(&source);
    let same_length = vec![b' '; source.config_bytes().len()];
    script.blob(&manifest["config"]["digest"], &same_length);
    let error = pull_refused(script).await;
    assert!(matches!(error, ImageError::DigestMismatch { .. }), "{error}");

    let mut script = Script::default();
    let mut manifest = script.image(&source);
    manifest["layers"] = json!([]);
    script.manifest("latest", manifest.to_string(), MANIFEST);
    assert_eq!(pull_refused(script).await.kind(), ErrorKind::Invalid);

    let mut script = Script::default();
    script.manifest("latest", " ".repeat(20 << 10), MANIFEST);
    assert!(matches!(pull_refused(script).await, ImageError::TooLarge { .. }));

    let fixture = Fixture::new();
    let mut script = Script::default();
    let manifest = script.image(&source);
    let asked = Digest::of(b"another manifest");
    script.manifest(&asked.to_string(), manifest.to_string(), MANIFEST);
    let (reference, _script) = script.serve().await;
    let error = fixture.store.ensure(&format!("{reference}@{asked}")).await.unwrap_err();
    assert!(!error.is_transient(), "{error}");
    assert!(fixture.store.list().await.unwrap().is_empty());
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_web_page_is_not_taken_for_a_manifest() {
    let mut script = Script::default();
    script.manifest("latest", "\n<!DOCTYPE html><title>Sign in</title>", "text/html");
    let (name, _script) = script.serve().await;
    let fixture = Fixture::new();
    for error in [
        fixture.store.pull(&name).await.unwrap_err(),
        fixture.store.remote_digest(&name, None, false).await.unwrap_err(),
    ] {
        assert!(error.to_string().contains("it sent a web page"), "{error}");
    }
}

#[tokio::test]
#[ignore = "needs root"]
async fn transient_errors_are_distinguished_from_permanent_ones() {
    let source = ImageSource::hello("web");
    for (status, transient) in [
        (StatusCode::INTERNAL_SERVER_ERROR, true),
        (StatusCode::SERVICE_UNAVAILABLE, true),
        (StatusCode::TOO_MANY_REQUESTS, true),
        (StatusCode::UNAUTHORIZED, false),
        (StatusCode::FORBIDDEN, false),
        (StatusCode::NOT_FOUND, false),
    ] {
        let mut script = Script::default();
        script.image(&source);
        script.answers.get_mut("/v2/web/manifests/latest").unwrap().0 = status;
        let error = pull_refused(script).await;
        assert_eq!(error.is_transient(), transient, "{status}: {error}");
        let is_rate_limit = status == StatusCode::TOO_MANY_REQUESTS;
        assert_eq!(error.to_string().contains("a login may raise the limit"), is_rate_limit, "{error}");
    }
}

pub(super) fn ann(password: &str) -> Credentials {
    Credentials { user: "ann".into(), password: password.into(), identity_token: String::new() }
}

/// Pushes an image. Returns the reported progress: whether each layer already existed, and whether the image was
/// completed.
pub(super) async fn push(
    fixture: &Fixture,
    name: &str,
    login: Option<Credentials>,
) -> Result<(Vec<bool>, bool), ImageError> {
    let (reported, mut events) = tokio::sync::mpsc::channel(16);
    fixture.store.push(name, login, reported).await?;
    let (mut layers, mut whole) = (Vec::new(), false);
    while let Some(event) = events.recv().await {
        match event {
            Pushed::Layer { was_there, .. } => layers.push(was_there),
            Pushed::Image { .. } => whole = true,
        }
    }
    Ok((layers, whole))
}

#[tokio::test]
#[ignore = "needs root"]
async fn what_is_pushed_can_be_pulled_and_only_what_lacks_is_sent() {
    if Registry::skip_if_missing() {
        return;
    }
    let registry = Registry::start();
    let base = Tar::new().file("a", vec![1; 300_000]).finish();
    let one = ImageSource::new("one", vec![base.clone(), Tar::new().file("b", "b").finish()]);
    let two = ImageSource::new("two", vec![base, Tar::new().file("c", "c").finish()]);
    let fixture = Fixture::new();
    fixture.store.load(&docker_archive(&[one.clone(), two])[..]).await.unwrap();
    let name = |tag: &str| format!("{}/team/web:{tag}", registry.address);
    for tag in ["one", "two"] {
        fixture.store.tag(tag, &name(tag)).await.unwrap();
    }
    assert_eq!(push(&fixture, &name("one"), None).await.unwrap(), (vec![false, false], true));
    assert_eq!(push(&fixture, &name("one"), None).await.unwrap(), (vec![true, true], true));
    assert_eq!(push(&fixture, &name("two"), None).await.unwrap(), (vec![true, false], true));
    let other = Fixture::new();
    assert_eq!(other.store.pull(&name("one")).await.unwrap().id, one.id());
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_private_registry_accepts_only_valid_credentials() {
    if Registry::skip_if_missing() {
        return;
    }
    let registry = Registry::start_closed();
    let fixture = Fixture::new();
    let source = ImageSource::hello("hello");
    fixture.store.load(&docker_archive(std::slice::from_ref(&source))[..]).await.unwrap();
    let name = format!("{}/hello:1", registry.address);
    fixture.store.tag("hello", &name).await.unwrap();
    assert!(push(&fixture, &name, None).await.unwrap_err().to_string().contains("rctl login"));
    assert!(push(&fixture, &name, Some(ann("wrong"))).await.is_err());
    assert!(fixture.store.verify(&registry.address, ann("wrong")).await.is_err());
    fixture.store.verify(&registry.address, ann("secret")).await.unwrap();
    assert_eq!(push(&fixture, &name, Some(ann("secret"))).await.unwrap(), (vec![false], true));
    let other = Fixture::new();
    assert!(other.store.pull(&name).await.is_err());
    assert_eq!(other.store.pull_as(&name, ann("secret")).await.unwrap().id, source.id());
}
