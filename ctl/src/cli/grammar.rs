//! Assembles the command line: grouped commands, global options listed once, and aliases for other tools' commands.

use std::ffi::OsString;

use clap::{
    Arg, Command, CommandFactory, FromArgMatches, Parser,
    error::{ContextKind, ContextValue, Error, ErrorKind},
};
use roster_ctl_common::screen;

use super::{
    Cli,
    aliases::{self, Answer},
    command_start::{self, command_begins},
};

/// The command groups in `--help`. Every command is in exactly one.
const GROUPS: [(&str, &[&str]); 7] = [
    (
        "Stacks and services",
        &[
            "apply",
            "up",
            "down",
            "plan",
            "fetch",
            "simulate",
            "config",
            "history",
            "rollback",
            "rollout",
            "backup",
            "restore",
            "services",
            "scale",
            "restart",
            "rebalance",
            "rm",
        ],
    ),
    (
        "Containers",
        &[
            "ps",
            "why",
            "inspect",
            "logs",
            "exec",
            "run",
            "create",
            "start",
            "stop",
            "wait",
            "rename",
            "attach",
            "debug",
            "cp",
            "port-forward",
            "top",
            "stats",
            "diff",
            "export",
            "kill",
            "pause",
            "unpause",
            "container",
        ],
    ),
    ("Experiments", &["experiment", "fault"]),
    (
        "Images, networks, volumes, secrets",
        &["build", "pull", "push", "search", "image", "commit", "network", "volume", "secret"],
    ),
    ("Cluster", &["ui", "node", "events", "incidents", "cluster", "token", "system", "docker-api"]),
    ("Users", &["user", "context", "login", "logout"]),
    ("This program", &["version", "completion", "man"]),
];

/// The commands that bare `rctl` and `rctl -h` list, so that their help fits on a screen.
const COMMON: [&str; 15] = [
    "apply", "plan", "rollback", "services", "scale", "rm", "ps", "why", "logs", "exec", "run", "volume", "ui", "node",
    "cluster",
];

const COMMON_EXAMPLES: &str = "\
Examples:
  rctl apply                 deploy compose.yaml, and wait until it is up
  rctl ps                    every replica, and why it is not running
  rctl logs -f web           follow the logs of all replicas of web
  rctl exec -it web.2 sh     a shell in one of them
  rctl scale web=5           run five replicas

`rctl --help` lists all commands, the options and the exit codes.
`rctl COMMAND --help` describes one command.";

/// An alias can expand to another one (`help images`), but never in a cycle.
const MAX_STEPS: usize = 3;

pub fn command() -> Command {
    let command = Cli::command();
    let globals: Vec<Arg> = command.get_arguments().filter(|arg| arg.is_global_set()).cloned().collect();
    let template = format!(
        "{{about-with-newline}}\n{{usage-heading}} {{usage}}\n\n{}{header}Options, for every command:{header:#}\n\
         {{options}}{{after-help}}",
        groups(&command, |_| true),
        header = command.get_styles().get_header(),
    );
    let names: Vec<String> = command.get_subcommands().map(|below| below.get_name().to_owned()).collect();
    let command =
        names.iter().fold(command, |command, name| command.mut_subcommand(name, |below| quiet(below, &globals)));
    command.help_template(template)
}

/// Replaces the top-level help with the common commands.
fn with_short_help(command: Command) -> Command {
    let groups = groups(&command, |name| COMMON.contains(&name));
    command.help_template(format!("{{about-with-newline}}\n{{usage-heading}} {{usage}}\n\n{groups}{COMMON_EXAMPLES}"))
}

fn groups(command: &Command, is_listed: fn(&str) -> bool) -> String {
    let header = command.get_styles().get_header();
    let literal = command.get_styles().get_literal();
    let listed = command.get_subcommands().map(Command::get_name).filter(|name| is_listed(name));
    let width = listed.map(str::len).max().unwrap_or_default();
    let mut out = String::new();
    for (title, names) in GROUPS {
        let names = Vec::from_iter(names.iter().copied().filter(|name| is_listed(name)));
        if names.is_empty() {
            continue;
        }
        out += &format!("{header}{title}:{header:#}\n");
        for name in names {
            let about = command.find_subcommand(name).and_then(Command::get_about).cloned().unwrap_or_default();
            out += &format!("  {literal}{name:width$}{literal:#}  {about}\n");
        }
        out.push('\n');
    }
    out
}

