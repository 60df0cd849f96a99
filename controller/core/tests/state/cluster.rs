//! Commands about the cluster itself: controllers, trust, and request deduplication.

use roster_controller_core::state::{
    AuthorityRecord, CertificateHolder, ClusterState, Grant, MAX_CONTROLLERS, MAX_REQUEST_ID, MAX_REVOKED, MAX_TOKENS,
    REQUESTS_KEPT, Secret, TokenRole, UserRole,
    command::{Command, CommandError, Entry, Outcome},
    settings::Settings,
};
use roster_model::{
    id::{ClusterId, PeerId, Version},
    time::Timestamp,
};

use super::{apply, id, put, web};

fn cluster_id() -> ClusterId {
    "abcdefghij234567".parse().expect("a cluster's id")
}

fn authority(key: Option<&[u8]>, since: u64) -> AuthorityRecord {
    AuthorityRecord { certificate: vec![1, 2, 3], key: key.map(Secret::new), since: Timestamp(since), cross: None }
}

pub(super) fn founded() -> ClusterState {
    let mut state = ClusterState::default();
    let init = Command::InitCluster { cluster: cluster_id(), authority: authority(Some(b"key"), 1) };
    assert_eq!(apply(&mut state, init), Outcome::Applied);
    state
}

pub(super) fn controller(id: u64, name: &str) -> Command {
    Command::PutController {
        id: PeerId(id),
        name: name.parse().expect("a controller's name"),
        address: format!("10.0.0.{id}:7640"),
        release: "0.1.0".to_owned(),
        protocol: 1,
        spare: false,
    }
}

fn token(id: &str, uses: u32, expires: u64) -> Command {
    let (digest, expires) = (Secret::new(*b"digest"), Timestamp(expires));
    Command::PutToken { id: id.to_owned(), role: TokenRole::Agent, digest, expires, uses }
}

/// A grant for the signing request `request`, valid until `expires`.
fn grant(request: u8, expires: u64) -> Grant {
    Grant {
        serial: format!("{request:02x}"),
        request: [request; 32],
        authority: [1; 32],
        issued: Timestamp(0),
        logical_time: None,
        expires: Timestamp(expires),
    }
}

fn use_token_as(id: &str, name: &str, request: u8) -> Command {
    let (digest, grant) = (Secret::new(*b"digest"), grant(request, 1_000));
    Command::UseToken { id: id.to_owned(), digest, name: name.to_owned(), grant }
}

fn use_token(id: &str, digest: &[u8], name: &str) -> Command {
    let (digest, grant) = (Secret::new(digest), grant(1, 1_000));
    Command::UseToken { id: id.to_owned(), digest, name: name.to_owned(), grant }
}

pub(super) fn last_event(state: &ClusterState) -> String {
    state.events().next_back().map(|event| event.message.clone()).unwrap_or_default()
}

pub(super) fn refused(outcome: Outcome) -> CommandError {
    match outcome {
        Outcome::Refused(refusal) => refusal,
        other => panic!("not refused: {other:?}"),
    }
}

#[test]
fn a_cluster_is_initialised_only_once() {
    let mut state = founded();
    let again = Command::InitCluster { cluster: cluster_id(), authority: authority(Some(b"key"), 1) };
    assert_eq!(apply(&mut state, again), Outcome::Refused(CommandError::AlreadyInitialised(cluster_id())));
}

#[test]
fn initialising_a_cluster_needs_the_cas_key() {
    let keyless = Command::InitCluster { cluster: cluster_id(), authority: authority(None, 1) };
    assert_eq!(apply(&mut ClusterState::default(), keyless), Outcome::Refused(CommandError::NoAuthority));
}

#[test]
fn a_join_token_needs_an_initialised_cluster() {
    let early = apply(&mut ClusterState::default(), token("a", 1, 99));
    assert_eq!(early, Outcome::Refused(CommandError::NotInitialised));
}

#[test]
fn keys_and_token_digests_are_in_snapshots_but_not_in_debug_output() {
    let mut state = founded();
    apply(&mut state, token("a", 1, 99));
    let debug_output = format!("{state:?} {:?} {:?}", token("a", 1, 99), state.security);
    for secret in [b"key".as_slice(), b"digest"] {
        let numbers = format!("{secret:?}");
        assert!(!debug_output.contains(numbers.trim_matches(['[', ']'])), "{debug_output}");
    }
    let restored = ClusterState::decode(&state.encode()).expect("a valid snapshot");
    assert_eq!(restored.security.signing().and_then(|a| a.key.clone()), Some(Secret::new(*b"key")));
    assert_eq!(restored, state);
}

