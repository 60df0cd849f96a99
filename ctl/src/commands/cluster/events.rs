//! `events`.

use std::{
    collections::{BTreeMap, VecDeque},
    time::Duration,
};

use roster_client::{Client, lookup, now, reconnect::Reconnect};
use roster_ctl_common::{
    error::{Error, Outcome},
    screen,
};
use roster_model::{event::Severity, time::Timestamp};
use roster_proto::{call, event_summary::Summary, wire};
use roster_views::event::{Placed, PlacedView};
use serde::Serialize;
use serde_json::{Value, json};

use crate::{
    cli::{Events, Since},
    render::{Format, filter, list},
};

/// Number of past events shown before following, as in `journalctl -f`.
const EARLIER: usize = 10;
/// Number of groups shown without `--since`.
const LAST: u32 = 1_000;

pub(crate) async fn run(mut args: Events, client: &mut Client) -> Result<Outcome, Error> {
    let now = now();
    let since = match args.since {
        Some(Since::Moment(moment)) => Some(moment.micros(now)),
        _ => None,
    };
    let span = Span { since, until: args.until.map(|at| at.micros(now)) };
    if span.since.zip(span.until).is_some_and(|(since, until)| since > until) {
        return Err(Error::Usage("--until is before --since: there can be no event between them".to_owned()));
    }
    filter::chosen(&args.filter, &[with_docker_fields(document(&BTreeMap::<String, String>::new()))])
        .map_err(Error::Usage)?;
    args.follow &= span.until.is_none_or(|until| until > now.0);
    let over = span.until.filter(|_| args.follow).map(|until| Duration::from_micros(until - now.0));
    // Fetch past events in a separate, finite stream, so that the last few can be picked out. JSON and YAML get all of
    // them, because some programs build their state from them.
    let for_people = matches!(args.output.output, Format::Table | Format::Wide);
    let earlier = (args.follow && args.since.is_none() && for_people).then(VecDeque::new);
    let follow_at_once = args.follow && earlier.is_none();
    let readings = args.target.as_deref().map_or_else(|| vec![wire::Filter::default()], lookup::readings_and_nodes);
    let reported = EventCursor::new(args.since);
    // Version 0 is the start of the cluster, so no earlier event can be missed.
    let everything = args.since == Some(Since::Place { version: 0, number: 0 });
    let (after, since) = if everything { (None, Some(0)) } else { (reported.resume(), span.since) };
    let is_cursor = matches!(args.since, Some(Since::Place { .. })) && !everything;
    let may_group = for_people && !(args.no_group || args.follow || is_cursor) && args.shape.format.is_none();
    let group = may_group && args.filter.is_empty();
    let pending = match earlier {
        Some(earlier) => Pending::Last(earlier),
        // Only rctl can evaluate filters, so it groups the matches itself. Scripts count their lines.
        None if may_group && !group && screen::width().is_some() => Pending::Groups(Summary::new(true, 0)),
        None => Pending::Nothing,
    };
    let request = wire::EventsRequest {
        follow: follow_at_once,
        after,
        since,
        until: span.until,
        search: args.search.clone().unwrap_or_default(),
        severity: args.severity.map_or("", Severity::name).to_owned(),
        group,
        limit: if group && args.since.is_none() { LAST } else { 0 },
        filter: None,
    };
    let (filter, answer) = lookup::first_that_exists(readings, |filter| {
        let mut client = client.clone();
        let request = wire::EventsRequest { filter: Some(filter), ..request.clone() };
        async move { client.events(request).await }
    })
    .await?;
    let forgotten = answer.metadata().get(call::FORGOTTEN).and_then(|at| at.to_str().ok()?.parse::<u64>().ok());
    if let Some(forgotten) =
        forgotten.filter(|forgotten| since.or(span.until).is_some_and(|earliest| earliest <= *forgotten))
    {
        anstream::eprintln!("Events up to {} are no longer kept.", Timestamp(forgotten));
    }
    let (request, stream) = (wire::EventsRequest { filter: Some(filter), ..request }, answer.into_inner());
    tokio::select! {
        ended = follow(client.clone(), args, span, pending, request, reported, stream) => ended.map(|()| Outcome::Done),
        () = after_time(over) => Ok(Outcome::Done),
        interrupt = tokio::signal::ctrl_c() => {
            interrupt.map_err(|error| Error::io("cannot listen for Ctrl-C", error))?;
            Ok(Outcome::Detached)
        }
    }
}

