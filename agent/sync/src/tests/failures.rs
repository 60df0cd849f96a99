//! Errors reach both sides, and a failed copy is never completed.

use std::{
    fs, io,
    sync::{atomic::Ordering, mpsc},
};

use super::support::{BLOCK, FINAL, Options, Transfer, Trees, noise, write_at};
use crate::{Pass, Progress, SyncError};

fn never_complete() -> Options {
    Options { complete: Box::new(|| panic!("the copy was completed")), ..Options::default() }
}

#[test]
fn only_the_final_pass_completes_the_copy() {
    let (trees, (completed, completions)) = (Trees::new(), mpsc::channel());
    let complete = Box::new(move || completed.send(()).map_err(io::Error::other));
    let mut transfer = Transfer::new(&[&trees], Options { complete, ..Options::default() });
    transfer.live();
    assert!(completions.try_recv().is_err());
    transfer.sender.pass(FINAL).unwrap();
    assert!(completions.try_recv().is_ok());
}

#[test]
fn an_error_of_the_callback_fails_the_pass() {
    let (trees, complete) = (Trees::new(), Box::new(|| Err(io::Error::other("no mark"))));
    let (sender, _) = Transfer::new(&[&trees], Options { complete, ..Options::default() }).fail(FINAL);
    assert_eq!(sender.to_string(), "the other node reported: cannot complete the copy: no mark");
    assert!(!sender.is_transient());
}

#[test]
fn a_full_disk_ends_a_long_pass_early() {
    let trees = Trees::new();
    fs::write(trees.source.join("file"), vec![1; 32 << 20]).unwrap();
    let transfer = Transfer::new(&[&trees], Options { reserve: u64::MAX, ..never_complete() });
    let progress = transfer.progress.clone();
    let errors = transfer.fail(FINAL);
    assert!(
        matches!(&errors, (SyncError::DiskFull { path }, SyncError::DiskFull { .. }) if path.ends_with("target/file"))
    );
    assert!(progress.sent.load(Ordering::Relaxed) < 32 << 20);
}

#[test]
fn cancelling_ends_a_pass_that_has_nothing_to_send() {
    let trees = Trees::new();
    fs::write(trees.source.join("file"), "content").unwrap();
    let mut transfer = Transfer::new(&[&trees], never_complete());
    transfer.live();
    transfer.progress.cancelled.store(true, Ordering::Relaxed);
    let (sender, receiver) = transfer.fail(FINAL);
    assert!(matches!(sender, SyncError::Cancelled) && sender.is_transient() && receiver.is_transient());
}

#[test]
fn a_write_during_the_final_pass_is_an_error() {
    let trees = Trees::new();
    let file = trees.source.join("file");
    fs::write(&file, noise(1, 20 * BLOCK)).unwrap();
    let before_send = Box::new(move |progress: &Progress| {
        write_at(&file, 20 * BLOCK as u64 + progress.sent.load(Ordering::Relaxed), b"more");
        Ok(())
    });
    let errors = Transfer::new(&[&trees], Options { before_send, ..never_complete() }).fail(FINAL);
    assert!(matches!(errors, (SyncError::Changed { .. }, SyncError::Peer(_))), "{errors:?}");
}

#[test]
fn a_missing_root_is_not_copied_as_an_empty_one() {
    let trees = Trees::new();
    fs::remove_dir(&trees.source).unwrap();
    let (sender, receiver) = trees.connect().fail(Pass::Live);
    let message = format!("cannot open {}: No such file or directory (os error 2)", trees.source.display());
    assert_eq!(sender.to_string(), message);
    assert_eq!(receiver.to_string(), format!("the other node reported: {message}"));
}

mod as_root {
    use std::time::{Duration, UNIX_EPOCH};

    use super::*;
    use crate::tests::support::Mount;

    #[test]
    #[ignore = "needs root"]
    fn the_reserve_stays_free() {
        let trees = Trees::new();
        let _mount = Mount::tmpfs(&trees.target, "size=8m");
        fs::write(trees.source.join("file"), vec![1; 7 << 20]).unwrap();
        let errors = Transfer::new(&[&trees], Options { reserve: 2 << 20, ..never_complete() }).fail(FINAL);
        assert!(matches!(errors, (SyncError::DiskFull { .. }, SyncError::DiskFull { .. })), "{errors:?}");
        let free = roster_util::disk_space::room(&trees.target).unwrap().free;
        assert!((2 << 20..3 << 20).contains(&free), "{free}");
    }

    #[test]
    #[ignore = "needs root"]
    fn a_disk_without_free_inodes_is_full() {
        let trees = Trees::new();
        let _mount = Mount::tmpfs(&trees.target, "nr_inodes=2");
        fs::create_dir_all(trees.source.join("a/b/c")).unwrap();
        let errors = Transfer::new(&[&trees], never_complete()).fail(FINAL);
        assert!(matches!(errors, (SyncError::DiskFull { .. }, SyncError::DiskFull { .. })), "{errors:?}");
    }

    /// Copies one file from tmpfs to ext4, and returns the sender's error after the file's name.
    fn fail_on_ext4(prepare: impl FnOnce(&std::path::Path)) -> String {
        let trees = Trees::new();
        let _source = Mount::tmpfs(&trees.source, "size=1m");
        let _target = Mount::small_ext4(&trees.outside.join("image"), &trees.target);
        fs::write(trees.source.join("file"), "content").unwrap();
        prepare(&trees.source.join("file"));
        let error = Transfer::new(&[&trees], never_complete()).fail(FINAL).0.to_string();
        error.split_once("target/file: ").unwrap_or_else(|| panic!("{error}")).1.to_owned()
    }

    #[test]
    #[ignore = "needs root"]
    fn a_large_extended_attribute_is_not_reported_as_a_full_disk() {
        if roster_util::testing::skip_without(&["mkfs.ext4"]) {
            return;
        }
        assert_eq!(
            fail_on_ext4(|file| xattr::set(file, "trusted.large", &[1; 8000]).unwrap()),
            "the new node's file system has no room for its extended attribute trusted.large of 8000 bytes (ext4 \
             allows about 4 KiB per file); remove the attribute, or choose another node"
        );
    }

    #[test]
    #[ignore = "needs root"]
    fn a_time_that_the_target_cannot_store_is_named() {
        if roster_util::testing::skip_without(&["mkfs.ext4"]) {
            return;
        }
        let year_2040 = UNIX_EPOCH + Duration::from_secs(2_208_988_800);
        assert_eq!(
            fail_on_ext4(|file| fs::File::open(file).unwrap().set_modified(year_2040).unwrap()),
            "the new node's file system stores its modification time 2040-01-01T00:00:00Z as 2038-01-19T03:14:07Z; \
             change the modification time, or choose another node"
        );
    }

    #[test]
    #[ignore = "needs root"]
    fn a_mount_point_on_either_side_is_an_error() {
        let trees = Trees::new();
        fs::write(trees.outside.join("file"), "outside").unwrap();
        for root in [&trees.source, &trees.target] {
            fs::create_dir_all(root.join("directory")).unwrap();
            fs::write(root.join("file"), "inside").unwrap();
            for (name, mounted) in [("directory", trees.outside.clone()), ("file", trees.outside.join("file"))] {
                let _mount = Mount::bind(&mounted, &root.join(name));
                let (sender, _) = trees.connect().fail(Pass::Live);
                let expected = SyncError::MountPoint { path: root.join(name) }.to_string();
                assert!(sender.to_string().ends_with(&expected), "{sender}");
            }
        }
        assert_eq!(fs::read(trees.outside.join("file")).unwrap(), b"outside");
    }
}
