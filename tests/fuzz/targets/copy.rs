//! Unpacks an archive from `rctl cp` or `rctl volume import` into a directory that already has conflicting entries.

#![no_main]

use std::{fs, fs::File, os::unix::fs::symlink, path::PathBuf, sync::LazyLock};

use libfuzzer_sys::{
    arbitrary::{self, Arbitrary},
    fuzz_target,
};
use roster_archive::{Root, Target, exact::Staged, unpack};
use roster_fuzz::{Place, archive::Archive};

static PLACE: LazyLock<Place> = LazyLock::new(Place::new);

#[derive(Arbitrary, Debug)]
struct Copying {
    archive: Archive,
    /// Whether symlinks are not followed at all, instead of being resolved within the root.
    strict: bool,
    /// Imports the archive as into a volume.
    imports: bool,
    within: bool,
    contents: bool,
    /// Selects the target path.
    path: u8,
}

fuzz_target!(|copying: Copying| {
    let directory = PLACE.empty();
    fs::create_dir_all(directory.join("a/b")).expect("made");
    fs::write(directory.join("a/c"), "c").expect("written");
    symlink("../canary", directory.join("b")).expect("made");
    symlink("/mnt", directory.join("c")).expect("made");
    let root = File::open(&directory).expect("opened");
    let root = if copying.strict { Root::strict(root) } else { Root::whole(root) };
    let path = PathBuf::from(["/", "a", "a/b", "a/d", "b", "c/x", "../x"][usize::from(copying.path) % 7]);
    let target = match copying.within {
        true => Target::Within(path),
        false => Target::Copy { path, contents: copying.contents },
    };
    let archive = copying.archive.bytes();
    let unpacked = match copying.imports {
        true => {
            fs::create_dir(directory.join("staged")).expect("made");
            let files = File::open(directory.join("staged")).expect("opened");
            let staged = Staged::new(files, File::create_new(directory.join("directories")).expect("made"));
            let volume = Root::strict(File::open(directory.join("a")).expect("opened"));
            let imported = staged.unpack(&archive[..]).and_then(|()| staged.check(&volume).map(drop));
            let imported = imported.and_then(|()| staged.merge(&volume));
            // A volume may contain devices, which the check would report.
            PLACE.empty();
            imported
        }
        false => unpack(&root, &target, &archive[..]),
    };
    PLACE.check();
    if let Err(error) = unpacked {
        assert!(!error.to_string().is_empty());
    }
});