async fn after_time(time: Option<Duration>) {
    match time {
        Some(time) => tokio::time::sleep(time).await,
        None => std::future::pending().await,
    }
}

/// The requested time range, in microseconds since the Unix epoch.
#[derive(Clone, Copy, Debug)]
struct Span {
    since: Option<u64>,
    until: Option<u64>,
}

/// The position of the last event received. One version can have several events.
#[derive(Debug, Default)]
struct EventCursor {
    last: (u64, u32),
}

impl EventCursor {
    fn new(since: Option<Since>) -> Self {
        match since {
            Some(Since::Place { version, number }) => Self { last: (version, number) },
            _ => Self::default(),
        }
    }

    /// The version after which to resume.
    fn resume(&self) -> Option<u64> {
        match self.last {
            (0, _) => None,
            // All events of this version were received.
            (version, u32::MAX) => Some(version),
            (version, _) => Some(version - 1),
        }
    }

    /// Records and returns the position of the stream's next event, unless it was already received.
    fn place_of(&mut self, event: &wire::Event) -> Option<(u64, u32)> {
        let place = (event.version, event.number);
        (place > self.last).then(|| {
            self.last = place;
            place
        })
    }
}

/// Past events that cannot be printed before all of them have arrived.
#[derive(Debug, Default)]
enum Pending {
    #[default]
    Nothing,
    /// The last few, which precede the followed ones.
    Last(VecDeque<Placed>),
    Groups(Summary),
}

impl Pending {
    fn add(&mut self, args: &Events, event: Placed) -> Result<(), Error> {
        match self {
            Self::Nothing => print(args, &event)?,
            Self::Last(events) => {
                events.push_back(event);
                events.drain(..events.len().saturating_sub(EARLIER));
            }
            Self::Groups(summary) => summary.add(event.event, event.place.1),
        }
        Ok(())
    }

    fn flush(&mut self, args: &Events) -> Result<(), Error> {
        match std::mem::take(self) {
            Self::Nothing => Ok(()),
            Self::Last(events) => events.iter().try_for_each(|event| print(args, event)),
            Self::Groups(summary) => summary.into_events().try_for_each(|event| print(args, &event.try_into()?)),
        }
    }
}

/// With [`Pending::Last`], the stream holds only past events, and a second one follows the new ones.
async fn follow(
    mut client: Client,
    args: Events,
    span: Span,
    mut pending: Pending,
    request: wire::EventsRequest,
    mut reported: EventCursor,
    mut stream: tonic::Streaming<wire::Event>,
) -> Result<(), Error> {
    let mut timeout = Reconnect::default();
    // Set while the retained events are being requested again from the start.
    let mut anew = false;
    loop {
        let mut broken = match stream.message().await {
            Ok(Some(event)) => {
                timeout.renew();
                anew = false;
                if span.until.is_some_and(|until| event.at > until) {
                    return pending.flush(&args);
                }
                let Some(place) = reported.place_of(&event) else { continue };
                if span.since.is_some_and(|since| event.at < since) {
                    continue;
                }
                let event = Placed { place, ..Placed::try_from(event)? };
                if is_wanted(&args, &event)? {
                    pending.add(&args, event)?;
                }
                continue;
            }
            Ok(None) if matches!(pending, Pending::Last(_)) => {
                pending.flush(&args)?;
                None
            }
            Ok(None) => return pending.flush(&args),
            Err(status) => Some(status),
        };
        stream = loop {
            let after = match broken.take() {
                None => reported.resume(),
                Some(status) if status.code() == tonic::Code::OutOfRange && !anew => {
                    anstream::eprintln!(
                        "Some events are missing here: more occurred in the meantime than the controllers retain."
                    );
                    anew = true;
                    None
                }
                Some(status) => {
                    timeout.broke(status).await?;
                    reported.resume()
                }
            };
            let follow = args.follow && matches!(pending, Pending::Nothing);
            // Without a version to resume from, `since` also includes the compressed older events.
            let since = after.is_none().then_some(span.since).flatten().or(anew.then_some(0));
            // Groups cannot be resumed; those that were already printed are skipped by their positions.
            let request = match request.group {
                true => request.clone(),
                false => wire::EventsRequest { follow, after, since, ..request.clone() },
            };
            match client.events(request).await {
                Ok(answer) => break answer.into_inner(),
                Err(status) => broken = Some(status),
            }
        };
    }
}

