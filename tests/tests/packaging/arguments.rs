//! The daemons, `roster-runtime` and `roster-load` accept every command, option and variable of the latest release,
//! because systemd units, configuration files and containerd's shims depend on them.
//!
//! This test recorded `arguments.txt` in `tests/released` with that release's programs (`ROSTER_RECORD=DIRECTORY`).

use std::{collections::BTreeSet, fs, path::Path, process::Command};

use roster_tests::{cluster::bin, lab::run};

use crate::contracts;

/// Collects everything that the help of a command and its subcommands lists, in the forms `roster-agent clean --purge`,
/// `roster-agent --node=` and `roster-agent $ROSTER_NODE`.
fn collect(command: &[&str], found: &mut BTreeSet<String>) {
    let words = command.join(" ");
    let mut help = Command::new(bin(command[0]));
    // A variable that is set is shown with its value.
    for (name, _) in std::env::vars().filter(|(name, _)| name.starts_with("ROSTER_")) {
        help.env_remove(name);
    }
    let help = run(help.args(&command[1..]).arg("--help")).unwrap_or_else(|error| panic!("{error}"));
    let mut in_commands = false;
    for line in help.lines() {
        let text = line.trim();
        if !line.starts_with(' ') {
            in_commands = line == "Commands:";
        } else if let Some((_, variable)) = text.split_once("[env: ") {
            let name = variable.split(['=', ']']).next().unwrap_or_default();
            found.insert(format!("{words} ${name}"));
        } else if text.starts_with('-') {
            let named = text.split("  ").next().unwrap_or_default();
            let value = if named.contains('<') { "=" } else { "" };
            let options = named.split([' ', ',']).filter(|word| word.starts_with('-'));
            found.extend(options.map(|option| format!("{words} {option}{value}")));
        } else if in_commands && line.starts_with("  ") && !line.starts_with("   ") {
            let name = text.split(' ').next().unwrap_or_default();
            found.insert(format!("{words} {name}"));
            if name != "help" {
                collect(&[command, &[name]].concat(), found);
            }
        }
    }
}

#[test]
fn every_argument_and_variable_of_a_release_is_still_there() {
    let mut found = BTreeSet::new();
    for program in ["roster-controller", "roster-agent", "roster-runtime", "roster-load"] {
        collect(&[program], &mut found);
    }
    if let Some(record) = std::env::var_os("ROSTER_RECORD") {
        let lines: String = found.iter().map(|argument| format!("{argument}\n")).collect();
        fs::write(Path::new(&record).join("arguments.txt"), lines).expect("the directory is ours");
    }
    let known = contracts::of_latest_release("arguments.txt");
    let missing: Vec<&str> = known.lines().filter(|argument| !found.contains(*argument)).collect();
    assert!(known.lines().count() > 100 && missing.is_empty(), "missing: {missing:#?}");
}
