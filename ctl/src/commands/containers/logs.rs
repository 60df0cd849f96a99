//! `logs`: prints lines as they arrive, in order for each replica.

pub(crate) mod failed_requests;
mod unfinished;

use std::{
    collections::BTreeMap,
    io::{self, IsTerminal, Write},
    sync::Mutex,
};

use anstream::{AutoStream, ColorChoice};
use anstyle::Style;
use roster_client::{Client, all, logs::LogReader, lookup, now};
use roster_ctl_common::{
    error::{Error, Outcome},
    notice, screen,
    style::{self, FAINT},
    text::clean,
};
use roster_model::{report::ServiceView, time::Timestamp};
use roster_proto::wire::{self, log_batch::Run, log_line::Stream, logs_request::Attempts};

use self::unfinished::{Place, Unfinished};
use crate::{
    cli::{Logs, Moment},
    project::targets::ignore_undeployed,
};

/// Whether the filter selects one task or one plain container, whose lines need no prefix. Also explains why a service
/// without replicas has no new lines.
async fn is_one_container(client: &Client, target: &str, filter: &wire::Filter) -> Result<bool, Error> {
    if filter.task.is_some() {
        return Ok(true);
    }
    let request = wire::ListServicesRequest { filter: Some(filter.clone()), containers: false };
    let services: Vec<ServiceView> = all(roster_client::services(client, request).await?.services)?;
    if services.iter().all(|view| view.wanted == 0 && view.up == 0 && !view.stopped) {
        anstream::eprintln!("{target} has no replicas, so there is no new output; `rctl scale` starts some");
    }
    Ok(services.iter().any(|view| view.container.is_some()))
}

fn query(args: &Logs) -> Result<wire::LogQuery, Error> {
    let now = now();
    let micros = |moment: Option<Moment>| moment.map(|moment| moment.micros(now));
    let (since, until) = (micros(args.since), micros(args.until));
    if since.zip(until).is_some_and(|(since, until)| since > until) {
        return Err(Error::Usage("--until is before --since: there can be no line between them".to_owned()));
    }
    let pattern = args.grep.clone().map(|pattern| if args.ignore_case { format!("(?i){pattern}") } else { pattern });
    // The start of a line may match a pattern such as `^ok$` although the whole line does not.
    let unfinished_lines = pattern.is_none();
    Ok(wire::LogQuery { since, until, tail: args.tail, follow: args.follow, pattern, unfinished_lines })
}

