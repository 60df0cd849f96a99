//! `logs`: prints lines as they arrive, in order for each replica.

mod unfinished;

use std::{
    collections::BTreeMap,
    io::{self, Write},
    sync::Mutex,
};

use anstream::{AutoStream, ColorChoice};
use anstyle::Style;
use roster_client::{Client, all, logs::follow, lookup};
use roster_model::{
    report::{LogLine, LogStream, ServiceView},
    time::Timestamp,
};
use roster_proto::wire;

use self::unfinished::{Place, Unfinished};
use super::now;
use crate::{
    cli::{Logs, Moment},
    error::{Error, Outcome},
    render::style,
};

/// Whether the filter selects one task or one plain container, whose lines need no prefix. Otherwise explains empty
/// output: a service without replicas has no logs, and those of earlier replicas are not kept.
async fn is_one_container(client: &Client, target: &str, filter: &wire::Filter) -> Result<bool, Error> {
    if filter.task.is_some() {
        return Ok(true);
    }
    let request = wire::ListServicesRequest { filter: Some(filter.clone()), containers: false };
    let services: Vec<ServiceView> = all(roster_client::services(client, request).await?.services)?;
    if services.iter().all(|view| view.wanted == 0 && view.up == 0 && !view.stopped) {
        anstream::eprintln!("{target} has no replicas, so there is no output; `rctl scale` starts some");
    }
    Ok(services.iter().any(|view| view.container.is_some()))
}

pub(super) async fn run(args: Logs, client: &mut Client) -> Result<Outcome, Error> {
    let now = now();
    let micros = |moment: Option<Moment>| moment.map(|moment| moment.micros(now));
    let query =
        wire::LogQuery { since: micros(args.since), until: micros(args.until), tail: args.tail, follow: args.follow };
    if query.since.zip(query.until).is_some_and(|(since, until)| since > until) {
        return Err(Error::Usage("--until is before --since: there can be no line between them".to_owned()));
    }
    let (mut logs, mut prefixed) = (Vec::new(), args.targets.len() > 1);
    for target in &args.targets {
        let (filter, answer) = lookup::first_that_exists(lookup::readings(target), |filter| {
            let mut client = client.clone();
            async move {
                client.logs(wire::LogsRequest { filter: Some(filter), query: Some(query), ..Default::default() }).await
            }
        })
        .await?;
        prefixed |= !is_one_container(client, target, &filter).await?;
        let request = wire::LogsRequest { filter: Some(filter), query: Some(query), ..Default::default() };
        logs.push((request, answer.into_inner()));
    }
    let printer = Mutex::new(Printer {
        prefixed,
        timestamps: args.timestamps,
        colours: BTreeMap::new(),
        unfinished: Unfinished::default(),
    });
    let print = |line| {
        let printed = printer.lock().expect("nobody panics while printing").print(&line);
        printed.map_err(|error| roster_client::Error::io("cannot print", error))
    };
    let followed = logs.into_iter().map(|(request, stream)| follow(client.clone(), request, stream, print));
    tokio::select! {
        ended = futures::future::try_join_all(followed) => Ok(ended.map(|_| Outcome::Done)?),
        interrupt = tokio::signal::ctrl_c() => {
            interrupt.map_err(|error| Error::io("cannot listen for Ctrl-C", error))?;
            Ok(Outcome::Detached)
        }
    }
}

#[derive(Debug)]
struct Printer {
    prefixed: bool,
    timestamps: bool,
    /// The colour of each replica, assigned in the order of their first lines.
    colours: BTreeMap<String, Style>,
    unfinished: Unfinished,
}

impl Printer {
    /// A container's stderr goes to rctl's stderr, as in Docker.
    fn print(&mut self, line: &LogLine) -> io::Result<()> {
        let coloured = |choice| !matches!(choice, ColorChoice::Never);
        match line.stream {
            LogStream::Stdout => {
                let coloured = coloured(AutoStream::choice(&io::stdout()));
                self.write(&mut io::stdout().lock(), coloured, line)
            }
            LogStream::Stderr => {
                let coloured = coloured(AutoStream::choice(&io::stderr()));
                self.write(&mut io::stderr().lock(), coloured, line)
            }
        }
    }

    /// Writes the container's bytes unchanged; only the prefix is coloured.
    fn write(&mut self, out: &mut impl Write, coloured: bool, line: &LogLine) -> io::Result<()> {
        let place = self.unfinished.place(line);
        if place == Place::AfterAnother {
            out.write_all(b"\n")?;
        }
        if self.prefixed && place != Place::GoesOn {
            let next = style::REPLICAS[self.colours.len() % style::REPLICAS.len()];
            let style = *self.colours.entry(line.name.clone()).or_insert(next);
            let style = if coloured { style } else { Style::new() };
            write!(out, "{style}{:<10} |{style:#} ", line.name)?;
        }
        if self.timestamps && place != Place::GoesOn {
            write!(out, "{} ", Timestamp(line.nanos / 1000))?;
        }
        out.write_all(&line.line)?;
        if !line.partial {
            out.write_all(b"\n")?;
        }
        out.flush()
    }
}
