//! `stats`: takes a sample every second and computes rates from consecutive samples.

use std::{
    collections::BTreeMap,
    io::{self, IsTerminal, Write},
    time::Duration,
};

use roster_client::{ConnectOptions, Containers};
use roster_ctl_common::{
    error::{Error, Outcome},
    output::write_out,
    text,
};
use roster_model::collect::CollectBTree;
use roster_proto::wire;
use roster_views::container::{self, NodeUsageView, UsageView};
use serde::Serialize;
use tokio::time::{MissedTickBehavior, interval};

use super::past_usage;
use crate::{
    cli::{Shape, Stats},
    console::listing::print_shaped,
    render::{Format, table::cut, usage},
};

const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);

pub(crate) async fn run(args: Stats, options: &ConnectOptions) -> Result<Outcome, Error> {
    let (containers, _) = roster_client::containers(options).await?;
    if let Some(since) = args.since {
        return past_usage::run(&args, since, containers).await;
    }
    tokio::select! {
        ended = sample_loop(args, containers) => ended,
        interrupt = tokio::signal::ctrl_c() => {
            interrupt.map_err(|error| Error::io("cannot listen for Ctrl-C", error))?;
            Ok(Outcome::Detached)
        }
    }
}

async fn sample_loop(args: Stats, mut containers: Containers) -> Result<Outcome, Error> {
    let mut ticks = interval(SAMPLE_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut screen = Screen::of_stdout(args.output.output, &args.shape);
    let mut before: BTreeMap<String, wire::Usage> = BTreeMap::new();
    let mut nodes_before: BTreeMap<String, wire::Usage> = BTreeMap::new();
    let mut first = true;
    loop {
        ticks.tick().await;
        let request = wire::StatsRequest { targets: args.targets.clone(), nodes: args.nodes };
        let mut answer = match containers.stats(request).await {
            // The target has been removed.
            Err(status) if status.code() == tonic::Code::NotFound && !first => return Ok(Outcome::Done),
            answer => answer?.into_inner(),
        };
        let mut notes = answer.failures.clone();
        if !args.nodes && args.targets.is_empty() && screen.is_table {
            let nodes = containers.stats(wire::StatsRequest { targets: Vec::new(), nodes: true }).await?.into_inner();
            answer.nodes = nodes.nodes;
            notes.extend(nodes.failures.into_iter().filter(|failure| !answer.failures.contains(failure)));
        }
        let mut views: Vec<UsageView> = answer.tasks.iter().map(|task| UsageView::new(task, &before)).collect();
        views.sort_by(|a, b| (&a.stack, &a.name, &a.id).cmp(&(&b.stack, &b.name, &b.id)));
        let nodes: Vec<NodeUsageView> =
            answer.nodes.iter().map(|node| NodeUsageView::new(node, &nodes_before)).collect();
        let only = |task: wire::TaskUsage| Some((task.task?.task, task.usage?));
        before = answer.tasks.into_iter().filter_map(only).collect_map();
        nodes_before = answer.nodes.into_iter().filter_map(|node| Some((node.node, node.usage?))).collect_map();
        // The first sample has no rates yet.
        if !first || screen.in_place {
            let node_table = usage::node_stats(&nodes).render();
            let table = || usage::stats(&views, screen.format == Format::Wide).render();
            match (args.nodes, nodes.is_empty()) {
                (true, _) => screen.show(&nodes, node_table, &notes)?,
                (false, true) => screen.show(&views, table(), &notes)?,
                (false, false) => screen.show(&views, format!("{}\n{node_table}", table()), &notes)?,
            }
        }
        if args.no_stream && !first {
            return match answer.failures[..] {
                [] => Ok(Outcome::Done),
                _ => Err(Error::Refused(text::escaped_lines(&answer.failures))),
            };
        }
        first = false;
    }
}

/// Redraws in place on a terminal; elsewhere prints one table after another.
struct Screen<'a> {
    format: Format,
    shape: &'a Shape,
    is_table: bool,
    in_place: bool,
    drawn: usize,
}

impl<'a> Screen<'a> {
    fn of_stdout(format: Format, shape: &'a Shape) -> Self {
        let table = matches!(format, Format::Table | Format::Wide) && shape.format.is_none();
        Self { format, shape, is_table: table, in_place: table && io::stdout().is_terminal(), drawn: 0 }
    }

    fn show(&mut self, views: &[impl Serialize], table: String, failures: &[String]) -> Result<(), Error> {
        if self.shape.format.is_some() {
            let documents: Vec<_> =
                views.iter().map(|view| serde_json::to_value(view).expect("views are plain data")).collect();
            return print_shaped(self.shape, &documents);
        }
        if let Some(document) = self.format.document(&views) {
            return write_out(&document);
        }
        if !self.in_place {
            return write_out(&table);
        }
        let failures = failures.iter().map(|failure| container::escaped(failure.as_bytes()) + "\n");
        let text = table + &failures.collect::<String>();
        let (width, height) = terminal_size::terminal_size_of(io::stdout())
            .map_or((80, 24), |(width, height)| (usize::from(width.0), usize::from(height.0)));
        // Lines that scroll off the screen cannot be redrawn. Truncate to the width too, because a wrapped line counts
        // twice.
        let lines: Vec<&str> = text.lines().take(height.saturating_sub(1).max(1)).collect();
        let mut out = io::stdout().lock();
        let mut draw = || {
            if self.drawn > 0 {
                // ECMA-48: cursor up by lines.
                write!(out, "\x1b[{}A", self.drawn)?;
            }
            for line in &lines {
                // Erase to the end of the line, because the previous content may be longer.
                writeln!(out, "{}\x1b[K", cut(&text::unstyled(line), width))?;
            }
            write!(out, "\x1b[J")?;
            out.flush()
        };
        draw().map_err(|error| Error::io("cannot print", error))?;
        self.drawn = lines.len();
        Ok(())
    }
}
