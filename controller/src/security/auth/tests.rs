//! Tests of authorisation and connection eviction, without a network.

use std::time::Duration;

use roster_controller_core::state::{
    AuthorityRecord, Grant, Security,
    command::{Command, Entry},
};
use roster_model::id::Version;
use roster_tls::{Authority, Identity, Subject};

use super::{
    connections::{Full, MAX_ANONYMOUS, MAX_HANDSHAKES, MAX_PER_SUBJECT},
    *,
};

const DAY: Duration = Duration::from_secs(86_400);

fn now() -> Timestamp {
    SystemTime::now().into()
}

fn certificate(role: Role, name: &str) -> Arc<Certificate> {
    let subject = Subject { cluster: "abcdefghij234567".to_owned(), role, name: name.to_owned() };
    Arc::new(Certificate {
        subject,
        serial: "01".to_owned(),
        issued: Timestamp(0),
        logical_time: Timestamp(0),
        valid_from: Timestamp(0),
        expires: now().plus(DAY),
    })
}

fn member(role: Role, name: &str) -> Caller {
    Caller::new(Principal::Member(certificate(role, name), signer(1)), None)
}

fn auth(commands: Vec<Command>) -> AuthLayer {
    let mut state = ClusterState::default();
    let authority = AuthorityRecord {
        certificate: vec![1],
        key: Some(roster_controller_core::state::Secret::new("x")),
        since: Timestamp(0),
        cross: None,
    };
    let init = Command::InitCluster { cluster: "abcdefghij234567".parse().expect("an id"), authority };
    for (version, command) in std::iter::once(init).chain(commands).enumerate() {
        let applied = state.apply(Version(version as u64 + 1), &Entry::new(Timestamp(10), command));
        assert!(matches!(applied.outcome, roster_controller_core::state::command::Outcome::Applied), "{applied:?}");
    }
    AuthLayer::new(watch::Sender::new(Arc::new(state)).subscribe(), None)
}

fn ask(auth: &AuthLayer, caller: &Caller, path: &str, for_whom: Option<&str>) -> Result<Origin, tonic::Code> {
    let mut headers = HeaderMap::new();
    if let Some(for_whom) = for_whom {
        headers.insert(call::FORWARDED_FOR, for_whom.parse().expect("a value"));
    }
    auth.admit(caller, path, &headers).map_err(|status| status.code())
}

fn add_user(name: &str, role: UserRole, serial: &str) -> Command {
    let grant = Grant {
        serial: serial.to_owned(),
        request: [0; 32],
        authority: [0; 32],
        issued: Timestamp(10),
        logical_time: None,
        expires: now().plus(DAY),
    };
    Command::PutUser { name: name.to_owned(), role, grant, access_ends: None, revokes_until: None }
}

fn auth_with_users() -> AuthLayer {
    let users =
        [("v", UserRole::Viewer), ("o", UserRole::Operator), ("eve", UserRole::Operator), ("a", UserRole::Admin)];
    auth(users.map(|(name, role)| add_user(name, role, "01")).into())
}

const APPLY: &str = "/roster.v1.Control/Apply";
const LIST: &str = "/roster.v1.Control/ListTasks";
const TOKEN: &str = "/roster.v1.Cluster/CreateToken";
const SESSION: &str = "/roster.v1.Dispatch/Session";
const RAFT: &str = "/roster.v1.Raft/Messages";
const ENROLL: &str = "/roster.v1.Enroll/Enroll";
const INIT: &str = "/roster.v1.Local/Init";

#[test]
fn each_role_may_call_only_its_methods() {
    let auth = auth_with_users();
    let open = |caller: &Caller| {
        let all = [APPLY, LIST, TOKEN, SESSION, RAFT, ENROLL, INIT];
        all.into_iter().filter(|path| ask(&auth, caller, path, None).is_ok()).collect::<Vec<_>>()
    };
    assert_eq!(open(&Caller::new(Principal::Local, None)), [APPLY, LIST, TOKEN, SESSION, RAFT, ENROLL, INIT]);
    assert_eq!(open(&Caller::new(Principal::Stranger, None)), [ENROLL]);
    assert_eq!(open(&member(Role::Viewer, "v")), [LIST, ENROLL]);
    assert_eq!(open(&member(Role::Operator, "o")), [APPLY, LIST, ENROLL]);
    assert_eq!(open(&member(Role::Admin, "a")), [APPLY, LIST, TOKEN, ENROLL]);
    assert_eq!(open(&member(Role::Agent, "vm1")), [SESSION, ENROLL]);
    assert_eq!(open(&member(Role::Controller, "c1")), [RAFT, ENROLL]);
    assert_eq!(ask(&auth, &Caller::new(Principal::Stranger, None), LIST, None), Err(tonic::Code::Unauthenticated));
    assert_eq!(ask(&auth, &member(Role::Agent, "vm1"), LIST, None), Err(tonic::Code::PermissionDenied));
}

