//! Tests of layers that arrive as patches.

use std::{collections::HashSet, fs, os::unix::fs::MetadataExt, path::Path};

use roster_archive::tar_split::{PATCH_PREFIX, write_content, write_literal};
use serde_json::json;

use super::{
    Fixture,
    build::{Entry, ImageSource, Tar, docker_archive, zstd},
    save::saved,
};
use crate::ImageError;

/// An archive of the image. In its layer, each occurrence of `content` refers to the base's file `path`.
fn patch_archive(image: &ImageSource, base: &ImageSource, path: &str, content: &str) -> Vec<u8> {
    let layer = str::from_utf8(&image.layers[0]).unwrap();
    let mut records = Vec::new();
    for (index, literal) in layer.split(content).enumerate() {
        if index > 0 {
            write_content(&mut records, Path::new(path), content.len() as u64).unwrap();
        }
        write_literal(&mut records, literal.as_bytes()).unwrap();
    }
    let name = format!("{PATCH_PREFIX}{}", base.id().trim_start_matches("sha256:"));
    let manifest = json!([{"Config": "config.json", "RepoTags": image.names, "Layers": [name]}]);
    let tar = Tar::new().file("manifest.json", manifest.to_string()).file("config.json", image.config_bytes());
    tar.file(&name, zstd(&records)).finish()
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_patched_layer_shares_only_identical_files_and_outlasts_its_base() {
    const TEXT: &str = "unchanged text";
    let large = |end: &str| "x".repeat(200_000) + end;
    let old = Tar::new().file("same", TEXT).hard_link("split", "same").file("mode", TEXT).file("owner", TEXT);
    let old = old.file("large", large("old")).file("type", TEXT);
    let new = Tar::new()
        .file("same", TEXT)
        .file("split", TEXT)
        .entry(Entry { path: b"mode", mode: 0o700, data: TEXT.as_bytes(), ..Entry::default() })
        .entry(Entry { path: b"owner", uid: 7, data: TEXT.as_bytes(), ..Entry::default() })
        .file("large", large("new"))
        .file("type/moved", TEXT);
    let base = ImageSource::new("files:1", vec![old.finish()]);
    let edited = ImageSource::new("files:2", vec![new.finish()]);
    let fixture = Fixture::new();
    let old = fixture.store.load(&docker_archive(std::slice::from_ref(&base))[..]).await.unwrap().remove(0);
    let new = fixture.store.load(&patch_archive(&edited, &base, "same", TEXT)[..]).await.unwrap().remove(0);
    assert_eq!(new.id, edited.id());
    let (old, new) = (&old.layers[0], &new.layers[0]);
    let metadata = |name: &str| fs::metadata(new.join(name)).unwrap();
    assert_eq!(metadata("same").ino(), fs::metadata(old.join("same")).unwrap().ino());
    for name in ["split", "mode", "owner", "large", "type/moved"] {
        assert_eq!(metadata(name).nlink(), 1, "{name}");
    }
    assert_eq!((metadata("mode").mode() & 0o777, metadata("owner").uid()), (0o700, 7));
    assert!(fs::read_to_string(old.join("large")).unwrap() == large("old"));

    fixture.store.remove("files:1", &HashSet::new()).await.unwrap();
    let other = Fixture::new();
    let copy = other.store.load(&saved(&fixture.store, "files:2", "").await[..]).await.unwrap().remove(0);
    assert_eq!(copy.id, edited.id());
    assert!(fs::read_to_string(copy.layers[0].join("large")).unwrap() == large("new"));
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_patch_that_does_not_fit_its_base_is_refused() {
    let base = Tar::new().file("first", "one text").file("second", "two text").symlink("link", "first");
    let base = ImageSource::new("files:1", vec![base.finish()]);
    let edited = ImageSource::new("files:2", vec![Tar::new().file("first", "one text").finish()]);
    let archive = |path| patch_archive(&edited, &base, path, "one text");
    let fixture = Fixture::new();
    assert!(matches!(fixture.refuses(&archive("first")).await, ImageError::NotFound { .. }));
    fixture.store.load(&docker_archive(std::slice::from_ref(&base))[..]).await.unwrap();
    assert!(matches!(fixture.refuses(&archive("second")).await, ImageError::DigestMismatch { .. }));
    for path in ["missing", "link", "../../index.json"] {
        fixture.refuses(&archive(path)).await;
    }
    fixture.store.load(&archive("first")[..]).await.unwrap();
}
