//! Tests of pulls with interrupted connections and busy registries, and of TLS and plain HTTP detection.

use std::{
    fs::{self, File},
    time::{Duration, SystemTime},
};

use axum::http::{StatusCode, header};
use rand::{Rng, SeedableRng, rngs::StdRng};

use super::{
    Fixture,
    build::{ImageSource, MANIFEST, Tar, gzip},
    script::Script,
};
use crate::{Credentials, ErrorKind, ImageStore, digest::Digest, limits::Limits};

/// An image with two incompressible layers of `size` bytes each.
fn large(size: usize) -> ImageSource {
    let mut random = StdRng::seed_from_u64(1);
    let mut layer = |name: &str| {
        let mut bytes = vec![0; size];
        random.fill_bytes(&mut bytes);
        Tar::new().file(name, bytes).finish()
    };
    ImageSource::new("web", vec![layer("one"), layer("two")])
}

fn blob_of(source: &ImageSource, layer: usize) -> Digest {
    Digest::of(&gzip(&source.layers[layer]))
}

fn downloads(fixture: &Fixture) -> Vec<(String, u64)> {
    let entries = fs::read_dir(fixture.root().join("downloads")).unwrap().map(Result::unwrap);
    let mut found: Vec<_> =
        entries.map(|entry| (entry.file_name().into_string().unwrap(), entry.metadata().unwrap().len())).collect();
    found.sort();
    found
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_download_resumes_after_a_broken_connection() {
    let fixture = Fixture::new();
    let source = large(300_000);
    let mut script = Script { cut: Some(100_000), ..Script::default() };
    script.image(&source);
    let (reference, script) = script.serve().await;
    assert_eq!(fixture.store.ensure(&reference).await.unwrap().id, source.id());
    for layer in [0, 1] {
        let blob = blob_of(&source, layer).to_string();
        let asked = script.asked(&blob);
        let expected = ["", " bytes=100000-", " bytes=200000-", " bytes=300000-"];
        assert_eq!(asked, expected.map(|range| format!("/v2/web/blobs/{blob}{range}")));
    }
    assert_eq!(downloads(&fixture), [], "nothing is kept of what is whole");
}

#[tokio::test]
#[ignore = "needs root"]
async fn what_arrived_stays_for_the_next_try_also_over_a_restart() {
    let fixture = Fixture::new();
    let source = large(300_000);
    let blobs = [0, 1].map(|layer| blob_of(&source, layer));
    let mut script = Script::default();
    let manifest = script.image(&source);
    let second = format!("/v2/web/blobs/{}", blobs[1]);
    let whole = script.answers[&second].clone();
    // Every response for the second layer is truncated.
    script.answers.get_mut(&second).unwrap().2.truncate(200_000);
    let (reference, script) = script.serve().await;
    let error = fixture.store.ensure(&reference).await.unwrap_err();
    assert!(error.is_transient(), "{error}");
    assert!(error.to_string().contains("was interrupted after 200000 bytes"), "{error}");
    let first_size = manifest["layers"][0]["size"].as_u64().unwrap();
    let mut expected = [(blobs[0].hex(), first_size), (blobs[1].hex(), 200_000)];
    expected.sort();
    assert_eq!(downloads(&fixture), expected);
    assert_eq!(script.asked(&blobs[0].to_string()).len(), 1);

    // The registry works again, at another address, and the agent has restarted.
    let mut script = Script::default();
    script.image(&source);
    assert_eq!(script.answers[&second], whole);
    let (reference, script) = script.serve().await;
    let again = ImageStore::open(&fixture.root()).unwrap();
    let image = again.ensure(&reference).await.unwrap();
    assert_eq!(image.id, source.id());
    assert_eq!(script.asked(&blobs[0].to_string()), Vec::<String>::new(), "it had arrived whole");
    assert_eq!(script.asked(&blobs[1].to_string()), [format!("{second} bytes=200000-")]);
    assert_eq!(fs::read(image.layers[1].join("two")).unwrap(), source.layers[1][512..][..300_000]);
    assert_eq!(downloads(&fixture), []);
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_registry_without_ranges_sends_all_again() {
    let fixture = Fixture::new();
    let source = large(100_000);
    let blob = blob_of(&source, 0);
    fs::write(fixture.root().join("downloads").join(blob.hex()), &gzip(&source.layers[0])[..60_000]).unwrap();
    let mut script = Script { ignores_ranges: true, ..Script::default() };
    script.image(&source);
    let (reference, script) = script.serve().await;
    assert_eq!(fixture.store.ensure(&reference).await.unwrap().id, source.id());
    assert_eq!(script.asked(&blob.to_string()), [format!("/v2/web/blobs/{blob} bytes=60000-")]);
}

#[tokio::test]
#[ignore = "needs root"]
async fn what_was_damaged_meanwhile_is_fetched_again() {
    let fixture = Fixture::new();
    let source = large(100_000);
    let blob = blob_of(&source, 0);
    let path = fixture.root().join("downloads").join(blob.hex());
    for damaged in [vec![0; 60_000], [&gzip(&source.layers[0])[..50_000], &[0; 100]].concat(), vec![1; 10_000_000]] {
        fs::write(&path, &damaged).unwrap();
        let mut script = Script::default();
        script.image(&source);
        let (reference, script) = script.serve().await;
        assert_eq!(fixture.store.pull(&reference).await.unwrap().id, source.id());
        let asked = script.asked(&blob.to_string());
        assert_eq!(asked.last().unwrap(), &format!("/v2/web/blobs/{blob}"), "from its beginning");
        fixture.store.remove(&source.id(), &Default::default()).await.unwrap();
    }
}

#[tokio::test]
#[ignore = "needs root"]
async fn what_is_left_of_pulls_is_bounded_and_goes_after_a_day() {
    let fixture = Fixture::with_limits(Limits { download_bytes: 2500, ..Limits::default() });
    let dir = fixture.root().join("downloads");
    let write = |name: &str, hours: u64| {
        fs::write(dir.join(name), [1; 1000]).unwrap();
        let then = SystemTime::now() - Duration::from_secs(hours * 3600);
        File::options().write(true).open(dir.join(name)).unwrap().set_modified(then).unwrap();
    };
    let names: Vec<String> = (0..5).map(|number| Digest::of(&[number]).hex()).collect();
    for (name, hours) in names.iter().zip([0, 25, 3, 2, 5]) {
        write(name, hours);
    }
    write("something", 0);
    assert!(fixture.store.store.downloads.tidy().unwrap(), "two stay");
    let mut newest = [(names[0].clone(), 1000), (names[3].clone(), 1000)];
    newest.sort();
    assert_eq!(downloads(&fixture), newest);

    write(&names[0], 25);
    write(&names[3], 25);
    ImageStore::open(&fixture.root()).unwrap();
    assert_eq!(downloads(&fixture), [], "an agent that starts tidies up");
}

#[tokio::test]
#[ignore = "needs root"]
async fn layers_that_are_too_large_together_are_refused_before_any_comes() {
    let fixture = Fixture::with_limits(Limits { unpacked_bytes: 150_000, ..Limits::default() });
    let mut script = Script::default();
    script.image(&large(100_000));
    let (reference, script) = script.serve().await;
    let error = fixture.store.ensure(&reference).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Invalid, "{error}");
    assert_eq!(script.asked("/blobs/"), Vec::<String>::new());
}

#[tokio::test]
#[ignore = "needs root"]
async fn retry_after_of_a_busy_registry_is_honored() {
    let fixture = Fixture::new();
    let mut script = Script::default();
    let source = ImageSource::hello("web");
    script.image(&source);
    let rest = |seconds: &str| vec![(header::RETRY_AFTER, seconds.to_owned())];
    script.first.lock().unwrap().extend([
        ("/manifests/", StatusCode::TOO_MANY_REQUESTS, rest("1")),
        ("/blobs/", StatusCode::SERVICE_UNAVAILABLE, rest("1")),
        ("/manifests/", StatusCode::TOO_MANY_REQUESTS, rest("3600")),
    ]);
    let (reference, script) = script.serve().await;
    let begun = std::time::Instant::now();
    assert_eq!(fixture.store.ensure(&reference).await.unwrap().id, source.id(), "short rests are waited for");
    assert!(begun.elapsed() >= Duration::from_secs(2), "{:?}", begun.elapsed());

    for _ in 0..3 {
        let error = fixture.store.pull(&reference).await.unwrap_err();
        assert!(error.is_transient(), "{error}");
    }
    assert_eq!(script.asked("/manifests/").len(), 3, "in a long one it is not asked again");
    let error = fixture.store.pull(&reference).await.unwrap_err();
    assert!(error.to_string().contains("retry after 89"), "a quarter of an hour at most: {error}");
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_token_server_that_fails_is_not_a_refusal() {
    let source = ImageSource::hello("web");
    for (status, transient, words) in [
        (StatusCode::SERVICE_UNAVAILABLE, true, "its token server 127.0.0.1 responded with 503"),
        (StatusCode::TOO_MANY_REQUESTS, true, "its token server 127.0.0.1 responded with 429"),
        (StatusCode::UNAUTHORIZED, false, "requires a login, or does not exist"),
        (StatusCode::FORBIDDEN, false, "requires a login, or does not exist"),
    ] {
        let fixture = Fixture::new();
        let mut script = Script { wants_token: true, ..Script::default() };
        script.image(&source);
        script.first.lock().unwrap().push_back(("/token", status, vec![(header::RETRY_AFTER, "0".to_owned())]));
        let (reference, script) = script.serve().await;
        let error = fixture.store.ensure(&reference).await.unwrap_err();
        assert_eq!(error.is_transient(), transient, "{status}: {error}");
        assert!(error.to_string().contains(words), "{status}: {error}");
        assert_eq!(fixture.store.ensure(&reference).await.unwrap().id, source.id(), "now it gives one");
        assert_eq!(script.asked("/token").len(), 2, "one token is for the whole image");
    }
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_registry_on_loopback_may_speak_tls() {
    let fixture = Fixture::new();
    let mut script = Script::default();
    let source = ImageSource::hello("web");
    script.image(&source);
    let (reference, script) = script.serve_by_tls("127.0.0.1:0", 0).await;
    assert_eq!(fixture.store.ensure(&reference).await.unwrap().id, source.id());
    assert_eq!(script.asked("/v2/").iter().filter(|path| *path == "/v2/").count(), 1, "it is found out once");
}

/// Reruns the test above in a process whose environment names a proxy that does not exist.
#[test]
#[ignore = "needs root"]
fn a_registry_on_loopback_is_asked_without_a_proxy() {
    let unused = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
    let mut pull = std::process::Command::new(std::env::current_exe().unwrap());
    pull.args(["--ignored", "--exact", "tests::resume::a_registry_on_loopback_may_speak_tls"]);
    for variable in ["HTTP_PROXY", "HTTPS_PROXY", "http_proxy", "https_proxy"] {
        pull.env(variable, format!("http://{unused}"));
    }
    let output = pull.env_remove("NO_PROXY").env_remove("no_proxy").output().unwrap();
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(text.contains("1 passed"), "{text}");
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_registry_on_loopback_may_change_to_tls_and_back() {
    let fixture = Fixture::new();
    let source = ImageSource::hello("web");
    let script = || {
        let mut script = Script::default();
        script.image(&source);
        script
    };
    // Shutting down a registry's runtime also closes its connections.
    let runtime = || tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let end = async |registry: tokio::runtime::Runtime| {
        roster_util::task::blocking(|| registry.shutdown_timeout(Duration::from_secs(20))).await;
    };
    let first = runtime();
    let (reference, _) = first.spawn(script().serve()).await.unwrap();
    assert_eq!(fixture.store.pull(&reference).await.unwrap().id, source.id());
    end(first).await;

    let address = reference.strip_suffix("/web").unwrap().to_owned();
    let (second, same) = (runtime(), address.clone());
    let by_tls = script();
    second.spawn(async move { by_tls.serve_by_tls(&same, 0).await }).await.unwrap();
    assert_eq!(fixture.store.pull(&reference).await.unwrap().id, source.id(), "by TLS");
    end(second).await;

    script().serve_at(&address).await;
    assert_eq!(fixture.store.pull(&reference).await.unwrap().id, source.id(), "by plain HTTP again");
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_registry_on_loopback_may_be_slow_to_speak_tls() {
    let fixture = Fixture::new();
    let mut script = Script::default();
    let source = ImageSource::hello("web");
    script.image(&source);
    let (reference, _script) = script.serve_by_tls("127.0.0.1:0", 1).await;
    assert_eq!(fixture.store.ensure(&reference).await.unwrap().id, source.id());
}

#[tokio::test]
#[ignore = "needs root"]
async fn an_image_may_have_the_same_layer_several_times() {
    let (fixture, layers) = (Fixture::new(), large(300_000).layers);
    let source = ImageSource::new("web", [0, 1, 0, 0, 1].map(|layer| layers[layer].clone()).to_vec());
    let mut script = Script::default();
    script.image(&source);
    let (reference, script) = script.serve().await;
    assert_eq!(fixture.store.ensure(&reference).await.unwrap().layers.len(), 5);
    assert_eq!([0, 1].map(|layer| script.asked(&blob_of(&source, layer).to_string()).len()), [1, 1]);
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_registry_may_redirect_to_another_that_has_its_own_tokens() {
    let (fixture, source) = (Fixture::new(), large(1_000));
    let (mut first, mut other) = (Script::default(), Script { wants_token: true, ..Script::default() });
    first.image(&source);
    other.image(&source);
    let (name, other) = other.serve().await;
    let location = format!("http://{}/manifests/latest", name.replace("/web", "/v2/web"));
    first.first.lock().unwrap().push_back((
        "manifests",
        StatusCode::TEMPORARY_REDIRECT,
        vec![(header::LOCATION, location)],
    ));
    let credentials =
        crate::Credentials { user: "ann".to_owned(), password: "x".to_owned(), identity_token: String::new() };
    assert_eq!(fixture.store.pull_as(&first.serve().await.0, credentials).await.unwrap().id, source.id());
    assert_eq!(other.asked("/token").len(), 1);
    assert_eq!(other.asked("with a password"), [""; 0]);
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_pinned_pull_sets_the_tag_unless_a_user_gave_it_to_another_image() {
    let mut script = Script::default();
    let manifest = script.image(&large(1_000)).to_string();
    let digest = Digest::of(manifest.as_bytes()).to_string();
    script.manifest(&digest, manifest, "application/vnd.oci.image.manifest.v1+json");
    let tag = script.serve().await.0 + ":1";
    for is_given in [false, true] {
        let fixture = Fixture::new();
        if is_given {
            fixture
                .store
                .settle_names(&Digest::of(b"elsewhere").to_string(), std::slice::from_ref(&tag))
                .await
                .unwrap();
        }
        fixture.store.ensure(&format!("{tag}@{digest}")).await.unwrap();
        assert_eq!(fixture.store.origin(&tag).map(|seen| seen.digest), (!is_given).then(|| digest.clone()));
    }
}

#[tokio::test]
#[ignore = "needs root"]
async fn an_index_resolves_to_the_variant_that_is_asked_for() {
    let variants = ["amd64", "arm64"].map(|architecture| {
let platform = serde_json::json!({"os": "linux", "architecture": architecture});
serde_json::json!({"mediaType": "x/y", "digest": Digest::of(architecture.as_bytes()), "size": 1, "platform": platform})
});
    let (fixture, mut script) = (Fixture::new(), Script::default());
    script.manifest(
        "latest",
        serde_json::json!({"schemaVersion": 2, "manifests": variants}).to_string(),
        "application/vnd.oci.image.index.v1+json",
    );
    let (reference, _) = script.serve().await;
    for (architecture, variant) in [("x86_64", b"amd64"), ("aarch64", b"arm64")] {
        assert_eq!(
            fixture.store.remote_variant(&reference, None, architecture).await.unwrap(),
            Digest::of(variant).to_string()
        );
    }
}

#[tokio::test]
#[ignore = "needs root"]
async fn finished_layers_are_kept_if_downloads_cannot_be_stored() {
    let fixture =
        Fixture::with_limits(Limits { download_bytes: 0, download_outage: Duration::ZERO, ..Limits::default() });
    let (source, mut broken, mut working) = (large(100_000), Script::default(), Script::default());
    broken.image(&source);
    broken.answers.get_mut(&format!("/v2/web/blobs/{}", blob_of(&source, 1))).unwrap().2.truncate(50_000);
    assert!(fixture.store.ensure(&broken.serve().await.0).await.unwrap_err().is_transient());
    assert!(downloads(&fixture).iter().all(|(_, bytes)| *bytes == 0));

    working.image(&source);
    let (reference, script) = working.serve().await;
    let image = fixture.store.ensure(&reference).await.unwrap();
    assert_eq!([0, 1].map(|layer| script.asked(&blob_of(&source, layer).to_string()).len()), [0, 1]);
    assert_eq!(fs::read(image.layers[0].join("one")).unwrap(), source.layers[0][512..][..100_000]);
    assert_eq!(fs::read_dir(fixture.root().join("staging")).unwrap().count(), 0);
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_pull_outlasts_an_outage() {
    let (fixture, source, mut script) = (Fixture::with_limits(Limits::default()), large(1_000), Script::default());
    script.image(&source);
    let blob: &str = blob_of(&source, 0).to_string().leak();
    script.first.lock().unwrap().extend(vec![(blob, StatusCode::BAD_GATEWAY, Vec::new()); 6]);
    let (reference, script) = script.serve().await;
    assert_eq!(fixture.store.ensure(&reference).await.unwrap().id, source.id());
    assert_eq!(script.asked(blob).len(), 7);
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_refused_prefetch_is_repeated_in_the_turn_of_its_layer() {
    let (fixture, source) = (Fixture::new(), large(300_000));
    // The first layer needs a hundred requests, so the second one is refused before its turn.
    let mut script = Script { cut: Some(3_000), ..Script::default() };
    script.image(&source);
    let blob: &str = blob_of(&source, 1).to_string().leak();
    script.first.lock().unwrap().push_back((blob, StatusCode::FORBIDDEN, Vec::new()));
    assert_eq!(fixture.store.ensure(&script.serve().await.0).await.unwrap().id, source.id());
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_foreign_layer_comes_from_its_urls_without_the_login() {
    let source = large(10_000);
    let path = format!("/v2/web/blobs/{}", blob_of(&source, 0));
    let mut elsewhere = Script { cut: Some(3_000), ..Script::default() };
    elsewhere.image(&source);
    let (name, elsewhere) = elsewhere.serve().await;
    let host = name.trim_end_matches("/web");
    let pull = async |urls: &[String]| {
        let mut script = Script::default();
        let mut manifest = script.image(&source);
        manifest["layers"][0]["mediaType"] = "application/vnd.docker.image.rootfs.foreign.diff.tar.gzip".into();
        manifest["layers"][0]["urls"] = urls.into();
        script.manifest("latest", manifest.to_string(), MANIFEST);
        script.answers.remove(&path);
        let challenge = vec![(header::WWW_AUTHENTICATE, "Basic".to_owned())];
        script.first.lock().unwrap().push_back(("manifests", StatusCode::UNAUTHORIZED, challenge));
        let (reference, script) = script.serve().await;
        let login = Credentials { user: "ann".into(), password: "secret".into(), identity_token: String::new() };
        let fixture = Fixture::new();
        let pulled = fixture.store.pull_as(&reference, login).await;
        assert!(!script.asked("with a password").is_empty());
        pulled.map(|image| image.id)
    };
    let (missing, present) = (format!("http://{host}/missing"), format!("http://{host}{path}"));
    let error = pull(std::slice::from_ref(&missing)).await.unwrap_err().to_string();
    assert!(error.contains(&format!("{missing}, which responded with 404")), "{error}");
    assert_eq!(pull(&["ipfs://layer".to_owned(), missing, present]).await.unwrap(), source.id());
    assert_eq!(elsewhere.asked("with a password"), [""; 0]);
}
