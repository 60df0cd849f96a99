//! Generates the references for commands and settings from the programs' help, and compares the pages with the result.
//! With `ROSTER_UPDATE_DOCS=1`, it rewrites them instead.

use std::{fs, process::Command};

use roster_tests::{
    cluster::{bin, repository},
    lab::run,
};

const UPDATE: &str = "ROSTER_UPDATE_DOCS=1 tests/run references::";

/// Checks the part of a page that follows its introduction.
fn check(page: &str, generated: &str) {
    let path = repository().join(page);
    let marker = format!("<!-- The rest is generated from --help. To update it: {UPDATE} -->\n");
    let text = fs::read_to_string(&path).unwrap();
    let (introduction, current) = text.split_once(&marker).unwrap_or_else(|| panic!("{page} lacks {marker}"));
    if std::env::var_os("ROSTER_UPDATE_DOCS").is_some() {
        fs::write(&path, [introduction, &marker, generated].concat()).unwrap();
    } else {
        let difference = current.lines().zip(generated.lines()).find(|(old, new)| old != new);
        assert!(current == generated, "{page} is out of date: run `{UPDATE}`\nfirst changed line: {difference:#?}");
    }
}

/// The help of a command such as `rctl node ls`.
fn help(command: &str) -> String {
    let mut words = command.split(' ');
    let mut program = Command::new(bin(words.next().unwrap()));
    // The help shows the values of variables, and takes its width from `COLUMNS`.
    let help = run(program.env_clear().args(words).arg("--help")).unwrap_or_else(|error| panic!("{error}"));
    help.lines().flat_map(|line| [line.trim_end(), "\n"]).collect()
}

/// The names that a help lists between its usage and its arguments or options.
fn subcommands(help: &str) -> impl Iterator<Item = &str> {
    let lines = help.lines().skip_while(|line| !line.starts_with("Usage:"));
    let lines = lines.take_while(|line| !line.starts_with("Arguments") && !line.starts_with("Options"));
    // Continuation lines are indented further.
    lines.filter_map(|line| line.strip_prefix("  ")?.split(' ').next().filter(|name| !name.is_empty()))
}

/// A section for the command, with links to its subcommands, and one for each of those.
fn command_sections(command: &str) -> String {
    let help = help(command);
    // What every command repeats is only in the first section.
    let is_common =
        |line: &str| line.starts_with("  -h, --help  ") || line.starts_with("`rctl --help` has the options");
    let own: Vec<&str> = help.lines().filter(|line| command == "rctl" || !is_common(line)).collect();
    let own = (own.join("\n") + "\n").replace("\nOptions:\n\n", "\n").replace("\n\n\n", "\n\n");
    let level = if command.split(' ').count() > 2 { "###" } else { "##" };
    let mut text = format!("\n{level} {command}\n\n");
    let link = |name| format!("[{name}](#{}-{name})", command.replace(' ', "-"));
    let links: Vec<String> = subcommands(&help).map(link).collect();
    if !links.is_empty() {
        text += &format!("{}\n\n", links.join(",\n"));
    }
    text += &format!("```text\n{}\n```\n", own.trim_end());
    text.extend(subcommands(&help).map(|name| command_sections(&format!("{command} {name}"))));
    text
}

/// A row for an option, from its name and the paragraphs of its help.
fn settings_row(option: &str, paragraphs: &[String]) -> String {
    let text = paragraphs.join("\n");
    let (text, variable) = text.split_once("\n[env: ").unwrap_or_else(|| panic!("{option} has no variable"));
    let (variable, default) = variable.split_once("=]").unwrap();
    let default = default.strip_prefix(" [default: ").and_then(|default| default.strip_suffix(']'));
    let default = default.map_or_else(String::new, |default| format!("`{default}`"));
    let cells = [format!("`{variable}`<br>`{option}`"), default, text.replace('\n', "<br>")];
    format!("| {} |\n", cells.map(|cell| cell.replace('|', "\\|")).join(" | "))
}

/// A table of a daemon's options.
fn settings_section(daemon: &str) -> String {
    let help = help(daemon);
    let (_, options) = help.split_once("\nOptions:\n").unwrap();
    let (options, _) = options.split_once("\n  -h, --help").unwrap();
    let mut text = format!("\n## {daemon}\n\n| variable and flag | default | meaning |\n|---|---|---|\n");
    for option in format!("\n{options}").split("\n      --").skip(1) {
        let (name, description) = option.split_once('\n').unwrap();
        let unwrap = |paragraph: &str| paragraph.split_whitespace().collect::<Vec<_>>().join(" ");
        let paragraphs: Vec<String> = description.split("\n\n").map(unwrap).collect();
        text += &settings_row(&format!("--{name}"), &paragraphs);
    }
    text
}

#[test]
fn the_command_reference_is_current() {
    check("docs/commands.md", &["rctl", "roster-load"].map(command_sections).concat());
}

#[test]
fn the_settings_reference_is_current() {
    check("docs/settings.md", &["roster-controller", "roster-agent"].map(settings_section).concat());
}
