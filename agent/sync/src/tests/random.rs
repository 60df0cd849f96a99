//! After any changes between passes, and onto any earlier content, each pass gives an equal tree.

use std::{
    fs::{self, File, Permissions},
    io,
    os::unix::fs::{FileExt, PermissionsExt, symlink},
    path::{Path, PathBuf},
};

use nix::fcntl::{FallocateFlags, fallocate};
use proptest::{collection::vec, prelude::*, sample::select};

use super::support::{BLOCK, FINAL, Trees, noise};

#[derive(Clone, Debug)]
enum Change {
    Write { offset: u64, length: usize, seed: u8 },
    Punch { offset: i64, length: i64 },
    Resize(u64),
    Mode(u32),
    Xattr(u8),
    Directory,
    Symlink,
    Remove,
    LinkFrom(PathBuf),
    RenameFrom(PathBuf),
}

/// Few paths, so that changes often meet.
fn path() -> impl Strategy<Value = PathBuf> {
    select(&["a", "b", "c", "d/a", "d/b", "d"][..]).prop_map(PathBuf::from)
}

fn changes() -> impl Strategy<Value = Vec<(PathBuf, Change)>> {
    let position = || prop_oneof![0..3 * BLOCK, (0..3usize).prop_map(|blocks| blocks * BLOCK)];
    let change = prop_oneof![
        5 => (position(), position(), 0..2u8)
            .prop_map(|(offset, length, seed)| Change::Write { offset: offset as u64, length, seed }),
        2 => (position(), position())
            .prop_map(|(offset, length)| Change::Punch { offset: offset as i64, length: length as i64 }),
        2 => position().prop_map(|size| Change::Resize(size as u64)),
        1 => (0o700..0o777u32).prop_map(Change::Mode),
        1 => any::<u8>().prop_map(Change::Xattr),
        2 => Just(Change::Directory),
        1 => Just(Change::Symlink),
        1 => Just(Change::Remove),
        3 => path().prop_map(Change::LinkFrom),
        1 => path().prop_map(Change::RenameFrom),
    ];
    vec((path(), change), 0..10)
}

fn apply(root: &Path, path: &Path, change: &Change) -> io::Result<()> {
    let path = root.join(path);
    let open = || File::options().write(true).create(true).truncate(false).open(&path);
    let remove = || fs::remove_file(&path).or_else(|_| fs::remove_dir_all(&path)).or(io::Result::Ok(()));
    match change {
        Change::Write { offset, length, seed } => open()?.write_all_at(&noise(*seed, *length), *offset),
        Change::Punch { offset, length } => {
            let flags = FallocateFlags::FALLOC_FL_PUNCH_HOLE | FallocateFlags::FALLOC_FL_KEEP_SIZE;
            Ok(fallocate(open()?, flags, *offset, *length)?)
        }
        Change::Resize(size) => open()?.set_len(*size),
        Change::Mode(mode) => fs::set_permissions(&path, Permissions::from_mode(*mode)),
        Change::Xattr(value) => xattr::set(&path, "user.value", &[*value]),
        Change::Directory => remove().and_then(|()| fs::create_dir(&path)),
        Change::Symlink => remove().and_then(|()| symlink("a", &path)),
        Change::Remove => remove(),
        Change::LinkFrom(other) => remove().and_then(|()| fs::hard_link(root.join(other), &path)),
        Change::RenameFrom(other) => fs::rename(root.join(other), &path),
    }
}

fn apply_all(root: &Path, changes: &[(PathBuf, Change)]) {
    for (path, change) in changes {
        // Many changes are impossible in the current tree, such as a write to a directory.
        let _ = apply(root, path, change);
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 64, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn each_pass_gives_an_equal_tree(
        on_target in changes(),
        rounds in vec((changes(), prop::bool::weighted(0.2)), 1..6),
        last in changes(),
    ) {
        let trees = Trees::new();
        apply_all(&trees.target, &on_target);
        let mut transfer = trees.connect();
        for (changes, reconnects) in rounds {
            apply_all(&trees.source, &changes);
            transfer.live();
            trees.assert_equal();
            if reconnects {
                transfer = trees.connect();
            }
        }
        apply_all(&trees.source, &last);
        transfer.finish(FINAL);
        trees.assert_equal();
    }
}
