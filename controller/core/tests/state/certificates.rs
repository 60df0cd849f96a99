//! Revocations and the records of certificates, when the clock jumps.

use roster_controller_core::state::{
    AuthorityRecord, CertificateHolder, ClusterState, Grant, Secret, UserRole,
    command::{Command, Entry, Outcome},
};
use roster_model::{id::Version, time::Timestamp};
use serde::Serialize;

use super::cluster::{controller, founded};

fn day(number: u64) -> Timestamp {
    Timestamp(number * 86_400_000_000)
}

fn apply_on(state: &mut ClusterState, today: u64, command: Command) {
    let version = Version(state.version.0 + 1);
    assert_eq!(state.apply(version, &Entry::new(day(today), command)).outcome, Outcome::Applied);
}

fn ann() -> CertificateHolder {
    CertificateHolder::User("ann".to_owned())
}

/// Returns the certificate's logical time.
fn issue(state: &mut ClusterState, today: u64, name: &str) -> Timestamp {
    let time = state.security.next_logical_time(&CertificateHolder::User(name.to_owned()), day(today));
    let grant = Grant {
        serial: today.to_string(),
        request: [0; 32],
        authority: [0; 32],
        issued: day(today),
        expires: day(today + 90),
        logical_time: Some(time),
    };
    apply_on(
        state,
        today,
        Command::PutUser {
            name: name.to_owned(),
            role: UserRole::Viewer,
            grant,
            access_ends: None,
            revokes_until: None,
        },
    );
    time
}

fn remove_ann(state: &mut ClusterState, today: u64) {
    apply_on(state, today, Command::RemoveUser { name: "ann".to_owned() });
}

#[test]
fn a_removal_revokes_exactly_the_earlier_certificates_whatever_the_clock_showed() {
    for (first_issued, removed) in [(100, 3), (1, 100)] {
        let mut state = founded();
        let before = [issue(&mut state, first_issued, "ann"), issue(&mut state, 2, "ann")];
        remove_ann(&mut state, removed);
        let after = [issue(&mut state, 4, "ann"), issue(&mut state, 5, "ann")];
        assert_eq!(before.map(|time| state.security.is_revoked(&ann(), time)), [true; 2]);
        assert_eq!(after.map(|time| state.security.is_revoked(&ann(), time)), [false; 2]);
        remove_ann(&mut state, 6);
        assert_eq!(after.map(|time| state.security.is_revoked(&ann(), time)), [true; 2]);
    }
}

#[test]
fn a_revocation_lasts_as_long_as_a_ca_that_is_dated_in_the_future() {
    let authority =
        |since| AuthorityRecord { certificate: vec![1], key: Some(Secret::new("key")), since: day(since), cross: None };
    let mut state = founded();
    apply_on(&mut state, 100, Command::SetAuthorities { authorities: vec![authority(100)] });
    issue(&mut state, 1, "ann");
    remove_ann(&mut state, 2);
    apply_on(&mut state, 3, Command::SetAuthorities { authorities: vec![authority(3), authority(100)] });
    assert!(state.security.is_removed(&ann()));
}

#[test]
fn an_expired_grant_is_kept_unless_an_older_controller_would_delete_it() {
    let mut state = founded();
    issue(&mut state, 1, "ann");
    issue(&mut state, 200, "bob");
    assert!(state.security.grants.contains_key(&ann()));
    apply_on(&mut state, 200, controller(1, "c1"));
    issue(&mut state, 201, "bob");
    assert!(!state.security.grants.contains_key(&ann()));
}

#[test]
fn only_the_latest_serial_confirms_a_signing_request() {
    let mut state = founded();
    issue(&mut state, 1, "ann");
    let grant = Grant { serial: "2".to_owned(), request: [7; 32], ..state.security.grants[&ann()].clone() };
    apply_on(
        &mut state,
        2,
        Command::PutUser {
            name: "ann".to_owned(),
            role: UserRole::Viewer,
            grant,
            access_ends: None,
            revokes_until: None,
        },
    );
    for (serial, request) in [("1", [7; 32]), ("2", [0; 32])] {
        apply_on(&mut state, 3, Command::ConfirmGrant { holder: ann(), serial: serial.to_owned() });
        assert_eq!(state.security.grants[&ann()].request, request);
    }
}

#[test]
fn a_replacement_also_revokes_a_certificate_that_was_renewed_meanwhile() {
    let mut state = founded();
    let first = issue(&mut state, 1, "ann");
    let revokes_until = Some(state.security.revocation_time(&ann(), day(2)));
    let renewed =
        Grant { serial: "renewed".to_owned(), logical_time: Some(day(3)), ..state.security.grants[&ann()].clone() };
    let grant = Grant { serial: "new".to_owned(), logical_time: Some(day(2)), ..renewed.clone() };
    apply_on(&mut state, 3, Command::PutGrant { holder: ann(), grant: renewed });
    apply_on(
        &mut state,
        3,
        Command::PutUser { name: "ann".to_owned(), role: UserRole::Viewer, grant, access_ends: None, revokes_until },
    );
    assert!(state.security.refuses(&ann(), first, "1") && state.security.refuses(&ann(), day(3), "renewed"));
    assert!(!state.security.refuses(&ann(), day(2), "new"));
}

#[test]
fn a_user_that_an_earlier_release_added_again_keeps_both_certificates() {
    #[derive(Serialize)]
    enum ReleasedCommand<'a> {
        PutUser { name: &'a str, role: UserRole, grant: &'a Grant },
    }
    let mut state = founded();
    let first = issue(&mut state, 1, "ann");
    let grant = Grant { serial: "2".to_owned(), logical_time: Some(day(2)), ..state.security.grants[&ann()].clone() };
    let stored =
        rmp_serde::to_vec_named(&ReleasedCommand::PutUser { name: "ann", role: UserRole::Viewer, grant: &grant });
    apply_on(&mut state, 2, rmp_serde::from_slice(&stored.unwrap()).unwrap());
    assert!(state.security.revoked.is_empty() && !state.security.refuses(&ann(), first, "1"));
    assert_eq!(state.security.grants[&ann()], grant);
}
