//! The certificates of routes: the schedule of orders, and the secrets that supply certificates.

use roster_controller_core::{
    protocol::CERTIFICATE_CHANGES,
    state::{CertificateStep, FailureKind, Record, SiteCertificate, SuppliedCertificate, Validity, acme_file},
};
use roster_model::{
    id::PeerId,
    spec::{FileId, FileKind, FileSource, Route, Sealed},
};

use super::*;

const HOST: &str = "shop.example";
const CA: &str = "https://ca.example/directory";
const MINUTE: Duration = Duration::from_secs(60);
const DAY: Duration = Duration::from_secs(24 * 3600);

fn day(number: u32) -> Timestamp {
    Timestamp(0).plus(number * DAY)
}

fn sealed(content: &str) -> Sealed {
    Sealed { revision: content.to_owned(), size: content.len() as u64, bytes: content.to_owned().into() }
}

fn apply_at(state: &mut ClusterState, at: Timestamp, command: Command) -> SiteCertificate {
    state.apply(Version(state.version.0 + 1), &Entry::new(at, command));
    assert_eq!(&ClusterState::decode(&state.encode()).expect("a valid snapshot"), state);
    SiteCertificate::clone(&state.site_certificates.hosts[HOST])
}

fn fail(kind: FailureKind) -> Command {
    fail_for(kind, Duration::ZERO)
}

fn fail_for(kind: FailureKind, retry_after: Duration) -> Command {
    let step = CertificateStep::Failed { directory: CA.to_owned(), kind, error: "no route".to_owned(), retry_after };
    Command::AdvanceCertificate { host: HOST.to_owned(), step }
}

/// Valid from day 10 to day 100.
fn issue() -> Command {
    let validity = Validity { not_before: day(10), not_after: day(100) };
    let step = CertificateStep::Issued { directory: CA.to_owned(), pem: sealed("pem"), validity };
    Command::AdvanceCertificate { host: HOST.to_owned(), step }
}

#[test]
fn failed_orders_back_off_exponentially_up_to_a_day() {
    let (mut state, mut times) = (ClusterState::default(), vec![day(1)]);
    for attempt in 0..100 {
        times.push(apply_at(&mut state, times[attempt], fail(FailureKind::Validation)).order_time(CA));
    }
    assert!(times.windows(5).all(|five| five[4].since(five[0]) > 60 * MINUTE));
    let delays = Vec::from_iter(times.windows(2).map(|two| two[1].since(two[0])));
    assert_eq!(delays[..9], [1, 10, 20, 40, 80, 160, 320, 640, 1280].map(|minutes| minutes * MINUTE));
    assert!(delays[9..].iter().all(|delay| *delay == DAY));
}

#[test]
fn an_apply_retries_a_failed_order_within_the_cas_rate_limit() {
    let (mut state, mut now, mut delays) = (ClusterState::default(), day(1), Vec::new());
    apply(&mut state, put_site(None));
    let services = state.services.clone();
    for _ in 0..7 {
        apply_at(&mut state, now, fail(FailureKind::Validation));
        let next = apply_at(&mut state, now, put_site(None)).order_time(CA);
        delays.push(next.since(now).as_secs() / 60);
        now = next;
    }
    assert_eq!(delays, [0, 0, 0, 0, 12, 12, 12]);
    assert_eq!(state.services, services);
    assert_eq!(apply_at(&mut state, now, fail(FailureKind::Validation)).order_time(CA), now.plus(640 * MINUTE));
}

#[test]
fn neither_the_backoff_nor_an_apply_precedes_retry_after() {
    let mut state = ClusterState::default();
    assert_eq!(apply_at(&mut state, day(1), fail_for(FailureKind::RateLimited, 2 * DAY)).order_time(CA), day(3));
    assert_eq!(apply_at(&mut state, day(2), put_site(None)).order_time(CA), day(3));
}

#[test]
fn an_unreachable_ca_neither_raises_nor_resets_the_backoff() {
    let mut state = ClusterState::default();
    let mut delay = |kind| apply_at(&mut state, day(1), fail(kind)).order_time(CA).since(day(1));
    let kinds = [FailureKind::Validation, FailureKind::Unreachable, FailureKind::Unreachable, FailureKind::Other];
    assert_eq!(kinds.map(&mut delay), [MINUTE, MINUTE, MINUTE, 10 * MINUTE]);
}

