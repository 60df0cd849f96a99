//! Tests of importing a tar of files as an image.

use roster_proto::wire::{self, image_change::Change};

use super::{
    Fixture,
    build::{ImageSource, Tar, docker_archive, gzip, zstd},
};
use crate::{ImageError, Wanted};

fn wanted(name: &str) -> Wanted {
    let command = wire::StringList { values: vec!["/bin/hello".into()] };
    Wanted {
        name: name.into(),
        created: "2026-01-02T03:04:05Z".into(),
        message: "from far".into(),
        changes: vec![wire::ImageChange { change: Some(Change::Cmd(command)) }],
        ..Wanted::default()
    }
}

#[tokio::test]
#[ignore = "needs root"]
async fn files_become_an_image_of_one_layer_however_they_are_packed() {
    let tar = Tar::new().dir("bin").file("bin/hello", "hello").symlink("bin/hi", "hello").finish();
    let mut ids = Vec::new();
    for archive in [tar.clone(), gzip(&tar), zstd(&tar)] {
        let fixture = Fixture::new();
        let made = fixture.store.import(wanted("made:one"), &archive[..]).await.unwrap();
        assert_eq!((made.names.as_slice(), made.layers.len()), (&["made:one".to_owned()][..], 1));
        assert_eq!(std::fs::read(made.layers[0].join("bin/hello")).unwrap(), b"hello");
        assert_eq!(made.config.config().as_ref().unwrap().cmd().as_deref(), Some(&["/bin/hello".to_owned()][..]));
        assert_eq!(std::fs::read_dir(fixture.root().join("staging")).unwrap().count(), 0);
        // Importing again, under another name or none, gives the same image.
        assert_eq!(fixture.store.import(wanted("made:two"), &archive[..]).await.unwrap().names.len(), 2);
        assert_eq!(fixture.store.import(wanted(""), &archive[..]).await.unwrap().id, made.id);
        ids.push(made.id);
    }
    assert!(ids.iter().all(|id| *id == ids[0]), "{ids:?}");
}

#[tokio::test]
#[ignore = "needs root"]
async fn what_is_no_archive_of_files_is_refused_and_leaves_nothing() {
    let fixture = Fixture::new();
    let before = fixture.contents();
    let whole = Tar::new().file("a", vec![1; 5000]).finish();
    let image = docker_archive(&[ImageSource::hello("hello")]);
    for (name, archive, words) in [
        ("made", &b""[..], "there are no files in it"),
        ("made", &[7; 2048], "not a usable image"),
        ("made", &whole[..2000], "(in the archive)"),
        ("made", &image, "use `rctl image load`"),
        ("No Name", &whole, "does not name an image"),
    ] {
        let error: ImageError = fixture.store.import(wanted(name), archive).await.unwrap_err();
        assert!(error.describe().contains(words), "{words}: {}", error.describe());
        assert_eq!(fixture.contents(), before);
    }
}
