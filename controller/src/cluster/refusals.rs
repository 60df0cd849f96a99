//! Why this controller last refused each member, for status commands. Kept in memory only.
//!
//! Callers record only the names of known nodes, or names from certificates that the cluster's CA signed.

use std::{
    collections::HashMap,
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use roster_tls::Role;

/// Beyond this many members, the oldest record is dropped.
const MAX_RECORDS: usize = 4_096;
/// How long the reason for a refused call takes precedence over the less specific one for a refused connection.
const PRECEDENCE: Duration = Duration::from_secs(60);

#[derive(Debug, Default)]
pub struct Refusals {
    records: Mutex<HashMap<(Role, String), Record>>,
}

#[derive(Debug)]
struct Record {
    reason: String,
    at: Instant,
    is_call: bool,
}

impl Refusals {
    /// The reason and what to do. `None` if the member was accepted since.
    pub fn last(&self, role: Role, name: &str) -> Option<String> {
        self.records.lock().get(&(role, name.to_owned())).map(|record| record.reason.clone())
    }

    pub fn record(&self, role: Role, name: &str, reason: String) {
        self.insert((role, name.to_owned()), Record { reason, at: Instant::now(), is_call: true });
    }

    pub(crate) fn record_connection(&self, role: Role, name: &str, reason: String) {
        self.insert((role, name.to_owned()), Record { reason, at: Instant::now(), is_call: false });
    }

    pub(crate) fn clear(&self, role: Role, name: &str) {
        self.records.lock().remove(&(role, name.to_owned()));
    }

    fn insert(&self, member: (Role, String), record: Record) {
        let mut records = self.records.lock();
        if !record.is_call && records.get(&member).is_some_and(|last| last.is_call && last.at.elapsed() < PRECEDENCE) {
            return;
        }
        records.insert(member, record);
        if records.len() > MAX_RECORDS {
            let oldest = records.iter().min_by_key(|(_, record)| record.at).map(|(member, _)| member.clone());
            records.retain(|member, _| Some(member) != oldest.as_ref());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_specific_reason_is_kept_until_the_member_is_accepted() {
        let refusals = Refusals::default();
        refusals.record(Role::Agent, "vm1", "renewal is off".to_owned());
        refusals.record_connection(Role::Agent, "vm1", "expired".to_owned());
        assert_eq!(refusals.last(Role::Agent, "vm1").as_deref(), Some("renewal is off"));
        assert_eq!(refusals.last(Role::Controller, "vm1"), None);
        refusals.clear(Role::Agent, "vm1");
        assert_eq!(refusals.last(Role::Agent, "vm1"), None);
    }

    #[test]
    fn the_records_are_bounded() {
        let refusals = Refusals::default();
        for number in 0..=MAX_RECORDS {
            refusals.record(Role::Agent, &format!("vm{number}"), String::new());
        }
        assert_eq!(refusals.records.lock().len(), MAX_RECORDS);
    }
}
