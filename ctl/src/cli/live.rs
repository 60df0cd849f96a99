//! Arguments of `exec`, `run`, `attach` and `cp`.

use std::path::PathBuf;

use clap::Args;
use clap_complete::ArgValueCompleter;
use roster_client::detach_keys::DetachKeys;

use super::settings::Settings;
use crate::complete;

/// Options for running a program in a container.
#[derive(Debug, Args)]
pub struct Inside {
    /// Pass standard input to the program
    #[arg(short, long)]
    pub interactive: bool,
    /// Allocate a pseudo-terminal
    #[arg(short, long)]
    pub tty: bool,
    /// Run as this user (and group), by name or number, instead of the container's
    #[arg(short, long, value_name = "USER[:GROUP]")]
    pub user: Option<String>,
    /// Run in this directory of the container
    #[arg(short, long, value_name = "DIR")]
    pub workdir: Option<String>,
    /// Set an environment variable; without a value, take it from rctl's environment. Can be repeated
    #[arg(short, long, value_name = "NAME[=VALUE]")]
    pub env: Vec<String>,
    /// Give the program all capabilities, and disable the seccomp profile
    #[arg(long)]
    pub privileged: bool,
}

/// Options for detaching from a program.
#[derive(Debug, Args)]
pub struct DetachOptions {
    /// The key sequence for detaching, separated by commas: a letter, or ctrl- and a letter or one of @ [ \ ] ^ _
    #[arg(long, value_name = "KEYS", default_value = "ctrl-p,ctrl-q", value_parser = DetachKeys::parse)]
    pub detach_keys: DetachKeys,
}

pub(super) const EXEC: &str = "\
TARGET is a service (its first running replica), a replica (web.2) or a task id. The program gets the container's \
environment, user, limits and security settings. Signals and terminal resizes are forwarded; a third Ctrl-C in a row \
kills a program that does not react.

On a terminal, a service gets -it by default. On Linux, a service of the project also gets a pipe or a file that is \
redirected to this command. Other input, such as that of a `while read` loop, needs -i, unless -f, -p or \
--project-directory precedes the command.

If the connection breaks or rctl exits, the program and its children are killed. To keep it running, press the detach \
keys (ctrl-p, then ctrl-q) or start it with -d; its output is then discarded.

Exit codes: the program's own; 128 plus the number of the signal that killed it; 127 when there is no such program, \
126 when it cannot be run; 0 after detaching; 1 for an error of rctl itself, which is printed.

Examples:
  rctl exec web ls -l /etc
  rctl exec web.2 sh
  rctl exec -d web.2 ./reindex --all
  rctl exec -i db.1 -- psql -U app < dump.sql
  rctl exec -u root -w /tmp -e DEBUG=1 web ./check";

#[derive(Debug, Args)]
pub struct Exec {
    #[command(flatten)]
    pub inside: Inside,
    /// Return as soon as the program has started; its output is discarded, and -i has no effect
    #[arg(short, long)]
    pub detach: bool,
    /// Pass standard input, but allocate no terminal, as in Compose
    #[arg(short = 'T', long, alias = "no-TTY", conflicts_with = "tty")]
    pub no_tty: bool,
    #[command(flatten)]
    pub leaving: DetachOptions,
    /// A service, a replica, or a task id or id prefix
    #[arg(add = ArgValueCompleter::new(complete::targets))]
    pub target: String,
    /// The program and its arguments
    #[arg(required = true, trailing_var_arg = true, allow_hyphen_values = true)]
    pub command: Vec<String>,
}

pub(super) const RUN: &str = "\
With an IMAGE, creates a container and starts it, as `docker run` does. The image is pulled if no node has it. The \
container stays on one node, and keeps its files and its log until `rctl rm`.

With a SERVICE, starts a one-off task with the service's image, environment, volumes, network mode, limits and \
privileges. It publishes no ports, has no healthcheck, and is neither restarted nor moved. An apply ignores it; `rctl rm \
STACK` removes it. Its name in `rctl ps`, `logs`, `exec` and `rm` is SERVICE-run-XXXXXXXX.

The settings are the deployed ones, and a warning says if the Compose file has others. If -f, -p or \
--project-directory precedes the command, it uses the file's image, environment, command, entrypoint, user and working \
directory. Standard input is passed on as by `rctl exec`.

A name that a service has means that service, and one that is a typo away from it is refused. With a tag, as in \
nginx:latest, it is always an image.

The program starts once rctl is connected, so no output is missed; with -d it starts immediately. Ctrl-C before the \
start cancels it. Later, signals are forwarded to the program. If rctl exits, the program keeps running without \
standard input; a third Ctrl-C in a row also leaves it running.

Exit codes: the program's own; 128 plus the number of the signal that killed it; 127 when there is no such program, 126 \
when it cannot be run; 130 when Ctrl-C cancelled it; 1 for an error of rctl itself, which is printed.