/// The event as JSON with every possible field present, for filters and templates.
fn document(view: &impl Serialize) -> Value {
    const FIELDS: [&str; 18] = [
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
        "text",
        "severity",
        "action",
        "user",
        "count",
        "first_at",
    ];
    let mut all: serde_json::Map<_, _> = FIELDS.iter().map(|field| ((*field).to_owned(), Value::Null)).collect();
    if let Value::Object(fields) = serde_json::to_value(view).expect("views are plain data") {
        all.extend(fields);
    }
    Value::Object(all)
}

/// Adds the fields that the filters of `docker events` name.
fn with_docker_fields(mut event: Value) -> Value {
    let text = |field: &str| event[field].as_str().unwrap_or_default();
    let name = text("message").split(' ').next();
    let container = if event["task"].is_null() {
        json!([])
    } else {
        json!([text("task"), text("service"), text("service").rsplit('/').next(), name])
    };
    let action = match text("action") {
        action @ ("complete" | "fail" | "oom") => json!([action, "die"]),
        action @ ("healthy" | "unhealthy") => json!([action, "health_status"]),
        action => json!([action]),
    };
    (event["container"], event["event"]) = (container, action);
    event
}

fn is_wanted(args: &Events, event: &Placed) -> Result<bool, Error> {
    let document = with_docker_fields(document(&PlacedView::from(event)));
    filter::chosen(&args.filter, &[document]).map(|chosen| chosen == [true]).map_err(Error::Usage)
}

/// A stream may never end, so a JSON list cannot be used: prints one JSON document per line, or a sequence of YAML
/// documents.
fn print(args: &Events, event: &Placed) -> Result<(), Error> {
    let view = PlacedView::from(event);
    if args.shape.format.is_some() {
        return crate::console::listing::print_shaped(&args.shape, &[document(&view)]);
    }
    let format = args.output.output;
    roster_ctl_common::output::write_out(&match format {
        Format::Table | Format::Wide => format!("{}\n", list::event(event, format == Format::Wide)),
        Format::Json => format!("{}\n", serde_json::to_string(&view).expect("views are plain data")),
        Format::Yaml => format!("---\n{}", format.document(&view).unwrap_or_default()),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Events as a controller sends them.
    fn stream(versions: &[u64], after: Option<u64>) -> Vec<wire::Event> {
        let mut numbers = BTreeMap::<u64, u32>::new();
        let number = |version: &u64| {
            let number = numbers.entry(*version).and_modify(|number| *number += 1).or_insert(1);
            wire::Event { version: *version, number: *number, ..Default::default() }
        };
        let all: Vec<wire::Event> = versions.iter().map(number).collect();
        all.into_iter().filter(|event| after.is_none_or(|after| event.version > after)).collect()
    }

    fn news(reported: &mut EventCursor, events: &[wire::Event]) -> Vec<(u64, u32)> {
        events.iter().filter_map(|event| reported.place_of(event)).collect()
    }

    const EVENTS: [u64; 7] = [3, 3, 3, 5, 8, 8, 9];

    #[test]
    fn a_break_anywhere_neither_repeats_nor_loses_an_event() {
        for cut in 0..=EVENTS.len() {
            let whole = stream(&EVENTS, None);
            let mut reported = EventCursor::default();
            let mut printed = news(&mut reported, &whole[..cut]);
            let after = reported.resume();
            printed.extend(news(&mut reported, &stream(&EVENTS, after)));
            assert_eq!(printed, [(3, 1), (3, 2), (3, 3), (5, 1), (8, 1), (8, 2), (9, 1)], "cut after {cut}");
        }
    }

    #[test]
    fn a_cursor_resumes_after_its_event() {
        for (place, rest) in [("3.2", 5), ("3.3", 4), ("3", 4), ("5.1", 3), ("8.1", 2), ("9", 0)] {
            let mut reported = EventCursor::new(Some(place.parse().unwrap()));
            let after = reported.resume();
            assert_eq!(news(&mut reported, &stream(&EVENTS, after)).len(), rest, "since {place}");
        }
    }

    #[test]
    fn retained_events_are_not_repeated_after_a_gap() {
        let mut reported = EventCursor::default();
        assert_eq!(news(&mut reported, &stream(&[3, 5, 8], None)).len(), 3);
        assert_eq!(news(&mut reported, &stream(&[8, 9, 9, 12], None)), [(9, 1), (9, 2), (12, 1)]);
    }
}
