use super::*;
use crate::stored::is_as_sent;

/// A container writes `written`, which the user fetches and replaces with `edited`.
fn fetch_and_edit(laptop: &mut Laptop, volume: &Volume, written: &str, edited: &str) {
    create(&volume.files(), written);
    assert_eq!(laptop.fetch(volume, OnConflict::Stop), "");
    create(laptop.path(), edited);
}

#[test]
fn a_replaced_version_is_data_and_expires_only_if_a_commit_has_it() {
    let (mut laptop, volume) = deployed("lib/db=empty");
    for (written, edited) in [("first", "1"), ("second", "2"), ("third", "3")] {
        fetch_and_edit(&mut laptop, &volume, &format!("lib/db={written}"), &format!("lib/db={edited}"));
        assert_eq!(laptop.apply(&volume), "");
        laptop.commits.0.push("second".to_owned());
    }
    assert_eq!(volume.replaced(), "lib/db=first lib/db=third");
    assert_eq!(fs::read_dir(volume.0.path().join("replaced")).unwrap().count(), 2);
    assert!(!is_as_sent(volume.0.path()).unwrap());
}
