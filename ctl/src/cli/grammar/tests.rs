#[path = "../../../../tests/released/contracts.rs"]
mod contracts;

use std::collections::BTreeSet;

use clap::ArgAction;

use super::*;

fn words(line: &str) -> Vec<OsString> {
    std::iter::once("rctl").chain(line.split_whitespace()).map(OsString::from).collect()
}

/// Whether the parser accepts the command line. Placeholder values may fail validation.
fn is_ours(line: &str) -> bool {
    match command().try_get_matches_from(words(line)) {
        Ok(_) => true,
        Err(error) => matches!(
            error.kind(),
            ErrorKind::ValueValidation | ErrorKind::DisplayHelp | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand
        ),
    }
}

#[test]
fn every_command_stands_in_one_group_of_the_help() {
    let reported: Vec<&str> = GROUPS.iter().flat_map(|(_, names)| names.iter().copied()).collect();
    let commands = Cli::command();
    let known: BTreeSet<&str> = commands.get_subcommands().map(Command::get_name).collect();
    assert_eq!(reported.iter().copied().collect::<BTreeSet<_>>(), known);
    assert_eq!(reported.len(), known.len(), "twice: {reported:?}");
    assert!(COMMON.iter().all(|name| known.contains(name)), "{COMMON:?}");
}

#[test]
fn every_argument_has_a_word_of_help() {
    let mut left = vec![command()];
    while let Some(command) = left.pop() {
        for arg in command.get_arguments() {
            let help = arg.get_help().map(ToString::to_string).unwrap_or_default();
            assert!(!help.is_empty(), "{} {}", command.get_name(), arg.get_id());
        }
        left.extend(command.get_subcommands().cloned());
    }
}

/// Every alias expands to a valid rctl command, and every hint recommends only valid commands.
#[test]
fn aliases_and_hints_name_valid_commands() {
    let commands = Cli::command();
    for (typed, answer) in aliases::WORDS {
        let first: Vec<&str> = typed.split(' ').collect();
        let top = commands.find_subcommand(first[0]);
        let ours = match (top, first.get(1)) {
            (Some(top), Some(second)) => !top.has_subcommands() || top.find_subcommand(second).is_some(),
            (top, None) => top.is_some(),
            (None, Some(_)) => false,
        };
        assert!(!ours, "{typed} is a command of ours: the row is never used");
        match answer {
            Answer::Same(same) => {
                let more = ["", "web", "web sh", "web=3", "vm1 zone=a"];
                assert!(more.iter().any(|more| is_ours(&format!("{same} {more}"))), "{typed}: {same}");
            }
            Answer::Say(text) => {
                let output = aliases::say(text, &words(typed)[1..], first.len());
                let quoted = text.split('`').skip(1).step_by(2).filter_map(|line| line.split("rctl ").nth(1));
                for line in quoted {
                    let line = line.replace("{NAME}", "web").replace("=N", "=3").replace("agent, or", "agent");
                    assert!(is_ours(&line), "{output}: {line}");
                }
                assert!(text.contains("rctl "), "{typed}: no command is recommended");
            }
        }
    }
}

/// The commands that new users of rctl typed first, and the results.
#[test]
fn what_people_type_first_gets_the_right_answer() {
    let lines = [
        "help",
        "help apply",
        "help node drain",
        "help images",
        "up",
        "up -d",
        "down",
        "start web",
        "stop web",
        "delete web",
        "delete deployment web",
        "deploy spec.yaml",
        "stack deploy -c spec.yaml shop",
        "stack ls",
        "stack rm shop",
        "service ls",
        "service ps web",
        "service scale web=3",
        "service update --image shop:2 web",
        "service rm web",
        "images",
        "images -q",
        "nodes",
        "pull shop:1.4",
        "ls",
        "list",
        "status",
        "info",
        "get pods",
        "get pods -o wide",
        "get nodes",
        "describe web",
        "drain h4",
        "node update --availability drain h4",
        "node promote h4",
        "node ps h4",
        "swarm init",
        "swarm join-token worker",
        "login",
        "config",
        "config ls",
        "compose",
        "compose up -d",
        "compose -f shop.yaml up",
        "compose down",
        "compose ps",
        "compose logs -f web",
        "compose exec web sh",
        "compose pause web",
        "volume ls",
        "network create front",
        "secret create key key.pem",
        "system df",
        "system prune -a",
        "container prune",
        "network create --driver bridge front",
        "network create -d macvlan front",
        "-H=h1:2375 ps",
        "-H tcp://h1:2375 images",
        "build .",
        "--context lab service ls",
        "--context=lab --stale stop web",
        "apply -f spec.yaml",
        "logs web db",
        "rm -f web",
        "ps -q",
        "ps -f status=running",
        "lgos web",
        "servics",
        "nonsense",
        "node lss",
        "image nonsense",
        "ps --al",
        "apply --file=x y",
    ];
    let mut table = String::new();
    for line in lines {
        let output = match parse(words(line)) {
            Ok(cli) => {
                let command = format!("{:?}", cli.command);
                format!("does {}", command.split_whitespace().collect::<Vec<_>>().join(" "))
            }
            Err(error) if !error.use_stderr() => {
                let text = error.to_string();
                format!("help: {}", text.lines().find(|line| line.starts_with("Usage:")).unwrap_or_default())
            }
            Err(error) => error.to_string().trim_end().to_owned(),
        };
        table += &format!("$ rctl {line}\n{output}\n\n");
    }
    insta::assert_snapshot!("typed_first", table);
}