pub(crate) async fn run(args: Logs, client: &mut Client) -> Result<Outcome, Error> {
    let attempts = match (args.previous, args.first_failure) {
        (true, _) => Attempts::Previous,
        (_, true) => Attempts::FirstFailure,
        _ => Attempts::All,
    };
    let request = wire::LogsRequest { query: Some(query(&args)?), attempts: attempts.into(), ..Default::default() };
    let (mut readers, mut prefixed) = (Vec::new(), args.targets.len() > 1);
    for target in &args.targets {
        let open = |filter, removed| {
            let reader =
                LogReader::open(client.clone(), wire::LogsRequest { filter: Some(filter), removed, ..request.clone() });
            async move { Ok((reader.await?, removed)) }
        };
        let opened = lookup::existing_or_removed(lookup::readings(target), open).await;
        let Some((filter, (reader, is_removed))) = ignore_undeployed(target, opened)? else { continue };
        prefixed |= if is_removed { filter.task.is_none() } else { !is_one_container(client, target, &filter).await? };
        readers.push(reader);
    }
    let is_coloured = |choice| choice != ColorChoice::Never && !args.no_color;
    let printer = Mutex::new(Printer {
        prefixed: prefixed && !args.no_log_prefix,
        marks_ends: attempts == Attempts::All && (prefixed || io::stderr().is_terminal()),
        is_terminal: [io::stdout().is_terminal(), io::stderr().is_terminal()],
        timestamps: args.timestamps,
        is_coloured: [AutoStream::choice(&io::stdout()), AutoStream::choice(&io::stderr())].map(is_coloured),
        colours: BTreeMap::new(),
        unfinished: Unfinished::default(),
    });
    let printed = readers.into_iter().map(async |mut reader| {
        while let Some(batch) = reader.next().await? {
            let printed = printer.lock().expect("nobody panics while printing").print(&batch);
            printed.map_err(|error| roster_client::Error::io("cannot print", error))?;
        }
        Ok::<_, roster_client::Error>(())
    });
    tokio::select! {
        ended = futures::future::try_join_all(printed) => {
            ended?;
            let finished = printer.lock().expect("nobody panics while printing").finish();
            finished.map(|()| Outcome::Done).map_err(|error| Error::io("cannot print", error))
        }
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
    /// For stdout and stderr.
    is_coloured: [bool; 2],
    is_terminal: [bool; 2],
    /// The output may have several containers of a replica, and need not be their unchanged bytes.
    marks_ends: bool,
    /// The colour of each replica, assigned in the order of their first lines.
    colours: BTreeMap<String, Style>,
    unfinished: Unfinished,
}

impl Printer {
    /// A container's stderr goes to rctl's stderr, as in Docker. Consecutive lines of one stream take one write.
    fn print(&mut self, batch: &wire::LogBatch) -> io::Result<()> {
        for gap in &batch.gaps {
            notice::note(gap);
        }
        let (mut text, mut is_stderr) = (Vec::new(), false);
        for run in &batch.runs {
            let prefixes = self.is_coloured.map(|is_coloured| self.prefix(run, is_coloured));
            for line in &run.lines {
                if (line.stream() == Stream::Stderr) != is_stderr {
                    write(is_stderr, &mut text)?;
                    is_stderr = !is_stderr;
                }
                let place = self.unfinished.place(&run.task, is_stderr, line.partial);
                if place == Place::AfterAnother {
                    text.push(b'\n');
                }
                if place != Place::GoesOn {
                    text.extend_from_slice(prefixes[usize::from(is_stderr)].as_bytes());
                    if self.timestamps {
                        write!(text, "{} ", screen::local_times(&Timestamp(line.nanos / 1000).to_string()))?;
                    }
                }
                match self.is_terminal[usize::from(is_stderr)] {
                    true => text.extend_from_slice(&screen::only_colours(&line.line)),
                    false => text.extend_from_slice(&line.line),
                }
                text.extend((!line.partial).then_some(b'\n'));
            }
        }
        write(is_stderr, &mut text)?;
        if self.marks_ends {
            for end in &batch.ends {
                let is_in_line = self.unfinished.place("", true, false) == Place::AfterAnother;
                anstream::eprintln!("{}{FAINT}--- {}{FAINT:#}", if is_in_line { "\n" } else { "" }, clean(&end.text));
            }
        }
        Ok(())
    }

    /// Ends a last line that has no newline, unless the output is one container's, unchanged.
    fn finish(&self) -> io::Result<()> {
        let mut open =
            [false, true].into_iter().filter(|is_stderr| self.prefixed && self.unfinished.is_open(*is_stderr));
        open.try_for_each(|is_stderr| write(is_stderr, &mut vec![b'\n']))
    }

    fn prefix(&mut self, run: &Run, is_coloured: bool) -> String {
        if !self.prefixed {
            return String::new();
        }
        let next = style::REPLICAS[self.colours.len() % style::REPLICAS.len()];
        let style = *self.colours.entry(run.name.clone()).or_insert(next);
        let style = if is_coloured { style } else { Style::new() };
        format!("{style}{:<10} |{style:#} ", run.name)
    }
}

/// Writes the text, and clears it.
fn write(is_stderr: bool, text: &mut Vec<u8>) -> io::Result<()> {
    match is_stderr {
        true => io::stderr().write_all(text)?,
        false => io::stdout().write_all(text).and_then(|()| io::stdout().flush())?,
    }
    text.clear();
    Ok(())
}
