//! The YAML parser, scalar readers and error reporting, for formats other than Compose.

use std::{
    path::{Path, PathBuf},
    rc::Rc,
};

pub use super::{
    context::{Context, Fields},
    problem::{Span, quoted},
    typos::nearest,
    yaml::{Entry, Node, Value},
};

use path_clean::clean;

use super::{
    files,
    problem::{Diagnostics, Problem, Problems, Source},
    sources::Sources,
    yaml,
};

/// The text of a file with one YAML document.
#[derive(Clone, Debug)]
pub struct Document {
    name: String,
    text: String,
    directory: PathBuf,
    if_empty: &'static str,
}

impl Document {
    /// `if_empty` is the hint for a file without content.
    ///
    /// # Errors
    /// The file is unreadable, too large, or not valid UTF-8 or UTF-16.
    pub fn open(path: &Path, if_empty: &'static str) -> Result<Self, Problems> {
        let mut diagnostics = Diagnostics::default();
        let source = files::spec(path, &mut diagnostics);
        let (source, _) = diagnostics.finish(source)?;
        let directory = std::path::absolute(path).ok().and_then(|path| path.parent().map(clean)).unwrap_or_default();
        Ok(Self { name: source.name().to_owned(), text: source.text().to_owned(), directory, if_empty })
    }

    /// The text without a byte order mark, and with `\n` as its line ending.
    pub fn text(&self) -> &str {
        &self.text
    }

    /// Parses the text and passes its root to `read`. Returns the result of that, with the warnings.
    ///
    /// # Errors
    /// Syntax errors, and the errors that `read` reports.
    pub fn read<T>(
        &self,
        read: impl FnOnce(&mut Context<'_>, Node) -> Option<T>,
    ) -> Result<(T, Vec<Problem>), Problems> {
        let (mut sources, mut diagnostics) = (Sources::default(), Diagnostics::default());
        let source = sources.add(Source::new(self.name.as_str(), &self.text), &self.directory, &Rc::default()).source;
        let root = yaml::parse(&source, self.if_empty, &mut diagnostics);
        let value = root.and_then(|root| read(&mut Context { source: &sources, diagnostics: &mut diagnostics }, root));
        diagnostics.finish(value)
    }
}

/// The keys of one kind of mapping.
#[derive(Debug)]
pub struct Keys {
    /// The mapping's name in messages: "unknown key `x` in ...".
    pub name: &'static str,
    pub known: &'static [&'static str],
    /// Groups of keys that users may expect here, each with what to write instead.
    pub hints: &'static [(&'static [&'static str], &'static str)],
}

impl Keys {
    /// Reports the unknown keys of a mapping, except those that begin with `x-`.
    pub fn fields<'n>(&self, context: &mut Context<'_>, node: &'n Node) -> Option<Fields<'n>> {
        let entries = context.mapping(node, self.name)?;
        for entry in entries {
            let key = entry.key.as_str();
            if key.starts_with("x-") || self.known.contains(&key) {
                continue;
            }
            let help = if context.diagnostics.is_full() {
                String::new()
            } else if let Some((_, hint)) = self.hints.iter().find(|(keys, _)| keys.contains(&key)) {
                (*hint).to_owned()
            } else if let Some(near) = nearest(key, self.known.iter().copied()) {
                format!("did you mean `{near}`?")
            } else {
                format!("{} has: {}", self.name, self.known.join(", "))
            };
            context.error(entry.key_span, format!("unknown key {} in {}", quoted(key), self.name)).help(help);
        }
        Some(Fields::of(entries))
    }
}
