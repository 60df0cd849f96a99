//! Adapts jiff's zoned times to croner's trait. croner's built-in support needs a later version of jiff.

use std::cmp::Ordering;

use croner::{
    CronError,
    time::{CivilDateTime, CronDateTime, Resolution, Weekday},
};
use jiff::{
    SignedDuration,
    civil::DateTime,
    tz::{AmbiguousOffset, TimeZone},
};

use crate::time::Timestamp;

#[derive(Clone, Debug)]
pub(super) struct ZonedDateTime(jiff::ZonedDateTime);

impl ZonedDateTime {
    /// `None`: outside jiff's range of years.
    pub(super) fn at(moment: Timestamp, zone: &TimeZone) -> Option<Self> {
        let micros = i64::try_from(moment.0).ok()?;
        Some(Self(jiff::Timestamp::from_microsecond(micros).ok()?.to_zoned_datetime(zone.clone())))
    }

    /// `None`: before 1970.
    pub(super) fn moment(&self) -> Option<Timestamp> {
        u64::try_from(self.0.timestamp().as_microsecond()).ok().map(Timestamp)
    }
}

fn small<T, U: TryFrom<T>>(number: T) -> Result<U, CronError> {
    U::try_from(number).map_err(|_| CronError::InvalidDate)
}

impl CronDateTime for ZonedDateTime {
    fn to_civil(&self) -> CivilDateTime {
        let at = self.0.datetime();
        let part = |number: i8| u32::try_from(number).unwrap_or_default();
        CivilDateTime::from_ymd_hms_opt(
            i32::from(at.year()),
            part(at.month()),
            part(at.day()),
            part(at.hour()),
            part(at.minute()),
            part(at.second()),
        )
        .expect("jiff has no other days and times")
    }

    fn civil_weekday(&self) -> Weekday {
        Weekday::from_days_from_sunday(u32::try_from(self.0.weekday().to_sunday_zero_offset()).unwrap_or_default())
    }

    fn resolve_civil(&self, civil: CivilDateTime) -> Result<Resolution<Self>, CronError> {
        let date_time = DateTime::new(
            small(civil.year())?,
            small(civil.month())?,
            small(civil.day())?,
            small(civil.hour())?,
            small(civil.minute())?,
            small(civil.second())?,
            0,
        );
        let date_time = date_time.map_err(|_| CronError::InvalidDate)?;
        let ambiguous = self.0.time_zone().to_ambiguous_zoned_datetime(date_time);
        let some =
            |found: Result<jiff::ZonedDateTime, jiff::Error>| found.map(Self).map_err(|_| CronError::InvalidTime);
        Ok(match ambiguous.offset() {
            AmbiguousOffset::Unambiguous { .. } => Resolution::Single(some(ambiguous.unambiguous())?),
            AmbiguousOffset::Fold { .. } => {
                Resolution::Ambiguous(some(ambiguous.clone().earlier())?, some(ambiguous.later())?)
            }
            AmbiguousOffset::Gap { .. } => Resolution::Gap,
        })
    }

    fn checked_add_seconds(&self, seconds: i64) -> Option<Self> {
        self.0.checked_add(SignedDuration::from_secs(seconds)).ok().map(Self)
    }

    fn cmp_instant(&self, other: &Self) -> Ordering {
        self.0.timestamp().cmp(&other.0.timestamp())
    }
}
