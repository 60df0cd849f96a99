//! Escaping for HTML and SVG.

use std::fmt::{Display, Formatter, Result, Write};

/// Escapes its content when displayed. Safe in both elements and attributes.
pub(crate) struct Text<T>(pub(crate) T);

impl<T: Display> Display for Text<T> {
    fn fmt(&self, to: &mut Formatter<'_>) -> Result {
        write!(Escaping(to), "{}", self.0)
    }
}

struct Escaping<'a, 'b>(&'a mut Formatter<'b>);

impl Write for Escaping<'_, '_> {
    fn write_str(&mut self, text: &str) -> Result {
        for c in text.chars() {
            match c {
                '&' => self.0.write_str("&amp;")?,
                '<' => self.0.write_str("&lt;")?,
                '>' => self.0.write_str("&gt;")?,
                '"' => self.0.write_str("&quot;")?,
                '\'' => self.0.write_str("&#39;")?,
                // HTML cannot represent other control characters, and browsers show a placeholder for each.
                c if c.is_control() && !matches!(c, '\n' | '\t') => self.0.write_char(' ')?,
                c => self.0.write_char(c)?,
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn markup_becomes_text() {
        assert_eq!(Text("<b title='\"&'>\u{1b}x").to_string(), "&lt;b title=&#39;&quot;&amp;&#39;&gt; x");
    }
}
