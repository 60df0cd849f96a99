//! Each release's log and backup still load without loss. `tests/released` explains how they were created.

#[path = "../../../tests/released/records.rs"]
mod records;

use std::{collections::BTreeSet, fmt};

use roster_controller_core::state::ClusterState;
use roster_controller_raft::{Alone, Store, StoreConfig};
use roster_proto::wire::{self, cluster_client::ClusterClient};
use serde::{
    Deserialize, Deserializer,
    de::{MapAccess, SeqAccess, Visitor},
};
use tempfile::TempDir;
use tokio_util::sync::CancellationToken;

use crate::harness::Controller;

/// The data that one release's controller left.
struct Recorded {
    release: String,
    /// Contains the data directory, as `controller`.
    dir: TempDir,
    backup: Vec<u8>,
}

fn recorded() -> impl Iterator<Item = Recorded> {
    records::of_each_release("controller.tar.gz").into_iter().map(|(release, archive)| {
        let dir = tempfile::tempdir().expect("a directory");
        tar::Archive::new(flate2::read::GzDecoder::new(&archive[..])).unpack(dir.path()).expect("an archive");
        let backup = std::fs::read(dir.path().join("backup")).expect("the backup");
        Recorded { release, dir, backup }
    })
}

/// The encoded state in a backup: see `local/backup.rs`.
fn state_in(backup: &[u8]) -> &[u8] {
    let rest = backup.strip_prefix(b"roster-backup\n\x01").expect("a backup of format 1");
    let (length, rest) = rest.split_first_chunk().expect("the header's length");
    &rest[u32::from_be_bytes(*length) as usize..rest.len() - 4]
}

/// A stored value in generic form, independent of the current types.
#[derive(Clone, Debug, PartialEq)]
enum Stored {
    Nothing,
    Bool(bool),
    Number(i128),
    Real(f64),
    Text(String),
    Bytes(Vec<u8>),
    List(Vec<Stored>),
    Map(Vec<(Stored, Stored)>),
}

impl<'de> Deserialize<'de> for Stored {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Any;
        impl<'de> Visitor<'de> for Any {
            type Value = Stored;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("anything")
            }
            fn visit_unit<E>(self) -> Result<Stored, E> {
                Ok(Stored::Nothing)
            }
            fn visit_bool<E>(self, value: bool) -> Result<Stored, E> {
                Ok(Stored::Bool(value))
            }
            fn visit_i64<E>(self, value: i64) -> Result<Stored, E> {
                Ok(Stored::Number(value.into()))
            }
            fn visit_u64<E>(self, value: u64) -> Result<Stored, E> {
                Ok(Stored::Number(value.into()))
            }
            fn visit_f64<E>(self, value: f64) -> Result<Stored, E> {
                Ok(Stored::Real(value))
            }
            fn visit_str<E>(self, value: &str) -> Result<Stored, E> {
                Ok(Stored::Text(value.to_owned()))
            }
            fn visit_bytes<E>(self, value: &[u8]) -> Result<Stored, E> {
                Ok(Stored::Bytes(value.to_owned()))
            }
            fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Stored, A::Error> {
                let mut list = Vec::new();
                while let Some(item) = items.next_element()? {
                    list.push(item);
                }
                Ok(Stored::List(list))
            }
            fn visit_map<A: MapAccess<'de>>(self, mut items: A) -> Result<Stored, A::Error> {
                let mut map = Vec::new();
                while let Some(item) = items.next_entry()? {
                    map.push(item);
                }
                Ok(Stored::Map(map))
            }
        }
        deserializer.deserialize_any(Any)
    }
}

impl Stored {
    fn of(state: &[u8]) -> Self {
        let body = state.strip_prefix(b"roster-state\x01").expect("a state of format 1");
        rmp_serde::from_slice(body).expect("well-formed")
    }

    fn get(&self, key: &str) -> Option<&Self> {
        let Self::Map(map) = self else { return None };
        map.iter().find(|(name, _)| *name == Self::Text(key.to_owned())).map(|(_, value)| value)
    }

    /// The names of a state's parts.
    fn parts(&self) -> BTreeSet<&str> {
        let Self::Map(all) = self else { panic!("a state has names") };
        all.iter().map(|(name, _)| if let Self::Text(name) = name { name.as_str() } else { "?" }).collect()
    }

    fn len(&self) -> usize {
        match self {
            Self::List(list) => list.len(),
            Self::Map(map) => map.len(),
            _ => 0,
        }
    }

    /// Collects the parts of this value that are missing or different in `now`. Additions are allowed.
    fn lost(&self, now: &Self, path: &str, lost: &mut Vec<String>) {
        match (self, now) {
            (Self::Map(map), Self::Map(others)) => {
                for (key, value) in map {
                    let path = format!("{path}.{key:?}");
                    match others.iter().find(|(other, _)| other == key) {
                        Some((_, other)) => value.lost(other, &path, lost),
                        None => lost.push(format!("{path} is gone, it was {value:?}")),
                    }
                }
            }
            (Self::List(list), Self::List(others)) if list.len() == others.len() => {
                for (at, (value, other)) in list.iter().zip(others).enumerate() {
                    value.lost(other, &format!("{path}[{at}]"), lost);
                }
            }
            _ if self == now => {}
            _ => lost.push(format!("{path} was {self:?} and is {now:?}")),
        }
    }
}

