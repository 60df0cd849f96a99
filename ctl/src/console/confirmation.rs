//! Asks for confirmation before irreversible actions.

use std::io::{self, IsTerminal};

use roster_ctl_common::{error::Error, prompt, terminal};

use crate::cli::Confirm;

/// Asks for confirmation before an irreversible action. Without a terminal, `--yes` is required.
pub(crate) fn confirm(sure: &Confirm, question: &str) -> Result<(), Error> {
    ask(sure, question, "Type yes to continue:", &["yes"])
}

/// Like [`confirm`], but `y` is enough, as for Docker's prunes.
pub(crate) fn confirm_prune(sure: &Confirm, question: &str) -> Result<(), Error> {
    ask(sure, question, "Continue? [y/N]", &["y", "Y", "yes"])
}

/// Asks before a change that is probably a mistake, and refuses it without a terminal. `refusal` says what was not done
/// and why. Standard input is not read, because it may be the command's data.
pub(crate) fn confirm_risk(question: &str, refusal: &str) -> Result<(), Error> {
    if !terminal::is_attended() {
        return Err(Error::Usage(format!("{refusal}. To go ahead anyway, add --yes")));
    }
    match prompt::is_confirmed(question) {
        Ok(true) => Ok(()),
        Ok(false) => Err(Error::Usage(refusal.to_owned())),
        Err(error) => Err(Error::io("cannot read the answer", error)),
    }
}

fn ask(sure: &Confirm, question: &str, prompt: &str, accepted: &[&str]) -> Result<(), Error> {
    if sure.yes {
        return Ok(());
    }
    if !io::stdin().is_terminal() {
        return Err(Error::Usage(format!("{question} Cannot ask without a terminal; add --yes to go ahead")));
    }
    anstream::eprint!("{question} {prompt} ");
    let mut answer = String::new();
    io::stdin().read_line(&mut answer).map_err(|error| Error::io("cannot read the answer", error))?;
    if accepted.contains(&answer.trim()) { Ok(()) } else { Err(Error::Usage("nothing was done".to_owned())) }
}