#[test]
fn renewal_is_due_after_two_thirds_and_at_once_with_another_ca() {
    let mut state = ClusterState::default();
    apply_at(&mut state, day(9), fail(FailureKind::Validation));
    let record = apply_at(&mut state, day(10), issue());
    assert_eq!((record.order_time(CA), record.kept_until(), record.failure), (day(70), day(100), None));

    let record = apply_at(&mut state, day(70), fail(FailureKind::Validation));
    assert_eq!(record.order_time(CA), day(70).plus(MINUTE));
    assert_eq!(record.order_time("https://other.example/directory"), Timestamp(0));
    assert_eq!(state.served_certificate(HOST, None), Some(&sealed("pem")));
}

#[test]
fn a_clock_that_is_ahead_causes_no_loop_of_orders_and_delays_none_after_its_correction() {
    let mut state = ClusterState::default();
    assert_eq!(apply_at(&mut state, day(500), issue()).order_time(CA), day(502));
    apply_at(&mut state, day(502), fail(FailureKind::Validation));
    assert_eq!(apply_at(&mut state, day(11), Command::CorrectTimes { step: 0 }).order_time(CA), day(70));
    // After a VM's pause, the certificate is really older.
    let step = i64::try_from(day(80).0).expect("it fits");
    assert_eq!(apply_at(&mut state, day(91), Command::CorrectTimes { step }).order_time(CA), day(70));
}

fn secret() -> FileId {
    FileId { kind: FileKind::Secret, name: "tls".parse().expect("a name") }
}

fn put_site(source: Option<FileSource>) -> Command {
    let certificate = source.is_some().then(|| secret().name);
    let route =
        Route { https: true, host: HOST.to_owned(), path: String::new(), port: Some(80), certificate, redirect: None };
    let spec = ServiceSpec { routes: vec![route], ..web(1) };
    let mut stack = StackSpec::of_services(id("web").stack, [(id("web").name, spec)].into());
    stack.files.extend(source.map(|source| (secret(), source)));
    let record = Some(Record::new(&stack, "admin/ada".to_owned(), None).expect("it can be encoded"));
    Command::PutStack { stack, prune: false, base: None, record, found: Default::default() }
}

#[test]
fn a_supplied_certificate_is_kept_while_it_is_used_and_a_rollback_restores_it() {
    let mut state = ClusterState::default();
    let supplied = |content| put_site(Some(FileSource::Sealed(sealed(content))));
    assert_eq!(apply(&mut state, supplied("one")), Outcome::Applied);
    let spec_version = state.services[&id("web")].spec_version;
    assert_eq!(apply(&mut state, supplied("two")), Outcome::Applied);
    assert_eq!(state.services[&id("web")].spec_version, spec_version, "no task is replaced");
    assert_eq!(Vec::from_iter(state.files[&secret()].contents.keys()), ["two"]);
    let removal = apply(&mut state, Command::RemoveFiles { files: vec![secret()] });
    assert!(matches!(removal, Outcome::Refused(CommandError::FileInUse { .. })), "{removal:?}");

    let first_revision = |state: &ClusterState| {
        let revision = &state.history[&id("web").stack].revisions[0];
        state.again(revision, revision.stack().expect("it can be decoded")).expect("nothing is missing").files
    };
    assert_eq!(first_revision(&state)[&secret()], FileSource::Kept { revision: "two".to_owned() });
    apply(&mut state, put_site(None));
    assert!(state.files.is_empty());
    assert_eq!(first_revision(&state)[&secret()], FileSource::Sealed(sealed("one")));
}

/// A site whose supplied certificate is valid until day 50.
fn supply(state: &mut ClusterState) {
    state.settings.acme_directory = CA.to_owned();
    apply(state, put_site(Some(FileSource::Sealed(sealed("own")))));
    let validity = Ok(Validity { not_before: day(0), not_after: day(50) });
    let step = CertificateStep::Checked(SuppliedCertificate { revision: "own".to_owned(), validity });
    apply(state, Command::AdvanceCertificate { host: HOST.to_owned(), step });
}

