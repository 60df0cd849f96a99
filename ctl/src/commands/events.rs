//! `events`.

use std::{
    collections::{BTreeMap, VecDeque},
    time::Duration,
};

use roster_model::{report::Event, time::Timestamp};
use roster_proto::{call, wire};
use serde::Serialize;
use serde_json::Value;

use super::{follow::Patience, now, target};
use crate::{
    cli::{Events, Since},
    client::Client,
    error::{Ending, Error},
    render::{Format, filter, list, views::EventView},
};

/// Of what happened before it is followed, as with `journalctl -f`.
const EARLIER: usize = 10;

pub(super) async fn run(mut args: Events, client: &mut Client) -> Result<Ending, Error> {
    let now = now();
    let since = match args.since {
        Some(Since::Moment(moment)) => Some(moment.micros(now)),
        _ => None,
    };
    let span = Span { since, until: args.until.map(|at| at.micros(now)) };
    if span.since.zip(span.until).is_some_and(|(since, until)| since > until) {
        return Err(Error::Usage("--until is before --since: there can be no event between them".to_owned()));
    }
    filter::chosen(&args.filter, &[document(&BTreeMap::<String, String>::new())]).map_err(Error::Usage)?;
    args.follow &= span.until.is_none_or(|until| until > now.0);
    let over = span.until.filter(|_| args.follow).map(|until| Duration::from_micros(until - now.0));
    // What there is already ends, so that its last events can be told from the others. Programs that read JSON or YAML
    // get all of it, for some build their state from it.
    let for_people = matches!(args.output.output, Format::Table | Format::Wide);
    let earlier = (args.follow && args.since.is_none() && for_people).then(VecDeque::new);
    let follow_at_once = args.follow && earlier.is_none();
    let readings = args.target.as_deref().map_or_else(|| vec![wire::Filter::default()], target::readings_and_nodes);
    let mut told = Told::new(args.since);
    // The first version is a cluster's beginning: before it there is nothing to be missed.
    let everything = args.since == Some(Since::Place { version: 0, number: 0 });
    let (after, since) = if everything { (None, Some(0)) } else { (told.resume(), span.since) };
    let (filter, answer) = target::first_that_exists(readings, |filter| {
        let mut client = client.clone();
        let request = wire::EventsRequest { follow: follow_at_once, filter: Some(filter), after, since };
        async move { client.events(request).await }
    })
    .await?;
    let forgotten = answer.metadata().get(call::FORGOTTEN).and_then(|at| at.to_str().ok()?.parse::<u64>().ok());
    if let Some(forgotten) = forgotten.filter(|forgotten| since.is_some_and(|since| since <= *forgotten)) {
        anstream::eprintln!("Events up to {} are no longer kept.", Timestamp(forgotten));
    }
    let stream = answer.into_inner();
    tokio::select! {
        ended = follow(client.clone(), args, span, earlier, filter, told, stream) => ended.map(|()| Ending::Done),
        () = after_time(over) => Ok(Ending::Done),
        interrupt = tokio::signal::ctrl_c() => {
            interrupt.map_err(|error| Error::io("cannot listen for Ctrl-C", error))?;
            Ok(Ending::Detached)
        }
    }
}

async fn after_time(time: Option<Duration>) {
    match time {
        Some(time) => tokio::time::sleep(time).await,
        None => std::future::pending().await,
    }
}

/// Which events are wanted, in microseconds since 1970.
#[derive(Clone, Copy, Debug)]
struct Span {
    since: Option<u64>,
    until: Option<u64>,
}

/// Up to where events have come: a version can have several.
#[derive(Debug, Default)]
struct Told {
    last: (u64, u32),
    /// Of the stream as it is now: earlier controllers do not number their events, but begin with a version's first.
    counted: (u64, u32),
}

impl Told {
    fn new(since: Option<Since>) -> Self {
        match since {
            Some(Since::Place { version, number }) => Self { last: (version, number), ..Self::default() },
            _ => Self::default(),
        }
    }

    /// From which version to ask on.
    fn resume(&mut self) -> Option<u64> {
        self.counted = (0, 0);
        match self.last {
            (0, _) => None,
            // All of it is known.
            (version, u32::MAX) => Some(version),
            (version, _) => Some(version - 1),
        }
    }

    /// The event's place, if it is news: the next of the stream.
    fn place_of(&mut self, event: &wire::Event) -> Option<(u64, u32)> {
        let number = if self.counted.0 == event.version { self.counted.1 + 1 } else { 1 };
        self.counted = (event.version, number);
        let place = (event.version, if event.number > 0 { event.number } else { number });
        (place > self.last).then(|| {
            self.last = place;
            place
        })
    }
}

/// An event and where to go on behind it.
#[derive(Debug)]
struct Placed {
    event: Event,
    place: (u64, u32),
}

#[derive(Debug, Serialize)]
struct PlacedView {
    #[serde(flatten)]
    event: EventView,
    /// For `--since`: what follows this event.
    cursor: String,
}

impl From<&Placed> for PlacedView {
    fn from(placed: &Placed) -> Self {
        let (version, number) = placed.place;
        Self { event: EventView::from(&placed.event), cursor: format!("{version}.{number}") }
    }
}