#[test]
fn a_snapshot_without_controllers_or_settings_is_decoded() {
    #[derive(serde::Serialize)]
    struct Old {
        version: Version,
        plan_base: Version,
        intent_base: Version,
        services: [(); 0],
        tasks: [(); 0],
        nodes: [(); 0],
        events: [(); 0],
    }
    let version = Version(3);
    let old = Old { version, plan_base: version, intent_base: version, services: [], tasks: [], nodes: [], events: [] };
    let mut bytes = b"roster-state\x01".to_vec();
    rmp_serde::encode::write_named(&mut bytes, &old).expect("memory");
    let state = ClusterState::decode(&bytes).expect("a valid snapshot");
    assert_eq!((state.version, state.settings.clone()), (version, Settings::default()));
}

#[test]
fn a_log_entry_with_only_a_time_and_a_command_is_decoded() {
    #[derive(serde::Serialize)]
    struct OldEntry {
        at: Timestamp,
        command: Command,
    }
    let mut bytes = vec![1];
    let command = put(&[("web", web(1))]);
    rmp_serde::encode::write_named(&mut bytes, &OldEntry { at: Timestamp(1), command: command.clone() })
        .expect("memory");
    assert_eq!(
        Entry::decode(&bytes).expect("a good entry"),
        Entry { protocol: 0, ..Entry::new(Timestamp(1), command) }
    );
}

#[test]
fn removing_a_controller_revokes_its_earlier_certificates() {
    let mut state = founded();
    assert_eq!(apply(&mut state, controller(1, "c1")), Outcome::Applied);
    assert_eq!(apply(&mut state, controller(1, "c1")), Outcome::Unchanged);
    apply(&mut state, controller(2, "c2"));
    assert_eq!(apply(&mut state, Command::RemoveController { id: PeerId(2) }), Outcome::Applied);
    let holder = CertificateHolder::Controller("c2".to_owned());
    assert!(state.security.is_revoked(&holder, Timestamp(state.version.0)));
    assert!(!state.security.is_revoked(&holder, Timestamp(state.version.0 + 1)));
    assert!(!state.security.is_revoked(&CertificateHolder::Agent("c2".to_owned()), Timestamp(1)));
}

#[test]
fn the_number_of_controllers_is_limited() {
    let mut state = founded();
    for n in 1..=MAX_CONTROLLERS as u64 {
        assert_eq!(apply(&mut state, controller(n + 100, &format!("d{n}"))), Outcome::Applied);
    }
    assert!(matches!(refused(apply(&mut state, controller(999, "e"))), CommandError::Limit(_)));
}

#[test]
fn a_join_token_needs_its_secret_and_has_limited_uses() {
    let mut state = founded();
    apply(&mut state, token("a", 2, 1_000));
    assert_eq!(apply(&mut state, token("a", 2, 1_000)), Outcome::Refused(CommandError::TokenExists("a".to_owned())));
    assert_eq!(apply(&mut state, use_token("a", b"guessed", "vm1")), Outcome::Refused(CommandError::UnknownToken));
    assert_eq!(apply(&mut state, use_token("b", b"digest", "vm1")), Outcome::Refused(CommandError::UnknownToken));
    assert_eq!(apply(&mut state, use_token("a", b"digest", "vm1")), Outcome::Applied);
    assert_eq!(last_event(&state), "agent vm1 is admitted by join token a (uses left: 1)");
    assert_eq!(apply(&mut state, use_token("a", b"digest", "vm2")), Outcome::Applied);
    let used_up = CommandError::TokenUsedUp("a".to_owned());
    assert_eq!(apply(&mut state, use_token("a", b"digest", "vm3")), Outcome::Refused(used_up));
}

#[test]
fn an_expired_join_token_is_refused() {
    let mut state = founded();
    apply(&mut state, token("late", 1, 2));
    let expired = CommandError::TokenExpired { id: "late".to_owned(), at: Timestamp(2) };
    assert_eq!(apply(&mut state, use_token("late", b"digest", "vm3")), Outcome::Refused(expired));
}

#[test]
fn a_revoked_join_token_is_unknown() {
    let mut state = founded();
    apply(&mut state, token("a", 2, 1_000));
    let revoke = || Command::RevokeToken { id: "a".to_owned() };
    assert_eq!(apply(&mut state, revoke()), Outcome::Applied);
    assert_eq!(apply(&mut state, revoke()), Outcome::Refused(CommandError::NoSuchToken("a".to_owned())));
    assert_eq!(apply(&mut state, use_token("a", b"digest", "vm3")), Outcome::Refused(CommandError::UnknownToken));
}

