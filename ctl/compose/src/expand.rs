//! Interpolates variables in every value of the tree, and locates each error within its scalar. Keys are not
//! interpolated, as the Compose Specification requires.

use std::ops::Range;

use super::{
    interpolate::{MAX_EXPANSION, interpolate},
    problem::{Diagnostics, Source, Span, quoted},
    sources::Variables,
    yaml::{Node, Value},
};

/// Maximum total size of all values after interpolation, in bytes.
const MAX_TOTAL: usize = 8 * MAX_EXPANSION;

pub(super) struct Expander<'a> {
    source: &'a Source,
    variables: &'a Variables,
    diagnostics: &'a mut Diagnostics,
    /// Bytes expanded so far, over all files of the project.
    total: &'a mut usize,
}

impl<'a> Expander<'a> {
    pub(super) fn new(
        source: &'a Source,
        variables: &'a Variables,
        diagnostics: &'a mut Diagnostics,
        total: &'a mut usize,
    ) -> Self {
        Self { source, variables, diagnostics, total }
    }

    pub(super) fn expand(&mut self, node: &mut Node) {
        if *self.total > MAX_TOTAL {
            return;
        }
        let span = node.span;
        match &mut node.value {
            Value::Null | Value::AlreadyReported => {}
            Value::Sequence(items) => items.iter_mut().for_each(|item| self.expand(item)),
            Value::Mapping(entries) => {
                for entry in entries {
                    self.refuse_nul(&entry.key, entry.key_span);
                    self.expand(&mut entry.value);
                }
            }
            Value::Scalar { text, .. } => {
                if self.scalar(text, span).is_none() {
                    node.value = Value::AlreadyReported;
                    return;
                }
                *self.total += text.len();
                if *self.total > MAX_TOTAL {
                    let message =
                        format!("with its variables expanded the file is larger than {} MiB", MAX_TOTAL >> 20);
                    self.diagnostics.error(self.source, span, message).help("use large variables less often");
                }
            }
        }
    }

    /// Returns `None`, after reporting the error, if the scalar cannot be expanded.
    fn scalar(&mut self, text: &mut String, span: Span) -> Option<()> {
        self.refuse_nul(text, span);
        if !text.contains('$') {
            return Some(());
        }
        match interpolate(text, &|name| self.variables.get(name)) {
            Ok(expansion) => {
                self.diagnostics.record_value(self.source, span, &expansion);
                for (name, range) in expansion.unset {
                    let message = format!("the variable `{name}` is not set: using an empty string");
                    if self.diagnostics.has_reported(&message) {
                        continue;
                    }
                    let place = self.locate(text, range, span);
                    let help = format!("set it in the environment or in .env, or write ${{{name}:-default}}");
                    self.diagnostics.warning(self.source, place, message).help(help);
                }
                *text = expansion.text;
                Some(())
            }
            Err(fault) => {
                let place = self.locate(text, fault.range, span);
                self.diagnostics.error(self.source, place, fault.message).help(fault.help);
                None
            }
        }
    }

    /// The kernel ends a string at its first NUL, so everything after it would be silently dropped.
    fn refuse_nul(&mut self, text: &str, span: Span) {
        if text.contains('\0') {
            let message = format!("{} has a NUL character in it", quoted(text));
            self.diagnostics.error(self.source, span, message).help("remove the `\\0`");
        }
    }

    /// Finds the source span of a part of a scalar, by searching the source for the same occurrence of the same text.
    /// Falls back to the scalar's span if escapes or line folding hide it.
    fn locate(&self, text: &str, part: Range<usize>, span: Span) -> Span {
        if self.diagnostics.is_full() {
            return span;
        }
        let (start, end) = (self.source.offset(span.start), self.source.offset(span.end));
        let Some(raw) = self.source.text().get(start..end.max(start)) else { return span };
        let wanted = &text[part.clone()];
        let earlier = text[..part.start].matches(wanted).count();
        match raw.match_indices(wanted).nth(earlier) {
            Some((at, found)) => self.source.span(start + at..start + at + found.len()),
            None => span,
        }
    }
}
