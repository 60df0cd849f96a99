//! Directories and image archives with random content, which no cache knows.

use std::{
    fmt,
    fs::{self, File},
    io::{self, Read},
    path::Path,
    thread::sleep,
    time::Duration,
};

use super::{
    side::Side,
    testbed::{Result, Testbed, only},
};

const FILES_PER_DIRECTORY: usize = 50;
const SMALL_FILE_BYTES: usize = 1000;
/// Roster and Git read a file again that has changed very recently, which most of a user's files have not.
const FILE_AGE: Duration = Duration::from_secs(3);

pub(super) const LARGE_FILES: [Size; 2] = [Size::Megabytes(20), Size::Megabytes(200)];
pub(super) const MANY_FILES: [Size; 2] = [Size::Files(2_000), Size::Files(20_000)];

#[derive(Clone, Copy, Debug)]
pub(super) enum Size {
    /// One file named `data`, which compresses to half its size.
    Megabytes(usize),
    Files(usize),
}

impl fmt::Display for Size {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Megabytes(count) => write!(formatter, "{count} MB"),
            Self::Files(count) => write!(formatter, "{count} files"),
        }
    }
}

pub(super) fn all_sizes() -> impl Iterator<Item = Size> {
    LARGE_FILES.into_iter().chain(MANY_FILES)
}

/// Replaces the directory that scripts know as `../input`.
pub(super) fn write_input(testbed: &Testbed, size: Size) -> Result {
    let directory = testbed.files().join("input");
    if directory.exists() {
        fs::remove_dir_all(&directory)?;
    }
    fill(&directory, size)?;
    wait_until_written();
    Ok(())
}

/// Keeps the writing of inputs out of the next measurement.
pub(super) fn wait_until_written() {
    nix::unistd::sync();
    sleep(FILE_AGE);
}

pub(super) fn fill(directory: &Path, size: Size) -> io::Result<()> {
    let mut random = File::open("/dev/urandom")?;
    let mut write = |path: &Path, length: usize| {
        let mut bytes = vec![0; length / 2];
        random.read_exact(&mut bytes)?;
        fs::create_dir_all(path.parent().unwrap_or(directory))?;
        fs::write(path, hex::encode(bytes))
    };
    match size {
        Size::Megabytes(count) => write(&directory.join("data"), count * 1_000_000),
        Size::Files(count) => (0..count).try_for_each(|number| {
            write(&directory.join(format!("d{}/f{number}.txt", number / FILES_PER_DIRECTORY)), SMALL_FILE_BYTES)
        }),
    }
}

/// Writes `../image.tar`, an archive of the image `localhost/large:1`, whose only layer is `../input`.
pub(super) fn write_image(testbed: &Testbed) -> Result {
    let architecture = if cfg!(target_arch = "aarch64") { "arm64" } else { "amd64" };
    let script = format!(
        r#"tar -C ../input -cf layer.tar .
        digest=$(sha256sum layer.tar | cut -d ' ' -f 1)
        printf '{{"architecture":"{architecture}","os":"linux","config":{{}},' > config.json
        printf '"rootfs":{{"type":"layers","diff_ids":["sha256:%s"]}}}}' "$digest" >> config.json
        echo '[{{"Config":"config.json","RepoTags":["localhost/large:1"],"Layers":["layer.tar"]}}]' > manifest.json
        tar --remove-files -cf ../image.tar layer.tar config.json manifest.json
        sync"#
    );
    testbed.run(&only(Side::Rctl, &script))
}
