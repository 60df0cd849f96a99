//! Wire conversions for scheduled jobs.

use std::time::Duration;

use roster_model::{
    report::{LastRun, RunState, Runs},
    spec::{Overlap, Schedule},
    time::Timestamp,
};

use super::{ConvertError, enumeration, micros, optional, twin_enum};
use crate::wire;

twin_enum!(wire::last_run::State, RunState, "state", {
    Running <=> Running, Succeeded <=> Succeeded, Failed <=> Failed,
});

impl From<Schedule> for wire::Schedule {
    fn from(schedule: Schedule) -> Self {
        let overlap = match schedule.overlap {
            Overlap::Skip => wire::schedule::Overlap::Skip,
            Overlap::Replace => wire::schedule::Overlap::Replace,
        };
        Self {
            cron: schedule.cron,
            time_zone: schedule.time_zone,
            overlap: overlap.into(),
            starting_deadline: schedule.starting_deadline.map(micros),
        }
    }
}

impl TryFrom<wire::Schedule> for Schedule {
    type Error = ConvertError;
    fn try_from(schedule: wire::Schedule) -> Result<Self, ConvertError> {
        let overlap = wire::schedule::Overlap::try_from(schedule.overlap);
        Ok(Self {
            cron: schedule.cron,
            time_zone: schedule.time_zone,
            overlap: match overlap.map_err(|_| ConvertError::new("overlap", "is not known"))? {
                wire::schedule::Overlap::Skip => Overlap::Skip,
                wire::schedule::Overlap::Replace => Overlap::Replace,
            },
            starting_deadline: schedule.starting_deadline.map(Duration::from_micros),
        })
    }
}

impl From<Runs> for wire::Runs {
    fn from(runs: Runs) -> Self {
        let last = |last: LastRun| wire::LastRun {
            began: last.began.into(),
            ended: last.ended.map(Into::into),
            state: wire::last_run::State::from(last.state).into(),
        };
        Self { next: runs.next.map(Into::into), last: runs.last.map(last) }
    }
}

impl TryFrom<wire::Runs> for Runs {
    type Error = ConvertError;
    fn try_from(runs: wire::Runs) -> Result<Self, ConvertError> {
        Ok(Self { next: runs.next.map(Timestamp), last: optional("last", runs.last)? })
    }
}

impl TryFrom<wire::LastRun> for LastRun {
    type Error = ConvertError;
    fn try_from(last: wire::LastRun) -> Result<Self, ConvertError> {
        Ok(Self {
            began: Timestamp(last.began),
            ended: last.ended.map(Timestamp),
            state: enumeration::<wire::last_run::State, _>("state", last.state)?,
        })
    }
}
