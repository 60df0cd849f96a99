//! Reads input files and standard input. Sizes are checked before anything is parsed.

use std::{
    collections::BTreeMap,
    fs::File,
    io::{self, Read},
    path::Path,
};

use super::{
    problem::{Diagnostics, Source},
    yaml::MAX_FILE,
};

const ENCODING_HELP: &str = "save the file in UTF-8 encoding";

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
    match decode(name, read, diagnostics)? {
        (source, None) => Some(source),
        (_, Some(problem)) => {
            diagnostics.general(problem).help(ENCODING_HELP);
            None
        }
    }
}

/// Reads an env file with `parse`. As in Compose, its comments may be in another encoding.
pub(super) fn variables(
    name: String,
    read: io::Result<Vec<u8>>,
    diagnostics: &mut Diagnostics,
    parse: impl FnOnce(&Source, &mut Diagnostics) -> BTreeMap<String, String>,
) -> BTreeMap<String, String> {
    let Some((source, problem)) = decode(name, read, diagnostics) else { return BTreeMap::new() };
    let variables = parse(&source.of_variables(), diagnostics);
    if let Some(problem) = problem
        && variables.values().any(|value| value.contains(char::REPLACEMENT_CHARACTER))
    {
        diagnostics.general(problem).help(ENCODING_HELP);
    }
    variables
}

/// Also returns a message if some bytes are invalid. The text has replacement characters for those.
fn decode(name: String, read: io::Result<Vec<u8>>, diagnostics: &mut Diagnostics) -> Option<(Source, Option<String>)> {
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
    let problem = is_malformed.then(|| {
        let line = text.chars().take_while(|c| *c != char::REPLACEMENT_CHARACTER).filter(|c| *c == '\n').count() + 1;
        format!("{name} is not valid {} (line {line})", encoding.name())
    });
    Some((Source::new(name, &text), problem))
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