#[test]
fn only_controllers_speak_for_others() {
    let auth = auth_with_users();
    let controller = member(Role::Controller, "c1");
    let origin = ask(&auth, &controller, APPLY, Some("operator/eve")).expect("admitted");
    assert_eq!(origin, Origin { caller: "operator/eve".to_owned(), forwarded: true });
    // The role is checked again where the call arrives.
    assert_eq!(ask(&auth, &controller, TOKEN, Some("operator/eve")), Err(tonic::Code::PermissionDenied));
    assert_eq!(ask(&auth, &controller, INIT, Some("admin/root")), Err(tonic::Code::PermissionDenied));
    assert!(ask(&auth, &controller, ENROLL, Some("stranger")).is_ok());
    assert_eq!(ask(&auth, &controller, LIST, Some("stranger")), Err(tonic::Code::InvalidArgument));
    for nonsense in ["", "root", "king/arthur", "/"] {
        assert_eq!(ask(&auth, &controller, LIST, Some(nonsense)), Err(tonic::Code::InvalidArgument), "{nonsense:?}");
    }
    for other in [member(Role::Viewer, "v"), member(Role::Agent, "vm1"), member(Role::Operator, "o")] {
        let refused = ask(&auth, &other, TOKEN, Some("admin/ann"));
        assert_eq!(refused, Err(tonic::Code::PermissionDenied), "{other}");
    }
    let origin = ask(&auth, &member(Role::Viewer, "v"), LIST, Some("admin/ann")).expect("admitted as itself");
    assert_eq!(origin, Origin { caller: "viewer/v".to_owned(), forwarded: false });
}

#[test]
fn revoked_or_expired_certificates_are_rejected() {
    let add = |role, serial| add_user("eve", role, serial);
    let eve = member(Role::Admin, "eve");
    assert!(ask(&auth(vec![add(UserRole::Admin, "01")]), &eve, LIST, None).is_ok());
    let removed = auth(vec![add(UserRole::Admin, "01"), Command::RemoveUser { name: "eve".to_owned() }]);
    assert_eq!(ask(&removed, &eve, LIST, None), Err(tonic::Code::Unauthenticated));
    assert_eq!(ask(&removed, &eve, ENROLL, None), Err(tonic::Code::Unauthenticated));
    assert!(ask(&removed, &member(Role::Agent, "eve"), SESSION, None).is_ok(), "a node of that name is another");

    let demoted = auth(vec![add(UserRole::Admin, "01"), add(UserRole::Viewer, "02")]);
    assert_eq!(ask(&demoted, &eve, LIST, None), Err(tonic::Code::Unauthenticated));
    assert!(ask(&demoted, &member(Role::Viewer, "eve"), LIST, None).is_ok());

    let mut expired = Certificate::clone(&certificate(Role::Admin, "ann"));
    expired.expires = now();
    let expired = Caller::new(Principal::Member(Arc::new(expired), signer(1)), None);
    assert_eq!(
        ask(&auth(vec![add_user("ann", UserRole::Admin, "01")]), &expired, LIST, None),
        Err(tonic::Code::Unauthenticated)
    );
}

#[test]
fn an_unknown_user_is_rejected_also_in_a_forwarded_call() {
    let (auth, late) = (auth_with_users(), member(Role::Admin, "late"));
    assert_eq!(ask(&auth, &late, LIST, None), Err(tonic::Code::Unauthenticated));
    let forwarded = ask(&auth, &member(Role::Controller, "c1"), APPLY, Some("admin/late"));
    assert_eq!(forwarded, Err(tonic::Code::Unauthenticated));
}

#[test]
fn a_lagging_controller_rejects_only_revoked_users_for_good() {
    let late = Caller { may_be_lagging: true, ..member(Role::Admin, "late") };
    assert_eq!(ask(&auth(vec![]), &late, LIST, None), Err(tonic::Code::Unavailable));
    let add = || add_user("late", UserRole::Admin, "01");
    assert!(ask(&auth(vec![add()]), &late, LIST, None).is_ok());
    let removed = auth(vec![add(), Command::RemoveUser { name: "late".to_owned() }]);
    assert_eq!(ask(&removed, &late, LIST, None), Err(tonic::Code::Unauthenticated));
}