#[test]
fn the_command_is_found_behind_global_options() {
    let begins = |line: &str| command_begins(&command(), &words(line));
    assert_eq!(begins("ps"), 1);
    assert_eq!(begins("--context lab ps"), 3);
    assert_eq!(begins("--context=lab --stale ps"), 3);
    assert_eq!(begins("--endpoint a --request-timeout 5s --color never ps --stale"), 7);
    assert_eq!(begins("--context"), 2);
}

/// The commands, options, values and arguments of the latest release must keep working, because scripts use them.
#[test]
fn everything_that_was_released_is_still_understood() {
    let mut grammar = command();
    grammar.build();
    let lines = contracts::of_latest_release("rctl-commands.txt");
    let mut places: std::collections::BTreeMap<String, usize> = Default::default();
    let missing: Vec<&str> = lines.lines().filter(|line| !understands(&grammar, line, &mut places)).collect();
    assert!(lines.lines().count() > 300 && missing.is_empty(), "no longer understood: {missing:#?}");
}

/// `rctl ps --output=table,json`, `rctl ps -a`, `rctl ps [target]`, `rctl rm [targets]...`, `rctl inspect <target>`.
fn understands(grammar: &Command, line: &str, places: &mut std::collections::BTreeMap<String, usize>) -> bool {
    let (mut command, mut path) = (grammar, String::new());
    for word in line.split(' ').skip(1) {
        if !word.starts_with(['-', '<', '[']) {
            path = format!("{path} {word}");
            match command.find_subcommand(word) {
                Some(below) => command = below,
                None => return false,
            }
            continue;
        }
        let (name, values) = word.split_once('=').unwrap_or((word, ""));
        let arg = match (name.strip_prefix("--"), name.strip_prefix('-')) {
            (Some(long), _) => command.get_arguments().find(|arg| {
                arg.get_long().into_iter().chain(arg.get_all_aliases().unwrap_or_default()).any(|known| known == long)
            }),
            (None, Some(short)) => command.get_arguments().find(|arg| {
                let mut known = arg.get_short().into_iter().chain(arg.get_all_short_aliases().unwrap_or_default());
                known.any(|known| short.starts_with(known))
            }),
            (None, None) => {
                let place = places.entry(path.clone()).or_default();
                *place += 1;
                command.get_positionals().nth(*place - 1).filter(|arg| {
                    let many = arg.get_num_args().is_some_and(|count| count.max_values() > 1)
                        || matches!(arg.get_action(), ArgAction::Append);
                    (!name.ends_with("...") || many) && (!name.ends_with(']') || !arg.is_required_set())
                })
            }
        };
        let Some(arg) = arg else { return false };
        let known = arg.get_possible_values();
        let takes_value = matches!(arg.get_action(), ArgAction::Set | ArgAction::Append);
        let same_kind = !name.starts_with('-') || takes_value == word.contains('=');
        if !same_kind
            || !values.split(',').all(|value| value.is_empty() || known.iter().any(|v| v.matches(value, false)))
        {
            return false;
        }
    }
    true
}

#[test]
fn what_follows_the_image_belongs_to_the_program() {
    for (line, tty, expected) in [
        ("run python -m http.server", false, "-m http.server"),
        ("run -t -p80 --net a -e A=1 curl -v -t", true, "-v -t"),
        ("--context a container run --name=b redis:7 -t --rm", false, "-t --rm"),
        ("create -it app -t", true, "-t"),
        ("run app:1 --help", false, "--help"),
        ("run app:1 -- -t", false, "-t"),
        // A service may be followed by the options that apply to it.
        ("run web -it -- sh", true, "sh"),
        ("run web -t -u 1 --context a -l", true, "-l"),
        ("run --entrypoint ls web -lt", false, "-lt"),
    ] {
        let process = match parse(words(line)).unwrap_or_else(|error| panic!("{line}: {error}")).command {
            crate::cli::Command::Run(run) => run.process,
            crate::cli::Command::Create(create) => create.process,
            other => panic!("{other:?}"),
        };
        assert_eq!((process.tty, process.command.join(" ").as_str()), (tty, expected), "{line}");
    }
}

