//! Finds where rctl's command begins, and where the program's arguments begin in `run` and `create`.
//!
//! In Docker, everything after the image belongs to the program: `run python -m http.server`. After a service, rctl also
//! accepts its own options, as kubectl does: `run web -it -- sh`.

use std::ffi::OsString;

use clap::{Arg, ArgAction, Command};

use super::settings::HEADING;

/// After the service, earlier releases passed these options to the program.
const ONLY_BEFORE_SERVICE: [&str; 5] = ["build", "no_deps", "no_tty", "pull", "yes"];

/// The index of the command's first word, after the program name and its options.
pub(super) fn command_begins(grammar: &Command, words: &[OsString]) -> usize {
    let takes_value = |word: &str| {
        let is_named = |arg: &&Arg| match word.strip_prefix("--") {
            Some(name) => has_long_name(arg, name),
            None => arg.get_short().is_some_and(|letter| word == format!("-{letter}")),
        };
        let arg = grammar.get_arguments().find(is_named);
        arg.is_some_and(|arg| matches!(arg.get_action(), ArgAction::Set | ArgAction::Append))
    };
    let mut at = 1;
    while let Some(word) = words.get(at).map(|word| word.to_string_lossy()).filter(|word| word.starts_with('-')) {
        at += 1 + usize::from(takes_value(&word));
    }
    at.min(words.len())
}

fn has_long_name(arg: &Arg, name: &str) -> bool {
    arg.get_long() == Some(name) || arg.get_all_aliases().is_some_and(|aliases| aliases.contains(&name))
}

/// Inserts `--` before the program's first argument if that could be taken for an option. `at` is the index of the
/// subcommand.
pub(super) fn mark(grammar: &Command, words: &mut Vec<OsString>, at: usize) {
    let name = words.get(at).filter(|word| *word == "run" || *word == "create");
    let Some(command) = name.and_then(|name| grammar.find_subcommand(name)) else { return };
    let all: Vec<&Arg> =
        command.get_arguments().chain(grammar.get_arguments().filter(|arg| arg.is_global_set())).collect();
    let target = skip_options(&all, words, at + 1, true);
    let Some(name) = words.get(target).and_then(|word| word.to_str()).filter(|word| !word.starts_with('-')) else {
        return;
    };
    let may_be_service = command.get_name() == "run" && !name.contains([':', '@', '.']);
    let of_service: Vec<&Arg> = all
        .into_iter()
        .filter(|arg| {
            may_be_service
                && arg.get_help_heading() != Some(HEADING)
                && !ONLY_BEFORE_SERVICE.contains(&arg.get_id().as_str())
        })
        .collect();
    let start = skip_options(&of_service, words, target + 1, false);
    let is_option = |word: &OsString| word.as_encoded_bytes().starts_with(b"-") && word != "--";
    let asks_for_help = may_be_service && words.get(start).is_some_and(|word| word == "--help" || word == "-h");
    if words.get(start).is_some_and(is_option) && !asks_for_help {
        words.insert(start, "--".into());
    }
}

/// The index of the first word from `at` on that is neither one of the options nor a value. With `attached`, a short
/// option may be joined to its value, as in `-p80`.
fn skip_options(options: &[&Arg], words: &[OsString], mut at: usize, attached: bool) -> usize {
    let short = |letter: char| options.iter().find(|arg| arg.get_short() == Some(letter));
    let long = |name: &str| options.iter().find(|arg| has_long_name(arg, name));
    let length = |word: &str| {
        if let Some(option) = word.strip_prefix("--") {
            let (name, has_value) = option.split_once('=').map_or((option, false), |(name, _)| (name, true));
            return Some(1 + usize::from(long(name)?.get_action().takes_values() && !has_value));
        }
        let letters = word.strip_prefix('-').filter(|letters| !letters.is_empty())?;
        for (index, letter) in letters.char_indices() {
            if short(letter)?.get_action().takes_values() {
                return if index + 1 == letters.len() { Some(2) } else { attached.then_some(1) };
            }
        }
        Some(1)
    };
    while let Some(length) = words.get(at).and_then(|word| length(&word.to_string_lossy())) {
        at += length;
    }
    at
}