#[test]
fn a_name_with_a_valid_certificate_cannot_join_again() {
    let mut state = founded();
    apply(&mut state, token("a", 9, 10_000));
    let left = |state: &ClusterState| state.security.tokens["a"].uses_left;
    assert_eq!(apply(&mut state, use_token_as("a", "vm1", 1)), Outcome::Applied);
    let vm1 = CertificateHolder::Agent("vm1".to_owned());
    assert_eq!(refused(apply(&mut state, use_token_as("a", "vm1", 2))), CommandError::NameTaken(vm1.clone()));
    // A retry after a lost response.
    assert_eq!(apply(&mut state, use_token_as("a", "vm1", 1)), Outcome::Applied);
    assert_eq!(left(&state), 8);
    // The name is free again once its certificate has expired.
    let late = Entry::new(Timestamp(5_000), use_token_as("a", "vm1", 2));
    assert_eq!(state.apply(Version(state.version.0 + 1), &late).outcome, Outcome::Applied);
    assert_eq!((left(&state), state.security.grants[&vm1].request), (7, [2; 32]));
    assert_eq!(ClusterState::decode(&state.encode()).expect("a valid snapshot"), state);
}

#[test]
fn a_removed_member_cannot_renew_its_certificate() {
    let mut state = founded();
    let ann = CertificateHolder::User("ann".to_owned());
    let add = |request| Command::PutUser {
        name: "ann".to_owned(),
        role: UserRole::Viewer,
        grant: grant(request, 99),
        access_ends: None,
        revokes_until: None,
    };
    let renew = |request, expires| Command::PutGrant { holder: ann.clone(), grant: grant(request, expires) };
    apply(&mut state, add(1));
    assert_eq!(apply(&mut state, renew(2, 199)), Outcome::Applied);
    assert_eq!(state.security.users["ann"].expires, Timestamp(199));
    apply(&mut state, Command::RemoveUser { name: "ann".to_owned() });
    let removed = Timestamp(state.version.0);
    assert_eq!(refused(apply(&mut state, renew(3, 299))), CommandError::Removed(ann.clone()));
    assert!(state.security.refuses(&ann, removed, "03"));

    // Added again: the newest certificate is valid even if dated no later than the removal; all older ones are not.
    apply(&mut state, add(4));
    assert!(!state.security.refuses(&ann, Timestamp(0), "04"));
    assert!(state.security.refuses(&ann, Timestamp(0), "02"));
    assert_eq!(apply(&mut state, renew(5, 399)), Outcome::Applied);
}

#[test]
fn a_ca_rotation_lists_the_members_with_old_certificates() {
    let mut state = founded();
    apply(&mut state, token("a", 9, 10_000));
    apply(&mut state, use_token_as("a", "vm1", 1));
    let names = |state: &ClusterState, signer, now| {
        state.security.behind(signer, Timestamp(now)).map(ToString::to_string).collect::<Vec<_>>()
    };
    assert_eq!(names(&state, [1; 32], 9), Vec::<String>::new());
    assert_eq!(names(&state, [2; 32], 9), ["node vm1"]);
    assert_eq!(names(&state, [2; 32], 1_000), Vec::<String>::new(), "its certificate has expired");
}

#[test]
fn join_tokens_are_limited_and_expired_ones_are_dropped() {
    let mut state = founded();
    for n in 0..MAX_TOKENS {
        assert_eq!(apply(&mut state, token(&format!("t{n}"), 1, 2)), Outcome::Applied);
    }
    assert!(matches!(refused(apply(&mut state, token("more", 1, 99))), CommandError::Limit(_)));
    let two_days = Timestamp(2 * 24 * 3_600_000_000);
    let version = Version(state.version.0 + 1);
    let applied = state.apply(version, &Entry::new(two_days, token("more", 1, u64::MAX)));
    assert_eq!(applied.outcome, Outcome::Applied);
    assert_eq!(state.security.tokens.keys().collect::<Vec<_>>(), ["more"]);
}

#[test]
fn a_removed_user_is_refused_until_given_a_new_certificate() {
    let mut state = founded();
    let add = |role| Command::PutUser {
        name: "ann".to_owned(),
        role,
        grant: grant(1, 99),
        access_ends: None,
        revokes_until: None,
    };
    assert_eq!(apply(&mut state, add(UserRole::Viewer)), Outcome::Applied);
    assert_eq!(apply(&mut state, add(UserRole::Admin)), Outcome::Applied);
    assert_eq!(last_event(&state), "user ann is admin instead of viewer now");
    let issued = Timestamp(state.version.0);
    let remove = || Command::RemoveUser { name: "ann".to_owned() };
    assert_eq!(apply(&mut state, remove()), Outcome::Applied);
    assert_eq!(apply(&mut state, remove()), Outcome::Refused(CommandError::NoSuchUser("ann".to_owned())));
    assert!(state.security.is_revoked(&CertificateHolder::User("ann".to_owned()), issued));
    apply(&mut state, add(UserRole::Viewer));
    assert!(state.security.is_revoked(&CertificateHolder::User("ann".to_owned()), issued));
    assert!(!state.security.is_revoked(&CertificateHolder::User("ann".to_owned()), Timestamp(state.version.0)));
}

