//! Prints the client's notices on standard error.

use std::{
    io::{self, IsTerminal},
    sync::Once,
};

use roster_client::Notice;

pub fn print(notice: Notice) {
    // A command may connect several times.
    static OVERRIDDEN: Once = Once::new();
    let warn = || anstream::eprintln!("{}", super::problem(&format!("warning: {notice}")));
    match notice {
        Notice::ContextOverridden(_) => OVERRIDDEN.call_once(warn),
        Notice::Stale(_) => warn(),
        // A script that reads standard error gets only the final error.
        Notice::Connecting { .. } if io::stderr().is_terminal() => anstream::eprintln!("{notice}"),
        Notice::Connecting { .. } => {}
    }
}
