//! Parsers for argument values: times, durations, counts and stacks.

use std::{convert::Infallible, str::FromStr};

pub(super) use roster_model::units::duration;
use roster_model::{target_name::TargetName, time::Timestamp};

/// A point in time as the user wrote it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Moment {
    Ago(std::time::Duration),
    At(jiff::Timestamp),
}

impl Moment {
    /// Microseconds since the Unix epoch.
    pub fn micros(self, now: Timestamp) -> u64 {
        match self {
            Self::Ago(duration) => now.0.saturating_sub(u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)),
            Self::At(at) => u64::try_from(at.as_microsecond()).unwrap_or(0),
        }
    }
}

/// Where a list of events starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Since {
    Moment(Moment),
    /// A cursor: start after this event of this cluster version.
    Place {
        version: u64,
        number: u32,
    },
}

impl std::str::FromStr for Since {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (version, number) = text.split_once('.').unwrap_or((text, ""));
        let number = if number.is_empty() { Ok(u32::MAX) } else { number.parse() };
        match (version.parse(), number) {
            (Ok(0), Ok(_)) => Ok(Self::Place { version: 0, number: 0 }),
            (Ok(version), Ok(number)) => Ok(Self::Place { version, number }),
            _ => moment(text).map(Self::Moment).map_err(|error| format!("{error}, or a version or cursor of an event")),
        }
    }
}

/// An absolute time, in whole seconds as in certificates.
pub(super) fn date(text: &str) -> Result<Timestamp, String> {
    match moment(text) {
        Ok(Moment::At(at)) => Ok(Timestamp(u64::try_from(at.as_second()).unwrap_or(0) * 1_000_000)),
        _ => Err("write a date such as 2030-07-01, or a time such as 2030-07-01T12:00:00Z".to_owned()),
    }
}

pub(super) fn moment(text: &str) -> Result<Moment, String> {
    if let Ok(at) = text.parse::<jiff::Timestamp>() {
        return Ok(Moment::At(at));
    }
    // A date without a time means midnight.
    if let Ok(local) = text.parse::<jiff::civil::DateTime>()
        && let Ok(at) = local.to_zoned_datetime(jiff::tz::TimeZone::system())
    {
        return Ok(Moment::At(at.timestamp()));
    }
    if let Ok(time) = text.parse::<jiff::civil::Time>()
        && text.contains(':')
    {
        return last_occurrence(time, &jiff::ZonedDateTime::now()).map(Moment::At).map_err(|error| error.to_string());
    }
    duration(text)
        .map(Moment::Ago)
        .map_err(|_| "write how long ago (10m, 2h) or a time (22:00, 2026-01-31T12:00:00Z, 2026-01-31)".to_owned())
}

fn last_occurrence(time: jiff::civil::Time, now: &jiff::ZonedDateTime) -> Result<jiff::Timestamp, jiff::Error> {
    let day = if time <= now.time() { now.clone() } else { now.yesterday()? };
    Ok(day.with().time(time).build()?.timestamp())
}

/// Number of lines from the end of a log; `None` means all.
pub type Tail = Option<u64>;

pub(super) fn tail(text: &str) -> Result<Tail, String> {
    match text {
        "all" => Ok(None),
        text => text.parse().map(Some).map_err(|_| "write a number of lines, or all".to_owned()),
    }
}

/// Two revision numbers of a stack; the second defaults to the latest.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Revisions {
    pub before: u32,
    pub after: Option<u32>,
}

impl FromStr for Revisions {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let number = |text: &str| text.parse::<u32>().ok().filter(|number| *number > 0);
        let both = match text.split_once("..") {
            None | Some((_, "")) => number(text.trim_end_matches("..")).map(|before| (before, None)),
            Some((before, after)) => number(before).zip(number(after).map(Some)),
        };
        let (before, after) =
            both.ok_or("write two revisions as 3..5, or one as 3; `rctl history STACK` lists them")?;
        Ok(Self { before, after })
    }
}

/// An argument that can only be a stack, with or without the slash that marks one in other commands.
pub(super) fn stack(text: &str) -> Result<String, Infallible> {
    Ok(TargetName::stack(text).to_owned())
}

pub(super) fn replicas(text: &str) -> Result<(String, u32), String> {
    let (service, count) = text.split_once('=').ok_or("write SERVICE=REPLICAS, as in web=3")?;
    let count = count.parse().map_err(|_| format!("{count:?} is not a number of replicas"))?;
    Ok((service.to_owned(), count))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn moments_and_durations() {
        assert_eq!(duration("1h30m"), Ok(std::time::Duration::from_secs(5400)));
        assert_eq!(duration("0"), Ok(std::time::Duration::ZERO));
        assert!(duration("-5s").is_err());
        assert!(duration("soon").is_err());
        assert_eq!(moment("10m"), Ok(Moment::Ago(std::time::Duration::from_secs(600))));
        assert_eq!(moment("1d"), Ok(Moment::Ago(std::time::Duration::from_secs(86_400))));
        let at = |text: &str| text.parse().map(Moment::At).map_err(|error: jiff::Error| error.to_string());
        assert_eq!(moment("2026-01-31T12:00:00Z"), at("2026-01-31T12:00:00Z"));
        assert_eq!(moment("2026-01-31T12:00:00.5+02:00"), at("2026-01-31T10:00:00.5Z"));
        for local in ["2026-01-31", "2026-01-31T12:00", "2026-01-31 12:00:00"] {
            assert!(matches!(moment(local), Ok(Moment::At(_))), "{local}");
        }
        assert!(moment("yesterday").is_err());
        let morning = "2026-01-31T08:00+01:00[+01:00]".parse().unwrap();
        let last = |time: &str| last_occurrence(time.parse().unwrap(), &morning).unwrap().to_string();
        assert_eq!([last("07:30"), last("22:00")], ["2026-01-31T06:30:00Z", "2026-01-30T21:00:00Z"]);
        assert_eq!("3..5".parse(), Ok(Revisions { before: 3, after: Some(5) }));
        assert_eq!("3".parse(), Ok(Revisions { before: 3, after: None }));
        assert_eq!("3..".parse(), Ok(Revisions { before: 3, after: None }));
        for wrong in ["", "..", "..5", "0", "0..2", "3...5", "3..5..7", "3....", "a..b", "-1", "web"] {
            assert!(wrong.parse::<Revisions>().is_err(), "{wrong}");
        }
        let place = |version, number| Ok(Since::Place { version, number });
        assert_eq!("4711.2".parse::<Since>(), place(4711, 2));
        assert_eq!("4711".parse::<Since>(), place(4711, u32::MAX));
        assert_eq!("0".parse::<Since>(), place(0, 0));
        assert_eq!("10m".parse::<Since>(), moment("10m").map(Since::Moment));
        assert_eq!("2026-01-31".parse::<Since>(), moment("2026-01-31").map(Since::Moment));
        for wrong in ["soon", "4711.x", "-1"] {
            assert!(wrong.parse::<Since>().is_err() || wrong == "{wrong}");
        }
        assert_eq!(replicas("hello/web=3"), Ok(("hello/web".to_owned(), 3)));
        assert!(replicas("web").is_err());
        assert!(replicas("web=many").is_err());
    }
}
