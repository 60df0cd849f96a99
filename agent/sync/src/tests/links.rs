//! Trees that share their files.

use std::{
    fs::{self, File, Permissions},
    os::unix::fs::{MetadataExt, PermissionsExt, symlink},
    path::Path,
    time::SystemTime,
};

use super::support::{BLOCK, FINAL, Trees, describe, noise, write_at};
use crate::link_tree;

#[test]
fn a_linked_tree_is_equal_and_a_later_copy_into_it_leaves_the_original() {
    let trees = Trees::new();
    let original = &trees.outside;
    fs::create_dir_all(original.join("a/empty")).unwrap();
    fs::write(original.join("a/large"), noise(1, 3 * BLOCK)).unwrap();
    fs::write(original.join("small"), "text").unwrap();
    fs::hard_link(original.join("small"), original.join("a/second")).unwrap();
    symlink("a", original.join("link")).unwrap();
    fs::set_permissions(original.join("a"), Permissions::from_mode(0o2750)).unwrap();
    File::open(original.join("a")).unwrap().set_modified(SystemTime::UNIX_EPOCH).unwrap();
    let before = describe(original);

    link_tree(original, &trees.target).unwrap();
    assert_eq!(describe(&trees.target), before);
    let inode = |root: &Path| fs::metadata(root.join("a/large")).unwrap().ino();
    assert_eq!(inode(&trees.target), inode(original));

    fs::create_dir(trees.source.join("a")).unwrap();
    fs::copy(original.join("a/large"), trees.source.join("a/large")).unwrap();
    write_at(&trees.source.join("a/large"), 5, b"changed");
    trees.connect().finish(FINAL);
    trees.assert_equal();
    assert_eq!(describe(original), before);
}
