//! Prints the client's notices and warnings on standard error.

use std::{
    io::{self, IsTerminal, Write},
    sync::Once,
};

use roster_client::{Notice, warnings::Warning};

use crate::{screen, style::BUSY, text::clean};

pub fn print(notice: Notice) {
    // A command may connect several times.
    static OVERRIDDEN: Once = Once::new();
    let warn = || anstream::eprintln!("{}", crate::text::problem(&format!("warning: {notice}")));
    match notice {
        Notice::ContextOverridden(_) => OVERRIDDEN.call_once(warn),
        Notice::Stale(_) => warn(),
        // `eprintln` would panic on a lost terminal, before an experiment has cleaned up.
        Notice::Image(text) => _ = writeln!(anstream::stderr(), "{}", warning(&text)),
        Notice::PullingWithLogin(_) | Notice::RegistryBusy { .. } => {
            anstream::eprintln!("{}", clean(&notice.to_string()))
        }
        // A script that reads standard error gets only the final error.
        Notice::Connecting { .. } if io::stderr().is_terminal() => anstream::eprintln!("{notice}"),
        Notice::Connecting { .. } => {}
    }
}

pub fn print_warning(warning: &Warning) {
    match warning {
        Warning::MissingPath(text) => anstream::eprintln!("{BUSY}warning:{BUSY:#} {text}\n"),
        _ => warn(&warning.to_string()),
    }
}

pub fn warn(text: &str) {
    anstream::eprintln!("{}", screen::wrapped(&warning(text)));
}

pub fn warning(text: &str) -> String {
    format!("{BUSY}warning:{BUSY:#} {}", clean(text))
}

pub fn note(text: &str) {
    anstream::eprintln!("{}", screen::wrapped(&format!("{BUSY}note:{BUSY:#} {}", clean(text))));
}
