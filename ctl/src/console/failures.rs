//! Lets a command with several targets continue after a failure.

use roster_ctl_common::error::{Error, Outcome};

use crate::render;

/// Collects the failures of a command with several targets, which goes on after each, as in Docker.
#[derive(Default)]
pub(crate) struct Failures(Option<Error>);

impl Failures {
    pub(crate) fn note<T>(&mut self, result: Result<T, Error>) -> Option<T> {
        // `main` prints the last error.
        let earlier =
            |error| self.0.replace(error).inspect(|earlier| anstream::eprintln!("{}", render::error(earlier)));
        result.map_err(earlier).ok()
    }

    pub(crate) fn finish(self) -> Result<Outcome, Error> {
        self.0.map_or(Ok(Outcome::Done), Err)
    }
}
