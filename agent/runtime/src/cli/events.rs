//! `events`: prints a container's statistics, once or periodically, and its OOM events, as one JSON document per line.

use std::{
    io::Write,
    os::fd::{AsFd, OwnedFd},
    time::{Duration, Instant},
};

use clap::Args;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use serde::Serialize;

use super::{Context, Doing, Error, Outcome};
use crate::{
    cgroup::{CgroupDirs, MemoryWatch, Stats},
    store::Status,
};

#[derive(Debug, Args)]
pub(super) struct Events {
    /// The container
    #[arg(value_name = "ID")]
    id: String,
    /// Print the statistics once instead of until the container exits
    #[arg(long)]
    stats: bool,
    /// Interval between statistics
    #[arg(long, value_name = "TIME", default_value = "5s", value_parser = interval)]
    interval: Duration,
}

/// The fields are in runc's order, because users match them as text.
#[derive(Serialize)]
struct Event<'e> {
    #[serde(rename = "type")]
    kind: &'static str,
    id: &'e str,
    #[serde(skip_serializing_if = "Option::is_none")]
    data: Option<Stats>,
}

/// Parses an interval as containerd's callers write it (5s, 500ms), or as a number of seconds.
fn interval(text: &str) -> Result<Duration, String> {
    let digits = text.trim_end_matches(|c: char| c.is_ascii_alphabetic());
    let milliseconds = match &text[digits.len()..] {
        "ms" => 1,
        "" | "s" => 1000,
        "m" => 60_000,
        _ => 0,
    };
    let time = digits.parse::<u64>().ok().and_then(|count| count.checked_mul(milliseconds));
    let time = time.filter(|time| *time > 0).map(Duration::from_millis);
    time.ok_or_else(|| "expected a number of seconds, or a number followed by ms, s or m".to_owned())
}

pub(super) fn events(context: &Context, events: &Events) -> Outcome {
    let (_, record) = context.found(&events.id, "watch", &[Status::Created, Status::Running, Status::Paused])?;
    let dirs = context.hierarchies.dirs(&record.cgroup)?;
    // Start watching before printing the statistics, so that no later event is missed.
    let watch =
        if events.stats { None } else { dirs.watch_memory().doing(|| "watch the container's memory".to_owned())? };
    print_stats(&events.id, &dirs)?;
    if events.stats {
        return Ok(0);
    }
    match record.init()? {
        Some(init) => until_end(events, &dirs, &init, watch).map(|()| 0),
        None => Ok(0),
    }
}

fn until_end(events: &Events, dirs: &CgroupDirs, init: &OwnedFd, mut watch: Option<MemoryWatch>) -> Result<(), Error> {
    let doing = || "watch the container".to_owned();
    let mut next = Instant::now() + events.interval;
    loop {
        let mut polled = vec![PollFd::new(init.as_fd(), PollFlags::POLLIN)];
        polled.extend(watch.as_ref().map(|watch| PollFd::new(watch.as_fd(), watch.events())));
        let left = next.saturating_duration_since(Instant::now());
        match poll(&mut polled, PollTimeout::try_from(left).unwrap_or(PollTimeout::MAX)) {
            Ok(_) | Err(nix::Error::EINTR) => {}
            Err(error) => return Err(error).doing(doing),
        }
        let has_ended = polled[0].any() == Some(true);
        if let Some(watch) = &mut watch
            && watch.has_run_out().doing(doing)?
        {
            print(&Event { kind: "oom", id: &events.id, data: None })?;
        }
        if has_ended {
            return Ok(());
        }
        if Instant::now() >= next {
            print_stats(&events.id, dirs)?;
            next = Instant::now() + events.interval;
        }
    }
}

fn print_stats(id: &str, dirs: &CgroupDirs) -> Result<(), Error> {
    print(&Event { kind: "stats", id, data: Some(dirs.stats()) })
}

fn print(event: &Event<'_>) -> Result<(), Error> {
    let mut line = serde_json::to_vec(event).doing(|| "write JSON".to_owned())?;
    line.push(b'\n');
    std::io::stdout().write_all(&line).doing(|| "write to standard output".to_owned())
}
