//! Runs the code blocks of a Markdown page as a reader would.

use std::{path::PathBuf, process::Command};

use roster_tests::{drive::Output, wait};

/// A shell command, with the lines of output that the page shows for it.
#[derive(Debug)]
pub(crate) struct Step<'a> {
    pub(crate) command: String,
    pub(crate) shown: Vec<&'a str>,
}

/// The language and the text of each code block.
pub(crate) fn code_blocks(page: &str) -> impl Iterator<Item = (&str, &str)> {
    page.split("```").skip(1).step_by(2).map(|block| block.split_once('\n').expect("a code block has several lines"))
}

/// The commands in `sh` and `console` blocks. Any other block is a file to write, whose first line is `# NAME`.
pub(crate) fn steps(page: &str) -> Vec<Step<'_>> {
    let step = |command: &str| Step { command: command.to_owned(), shown: Vec::new() };
    let mut steps = Vec::new();
    for (language, text) in code_blocks(page) {
        match language {
            "sh" => steps.extend(text.lines().map(step)),
            "console" => {
                for line in text.lines() {
                    match line.strip_prefix("$ ") {
                        Some(command) => steps.push(step(command)),
                        None => steps.last_mut().expect("output follows a command").shown.push(line),
                    }
                }
            }
            _ => {
                let name = text.lines().next().and_then(|line| line.strip_prefix("# "));
                let name = name.unwrap_or_else(|| panic!("this code block names no file:\n{text}"));
                steps.push(step(&format!("cat > '{name}' <<'EOF'\n{text}EOF")));
            }
        }
    }
    assert!(steps.len() > 10, "only these commands were found: {steps:#?}");
    steps
}

/// Runs each step in a new bash, with the aliases and the working directory of the earlier steps.
pub(crate) struct Shell<F> {
    bash: F,
    directory: PathBuf,
    prelude: String,
}

impl<F: Fn() -> Command> Shell<F> {
    pub(crate) fn new(directory: PathBuf, bash: F) -> Self {
        // The test is root already, and the real sudo would drop the variables that select this test's cluster.
        let prelude = "shopt -s expand_aliases; set -o pipefail; sudo() { \"$@\"; }\n".to_owned();
        Self { bash, directory, prelude }
    }

    /// Returns the output, or an error if it lacks a word that the page shows. Words with a digit are exempt, because
    /// they are IDs, times and names that vary. Panics unless the command exits with 0, or as its comment says.
    pub(crate) fn run(&mut self, Step { command, shown }: &Step<'_>) -> Result<String, String> {
        let script = format!("{}{command}\n", self.prelude);
        let output = (self.bash)().args(["-c", &script]).current_dir(&self.directory).output();
        let output = Output::from(output.expect("bash runs it"));
        let code = command.split_once("# exits with ").map_or(0, |(_, code)| code[..1].parse().expect("a digit"));
        assert_eq!(output.code, code, "{command}\n{}{}", output.stdout, output.stderr);
        if command.starts_with("alias ") || command.starts_with("cd ") {
            self.prelude = script;
        }
        let words = shown.iter().flat_map(|line| line.split_whitespace());
        let words = words.filter(|word| *word != "..." && !word.contains(char::is_numeric));
        let missing: Vec<_> = words.filter(|word| !output.stdout.contains(word)).collect();
        if missing.is_empty() {
            Ok(output.stdout)
        } else {
            Err(format!("`{command}` did not print {missing:?}:\n{}{}", output.stdout, output.stderr))
        }
    }

    /// A reader would also repeat a command until it shows the effect of the previous one.
    pub(crate) fn repeat_until_shown(&mut self, step: &Step<'_>) -> String {
        wait::until("the output that the page shows", || self.run(step))
    }

    /// Makes standard error part of the output, as on a terminal.
    pub(crate) fn merge_stderr(&mut self) {
        self.prelude.push_str("exec 2>&1\n");
    }
}
