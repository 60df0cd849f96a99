//! Loading, finding, removing; crashes and concurrency.

use std::{
    collections::{BTreeSet, HashSet},
    sync::Arc,
    time::Duration,
};

use roster_model::spec::HealthTest;
use serde_json::json;

use super::{
    Fixture,
    build::{
        ImageSource, Layout, Tar, docker_archive, docker_archive_packed, for_platform, gzip, named, oci_archive, zstd,
    },
};
use crate::{ErrorKind, Image, ImageError, ImageStore, digest::Digest, platform::host_architecture};

fn plain(bytes: &[u8]) -> Vec<u8> {
    bytes.to_vec()
}

fn none() -> HashSet<String> {
    HashSet::new()
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_docker_archive_is_found_by_every_way_to_write_it() {
    let fixture = Fixture::new();
    let source = ImageSource::hello("hello:latest");
    let loaded = fixture.store.load(&docker_archive(std::slice::from_ref(&source))[..]).await.unwrap();
    assert_eq!(loaded.len(), 1);
    let id = source.id();
    let digits = id.strip_prefix("sha256:").unwrap();
    for reference in [
        "hello",
        "hello:latest",
        "docker.io/library/hello",
        &id,
        digits,
        &digits[..12],
        &format!("sha256:{}", &digits[..20]),
    ] {
        let image =
            fixture.store.resolve(reference).await.unwrap().unwrap_or_else(|| panic!("{reference} is not found"));
        assert_eq!(image.id, id);
        assert_eq!(image.names, ["hello:latest"]);
    }
    for reference in ["hello:other", "other", "team/hello", "sha256:000000000000"] {
        assert!(fixture.store.resolve(reference).await.unwrap().is_none(), "{reference}");
    }
    let image = &loaded[0];
    assert_eq!(std::fs::read(image.layers[0].join("bin/hello")).unwrap(), b"hello:latest");
    assert_eq!(image.config.config().as_ref().unwrap().cmd().as_deref(), Some(&["/bin/hello".to_owned()][..]));
    let healthcheck = image.healthcheck.as_ref().unwrap();
    assert_eq!(healthcheck.test, HealthTest::Shell("true".to_owned()));
    assert_eq!(healthcheck.interval, Some(Duration::from_millis(1500)));
    assert_eq!((healthcheck.retries, healthcheck.timeout), (Some(2), None));
    let info = image.info(&"vm1".parse().unwrap());
    assert_eq!(info.labels["made.by"], "hello:latest");
    assert_eq!(info.created.as_deref(), Some("2026-01-02T03:04:05Z"));
    assert_eq!(info.size, source.config_bytes().len() as u64 + "hello:latest".len() as u64);
}

#[tokio::test]
#[ignore = "needs root"]
async fn every_format_and_compression_gives_the_same_image() {
    let source = ImageSource::hello("hello:latest");
    let images = std::slice::from_ref(&source);
    let docker = docker_archive(images);
    let oci = oci_archive(&source, gzip);
    for (what, archive) in [
        ("docker, gzip around", gzip(&docker)),
        ("docker, zstd around", zstd(&docker)),
        ("docker, gzip layers", docker_archive_packed(images, gzip)),
        ("oci, plain layers", oci_archive(&source, plain)),
        ("oci, zstd layers", oci_archive(&source, zstd)),
        ("oci, gzip layers and gzip around", gzip(&oci)),
        ("docker", docker),
        ("oci, gzip layers", oci),
    ] {
        let fixture = Fixture::new();
        let loaded = fixture.store.load(&archive[..]).await.unwrap_or_else(|error| panic!("{what}: {error}"));
        assert_eq!(loaded[0].id, source.id(), "{what}");
        assert_eq!(loaded[0].names, ["hello:latest"], "{what}");
        assert_eq!(std::fs::read(loaded[0].layers[0].join("bin/hello")).unwrap(), b"hello:latest", "{what}");
    }
}

#[tokio::test]
#[ignore = "needs root"]
async fn docker_25_and_containerd_put_both_manifests_into_one_archive() {
    let source = ImageSource::hello("hello:latest");
    let mut layout = Layout::new();
    let descriptor = layout.image(&source, plain);
    let blob = |id: &str| format!("blobs/{}", id.replace(':', "/"));
    let layer = Digest::of(&source.layers[0]).to_string();
    let manifest = json!([{
        "Config": blob(&source.id()), "RepoTags": ["hello:latest", "hello:v2"], "Layers": [blob(&layer)],
    }]);
    let archive = layout
        .add(named(descriptor, "docker.io/library/hello:latest"))
        .file("manifest.json", manifest.to_string())
        .finish();
    let fixture = Fixture::new();
    let loaded = fixture.store.load(&archive[..]).await.unwrap();
    assert_eq!(loaded[0].names, ["hello:latest", "hello:v2"]);
}

/// A manifest.json as Docker 25 and later write it, with an index.json that disagrees with it.
fn both(mut layout: Layout, listed: &[&ImageSource], indexed: Vec<serde_json::Value>) -> Vec<u8> {
    let blob = |id: &str| format!("blobs/{}", id.replace(':', "/"));
    let manifest: Vec<_> = listed
        .iter()
        .map(|image| {
            layout.image(image, plain);
            let layers = image.layers.iter().map(|layer| blob(&Digest::of(layer).to_string()));
            json!({"Config": blob(&image.id()), "RepoTags": image.names, "Layers": layers.collect::<Vec<_>>()})
        })
        .collect();
    let layout = layout.file("manifest.json", serde_json::Value::from(manifest).to_string());
    indexed.into_iter().fold(layout, Layout::add).finish()
}

fn ids(images: &[Image]) -> BTreeSet<String> {
    images.iter().map(|image| image.id.clone()).collect()
}

#[tokio::test]
#[ignore = "needs root"]
async fn of_an_archive_with_both_manifests_every_image_is_loaded() {
    let untagged = |text: &str| ImageSource { names: Vec::new(), ..ImageSource::hello(text) };
    let (one, two, named_one) = (untagged("one"), untagged("two"), ImageSource::hello("three:latest"));
    let all = BTreeSet::from([one.id(), two.id(), named_one.id()]);
    let listed = [&one, &two, &named_one];

    // Docker leaves untagged images out of the index.json once there is another one.
    let mut layout = Layout::new();
    let in_index = named(layout.image(&named_one, plain), "docker.io/library/three:latest");
    let fixture = Fixture::new();
    let loaded = fixture.store.load(&both(layout, &listed, vec![in_index])[..]).await.unwrap();
    assert_eq!(ids(&loaded), all);
    assert_eq!(fixture.store.resolve("three").await.unwrap().unwrap().id, named_one.id());

    // Images listed only in index.json are loaded too.
    let mut layout = Layout::new();
    let in_index = named(layout.image(&named_one, plain), "docker.io/library/three:latest");
    let fixture = Fixture::new();
    let loaded = fixture.store.load(&both(layout, &listed[..2], vec![in_index])[..]).await.unwrap();
    assert_eq!(ids(&loaded), all);
    assert_eq!(fixture.store.resolve("three").await.unwrap().unwrap().id, named_one.id());
}

#[tokio::test]
#[ignore = "needs root"]
async fn docker_25_0_writes_no_list_of_manifests_or_layers_in_any_order() {
    let layers = ["a", "b", "c"].map(|name| Tar::new().file(name, name).finish()).to_vec();
    let source = ImageSource::new("three:latest", layers);
    let manifest = json!([{"Config": "c.json", "RepoTags": null, "Layers": ["a", "b", "c"]}]);
    let archive = Tar::new()
        .file("oci-layout", r#"{"imageLayoutVersion":"1.0.0"}"#)
        .file("index.json", r#"{"schemaVersion":2,"manifests":null}"#)
        .file("c.json", source.config_bytes())
        .file("a", &source.layers[0])
        .file("b", &source.layers[1])
        .file("c", &source.layers[2])
        .file("manifest.json", manifest.to_string())
        .finish();
    let fixture = Fixture::new();
    let loaded = fixture.store.load(&archive[..]).await.unwrap();
    assert_eq!(ids(&loaded), BTreeSet::from([source.id()]));

    let mut layout = Layout::new();
    let mut mixed = source.clone();
    mixed.layers.rotate_left(1);
    let in_index = named(layout.image(&mixed, plain), "docker.io/library/three:latest");
    let fixture = Fixture::new();
    let loaded = fixture.store.load(&both(layout, &[&source], vec![in_index])[..]).await.unwrap();
    assert_eq!(loaded[0].names, ["three:latest"]);
    let names = loaded[0].layers.iter().zip(["a", "b", "c"]);
    assert!(names.into_iter().all(|(layer, name)| layer.join(name).is_file()), "in the configuration's order");
}

#[tokio::test]
#[ignore = "needs root"]
async fn unnamed_images_are_distinguished_from_platforms_of_one_image() {
    let (one, two) = (ImageSource::hello("one"), ImageSource::hello("two"));
    let mut other = ImageSource::hello("other");
    other.config["architecture"] = json!("s390x");
    let mut layout = Layout::new();
    let descriptors = [
        for_platform(layout.image(&one, plain), "linux", host_architecture()),
        for_platform(layout.image(&other, plain), "linux", "s390x"),
        for_platform(layout.image(&two, plain), "linux", host_architecture()),
    ];
    let fixture = Fixture::new();
    let loaded = fixture.store.load(&descriptors.into_iter().fold(layout, Layout::add).finish()[..]).await.unwrap();
    assert_eq!(ids(&loaded), BTreeSet::from([one.id(), two.id()]));
}

#[tokio::test]
#[ignore = "needs root"]
async fn an_archive_made_on_another_kind_of_host_gives_this_ones_platform() {
    let ours = ImageSource::hello("multi:latest");
    let mut theirs = ImageSource::new("multi:latest", vec![Tar::new().file("wrong", "platform").finish()]);
    theirs.config["architecture"] = json!("s390x");
    let mut layout = Layout::new();
    let platforms = vec![
        for_platform(layout.image(&theirs, plain), "linux", "s390x"),
        for_platform(layout.image(&ours, plain), "linux", host_architecture()),
    ];
    let index = named(layout.index(platforms), "multi");
    let fixture = Fixture::new();
    let loaded = fixture.store.load(&both(layout, &[&theirs], vec![index])[..]).await.unwrap();
    assert_eq!(ids(&loaded), BTreeSet::from([ours.id()]));
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_configuration_may_omit_os_and_architecture() {
    let mut source = ImageSource::hello("bare:latest");
    source.config["os"] = json!("");
    source.config.as_object_mut().unwrap().remove("architecture");
    source.config["history"] = json!(null);
    let fixture = Fixture::new();
    let loaded = fixture.store.load(&docker_archive(std::slice::from_ref(&source))[..]).await.unwrap();
    assert_eq!(loaded[0].id, source.id());
    assert_eq!(loaded[0].config.os().to_string(), "linux");
    assert_eq!(loaded[0].config.architecture().to_string(), host_architecture());
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_repeated_layer_may_be_a_link_to_its_first_occurrence() {
    let layer = Tar::new().file("same", "bytes").finish();
    let source = ImageSource::new("twice:latest", vec![layer.clone(), layer.clone()]);
    let manifest = json!([{"Config": "config.json", "RepoTags": null, "Layers": ["a/layer.tar", "b/layer.tar"]}]);
    let archive = Tar::new()
        .file("a/layer.tar", &layer)
        .symlink("b/layer.tar", "../a/layer.tar")
        .file("config.json", source.config_bytes())
        .file("manifest.json", manifest.to_string())
        .finish();
    let fixture = Fixture::new();
    let loaded = fixture.store.load(&archive[..]).await.unwrap();
    assert_eq!(loaded[0].layers.len(), 2);
    assert!(loaded[0].names.is_empty(), "it has no name");
    assert_eq!(fixture.store.list().await.unwrap().len(), 1);
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_variant_for_other_nodes_does_not_replace_this_hosts() {
    let ours = ImageSource::hello("multi:latest");
    let mut other = ImageSource::new("multi:latest", vec![Tar::new().file("wrong", "platform").finish()]);
    other.config["architecture"] = json!("s390x");
    let fixture = Fixture::new();
    let load = async |archive: Vec<u8>, second: &str| {
        let nodes = vec![std::env::consts::ARCH.to_owned(), second.to_owned()];
        let loaded = fixture.store.load_own_variants(&archive[..], nodes).await.unwrap();
        loaded.into_iter().map(|image| image.id).collect::<Vec<_>>()
    };
    let architectures = async || fixture.store.describe("multi").await.unwrap().unwrap().architectures;
    assert_eq!(load(docker_archive(std::slice::from_ref(&ours)), "s390x").await, [ours.id()]);

    let mut layout = Layout::new();
    let only = for_platform(layout.image(&other, plain), "linux", "s390x");
    let with_platform = layout.add(named(only, "multi")).finish();
    for archive in [docker_archive(std::slice::from_ref(&other)), oci_archive(&other, plain), with_platform] {
        assert!(load(archive, "s390x").await.is_empty());
    }
    assert_eq!(architectures().await, [std::env::consts::ARCH]);

    // With no node of its architecture, an image is stored anyway: for emulation, or for a node that joins later.
    assert_eq!(load(docker_archive(std::slice::from_ref(&other)), "riscv64").await, [other.id()]);
    assert_eq!(architectures().await[0], "s390x");
}

#[tokio::test]
#[ignore = "needs root"]
async fn of_several_platforms_this_hosts_is_taken() {
    let ours = ImageSource::hello("multi:latest");
    let mut other = ImageSource::new("multi:latest", vec![Tar::new().file("wrong", "platform").finish()]);
    other.config["architecture"] = json!("s390x");
    let mut layout = Layout::new();
    let first = for_platform(layout.image(&other, plain), "linux", "s390x");
    let second = for_platform(layout.image(&ours, plain), "linux", host_architecture());
    let index = layout.index(vec![first, second]);
    let fixture = Fixture::new();
    let loaded = fixture.store.load(&layout.add(named(index, "multi")).finish()[..]).await.unwrap();
    assert_eq!(loaded.iter().map(|image| image.id.clone()).collect::<Vec<_>>(), [ours.id()]);

    let mut layout = Layout::new();
    let only = for_platform(layout.image(&other, plain), "linux", "s390x");
    let error = fixture.refuses(&layout.add(named(only, "multi")).finish()).await;
    assert!(matches!(&error, ImageError::NoPlatform { offered, .. } if offered == &["linux/s390x"]), "{error}");
    assert_eq!(error.kind(), ErrorKind::Invalid);
}

#[tokio::test]
#[ignore = "needs root"]
async fn an_image_named_by_digest_is_found_by_it() {
    let source = ImageSource::hello("hello:latest");
    let mut layout = Layout::new();
    let descriptor = layout.image(&source, gzip);
    let digest = descriptor["digest"].as_str().unwrap().to_owned();
    let fixture = Fixture::new();
    fixture.store.load(&layout.add(named(descriptor, "hello")).finish()[..]).await.unwrap();
    let found = fixture.store.resolve(&format!("hello@{digest}")).await.unwrap().unwrap();
    assert_eq!((found.id, found.names), (source.id(), vec!["hello:latest".to_owned()]));
    // A service is pinned to a loaded image by its ID.
    assert_eq!(fixture.store.resolve(&format!("hello@{}", source.id())).await.unwrap().unwrap().id, source.id());
    assert!(fixture.store.resolve(&format!("hello@sha256:{:064}", 0)).await.unwrap().is_none());
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_store_opened_again_has_what_it_had() {
    let fixture = Fixture::new();
    fixture.store.load(&docker_archive(&[ImageSource::hello("hello:latest")])[..]).await.unwrap();
    let before = fixture.contents();
    let again = ImageStore::open(&fixture.root()).unwrap();
    assert_eq!(again.resolve("hello").await.unwrap().unwrap().names, ["hello:latest"]);
    assert_eq!(fixture.contents(), before);
}

#[tokio::test]
#[ignore = "needs root"]
async fn what_a_crash_leaves_is_removed_at_open() {
    let fixture = Fixture::new();
    fixture.store.load(&docker_archive(&[ImageSource::hello("hello:latest")])[..]).await.unwrap();
    let before = fixture.contents();
    let root = fixture.root();
    let digits = "0".repeat(64);
    for dir in ["staging/7/layer-x/deep", &format!("layers/{digits}/usr/bin"), "layers/not-a-digest"] {
        std::fs::create_dir_all(root.join(dir)).unwrap();
    }
    for file in ["staging/7/file-0", &format!("blobs/sha256/{digits}"), &format!("blobs/sha256/{digits}.new")] {
        std::fs::write(root.join(file), "half").unwrap();
    }
    let again = ImageStore::open(&root).unwrap();
    assert_eq!(fixture.contents(), before);
    assert!(again.resolve("hello").await.unwrap().is_some());
}

#[tokio::test]
#[ignore = "needs root"]
async fn an_image_that_lost_a_layer_is_forgotten_at_open() {
    let fixture = Fixture::new();
    let archive = docker_archive(&[ImageSource::hello("hello:latest")]);
    let loaded = fixture.store.load(&archive[..]).await.unwrap();
    std::fs::remove_dir_all(&loaded[0].layers[0]).unwrap();
    let again = ImageStore::open(&fixture.root()).unwrap();
    assert!(again.resolve("hello").await.unwrap().is_none());
    again.load(&archive[..]).await.unwrap();
    assert!(again.resolve("hello").await.unwrap().unwrap().layers[0].join("bin/hello").exists());
}

#[tokio::test]
#[ignore = "needs root"]
async fn corruption_is_reported() {
    let fixture = Fixture::new();
    let loaded = fixture.store.load(&docker_archive(&[ImageSource::hello("hello:latest")])[..]).await.unwrap();
    let blob = fixture.root().join("blobs").join(loaded[0].id.replace(':', "/"));
    let mut bytes = std::fs::read(&blob).unwrap();
    bytes[20] ^= 1;
    std::fs::write(&blob, bytes).unwrap();
    let again = ImageStore::open(&fixture.root()).unwrap();
    let error = again.resolve("hello").await.unwrap_err();
    assert!(matches!(error, ImageError::DigestMismatch { .. }), "{error}");

    std::fs::write(fixture.root().join("index.json"), "{\"format\":1,").unwrap();
    let error = ImageStore::open(&fixture.root()).unwrap_err();
    assert!(matches!(error, ImageError::DamagedIndex { .. }), "{error}");
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_name_moves_to_the_image_loaded_last() {
    let fixture = Fixture::new();
    let old = ImageSource::hello("hello:latest");
    let mut new = ImageSource::new("hello:latest", vec![Tar::new().file("new", "new").finish()]);
    new.config["config"]["Cmd"] = json!(["/new"]);
    fixture.store.load(&docker_archive(std::slice::from_ref(&old))[..]).await.unwrap();
    fixture.store.load(&docker_archive(std::slice::from_ref(&new))[..]).await.unwrap();
    assert_eq!(fixture.store.resolve("hello").await.unwrap().unwrap().id, new.id());
    let nameless = fixture.store.resolve(&old.id()).await.unwrap().unwrap();
    assert!(nameless.names.is_empty(), "a container may still run it");
}

#[tokio::test]
#[ignore = "needs root"]
async fn removing_takes_only_what_nothing_else_needs() {
    let fixture = Fixture::new();
    let empty = fixture.contents();
    let base = Tar::new().file("base", "shared").finish();
    let top = |text: &str| Tar::new().file("top", text).finish();
    let mut one = ImageSource::new("one:latest", vec![base.clone(), top("one")]);
    one.names.push("uno:v1".to_owned());
    let two = ImageSource::new("two:latest", vec![base, top("two")]);
    let loaded = fixture.store.load(&docker_archive(&[one.clone(), two])[..]).await.unwrap();
    assert_eq!(loaded[0].layers[0], loaded[1].layers[0], "the base is there once");

    let lost = |reference: &str| {
        let needed = ["one", "uno:v1", "absent", "not a name", &loaded[0].id].map(str::to_owned);
        Vec::from_iter(fixture.store.lost_by_removal(reference, needed.into()).unwrap())
    };
    assert_eq!(lost("one:latest"), ["one"], "the image stays under its other name");
    assert_eq!(lost(&loaded[0].id), ["one", &loaded[0].id, "uno:v1"]);
    assert!(lost("two").is_empty());
    let removed = fixture.store.remove("one", &none()).await.unwrap();
    assert_eq!((removed.untagged, removed.deleted), (vec!["one:latest".to_owned()], None));
    assert!(fixture.store.resolve("uno:v1").await.unwrap().is_some());
    let in_use = HashSet::from([one.id()]);
    let before = fixture.contents();
    let error = fixture.store.remove("uno:v1", &in_use).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Precondition, "{error}");
    assert_eq!(fixture.contents(), before);

    let removed = fixture.store.remove("uno:v1", &none()).await.unwrap();
    assert_eq!(removed.deleted, Some(one.id()));
    assert!(!loaded[0].layers[1].exists(), "its own layer is gone");
    assert!(loaded[1].layers[0].join("base").exists(), "the shared one stays");
    fixture.store.remove(&loaded[1].id, &none()).await.unwrap();
    let mut left = fixture.contents();
    left.remove(std::path::Path::new("outer/store/index.json"));
    assert_eq!(left, empty);
    let error = fixture.store.remove("two", &none()).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::NotFound, "{error}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root"]
async fn loads_and_removals_at_once_leave_a_whole_store() {
    let fixture = Arc::new(Fixture::new());
    let base = Tar::new().file("base", "shared").finish();
    let mut tasks = tokio::task::JoinSet::new();
    for number in 0..8 {
        let fixture = fixture.clone();
        let base = base.clone();
        tasks.spawn(async move {
            let name = format!("image{}:latest", number % 4);
            let top = Tar::new().file("top", &name).finish();
            let archive = docker_archive(&[ImageSource::new(&name, vec![base, top])]);
            for round in 0..4 {
                fixture.store.load(&archive[..]).await.unwrap();
                if (round + number) % 2 == 0 {
                    match fixture.store.remove(&name, &none()).await {
                        Ok(_) => {}
                        Err(error) => assert_eq!(error.kind(), ErrorKind::NotFound, "{error}"),
                    }
                }
            }
        });
    }
    while let Some(result) = tasks.join_next().await {
        result.unwrap();
    }
    let before = fixture.contents();
    let again = ImageStore::open(&fixture.root()).unwrap();
    for image in again.list().await.unwrap() {
        assert!(image.layers.iter().all(|layer| layer.is_dir()), "{:?} is not whole", image.names);
    }
    drop(again);
    assert_eq!(fixture.contents(), before, "opening again found nothing to repair");
}

#[tokio::test]
#[ignore = "needs root"]
async fn an_upload_that_is_given_up_leaves_nothing() {
    let fixture = Fixture::new();
    let before = fixture.contents();
    let archive = docker_archive(&[ImageSource::hello("hello:latest")]);
    let (mut sender, receiver) = tokio::io::duplex(archive.len());
    tokio::io::AsyncWriteExt::write_all(&mut sender, &archive[..archive.len() / 2]).await.unwrap();
    let deadline = std::time::Instant::now() + Duration::from_secs(30);
    {
        let mut loading = std::pin::pin!(fixture.store.load(receiver));
        while fixture.contents() == before {
            assert!(std::time::Instant::now() < deadline, "the load never began");
            let _ = futures::poll!(&mut loading);
            tokio::task::yield_now().await;
        }
    }
    while fixture.contents() != before {
        assert!(std::time::Instant::now() < deadline, "left behind: {:#?}", fixture.contents());
        tokio::task::yield_now().await;
    }
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_name_that_moved_no_longer_resolves_to_the_old_image() {
    let fixture = Fixture::new();
    let (old, new) = (ImageSource::hello("shop:1"), ImageSource::hello("next:1"));
    fixture.store.load(&docker_archive(std::slice::from_ref(&old))[..]).await.unwrap();
    let names = ["shop:1".to_owned()];
    assert!(fixture.store.settle_names(&new.id(), &names).await.unwrap().is_none());
    assert!(fixture.store.resolve("shop:1").await.unwrap().is_none());
    assert!(fixture.store.resolve(&old.id()).await.unwrap().is_some(), "a container may be made of it");

    fixture.store.load(&docker_archive(std::slice::from_ref(&new))[..]).await.unwrap();
    let settled = fixture.store.settle_names(&new.id(), &names).await.unwrap().unwrap();
    assert_eq!(settled.names, ["next:1", "shop:1"]);
    assert!(fixture.store.settle_names("shop:1", &names).await.is_err());
}