/// With `earlier`, the stream holds what there is already: the last of it is printed, then what follows.
async fn follow(
    mut client: Client,
    args: Events,
    span: Span,
    mut earlier: Option<VecDeque<Placed>>,
    filter: wire::Filter,
    mut told: Told,
    mut stream: tonic::Streaming<wire::Event>,
) -> Result<(), Error> {
    let mut patience = Patience::default();
    // What is kept comes again from its beginning.
    let mut anew = false;
    loop {
        let mut broken = match stream.message().await {
            Ok(Some(event)) => {
                patience.renew();
                anew = false;
                if span.until.is_some_and(|until| event.at > until) {
                    return Ok(());
                }
                let Some(place) = told.place_of(&event) else { continue };
                if span.since.is_some_and(|since| event.at < since) {
                    continue;
                }
                let event = Placed { event: Event::try_from(event)?, place };
                match &mut earlier {
                    _ if !is_wanted(&args, &event)? => {}
                    None => print(&args, &event)?,
                    Some(earlier) => {
                        earlier.push_back(event);
                        earlier.drain(..earlier.len().saturating_sub(EARLIER));
                    }
                }
                continue;
            }
            Ok(None) => match earlier.take() {
                None => return Ok(()),
                Some(earlier) => {
                    earlier.iter().try_for_each(|event| print(&args, event))?;
                    None
                }
            },
            Err(status) => Some(status),
        };
        stream = loop {
            let after = match broken.take() {
                None => told.resume(),
                Some(status) if status.code() == tonic::Code::OutOfRange && !anew => {
                    anstream::eprintln!("Events are missing here: more came meanwhile than the controllers keep.");
                    anew = true;
                    told.counted = (0, 0);
                    None
                }
                Some(status) => {
                    patience.broke(status).await?;
                    told.resume()
                }
            };
            let follow = args.follow && earlier.is_none();
            // Also those that are packed, when there is no version to go on from.
            let since = after.is_none().then_some(span.since).flatten().or(anew.then_some(0));
            let request = wire::EventsRequest { follow, filter: Some(filter.clone()), after, since };
            match client.events(request).await {
                Ok(answer) => break answer.into_inner(),
                Err(status) => broken = Some(status),
            }
        };
    }
}

/// With every field that an event can have, for filters and templates.
fn document(view: &impl Serialize) -> Value {
    const FIELDS: [&str; 12] = [
        "at",
        "version",
        "kind",
        "stack",
        "service",
        "task",
        "slot",
        "node",
        "controller",
        "message",
        "cause",
        "cursor",
    ];
    let mut all: serde_json::Map<_, _> = FIELDS.iter().map(|field| ((*field).to_owned(), Value::Null)).collect();
    if let Value::Object(fields) = serde_json::to_value(view).expect("views are plain data") {
        all.extend(fields);
    }
    Value::Object(all)
}

fn is_wanted(args: &Events, event: &Placed) -> Result<bool, Error> {
    let document = document(&PlacedView::from(event));
    filter::chosen(&args.filter, &[document]).map(|chosen| chosen == [true]).map_err(Error::Usage)
}

/// A stream has no end to close a JSON list with: one document a line, or one YAML document after the other.
fn print(args: &Events, event: &Placed) -> Result<(), Error> {
    let view = PlacedView::from(event);
    if args.shape.format.is_some() {
        return super::print_shaped(&args.shape, &[document(&view)]);
    }
    let format = args.output.output;
    super::write_out(&match format {
        Format::Table | Format::Wide => format!("{}\n", list::event(&event.event, format == Format::Wide)),
        Format::Json => format!("{}\n", serde_json::to_string(&view).expect("views are plain data")),
        Format::Yaml => format!("---\n{}", format.document(&view).unwrap_or_default()),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// As a controller sends them, numbered or not.
    fn stream(versions: &[u64], after: Option<u64>, numbered: bool) -> Vec<wire::Event> {
        let mut numbers = BTreeMap::<u64, u32>::new();
        let number = |version: &u64| {
            let number = numbers.entry(*version).and_modify(|number| *number += 1).or_insert(1);
            wire::Event { version: *version, number: if numbered { *number } else { 0 }, ..Default::default() }
        };
        let all: Vec<wire::Event> = versions.iter().map(number).collect();
        all.into_iter().filter(|event| after.is_none_or(|after| event.version > after)).collect()
    }

    fn news(told: &mut Told, events: &[wire::Event]) -> Vec<(u64, u32)> {
        events.iter().filter_map(|event| told.place_of(event)).collect()
    }

    const EVENTS: [u64; 7] = [3, 3, 3, 5, 8, 8, 9];

    #[test]
    fn a_break_anywhere_neither_repeats_nor_loses_an_event() {
        for (cut, numbered) in (0..=EVENTS.len()).flat_map(|cut| [(cut, true), (cut, false)]) {
            let whole = stream(&EVENTS, None, numbered);
            let mut told = Told::default();
            let mut printed = news(&mut told, &whole[..cut]);
            let after = told.resume();
            printed.extend(news(&mut told, &stream(&EVENTS, after, numbered)));
            assert_eq!(printed, [(3, 1), (3, 2), (3, 3), (5, 1), (8, 1), (8, 2), (9, 1)], "cut after {cut}");
        }
    }

    #[test]
    fn who_comes_back_with_a_place_gets_what_follows_it() {
        for (place, rest) in [("3.2", 5), ("3.3", 4), ("3", 4), ("5.1", 3), ("8.1", 2), ("9", 0)] {
            let mut told = Told::new(Some(place.parse().unwrap()));
            let after = told.resume();
            assert_eq!(news(&mut told, &stream(&EVENTS, after, true)).len(), rest, "since {place}");
        }
    }

    #[test]
    fn after_a_gap_what_is_kept_comes_once() {
        let mut told = Told::default();
        assert_eq!(news(&mut told, &stream(&[3, 5, 8], None, true)).len(), 3);
        told.counted = (0, 0);
        assert_eq!(news(&mut told, &stream(&[8, 9, 9, 12], None, true)), [(9, 1), (9, 2), (12, 1)]);
    }
}
