//! A file in the run directory whose text `rctl` on this host prints when it reaches no controller.

use std::{fs, io, path::PathBuf};

use tracing::warn;

#[derive(Debug)]
pub struct NoticeFile {
    path: PathBuf,
    /// The file's content, once this process has written it.
    text: Option<String>,
}

impl NoticeFile {
    pub fn new(path: PathBuf) -> Self {
        Self { path, text: None }
    }

    /// An empty text removes the file.
    pub fn write(&mut self, text: String) {
        if self.text.as_ref() != Some(&text) {
            let written = if text.is_empty() { fs::remove_file(&self.path) } else { fs::write(&self.path, &text) };
            if let Some(error) = written.err().filter(|error| error.kind() != io::ErrorKind::NotFound) {
                warn!("cannot update {}: {error}", self.path.display());
            }
            self.text = Some(text);
        }
    }
}

impl Drop for NoticeFile {
    fn drop(&mut self) {
        self.write(String::new());
    }
}