#[test]
fn a_removed_secret_is_served_until_the_ordered_certificate_arrives() {
    let served = |state: &ClusterState| {
        (state.served_certificate(HOST, None).cloned(), state.served_certificate_file(HOST, None))
    };
    let mut state = ClusterState::default();
    supply(&mut state);
    assert_eq!(apply_at(&mut state, day(9), put_site(None)).order_time(CA), Timestamp(0));
    apply_at(&mut state, day(9), fail(FailureKind::Validation));
    assert!(state.files.is_empty());
    assert_eq!(served(&state), (Some(sealed("own")), secret()));

    let mut removed = state.clone();
    apply(&mut removed, Command::RemoveStack { stack: id("web").stack });
    assert_eq!(served(&removed).0, None, "the name's next owner does not get it");

    apply_at(&mut state, day(10), issue());
    assert_eq!(served(&state), (Some(sealed("pem")), acme_file()));
    supply(&mut state);
    assert_eq!(apply_at(&mut state, day(11), put_site(None)).order_time(CA), day(70));
    assert_eq!(served(&state).0, Some(sealed("pem")), "the ordered one is still current");
}

fn put_urls(urls: &[&str]) -> Command {
    let routes = urls.iter().map(|url| Route::parse(url).expect("a URL")).collect();
    put(&[("web", ServiceSpec { routes, ..web(1) })])
}

fn plain_paths(state: &ClusterState) -> Vec<&str> {
    let moves = state.site_certificates.hosts.values().filter_map(|record| record.plain_http.as_ref());
    moves.flat_map(|plain_http| &plain_http.paths).map(String::as_str).collect()
}

#[test]
fn only_a_url_that_was_served_over_http_keeps_http_until_its_certificate_arrives() {
    let mut state = ClusterState::default();
    apply(&mut state, put_urls(&["http://shop.example/a", "http://shop.example/b"]));
    let moved =
        ["https://shop.example/a", "https://shop.example/a/new", "http://shop.example/b", "https://new.example"];
    apply(&mut state, put_urls(&moved));
    assert_eq!(plain_paths(&state), ["/a"]);

    let mut removed = state.clone();
    apply(&mut removed, Command::RemoveStack { stack: id("web").stack });
    assert_eq!(plain_paths(&removed), [""; 0]);

    apply(&mut state, Command::AdvanceCertificate { host: HOST.to_owned(), step: CertificateStep::EndPlainHttp });
    apply(&mut state, put_urls(&moved));
    assert_eq!(plain_paths(&state), [""; 0], "another apply does not begin it again");
    apply(&mut state, issue());
    apply(&mut state, put_urls(&["https://shop.example/a", "https://shop.example/b"]));
    assert_eq!(plain_paths(&state), [""; 0], "the hosts already have the certificate");
}

#[test]
fn no_new_certificate_field_is_stored_beside_an_older_controller() {
    let mut state = ClusterState::default();
    let (name, address, release) = ("c1".parse().expect("a name"), "10.0.0.1:7640".to_owned(), "0.6.0".to_owned());
    let older = Command::PutController {
        id: PeerId(1),
        name,
        address,
        release,
        protocol: CERTIFICATE_CHANGES - 1,
        spare: false,
    };
    assert_eq!(apply(&mut state, older), Outcome::Applied);
    apply(&mut state, put_urls(&["http://shop.example"]));
    supply(&mut state);
    apply_at(&mut state, day(1), fail(FailureKind::Validation));
    apply_at(&mut state, day(1), put_site(None));
    let certificates = &state.site_certificates;
    let has_new_field = |record: &SiteCertificate| {
        record.plain_http.is_some()
            || record.previous.is_some()
            || record
                .failure
                .as_ref()
                .is_some_and(|failure| !failure.refill_time.is_zero() || failure.is_retry_requested)
    };
    assert!(!certificates.hosts.values().any(|record| has_new_field(record)), "{certificates:?}");
}
