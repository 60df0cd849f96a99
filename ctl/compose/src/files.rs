//! Reads input files and standard input. Sizes are checked before anything is parsed.

use std::{
    fs::File,
    io::{self, Read},
    path::Path,
};

use super::{
    problem::{Diagnostics, Source},
    yaml::MAX_FILE,
};

/// A path as shown in messages: relative to the working directory if it is inside it.
pub(super) fn shown(path: &Path) -> String {
    let relative = std::env::current_dir().ok().and_then(|here| path.strip_prefix(here).ok().map(Path::to_owned));
    relative.as_deref().filter(|path| !path.as_os_str().is_empty()).unwrap_or(path).display().to_string()
}

pub(super) fn standard_input(diagnostics: &mut Diagnostics) -> Option<Source> {
    source("<stdin>".to_owned(), read_bounded(io::stdin().lock()), diagnostics)
}

pub(super) fn spec(path: &Path, diagnostics: &mut Diagnostics) -> Option<Source> {
    source(path.display().to_string(), bytes(path), diagnostics)
}

/// Checks the size limit, and decodes the data as UTF-8 or, after a byte order mark for it, UTF-16.
pub(super) fn source(name: String, read: io::Result<Vec<u8>>, diagnostics: &mut Diagnostics) -> Option<Source> {
    let bytes = match read {
        Ok(bytes) => bytes,
        Err(error) => {
            diagnostics.general(format!("cannot read {name}: {error}")).help(match error.kind() {
                io::ErrorKind::NotFound => "check the path",
                io::ErrorKind::IsADirectory => "name the file in it, for example its spec.yaml",
                _ => "check the file's permissions",
            });
            return None;
        }
    };
    if bytes.len() > MAX_FILE {
        diagnostics
            .general(format!("{name} is larger than {} KiB", MAX_FILE / 1024))
            .help("this is too large for a Compose file: check the path, or split it into several stacks");
        return None;
    }
    let (text, encoding, is_malformed) = encoding_rs::UTF_8.decode(&bytes);
    if is_malformed {
        let line = text.chars().take_while(|c| *c != char::REPLACEMENT_CHARACTER).filter(|c| *c == '\n').count() + 1;
        diagnostics
            .general(format!("{name} is not valid {} (line {line})", encoding.name()))
            .help("save the file in UTF-8 encoding");
        return None;
    }
    Some(Source::new(name, &text))
}

/// Reads a file, up to one byte over the size limit.
pub(super) fn bytes(path: &Path) -> io::Result<Vec<u8>> {
    read_bounded(File::open(path)?)
}

/// Reads at most one byte over the size limit, so that oversized input can be detected.
fn read_bounded(from: impl Read) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    from.take(MAX_FILE as u64 + 1).read_to_end(&mut bytes)?;
    Ok(bytes)
}
