//! RFC 4180 CSV output, which spreadsheets open directly.

use std::{
    fmt::Display,
    io::{self, Write},
};

/// Writes the cells of one row. Finish it with [`Row::end`].
pub(super) struct Row<'a> {
    to: &'a mut dyn Write,
    begun: bool,
}

impl<'a> Row<'a> {
    pub(super) fn new(to: &'a mut dyn Write) -> Self {
        Self { to, begun: false }
    }

    /// Writes a trusted value without escaping: a number, a timestamp or a fixed string.
    pub(super) fn value(&mut self, value: impl Display) -> io::Result<&mut Self> {
        if std::mem::replace(&mut self.begun, true) {
            self.to.write_all(b",")?;
        }
        write!(self.to, "{value}")?;
        Ok(self)
    }

    /// Writes an empty cell for `None`.
    pub(super) fn option(&mut self, value: Option<impl Display>) -> io::Result<&mut Self> {
        match value {
            Some(value) => self.value(value),
            None => self.value(""),
        }
    }

    /// Writes untrusted text. Text that a spreadsheet would treat as a formula is prefixed with an apostrophe (CSV
    /// injection), and control characters become spaces.
    pub(super) fn text(&mut self, text: &str) -> io::Result<&mut Self> {
        let text = text.replace(|c: char| c.is_control() && !matches!(c, '\n' | '\t'), " ");
        let formula = text.trim_start().starts_with(['=', '+', '-', '@']) && !is_number(&text);
        let text = if formula { format!("'{text}") } else { text };
        if text.contains([',', '"', '\n']) {
            return self.value(format_args!("\"{}\"", text.replace('"', "\"\"")));
        }
        self.value(text)
    }

    pub(super) fn end(&mut self) -> io::Result<()> {
        self.to.write_all(b"\r\n")
    }
}

fn is_number(text: &str) -> bool {
    let digits = text.strip_prefix(['+', '-']).unwrap_or(text);
    digits.starts_with(|c: char| c.is_ascii_digit()) && digits.parse::<f64>().is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cells_are_quoted_and_formulas_escaped() {
        let mut out = Vec::new();
        let mut row = Row::new(&mut out);
        for text in ["a,b", "say \"so\"", "=1+1", "-2.5", "-2+3", "@x", "+inf", "two\nlines", "", "=a,b", "\t=1"] {
            row.text(text).unwrap();
        }
        row.value(0.5).unwrap().option(None::<u64>).unwrap().end().unwrap();
        let wanted = "\"a,b\",\"say \"\"so\"\"\",'=1+1,-2.5,'-2+3,'@x,'+inf,\"two\nlines\",,\"'=a,b\",'\t=1,0.5,\r\n";
        assert_eq!(String::from_utf8(out).unwrap(), wanted);
    }
}