#[test]
fn a_ca_rotation_drops_the_revocations_of_the_old_ca() {
    let mut state = founded();
    for n in 0..MAX_REVOKED {
        apply(
            &mut state,
            Command::PutUser {
                name: format!("u{n}"),
                role: UserRole::Viewer,
                grant: grant(1, 9),
                access_ends: None,
                revokes_until: None,
            },
        );
        assert_eq!(apply(&mut state, Command::RemoveUser { name: format!("u{n}") }), Outcome::Applied);
    }
    apply(
        &mut state,
        Command::PutUser {
            name: "ann".to_owned(),
            role: UserRole::Viewer,
            grant: grant(1, 9),
            access_ends: None,
            revokes_until: None,
        },
    );
    let remove = || Command::RemoveUser { name: "ann".to_owned() };
    assert!(matches!(refused(apply(&mut state, remove())), CommandError::Limit(_)));
    let both = vec![authority(Some(b"new"), 1_000_000), authority(None, 1)];
    assert_eq!(apply(&mut state, Command::SetAuthorities { authorities: both }), Outcome::Applied);
    assert_eq!(state.security.revoked.len(), MAX_REVOKED);
    let one = vec![authority(Some(b"new"), 1_000_000)];
    assert_eq!(apply(&mut state, Command::SetAuthorities { authorities: one.clone() }), Outcome::Applied);
    assert_eq!(apply(&mut state, Command::SetAuthorities { authorities: one }), Outcome::Unchanged);
    assert!(state.security.revoked.is_empty());
    assert_eq!(apply(&mut state, remove()), Outcome::Applied);
}

#[test]
fn the_signing_ca_needs_its_key() {
    let mut state = founded();
    let none = apply(&mut state, Command::SetAuthorities { authorities: vec![authority(None, 1)] });
    assert_eq!(none, Outcome::Refused(CommandError::NoAuthority));
}

#[test]
fn settings_out_of_range_are_refused() {
    let mut state = ClusterState::default();
    let forever = Settings { brake_for: 0, replace_controller_after: 0, ..Settings::default() };
    assert_eq!(apply(&mut state, Command::Configure { settings: forever.clone() }), Outcome::Applied);
    assert_eq!(apply(&mut state, Command::Configure { settings: forever }), Outcome::Unchanged);
    for wrong in [
        Settings { certificate_lifetime: 1_000_000, ..Settings::default() },
        Settings { certificate_lifetime: u64::MAX, ..Settings::default() },
        Settings { brake_for: 1, ..Settings::default() },
    ] {
        let refusal = refused(apply(&mut state, Command::Configure { settings: wrong }));
        assert!(matches!(refusal, CommandError::OutOfRange { .. }), "{refusal}");
    }
}

#[test]
fn a_repeated_request_id_gets_the_original_outcome_and_has_no_effect() {
    let mut state = ClusterState::default();
    let mut submit = |request: &str, replicas: u32| {
        let version = Version(state.version.0 + 1);
        let request = Some(request.to_owned());
        let entry = Entry { request, ..Entry::new(Timestamp(version.0), put(&[("web", web(replicas))])) };
        let applied = state.apply(version, &entry);
        assert_eq!(state.version, version);
        (applied.version, applied.outcome, state.services.get(&id("web")).map(|s| s.version))
    };
    assert_eq!(submit("a", 1), (Version(1), Outcome::Applied, Some(Version(1))));
    assert_eq!(submit("b", 1), (Version(2), Outcome::Unchanged, Some(Version(1))));
    assert_eq!(submit("c", 3), (Version(3), Outcome::Applied, Some(Version(3))));
    assert_eq!(submit("a", 1), (Version(1), Outcome::Applied, Some(Version(3))));
    assert_eq!(submit("b", 1), (Version(2), Outcome::Unchanged, Some(Version(3))));
    let (version, refusal, _) = submit("d", u32::MAX);
    assert!(matches!(refusal, Outcome::Refused(CommandError::Limit(_))));
    assert_eq!(submit("d", 1).0, version);
    let long = "x".repeat(MAX_REQUEST_ID + 1);
    let first = submit(&long, 4).0;
    assert!(submit(&long, 4).0 > first, "too long to be remembered");

    for n in 0..REQUESTS_KEPT {
        submit(&n.to_string(), 4);
    }
    assert!(submit("a", 4).0 > Version(9), "forgotten");
    let restored = ClusterState::decode(&state.encode()).expect("a valid snapshot");
    assert_eq!(restored, state);
}
