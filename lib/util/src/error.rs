//! Formatting of errors with their sources.

use std::{error::Error, fmt};

/// Displays an error with its chain of sources on one line. A source that its parent already includes is not repeated.
#[derive(Clone, Copy)]
pub struct Chain<'a>(pub &'a (dyn Error + 'static));

impl fmt::Display for Chain<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut output = self.0.to_string();
        f.write_str(&output)?;
        let mut next = self.0.source();
        while let Some(error) = next {
            let text = error.to_string();
            if !output.contains(&text) {
                write!(f, ": {text}")?;
                output = text;
            }
            next = error.source();
        }
        Ok(())
    }
}

impl fmt::Debug for Chain<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// [`Chain`] as a string.
pub fn chain(error: &(dyn Error + 'static)) -> String {
    Chain(error).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, thiserror::Error)]
    #[error("cannot open the door: {source}")]
    struct Door {
        source: Lock,
    }

    #[derive(Debug, thiserror::Error)]
    #[error("the lock is stuck")]
    struct Lock(#[source] std::io::Error);

    #[test]
    fn a_chain_says_everything_once() {
        let error = Door { source: Lock(std::io::Error::other("rust")) };
        assert_eq!(Chain(&error).to_string(), "cannot open the door: the lock is stuck: rust");
    }
}
