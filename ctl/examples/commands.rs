//! Prints one line for each of rctl's commands, options and arguments. `tests/released/make` uses it to record a
//! release's command line.

use clap::{Arg, ArgAction, Command};

fn main() {
    let mut grammar = rctl::cli::command();
    grammar.build();
    print_command(&grammar, "rctl");
}

fn print_command(command: &Command, path: &str) {
    let is_top = !path.contains(' ');
    // Every command has the global options and --help; they are listed once.
    for arg in command.get_arguments().filter(|arg| is_top || !(arg.is_global_set() || arg.get_id() == "help")) {
        for word in spellings(arg) {
            println!("{path} {word}");
        }
    }
    for below in command.get_subcommands().filter(|below| below.get_name() != "help") {
        for name in std::iter::once(below.get_name()).chain(below.get_all_aliases()) {
            println!("{path} {name}");
        }
        print_command(below, &format!("{path} {}", below.get_name()));
    }
}

/// `--output=table,json`, `-a`, `[target]`, `[targets]...` or `<target>`.
fn spellings(arg: &Arg) -> Vec<String> {
    let is_repeated = matches!(arg.get_action(), ArgAction::Append);
    let values: Vec<String> = arg.get_possible_values().iter().map(|value| value.get_name().to_owned()).collect();
    if arg.is_positional() {
        let name = if arg.is_required_set() { format!("<{}>", arg.get_id()) } else { format!("[{}]", arg.get_id()) };
        let takes_several = is_repeated || arg.get_num_args().is_some_and(|count| count.max_values() > 1);
        let name = if takes_several { name + "..." } else { name };
        return vec![if values.is_empty() { name } else { format!("{name}={}", values.join(",")) }];
    }
    let takes_value = is_repeated || matches!(arg.get_action(), ArgAction::Set);
    let value = if takes_value { format!("={}", values.join(",")) } else { String::new() };
    let short = arg.get_short().into_iter().chain(arg.get_all_short_aliases().unwrap_or_default());
    let long = arg.get_long().into_iter().chain(arg.get_all_aliases().unwrap_or_default());
    short.map(|short| format!("-{short}{value}")).chain(long.map(|long| format!("--{long}{value}"))).collect()
}