/// Makes a subcommand accept the global options without listing them again in its help.
fn quiet(command: Command, globals: &[Arg]) -> Command {
    let names: Vec<String> = command.get_subcommands().map(|below| below.get_name().to_owned()).collect();
    let command =
        names.iter().fold(command, |command, name| command.mut_subcommand(name, |below| quiet(below, globals)));
    // A command that usually asks for confirmation lists its own `--yes`, which sets the global one too.
    let is_listed = |global: &&Arg| command.get_arguments().any(|own| own.get_id() == global.get_id());
    let hidden = Vec::from_iter(globals.iter().filter(|arg| !is_listed(arg)).map(|arg| arg.clone().hide(true)));
    command.args(hidden).help_template(
        "{about-with-newline}\n{usage-heading} {usage}\n\n{all-args}\n\n`rctl --help` has the options that every command \
         takes, such as --context.{after-help}",
    )
}

/// Like [`clap::Parser::try_parse_from`], but also handles other tools' commands.
pub fn parse(mut words: Vec<OsString>) -> Result<Cli, Error> {
    // Scripts check that Compose is installed by running it without a command, which must succeed.
    if words.len() == 1 {
        words.push("-h".into());
    }
    if words.iter().any(|word| word == "run" || word == "create") {
        let grammar = Cli::command();
        let at = command_begins(&grammar, &words);
        command_start::mark(&grammar, &mut words, at);
    }
    // Fast path: building the help of all commands takes longer than most commands take to run.
    if let Ok(cli) = Cli::try_parse_from(&words) {
        return Ok(cli);
    }
    let grammar = command();
    for _ in 0..MAX_STEPS {
        let has_long_help = words.iter().any(|word| word == "--help");
        let parser = if has_long_help { grammar.clone() } else { with_short_help(grammar.clone()) };
        let error = match parser.try_get_matches_from(&words) {
            Ok(matches) => return Cli::from_arg_matches(&matches),
            // `config` takes an unknown subcommand for a file, which then conflicts with the next word.
            Err(error) if matches!(error.kind(), ErrorKind::InvalidSubcommand | ErrorKind::ArgumentConflict) => error,
            Err(error) => {
                let name = words.get(command_begins(&grammar, &words));
                return Err(option_hint(&error, name).unwrap_or_else(|| trim_suggestions(error)));
            }
        };
        let at = command_begins(&grammar, &words);
        if words[at..].first().is_some_and(|word| word == "help") {
            words.remove(at);
            words.truncate(words.len().min(at + 2));
            words.push("--help".into());
            continue;
        }
        match aliases::answer(&words[at..]) {
            Some((count, Answer::Same(ours))) => {
                words.splice(at..at + count, ours.split(' ').map(OsString::from));
                command_start::mark(&grammar, &mut words, at);
            }
            Some((count, Answer::Say(text))) => {
                return Err(Error::raw(ErrorKind::InvalidSubcommand, hint(&aliases::say(text, &words[at..], count))));
            }
            None => return Err(trim_suggestions(error)),
        }
    }
    Err(Error::raw(ErrorKind::InvalidSubcommand, "there is no such command: `rctl --help` lists the commands\n"))
}

/// Wraps the text for the terminal, leaving room for the prefix that clap adds.
fn hint(text: &str) -> String {
    screen::width()
        .map_or_else(|| text.to_owned(), |width| screen::wrap(text, width.saturating_sub("error: ".len()), "  "))
        + "\n"
}

/// Names the equivalent if the command `name` was given another tool's option.
fn option_hint(error: &Error, name: Option<&OsString>) -> Option<Error> {
    let Some(ContextValue::String(option)) = error.get(ContextKind::InvalidArg) else { return None };
    // After commands such as `login` and `logs`, other tools give `-p` other meanings.
    let short_means_project = name.is_some_and(|name| name == "build");
    let hint = if option == "-H" {
        "use `--endpoint HOST:PORT` with `--credentials FILE`, or `--context NAME`"
    } else if option == "--project-name" || option == "-p" && short_means_project {
        "put it before the command, as in `rctl -p NAME logs`"
    } else {
        let name = name?.to_str()?;
        let name = if name == "up" { "apply" } else { name };
        aliases::OPTIONS.iter().find(|(command, options, _)| *command == name && options.contains(&option.as_str()))?.2
    };
    Some(Error::raw(ErrorKind::UnknownArgument, self::hint(&format!("there is no `{option}`: {hint}"))))
}

/// Keeps only suggestions that are a typo away, and drops the advice about `--`, which is rarely what the user meant.
fn trim_suggestions(mut error: Error) -> Error {
    error.remove(ContextKind::Suggested);
    let Some(ContextValue::String(typed)) = error.get(ContextKind::InvalidSubcommand).cloned() else { return error };
    if let Some(ContextValue::Strings(guesses)) = error.remove(ContextKind::SuggestedSubcommand) {
        let near = |guess: &String| strsim::damerau_levenshtein(&typed, guess) <= (typed.len() / 3).clamp(1, 2);
        let guesses: Vec<String> = guesses.into_iter().filter(near).collect();
        if !guesses.is_empty() {
            error.insert(ContextKind::SuggestedSubcommand, ContextValue::Strings(guesses));
        }
    }
    error
}

#[cfg(test)]
mod tests;