Examples:
  rctl run --rm busybox echo hi
  rctl run -d --name site -p 8080:80 -v ./html:/usr/share/nginx/html:ro nginx
  rctl run --rm web ./manage migrate
  rctl run --rm -it web sh
  rctl run --rm -i -e PGUSER=app db psql < dump.sql
  rctl run -d --name nightly hello/web ./report && rctl logs -f nightly";

#[derive(Debug, Args)]
pub struct Run {
    /// An image; or a service, as STACK/SERVICE if several stacks have one of this name
    #[arg(value_name = "IMAGE|SERVICE", add = ArgValueCompleter::new(complete::services))]
    pub service: String,
    /// Print the container's ID or the task's name, and return once it is running
    #[arg(short, long)]
    pub detach: bool,
    /// Pass standard input, but allocate no terminal, as in Compose
    #[arg(short = 'T', long, alias = "no-TTY", conflicts_with = "tty")]
    pub no_tty: bool,
    /// For a service with a volume for each replica: the replica whose volumes to mount
    #[arg(long, value_name = "N")]
    pub replica: Option<u32>,
    /// For a service of the project: use its edited sources [default on a terminal, if it has `build`]
    #[arg(long)]
    pub build: bool,
    /// If the service must be deployed first: do not start the services that it depends on
    #[arg(long)]
    pub no_deps: bool,
    /// If the service's image is taken from the file: fail instead of pulling it
    #[arg(long, value_name = "POLICY", value_parser = ["never"])]
    pub pull: Option<String>,
    /// If the service must be deployed first: take no snapshot of the volumes with `x-snapshots`
    #[arg(long)]
    pub no_snapshot: bool,
    #[command(flatten)]
    pub process: Process,
    #[command(flatten)]
    pub leaving: DetachOptions,
    #[command(flatten)]
    pub settings: Settings,
}

/// What `run` and `create` can set both for an image and for a service.
#[derive(Debug, Args)]
pub struct Process {
    /// Remove it when it exits, even if rctl is no longer connected
    #[arg(long)]
    pub rm: bool,
    /// Pass standard input to the program
    #[arg(short, long)]
    pub interactive: bool,
    /// Allocate a pseudo-terminal
    #[arg(short, long)]
    pub tty: bool,
    /// Set an environment variable; without a value, take it from rctl's environment or, for a service, the project's .env. Can be repeated
    #[arg(short, long, value_name = "NAME[=VALUE]")]
    pub env: Vec<String>,
    /// Run as this user (and group), by name or number
    #[arg(short, long, value_name = "USER[:GROUP]")]
    pub user: Option<String>,
    /// Run in this directory of the container
    #[arg(short, long, value_name = "DIR")]
    pub workdir: Option<String>,
    /// Replace the entrypoint and the default command; words are split as in a shell, and "" means no entrypoint
    #[arg(long, value_name = "WORDS")]
    pub entrypoint: Option<String>,
    /// Its name [default: IMAGE-XXXXXX or SERVICE-run-XXXXXXXX]
    #[arg(long, value_name = "NAME")]
    pub name: Option<String>,
    /// The program and its arguments [default: the image's or the service's]
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    pub command: Vec<String>,
}

pub(super) const ATTACH: &str = "\
Shows the program's output from now on; `rctl logs` shows earlier output. You can send it input if its service has \
`tty` or `stdin_open`.

Ctrl-C and other signals go to the program and may stop it. To leave it running, press the detach keys (ctrl-p, then \
ctrl-q) if it has a terminal. To only watch, use `rctl attach --no-stdin --sig-proxy=false TARGET` or `rctl logs -f \
TARGET`, where Ctrl-C stops only rctl.

Exit codes: the program's own when it exits; 0 after the detach keys; 1 for an error of rctl itself, which is printed.

Examples:
  rctl attach db.1
  rctl attach --no-stdin --sig-proxy=false web
  rctl attach --detach-keys ctrl-a,d console";

#[derive(Debug, Args)]
pub struct Attach {
    /// Do not pass standard input to the program
    #[arg(long)]
    pub no_stdin: bool,
    /// Forward signals, such as SIGINT from Ctrl-C, to the program; if false, they stop only rctl
    #[arg(long, value_name = "BOOL", default_value_t = true, action = clap::ArgAction::Set)]
    pub sig_proxy: bool,
    #[command(flatten)]
    pub leaving: DetachOptions,
    /// A service, a replica, or a task id or id prefix
    #[arg(add = ArgValueCompleter::new(complete::targets))]
    pub target: String,
}

pub(super) const CP: &str = "\
Copies a file, or a directory recursively. Owners, modes and times are preserved where rctl has permission. If the \
destination is a directory, the source is copied into it; SOURCE/. copies only the contents. Existing files are \
replaced. Symbolic links are copied as links; devices and sockets are skipped. The container needs no tar.

TARGET:PATH is a path in a container. TARGET is a service (its first running replica), a replica (web.2) or a task id. \
- is a tar archive on standard input or output.

Examples:
  rctl cp web.2:/var/log .
  rctl cp site/. hello/web.1:/www
  rctl cp web:/etc/nginx.conf - | tar tv";

