//! Everyday commands through rctl, the Docker API and the page, at a small and a ten times larger size. The peer is
//! Docker with Compose, rsync or tar.
//!
//! A section is a sequence of commands that ends in the state in which it began. A round runs each section once.

mod busy_node;
mod containers;
mod files;
mod images;
mod inputs;
mod samples;
mod side;
mod stacks;
mod testbed;

use self::testbed::{Result, Testbed};
use crate::{orchestrators::Selection, report::Row};

pub const ROUNDS: usize = 3;

type Section = fn(&Testbed) -> Result;

const SECTIONS: [(&str, Section); 14] = [
    ("client", stacks::read_files),
    ("apply", stacks::apply),
    ("rollout", stacks::roll_out),
    ("queries", stacks::query),
    ("commands", containers::run_commands),
    ("logs", containers::read_logs),
    ("copy", containers::copy),
    ("images", images::load),
    ("build", images::build),
    ("steps", images::build_steps),
    ("project", files::send_project),
    ("volumes", files::copy_volume),
    ("idle", stacks::idle),
    ("busy", busy_node::measure),
];

/// Returns the rows with the worst ratio first.
pub fn measure(with_peers: bool, selection: Selection<'_>, rounds: usize) -> std::result::Result<Vec<Row>, String> {
    run_sections(with_peers, selection, rounds).map_err(|error| error.to_string())
}

fn run_sections(with_peers: bool, selection: Selection<'_>, rounds: usize) -> Result<Vec<Row>> {
    let sections = selection.filter(SECTIONS, |(name, _)| name)?;
    let testbed = Testbed::start(with_peers)?;
    for (name, section) in sections {
        eprintln!("bench: everyday: {name}");
        for _ in 0..rounds {
            section(&testbed)?;
        }
    }
    Ok(testbed.finish())
}