fn parsed(line: &str) -> crate::cli::Command {
    parse(words(line)).unwrap_or_else(|error| panic!("{line}: {error}")).command
}

#[test]
fn apply_with_dry_run_is_plan() {
    for options in ["", "--prune -p shop -o json a.yaml"] {
        let crate::cli::Command::Apply(apply) = parsed(&format!("apply --dry-run {options}")) else {
            panic!("not an apply: {options}");
        };
        assert!(apply.dry_run);
        let plan = crate::cli::Command::Plan(apply.into_plan());
        assert_eq!(format!("{plan:?}"), format!("{:?}", parsed(&format!("plan {options}"))));
    }
    assert!(parse(words("apply -o json")).is_err());
}

#[test]
fn options_and_subcommands_of_other_tools_name_the_equivalent() {
    for (line, expected) in [
        ("scale --replicas 3 web", "there is no `--replicas`: use `rctl scale SERVICE=N`"),
        ("--context lab scale --replicas=3 web", "`rctl scale SERVICE=N`"),
        ("ps -w", "`watch rctl ps`"),
        ("get pods --watch", "`watch rctl ps`"),
        ("services -w", "unexpected argument '-w'"),
        ("secret inspect key", "`rctl secret ls --filter name=key`"),
        ("config inspect site", "`rctl config ls --filter name=site`"),
        ("config --images --services", "cannot be used with"),
    ] {
        let error = parse(words(line)).expect_err(line).to_string();
        assert!(error.contains(expected), "{line}: {error}");
    }
    for (alias, same) in [("node cordon h1", "node pause h1"), ("node uncordon h1", "node activate h1")] {
        assert_eq!(format!("{:?}", parsed(alias)), format!("{:?}", parsed(same)));
    }
}

#[test]
fn every_removal_accepts_rm_and_remove() {
    let mut left = vec![command()];
    while let Some(command) = left.pop() {
        let find = |name: &str| command.find_subcommand(name).map(Command::get_name);
        let removal = find("revoke").or(find("remove")).or(find("rm"));
        assert_eq!((find("rm"), find("remove")), (removal, removal), "{}", command.get_name());
        left.extend(command.get_subcommands().cloned());
    }
}

#[test]
fn image_inspect_takes_an_output_format() {
    for (options, expected) in [("", "Json"), ("--format {{.Id}}", "Json"), ("-o json", "Json"), ("-o yaml", "Yaml")] {
        let command = format!("{:?}", parsed(&format!("image inspect shop:1 {options}")));
        assert!(command.contains(&format!("output: {expected}")), "{command}");
    }
}

#[test]
fn a_project_name_that_a_command_lacks_points_to_the_leading_option() {
    for line in ["build -p shop", "ps --project-name=shop"] {
        let error = parse(words(line)).unwrap_err().to_string();
        assert!(error.contains("put it before the command"), "{line}: {error}");
    }
}

#[test]
fn composes_options_before_any_command_select_the_project_and_leave_its_own_options_alone() {
    let leading =
        "-f a.yaml --file=run -p shop --context lab --profile tools --env-file e --project-directory d --ansi never";
    for command in
        ["up -d web", "logs -f web", "ps -f state=running", "run web -p 80", "build -f F .", "images", "rm -f"]
    {
        let cli = parse(words(&format!("{leading} {command}"))).unwrap();
        assert_eq!(format!("{:?}", cli.command), format!("{:?}", parsed(command)), "{command}");
        let options = cli.project.into_options();
        assert_eq!(options.files, ["a.yaml", "run"].map(std::path::PathBuf::from));
        assert_eq!((options.project_name.as_deref(), options.profiles), (Some("shop"), vec!["tools".to_owned()]));
        assert_eq!((options.env_files, options.project_directory), (vec!["e".into()], Some("d".into())));
    }
    for line in ["-f", "-f a.yaml", "-p shop --profile"] {
        assert!(parse(words(line)).is_err(), "{line}");
    }
}

#[test]
fn a_misspelled_command_after_composes_options_is_named() {
    let error = parse(words("-f a.yaml lgos")).unwrap_err().to_string();
    assert!(error.contains("'lgos'") && error.contains("'logs'"), "{error}");
}
