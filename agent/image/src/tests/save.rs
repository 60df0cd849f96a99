//! Tests of saving images as archives.

use super::{
    Fixture,
    build::{Entry, ImageSource, Tar, docker_archive, docker_archive_packed, gzip},
};
use crate::ImageStore;

pub(super) async fn saved(store: &ImageStore, name: &str, base: &str) -> Vec<u8> {
    let saving = store.saving(name, base, &[], false).await.unwrap();
    let mut archive = Vec::new();
    saving.write(&mut archive).unwrap();
    archive
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_layer_is_given_back_byte_for_byte() {
    // Entry order, padding and headers that Roster's own tar writer would not produce.
    let odd = Tar::new()
        .file("z/late", "content")
        .dir("a")
        .entry(Entry {
            path: b"a/set",
            mode: 0o4755,
            uid: 7,
            data: b"x",
            pax: vec![(b"mtime", b"12.5")],
            ..Entry::default()
        })
        .hard_link("a/hard", "z/late")
        .symlink("a/soft", "../z")
        .file("a/soft/through", "behind a link")
        .file("empty", "")
        .sparse("holes", b"data", 1 << 40)
        .sparse("replaced", b"data", 1 << 40)
        .file("replaced", "dense")
        .sparse("replaced", b"last", 9)
        .raw(&[0; 1024 + 512 * 7])
        .unfinished();
    let second = Tar::new().file("a/.wh.set", "").file("big", vec![7; 200_000]).finish();
    let source = ImageSource::new("odd:1", vec![odd, second]);
    let fixture = Fixture::new();
    fixture.store.load(&docker_archive_packed(std::slice::from_ref(&source), gzip)[..]).await.unwrap();

    let archive = saved(&fixture.store, "odd:1", "").await;
    let other = Fixture::new();
    // Loading verifies each layer against its digest.
    let loaded = other.store.load(&archive[..]).await.unwrap();
    assert_eq!((loaded[0].id.clone(), &loaded[0].names[..]), (source.id(), &["odd:1".to_owned()][..]));
    assert_eq!(saved(&other.store, "odd:1", "").await, archive);
}

#[tokio::test]
#[ignore = "needs root"]
async fn layers_that_the_receiver_has_are_left_out() {
    let base = ImageSource::new("base", vec![Tar::new().file("a", vec![1; 100_000]).finish()]);
    let above = ImageSource::new("above", vec![base.layers[0].clone(), Tar::new().file("b", "b").finish()]);
    let fixture = Fixture::new();
    fixture.store.load(&docker_archive(&[base.clone(), above.clone()])[..]).await.unwrap();
    let archive = saved(&fixture.store, "above", "base").await;
    assert!(archive.len() < 50_000, "{}", archive.len());
    let other = Fixture::new();
    assert!(other.store.load(&archive[..]).await.unwrap_err().to_string().contains("it lacks"));
    other.store.load(&docker_archive(&[base])[..]).await.unwrap();
    assert_eq!(other.store.load(&archive[..]).await.unwrap()[0].id, above.id());
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_layer_whose_files_were_replaced_in_it_is_given_back_too() {
    let twice = Tar::new()
        .file("a", "first")
        .file("b", vec![7; 200_000])
        .hard_link("linked", "a")
        .file("a", "second")
        .symlink("a", "b")
        .file("a", "third")
        .dir("d/e")
        .file("d/e/f", "in a directory")
        .file("d/g", "")
        .file("b", "short")
        .file("d", "in its place")
        .file("d", "for good")
        .finish();
    let source = ImageSource::new("twice", vec![twice]);
    let fixture = Fixture::new();
    fixture.store.load(&docker_archive(std::slice::from_ref(&source))[..]).await.unwrap();
    let archive = saved(&fixture.store, "twice", "").await;
    // Loading verifies the layer against its digest.
    let other = Fixture::new();
    let loaded = other.store.load(&archive[..]).await.unwrap();
    assert_eq!(loaded[0].id, source.id());
    assert_eq!(std::fs::read(loaded[0].layers[0].join("linked")).unwrap(), b"first");
    assert_eq!(saved(&other.store, "twice", "").await, archive);
}

#[tokio::test]
#[ignore = "needs root"]
async fn the_files_of_an_archive_may_be_sparse() {
    let source = ImageSource::new("sparse", vec![Tar::new().file("a", "a").finish()]);
    let (layer, manifest) = (&source.layers[0], r#"[{"Config": "c.json", "Layers": ["l.tar"]}]"#);
    let archive = |size| {
        let files = Tar::new().file("manifest.json", manifest).file("c.json", source.config_bytes());
        files.sparse("l.tar", &layer[..1024], size).finish()
    };
    let fixture = Fixture::new();
    assert!(fixture.refuses(&archive(1 << 40)).await.to_string().contains("exceeds the limit"));
    assert_eq!(fixture.store.load(&archive(layer.len() as u64)[..]).await.unwrap()[0].id, source.id());
}
