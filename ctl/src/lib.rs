//! `rctl`, Roster's command line.
//!
//! * [`cli`] defines the arguments, the help, and the aliases for Docker's and kubectl's commands.
//! * [`commands`] has one module per command. Each calls the controller, waits if required, and prints the result.
//! * [`render`] formats results as text. It is pure: the time and the terminal's width are arguments.
//! * [`complete`] implements shell completion, and [`converge`] waits for a change.
//! * What several commands share is grouped by topic: [`project`], [`containers`], [`images`], [`volumes`], [`nodes`]
//!   and [`console`].
//!
//! What another front end would also need is in libraries: `roster-compose` reads Compose files, `roster-client`
//! connects to the controllers, and `roster-views` defines the JSON and YAML output. `roster-ctl-setup`,
//! `roster-ctl-project-files` and `roster-experiment-runner` have SSH setup, project files and the runs of experiments,
//! and `roster-ctl-common` the errors and messages that they share with this crate.
//!
//! Guarantees: released commands, flags and JSON fields stay available; tests compare them with `tests/released`.
//! Deliberately absent: any decision about the cluster, which belongs to the controller.

pub mod cli;
pub mod commands;
pub mod complete;
mod console;
mod containers;
mod converge;
pub mod images;
pub mod nodes;
mod project;
pub mod render;
mod volumes;
