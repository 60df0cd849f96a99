//! Output files that are replaced atomically: written under a temporary name, then renamed over the target.

use std::{
    fs::{self, File},
    io::{self, IsTerminal, Write},
    path::{Path, PathBuf},
};

use bytes::Bytes;
use roster_ctl_common::error::Error;
use tonic::Streaming;

/// Resolves symlinks in `path`. Rejects a device or a pipe, which the rename would replace instead of writing to it;
/// `instead` is the advice for that case.
pub(crate) fn meant(path: &Path, instead: &str) -> Result<PathBuf, Error> {
    let failed = |error| Error::io(format!("cannot write {}", path.display()), error);
    match fs::metadata(path) {
        Ok(there) if there.is_file() => fs::canonicalize(path).map_err(failed),
        Ok(there) => {
            let what =
                if there.is_dir() { "a directory: specify a file in it" } else { "not a regular file: specify one" };
            Err(Error::Usage(format!("{} is {what}, or {instead}", path.display())))
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(path.to_owned()),
        Err(error) => Err(failed(error)),
    }
}

/// The output file for an archive; `None` means standard output.
pub(crate) fn output(wanted: Option<PathBuf>) -> Result<Option<PathBuf>, Error> {
    if wanted.is_none() && io::stdout().is_terminal() {
        return Err(Error::Usage(
            "refusing to write an archive to a terminal: specify a file with -o, or redirect the output".to_owned(),
        ));
    }
    let instead = "omit -o and redirect the output";
    wanted.map(|path| meant(&path, instead)).transpose()
}

/// Streams an archive to the file or to standard output.
pub(crate) async fn save<T>(stream: Streaming<T>, data: fn(T) -> Bytes, output: Option<PathBuf>) -> Result<(), Error> {
    match output {
        None => write_stream(stream, data, io::stdout().lock(), "standard output").await,
        Some(path) => into_file(stream, data, &path).await,
    }
}

/// Writes to a temporary name and renames at the end, so that `path` never holds a partial archive.
async fn into_file<T>(stream: Streaming<T>, data: fn(T) -> Bytes, path: &Path) -> Result<(), Error> {
    let shown = path.display().to_string();
    let failed = |error| Error::io(format!("cannot write {shown}"), error);
    let mut name = path.file_name().ok_or_else(|| Error::Usage(format!("{shown} is not a file name")))?.to_owned();
    name.push(format!(".{}.part", std::process::id()));
    let part = path.with_file_name(name);
    let file = File::create_new(&part).map_err(failed)?;
    let written = write_stream(stream, data, file, &shown).await;
    match written.and_then(|()| fs::rename(&part, path).map_err(failed)) {
        Ok(()) => Ok(()),
        Err(error) => {
            // The original error matters more than a failed cleanup.
            let _ = fs::remove_file(&part);
            Err(error)
        }
    }
}

async fn write_stream<T>(
    mut stream: Streaming<T>,
    data: fn(T) -> Bytes,
    mut out: impl Write,
    name: &str,
) -> Result<(), Error> {
    let failed = |error| Error::io(format!("cannot write {name}"), error);
    while let Some(piece) = stream.message().await? {
        out.write_all(&data(piece)).map_err(failed)?;
    }
    out.flush().map_err(failed)
}

#[cfg(test)]
mod tests {
    use std::os::unix::{fs::symlink, net::UnixListener};

    use super::*;

    #[test]
    fn special_files_are_rejected_and_symlinks_are_followed() {
        let directory = tempfile::tempdir().unwrap();
        let at = |name: &str| directory.path().join(name);
        fs::write(at("file"), "").unwrap();
        symlink("file", at("link")).unwrap();
        let _socket = UnixListener::bind(at("socket")).unwrap();
        let meant = |name| meant(&at(name), "use -").map_err(|error| error.to_string());
        let file = fs::canonicalize(at("file")).unwrap();
        assert_eq!(meant("file").unwrap(), file);
        assert_eq!(meant("link").unwrap(), file);
        assert_eq!(meant("new").unwrap(), at("new"));
        assert!(meant("socket").unwrap_err().ends_with("socket is not a regular file: specify one, or use -"));
        assert!(meant("").unwrap_err().contains("is a directory: specify a file in it"));
        assert!(super::meant(Path::new("/dev/null"), "use -").is_err());
    }
}
