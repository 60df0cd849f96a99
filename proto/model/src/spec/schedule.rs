//! Job schedules: a cron expression and a time zone.
//!
//! croner parses the expression and handles the calendar, and jiff handles time zones. When clocks go forward, a run
//! whose time is skipped starts right after the gap. When they go back, a run at a fixed time starts only once.

mod zoned;

use std::time::Duration;

use croner::{
    Cron,
    parser::{CronParser, FixedTimeRule, Seconds, Year},
};
use jiff::tz::TimeZone;
use serde::{Deserialize, Serialize};

use self::zoned::ZonedDateTime;
use super::{is_default, rules::RuleError};
use crate::time::Timestamp;

/// Maximum length of a cron expression.
const MAX_CRON: usize = 200;
/// The name and the help text of each field, in order.
const FIELDS: [(&str, &str); 5] = [
    ("minute", "write 0 to 59, several (0,30), a range (0-29) or a step (*/15)"),
    ("hour", "write 0 to 23, several (8,20), a range (8-17) or a step (*/2)"),
    ("day of the month", "write 1 to 31, several (1,15), a range (1-7), a step (*/2), or L for the last day"),
    ("month", "write 1 to 12 or JAN to DEC, several (3,9), a range (MAR-MAY) or a step (*/3)"),
    ("day of the week", "write 0 to 7 (0 and 7 are Sunday) or SUN to SAT, several (MON,FRI) or a range (MON-FRI)"),
];
const ORDER: &str = "write minute, hour, day of the month, month and day of the week, as in `0 3 * * *`";
const NICKNAMES: &str = "write one of @hourly, @daily, @midnight, @weekly, @monthly, @yearly and @annually";

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Schedule {
    /// Five fields, or a nickname such as `@daily`.
    pub cron: String,
    /// An IANA time zone name.
    pub time_zone: String,
    #[serde(default, skip_serializing_if = "is_default")]
    pub overlap: Overlap,
    /// A run that is delayed by more than this is skipped. `None`: the most recent missed run is started, however late.
    #[serde(default, skip_serializing_if = "is_default")]
    pub starting_deadline: Option<Duration>,
}

/// What to do when a run is due while the previous one is still running.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Overlap {
    /// Skip the new run.
    #[default]
    Skip,
    /// Stop the previous run and start the new one.
    Replace,
}

/// Computes the run times of a schedule.
#[derive(Clone, Debug)]
pub struct Times {
    cron: Cron,
    zone: TimeZone,
}

impl Schedule {
    /// A schedule in UTC, with every other field at its default.
    pub fn of(cron: impl Into<String>) -> Self {
        let time_zone = "UTC".to_owned();
        Self { cron: cron.into(), time_zone, overlap: Overlap::default(), starting_deadline: None }
    }

    pub fn times(&self) -> Result<Times, RuleError> {
        Ok(Times { cron: cron(&self.cron)?, zone: time_zone(&self.time_zone)? })
    }
}

impl Times {
    /// The first run time after `after`, if there is one.
    pub fn next(&self, after: Timestamp) -> Option<Timestamp> {
        let next = self.cron.find_next_occurrence(&ZonedDateTime::at(after, &self.zone)?, false).ok()?;
        next.moment()
    }

    /// The last run time at or before `until`.
    pub fn last(&self, until: Timestamp) -> Option<Timestamp> {
        let last = self.cron.find_previous_occurrence(&ZonedDateTime::at(until, &self.zone)?, true).ok()?;
        last.moment()
    }
}

pub fn time_zone(name: &str) -> Result<TimeZone, RuleError> {
    let unknown = |_| {
        let help = "write an IANA time zone name, such as Europe/Berlin, or UTC";
        RuleError::new(format!("there is no time zone {name:?}"), help)
    };
    TimeZone::get(name).map_err(unknown)
}

/// Parses a cron expression. The error names the invalid field.
pub fn cron(text: &str) -> Result<Cron, RuleError> {
    let parser = CronParser::builder()
        .seconds(Seconds::Disallowed)
        .year(Year::Disallowed)
        .fixed_time_rule(FixedTimeRule::NoWildcard)
        .build();
    let words = text.trim();
    let quoted = || format!("{:?}", words.chars().take(MAX_CRON).collect::<String>());
    if words.eq_ignore_ascii_case("@reboot") {
        return Err(RuleError::new("`@reboot` is not supported: a job does not run when a host boots", NICKNAMES));
    }
    let fields: Vec<&str> = words.split_whitespace().collect();
    let parsed = if words.len() > MAX_CRON { None } else { parser.parse(words).ok() };
    let Some(cron) = parsed else {
        if words.starts_with('@') {
            return Err(RuleError::new(format!("{} is not a cron nickname", quoted()), NICKNAMES));
        }
        if fields.len() != FIELDS.len() {
            let what = format!("a cron expression has 5 fields, {} has {}", quoted(), fields.len());
            let seconds = if fields.len() == 6 { "; there is no field for seconds" } else { "" };
            return Err(RuleError::new(what, format!("{ORDER}{seconds}")));
        }
        for (place, ((name, help), field)) in FIELDS.iter().zip(&fields).enumerate() {
            let mut alone = ["*"; 5];
            alone[place] = field;
            if parser.parse(&alone.join(" ")).is_err() {
                return Err(RuleError::new(
                    format!("{field:?} is not a valid {name} (the {} field)", ordinal(place)),
                    help,
                ));
            }
        }
        return Err(RuleError::new(format!("{} is not a cron expression", quoted()), ORDER));
    };
    // Any start time will do: a date that does not occur in the years that croner searches never occurs.
    let start = ZonedDateTime::at(Timestamp(0), &TimeZone::UTC);
    if start.is_some_and(|start| cron.find_next_occurrence(&start, false).is_err()) {
        return Err(RuleError::new(format!("{} matches no date", quoted()), "choose a day that exists in that month"));
    }
    Ok(cron)
}

fn ordinal(place: usize) -> &'static str {
    ["first", "second", "third", "fourth", "fifth"].get(place).copied().unwrap_or("last")
}

#[cfg(test)]
mod tests;
