//! The stored form of a [`Rollout`]. The names, order and defaults of its fields must not change.

use roster_model::{
    cause::Cause,
    report::{Paused, RolledBack, Undone},
};
use serde::{Deserialize, Serialize};

use super::{Direction, Earlier, Evidence, Hold, ListenerCheck, OnApply, Predecessor, Retention, Retries, Rollout};
use crate::state::is_default;

#[derive(Default, Serialize, Deserialize)]
#[serde(default, rename = "Rollout")]
pub(super) struct StoredRollout {
    #[serde(skip_serializing_if = "Option::is_none")]
    earlier: Option<Earlier>,
    #[serde(skip_serializing_if = "is_default")]
    on_trial: bool,
    #[serde(skip_serializing_if = "is_default")]
    canary: bool,
    #[serde(skip_serializing_if = "is_default")]
    canary_failed: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    failure: Option<Cause>,
    #[serde(skip_serializing_if = "is_default")]
    retries_on_apply: bool,
    #[serde(skip_serializing_if = "is_default")]
    is_rollback: bool,
    #[serde(skip_serializing_if = "is_default")]
    keeps_earlier: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    paused: Option<Paused>,
    #[serde(skip_serializing_if = "Option::is_none")]
    rolled_back: Option<RolledBack>,
    #[serde(skip_serializing_if = "Option::is_none")]
    undone: Option<Undone>,
    #[serde(skip_serializing_if = "is_default")]
    is_forced: bool,
    #[serde(skip_serializing_if = "is_default")]
    replaces_server: bool,
    #[serde(skip_serializing_if = "is_default")]
    has_worked: bool,
    #[serde(skip_serializing_if = "is_default")]
    is_untried: bool,
    #[serde(skip_serializing_if = "is_default")]
    retries: Retries,
}

impl From<StoredRollout> for Rollout {
    fn from(stored: StoredRollout) -> Self {
        let hold = match (stored.canary, stored.canary_failed) {
            (false, false) => Hold::None,
            (true, false) => Hold::AfterCanaries,
            (true, true) => Hold::CanariesFailed,
            (false, true) => Hold::EndedByRollback,
        };
        // No release stores both `is_untried` and `has_worked`.
        let evidence = if stored.is_untried {
            Evidence::Untried
        } else if stored.has_worked {
            Evidence::Worked
        } else {
            Evidence::None
        };
        Self {
            earlier: stored.earlier,
            paused: stored.paused,
            rolled_back: stored.rolled_back,
            undone: stored.undone,
            retries: stored.retries,
            hold,
            failure: stored.failure,
            on_apply: if stored.retries_on_apply { OnApply::Retry } else { OnApply::KeepHold },
            retention: Retention::new(stored.on_trial, stored.keeps_earlier),
            evidence,
            direction: if stored.is_rollback { Direction::EarlierRevision } else { Direction::NewRevision },
            predecessor: if stored.replaces_server { Predecessor::Server } else { Predecessor::Other },
            listener_check: if stored.is_forced { ListenerCheck::Waived } else { ListenerCheck::Required },
        }
    }
}

impl From<Rollout> for StoredRollout {
    fn from(rollout: Rollout) -> Self {
        Self {
            on_trial: rollout.is_on_trial(),
            canary: rollout.stops_after_canaries(),
            canary_failed: matches!(rollout.hold, Hold::CanariesFailed | Hold::EndedByRollback),
            retries_on_apply: rollout.on_apply == OnApply::Retry,
            is_rollback: rollout.is_rollback(),
            keeps_earlier: rollout.keeps_earlier(),
            is_forced: rollout.is_forced(),
            replaces_server: rollout.replaces_server(),
            has_worked: rollout.has_worked(),
            is_untried: rollout.is_untried(),
            earlier: rollout.earlier,
            failure: rollout.failure,
            paused: rollout.paused,
            rolled_back: rollout.rolled_back,
            undone: rollout.undone,
            retries: rollout.retries,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use roster_model::{id::Version, spec::ServiceSpec, time::Timestamp};

    use super::*;
    use crate::message_pack;

    /// The fields that 0.7.0 writes, in its order. It omits those that have their default value.
    const FIELDS: [&str; 16] = [
        "earlier",
        "on_trial",
        "canary",
        "canary_failed",
        "failure",
        "retries_on_apply",
        "is_rollback",
        "keeps_earlier",
        "paused",
        "rolled_back",
        "undone",
        "is_forced",
        "replaces_server",
        "has_worked",
        "is_untried",
        "retries",
    ];
    const OTHER_THAN_BOOLEANS: [&str; 6] = ["earlier", "failure", "paused", "rolled_back", "undone", "retries"];

    fn encode(value: &impl Serialize) -> Vec<u8> {
        let mut bytes = Vec::new();
        message_pack::write(&mut bytes, value).unwrap();
        bytes
    }

    /// Encodes a value of the field that is not its default.
    fn encode_value(field: &str) -> Vec<u8> {
        let version = Version(7);
        let at = Timestamp(9);
        match field {
            "earlier" => encode(&Earlier { spec: Arc::new(ServiceSpec::of_image("app:1", 1)), version, until: at }),
            "failure" => encode(&Cause::LeaseLost),
            "paused" => encode(&Paused { by: "ann".to_owned(), at }),
            "rolled_back" => {
                let task = "task".parse().unwrap();
                encode(&RolledBack { version, at, task, name: "web.1".to_owned(), cause: Cause::LeaseLost })
            }
            "undone" => encode(&Undone { version, at, by: "ann".to_owned() }),
            "retries" => encode(&Retries { by_users: 1, ..Retries::default() }),
            _ => encode(&true),
        }
    }

    /// Encodes a MessagePack map of at most 15 fields.
    fn encode_fields(fields: &[&str]) -> Vec<u8> {
        let mut bytes = vec![0x80 + u8::try_from(fields.len()).unwrap()];
        for field in fields {
            bytes.extend(encode(field));
            bytes.extend(encode_value(field));
        }
        bytes
    }

    fn decode_fields(fields: &[&str]) -> Rollout {
        message_pack::read(&mut encode_fields(fields).as_slice()).unwrap()
    }

    #[test]
    fn every_stored_combination_of_booleans_is_written_back_unchanged() {
        let booleans: Vec<&str> = FIELDS.into_iter().filter(|field| !OTHER_THAN_BOOLEANS.contains(field)).collect();
        for combination in 0..1_u32 << booleans.len() {
            for has_other_fields in [false, true] {
                let mut fields = FIELDS.to_vec();
                fields.retain(|field| match booleans.iter().position(|boolean| boolean == field) {
                    Some(bit) => combination & (1 << bit) != 0,
                    None => has_other_fields,
                });
                if fields.contains(&"has_worked") && fields.contains(&"is_untried") {
                    continue;
                }
                assert_eq!(encode(&decode_fields(&fields)), encode_fields(&fields), "{fields:?}");
            }
        }
    }

    #[test]
    fn a_rollout_without_stored_fields_is_the_default() {
        assert_eq!(decode_fields(&[]), Rollout::default());
    }

    #[test]
    fn an_update_that_is_stored_as_both_untried_and_working_stays_untried() {
        assert_eq!(decode_fields(&["has_worked", "is_untried"]), decode_fields(&["is_untried"]));
    }
}