#[test]
fn unauthenticated_flood_evicts_only_unauthenticated_connections() {
    let connections = Connections::default();
    let ann = connections.begin();
    ann.settle(Some(&(certificate(Role::Admin, "ann"), signer(1)))).expect("there is room");
    let shaking: Vec<_> = (0..MAX_HANDSHAKES + 10).map(|_| connections.begin()).collect();
    assert!(shaking[..10].iter().all(|place| place.ended.is_cancelled()), "the oldest make way");
    assert!(!shaking[10..].iter().any(|place| place.ended.is_cancelled()));
    let strangers: Vec<_> = (0..MAX_ANONYMOUS + 5)
        .map(|_| {
            let place = connections.begin();
            place.settle(None).expect("strangers make way for strangers");
            place
        })
        .collect();
    assert_eq!(strangers.iter().filter(|place| place.ended.is_cancelled()).count(), 5);
    assert!(!ann.ended.is_cancelled());
    assert!(connections.count() <= (MAX_HANDSHAKES, MAX_ANONYMOUS, 1), "{:?}", connections.count());
    drop((shaking, strangers, ann));
    assert_eq!(connections.count(), (0, 0, 0));
}

#[test]
fn member_connections_are_limited_per_subject() {
    let connections = Connections::default();
    let eve = certificate(Role::Viewer, "eve");
    let place = || connections.begin();
    let mut held: Vec<_> = (0..MAX_PER_SUBJECT).map(|_| place()).collect();
    assert!(held.iter().all(|place| place.settle(Some(&(eve.clone(), signer(1)))).is_ok()));
    assert_eq!(place().settle(Some(&(eve.clone(), signer(1)))), Err(Full::Subject));
    assert_eq!(place().settle(Some(&(certificate(Role::Viewer, "ann"), signer(2)))), Ok(()));
    held.pop();
    assert_eq!(place().settle(Some(&(eve.clone(), signer(1)))), Ok(()));
    connections.end_refused(
        |certificate, _| if certificate.subject.name == "eve" { Err("gone".into()) } else { Ok(()) },
        |_| Duration::ZERO,
    );
    assert!(held.iter().all(|place| place.ended.is_cancelled()));
}

/// A state that trusts these CAs.
fn state_with(authorities: &[u8]) -> ClusterState {
    let record = |&byte| AuthorityRecord { certificate: vec![byte], key: None, since: Timestamp(0), cross: None };
    let security = Security { authorities: authorities.iter().map(record).collect(), ..Security::default() };
    let mut state = ClusterState::default();
    state.security = Arc::new(security);
    state
}

fn signer(authority: u8) -> Signer {
    Signer(roster_tls::fingerprint(&[authority]))
}

#[test]
fn a_ca_counts_as_removed_only_by_a_state_that_has_caught_up() {
    let check = |role, authority, state: &[u8], own: &[u8]| {
        let own: Vec<_> = own.iter().map(|&byte| vec![byte]).collect();
        signer(authority).check(role, &state_with(state), &own)
    };
    let (old, new) = (1, 2);
    for role in [Role::Controller, Role::Agent, Role::Admin] {
        assert_eq!(check(role, old, &[new, old], &[old]), Ok(()));
        assert_eq!(check(role, old, &[new, old], &[new, old]), Ok(()));
        assert_eq!(check(role, new, &[new], &[new, old]), Ok(()));
        assert_eq!(check(role, old, &[new], &[new, old]), Err(SignerError::Removed), "before the identity is saved");
        assert_eq!(check(role, old, &[new], &[new]), Err(SignerError::Removed), "on a connection that stayed open");
        let lagging = if role == Role::Controller { Ok(()) } else { Err(SignerError::Lagging) };
        assert_eq!(check(role, new, &[old], &[new, old]), lagging, "on a follower that has renewed");
        assert_eq!(check(role, old, &[], &[new, old]), lagging, "on a controller that has just joined");
    }
}

#[test]
fn a_cross_signed_chain_depends_on_the_oldest_ca_that_signed_a_part_of_it() {
    let now = SystemTime::now();
    let [old, new, unknown] = [(); 3].map(|()| Authority::new("abcdefghij234567", now).expect("a CA"));
    let own = Identity {
        certificates: Vec::new(),
        key_pem: String::new().into(),
        authorities: vec![new.certificate().to_vec(), old.certificate().to_vec()],
        cluster: String::new(),
        controllers: Vec::new(),
        peer: None,
    };
    // Only the signatures matter, so any certificate can be the first of a chain.
    let [by_old, by_new, by_unknown] = [&old, &new, &unknown].map(|ca| ca.cross_sign(&unknown, now).expect("signed"));
    let expected = |ca: &Authority| Some(Signer(roster_tls::fingerprint(ca.certificate())));
    assert_eq!(Signer::find(&own, &[&by_new, &by_old]), expected(&new));
    assert_eq!(Signer::find(&own, &[&by_unknown, &by_new]), expected(&new));
    assert_eq!(Signer::find(&own, &[&by_unknown, &by_new, &by_old]), expected(&old));
    assert_eq!(Signer::find(&own, &[&by_unknown]), None);
}