#[derive(Debug, Args)]
pub struct Cp {
    /// If SOURCE is a symbolic link, copy what it points to
    #[arg(short = 'L', long)]
    pub follow_link: bool,
    /// Copy from the last failed container instead of the running one
    #[arg(long)]
    pub failed: bool,
    /// TARGET:PATH in a container, a path on this machine, or -
    #[arg(value_parser = Place::parse, add = ArgValueCompleter::new(complete::places))]
    pub source: Place,
    /// Same forms as SOURCE; one of the two must be in a container
    #[arg(value_parser = Place::parse, add = ArgValueCompleter::new(complete::places))]
    pub destination: Place,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Place {
    Inside {
        target: String,
        path: String,
    },
    Here(PathBuf),
    /// Standard input or output.
    Stream,
}

impl Place {
    /// As in docker, an argument that starts with `/` or `.` is a local path, even if it contains a colon.
    fn parse(text: &str) -> Result<Self, String> {
        match text.split_once(':') {
            _ if text.is_empty() => Err("write a path, or TARGET:PATH".to_owned()),
            _ if text == "-" => Ok(Self::Stream),
            _ if text.starts_with(['/', '.']) => Ok(Self::Here(text.into())),
            Some((_, "")) => Err(format!("{text:?} has no path after the colon: / is the container's root")),
            Some(("", _)) => Err(format!("{text:?} has no container before the colon")),
            Some((target, path)) => Ok(Self::Inside { target: target.to_owned(), path: path.to_owned() }),
            None => Ok(Self::Here(text.into())),
        }
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::{Place, Run};
    use crate::cli::{Cli, Command};

    #[test]
    fn places_in_containers_have_a_colon() {
        let inside = |target: &str, path: &str| Ok(Place::Inside { target: target.into(), path: path.into() });
        assert_eq!(Place::parse("web.2:/var/log"), inside("web.2", "/var/log"));
        assert_eq!(Place::parse("hello/web:a:b"), inside("hello/web", "a:b"));
        for here in ["file", "./a:b", "/a:b", "../x:y", "dir/file"] {
            assert_eq!(Place::parse(here), Ok(Place::Here(here.into())));
        }
        assert_eq!(Place::parse("-"), Ok(Place::Stream));
        assert!(Place::parse("web:").is_err() && Place::parse(":/x").is_err() && Place::parse("").is_err());
    }

    fn run(words: &[&str]) -> Result<Run, clap::Error> {
        Cli::try_parse_from([&["rctl", "run"], words].concat()).map(|cli| match cli.command {
            Command::Run(run) => *run,
            other => panic!("{other:?}"),
        })
    }

    #[test]
    fn run_defaults_to_the_command_of_the_service() {
        let reported = run(&["--rm", "-it", "web", "sh", "-c", "x -- y", "--rm"]).expect("it is right");
        assert!(reported.process.rm && reported.process.interactive && reported.process.tty && !reported.detach);
        assert_eq!(
            (reported.service.as_str(), reported.process.command),
            ("web", ["sh", "-c", "x -- y", "--rm"].map(str::to_owned).to_vec())
        );
        assert_eq!(run(&["web"]).expect("it is right").process.command, Vec::<String>::new());
        assert_eq!(run(&["-e", "A=1", "web", "--", "-odd"]).expect("it is right").process.command, ["-odd"]);
        assert!(run(&["-dit", "web"]).is_ok_and(|run| run.detach && run.process.tty) && run(&[]).is_err());
    }

    fn exec(words: &[&str]) -> (bool, String, Vec<String>) {
        let cli = Cli::try_parse_from([&["rctl", "exec"], words].concat()).unwrap_or_else(|error| panic!("{error}"));
        match cli.command {
            Command::Exec(exec) => (exec.inside.interactive && exec.inside.tty, exec.target, exec.command),
            other => panic!("{other:?}"),
        }
    }

    /// Accepts the argument orders of both docker and kubectl.
    #[test]
    fn options_come_first_and_the_rest_is_the_programs() {
        let reported = |at_terminal, command: &[&str]| {
            (at_terminal, "web".to_owned(), command.iter().map(ToString::to_string).collect::<Vec<_>>())
        };
        assert_eq!(exec(&["-it", "web", "sh"]), reported(true, &["sh"]));
        assert_eq!(exec(&["-i", "-t", "web", "--", "sh", "-c", "x -- y"]), reported(true, &["sh", "-c", "x -- y"]));
        assert_eq!(exec(&["web", "-it", "--", "sh"]), reported(true, &["sh"]));
        assert_eq!(exec(&["web", "ls", "-it", "--", "-u"]), reported(false, &["ls", "-it", "--", "-u"]));
        assert_eq!(exec(&["web", "--", "-odd"]), reported(false, &["-odd"]));
        assert!(Cli::try_parse_from(["rctl", "exec", "web"]).is_err());
        assert!(Cli::try_parse_from(["rctl", "exec", "web", "--"]).is_err());
    }
}