fn compare(release: &str, then: &Stored, now: &Stored, parts: &BTreeSet<&str>) {
    let mut lost = Vec::new();
    for part in parts {
        let (then, now) = (then.get(part).expect("it was stored"), now.get(part).expect("it is stored today"));
        then.lost(now, part, &mut lost);
    }
    assert!(lost.is_empty(), "of {release}:\n{}", lost.join("\n"));
}

/// The parts that every release stores.
const PARTS: [&str; 13] = [
    "events",
    "version",
    "plan_base",
    "intent_base",
    "services",
    "tasks",
    "nodes",
    "controllers",
    "settings",
    "security",
    "brake",
    "departed",
    "requests",
];

/// The additional parts that releases after fbd0efa store.
const LATER_PARTS: [&str; 7] = ["volumes", "networks", "files", "history", "faults", "incidents", "forgotten_events"];

/// The additional parts that releases after 89596bf store. Their records have a second node, for a volume move.
const MOVE_PARTS: [&str; 2] = ["volume_moves", "volume_copies"];

/// The additional parts that releases after 5a6555ba store.
const ADDRESS_PARTS: [&str; 2] = ["stable_addresses", "address_reservations"];

/// The additional parts that releases after f296b782 store.
const CERTIFICATE_AND_TAG_PARTS: [&str; 2] = ["site_certificates", "tags"];

/// The additional parts that releases after e9b911cf store.
const RESTORE_PARTS: [&str; 1] = ["restores"];

#[test]
fn a_released_snapshot_is_read_and_written_whole() {
    for Recorded { release, backup, .. } in recorded() {
        let then = Stored::of(state_in(&backup));
        let with_missed_tags = [&PARTS[..], &LATER_PARTS, &MOVE_PARTS, &ADDRESS_PARTS, &["missed_tags"]].concat();
        let (parts, nodes) = match release.as_str() {
            "fbd0efa" => (PARTS.to_vec(), 1),
            "89596bf" => ([&PARTS[..], &LATER_PARTS].concat(), 1),
            "5a6555b" => ([&PARTS[..], &LATER_PARTS, &MOVE_PARTS].concat(), 2),
            "d792608" => ([&PARTS[..], &LATER_PARTS, &MOVE_PARTS, &ADDRESS_PARTS].concat(), 2),
            "ec0fe43" | "f296b78" => (with_missed_tags, 2),
            "e9b911c" => ([&with_missed_tags[..], &CERTIFICATE_AND_TAG_PARTS].concat(), 2),
            _ => ([&with_missed_tags[..], &CERTIFICATE_AND_TAG_PARTS, &RESTORE_PARTS].concat(), 2),
        };
        assert_eq!(then.parts(), BTreeSet::from_iter(parts), "of {release}");
        let count = |part: &str| then.get(part).map_or(0, Stored::len);
        assert!(
            count("services") >= 4 && count("tasks") > 8 && count("nodes") == nodes && count("events") > 20,
            "{then:?}"
        );
        let state = ClusterState::decode(state_in(&backup)).expect("today's state reads it");
        compare(&release, &then, &Stored::of(&state.encode()), &then.parts());
    }
}

/// Replays every recorded command. Events are not compared, because their wording may have improved.
#[tokio::test]
async fn a_released_log_is_read_whole() {
    for Recorded { release, dir, backup } in recorded() {
        let shutdown = CancellationToken::new();
        let config = StoreConfig::new(dir.path().join("controller"));
        let (store, task) = Store::<ClusterState>::open(config, Alone, shutdown.clone()).await.expect("opened");
        let (then, now) = (Stored::of(state_in(&backup)), Stored::of(&store.read().encode()));
        compare(&release, &then, &now, &(&then.parts() - &["events"].into()));
        shutdown.cancel();
        task.ended().await.expect("closed");
    }
}

#[tokio::test]
async fn a_controller_goes_on_with_what_a_release_left() {
    for Recorded { release, dir, backup } in recorded() {
        // A watch omits plain containers unless it names them.
        let containers = ClusterState::decode(state_in(&backup)).expect("a state").containers().count();
        let count = Stored::of(state_in(&backup)).get("services").map_or(0, Stored::len) - containers;
        let data = dir.path().join("data");
        std::fs::rename(dir.path().join("controller"), data).expect("where the controller looks");
        let controller = Controller::start_in(dir, &[]).await;
        let seen = controller.watch("its services", |seen| seen.services.len() == count).await;
        let services = seen.services.iter().map(|service| service.id.as_str());
        let services: Vec<_> = services.filter(|id| id.starts_with("hello/") || id.starts_with("shop/")).collect();
        assert_eq!(services, ["hello/web", "shop/job", "shop/probe", "shop/web"], "of {release}");
        let mut cluster = ClusterClient::new(controller.channel());
        let users = cluster.list_users(wire::ListUsersRequest {}).await.expect("listed").into_inner().users;
        let users: Vec<_> = users.iter().map(|user| (user.name.as_str(), user.role.as_str())).collect();
        assert_eq!(users, [("ann", "admin"), ("vic", "viewer")], "of {release}");
        let status = cluster.status(wire::ClusterStatusRequest {}).await.expect("status").into_inner();
        let settings = status.settings.expect("settings");
        assert_eq!((settings.replace_controller_after, settings.brake_for), (180_000_000, 0), "of {release}");
        controller.stop().await;
    }
}