#[test]
fn removing_a_ca_closes_its_connections() {
    let connections = Connections::default();
    let open = |name, authority| {
        let place = connections.begin();
        place.settle(Some(&(certificate(Role::Agent, name), signer(authority)))).expect("there is room");
        place
    };
    let (old, new) = (open("vm1", 1), open("vm2", 2));
    let stranger = connections.begin();
    stranger.settle(None).expect("there is room");
    let trust = |authorities: &[u8]| {
        let (state, own) = (state_with(authorities), [vec![2], vec![1]]);
        connections.end_refused(
            |_, signer| signer.check(Role::Agent, &state, &own).map_err(|error| error.to_string()),
            |_| Duration::ZERO,
        );
    };
    trust(&[2, 1]);
    assert!(!old.ended.is_cancelled());
    trust(&[2]);
    assert!(old.ended.is_cancelled());
    assert!(!new.ended.is_cancelled() && !stranger.ended.is_cancelled());
}

#[test]
fn a_loopback_caller_is_an_admin_and_not_root() {
    let auth = auth(vec![]);
    let caller = Caller::new(Principal::Loopback, None);
    assert!(ask(&auth, &caller, TOKEN, None).is_ok());
    assert_eq!(ask(&auth, &caller, INIT, None), Err(tonic::Code::PermissionDenied));
}

#[test]
fn a_removal_that_the_other_controller_has_not_heard_of_counts() {
    let grant = roster_controller_core::state::Grant {
        serial: "01".to_owned(),
        request: [0; 32],
        authority: [0; 32],
        issued: Timestamp(10),
        logical_time: None,
        expires: now().plus(DAY),
    };
    let add = Command::PutUser {
        name: "eve".to_owned(),
        role: UserRole::Viewer,
        grant,
        access_ends: None,
        revokes_until: None,
    };
    let here = auth(vec![add.clone()]);
    let other = member(Role::Controller, "c2");
    assert!(ask(&here, &other, LIST, Some("viewer/eve")).is_ok());
    assert_eq!(ask(&here, &other, APPLY, Some("admin/eve")), Err(tonic::Code::Unauthenticated), "she is a viewer");
    let here = auth(vec![add, Command::RemoveUser { name: "eve".to_owned() }]);
    assert_eq!(ask(&here, &other, LIST, Some("viewer/eve")), Err(tonic::Code::Unauthenticated));
}

#[test]
fn concurrent_calls_are_limited_per_caller() {
    let auth = auth(vec![add_user("eve", UserRole::Viewer, "01")]);
    let turn = |caller: &Caller| {
        let origin = auth.admit(caller, "/grpc.health.v1.Health/Check", &HeaderMap::new()).expect("everybody's");
        auth.turn(caller, &origin).map_err(|status| status.code())
    };
    let at = |port| Caller::new(Principal::Stranger, Some(([127, 0, 0, 1], port).into()));
    let held: Vec<_> = (0..MAX_ANONYMOUS_CALLS).map(|_| turn(&at(1)).expect("there is room")).collect();
    assert_eq!(turn(&at(1)).expect_err("one too many"), tonic::Code::ResourceExhausted);
    assert!(turn(&at(2)).is_ok(), "another connection");
    drop(held);
    assert!(turn(&at(1)).is_ok(), "room again");
    let eve = member(Role::Viewer, "eve");
    let held: Vec<_> = (0..MAX_USER_CALLS).map(|_| turn(&eve).expect("there is room")).collect();
    assert_eq!(turn(&eve).expect_err("one too many"), tonic::Code::ResourceExhausted);
    assert!(held.iter().all(Option::is_some));
    for unbounded in [member(Role::Agent, "vm1"), member(Role::Controller, "c1")] {
        assert!(turn(&unbounded).expect("room").is_none(), "{unbounded}");
    }
}

#[test]
fn a_method_of_a_later_release_asks_for_an_upgrade() {
    let (auth, path) = (auth_with_users(), "/roster.v1.Volumes/Later");
    let forwarded = ask(&auth, &member(Role::Controller, "c1"), path, Some("admin/root"));
    assert_eq!(forwarded, Err(tonic::Code::Unimplemented));
    let direct = auth.admit(&member(Role::Viewer, "v"), path, &HeaderMap::new()).unwrap_err();
    assert!(direct.message().contains("upgrade"), "{direct}");
    assert_eq!(ask(&auth, &Caller::new(Principal::Stranger, None), path, None), Err(tonic::Code::Unauthenticated));
}
