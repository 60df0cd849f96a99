use super::*;

const MINUTE: Duration = Duration::from_secs(60);
/// A multiple of an hour.
const START: u64 = 1_800_000_000_000_000;

fn at(minute: u64) -> Timestamp {
    Timestamp(START + minute * 60_000_000)
}

/// A sample with values as large as those of a busy replica.
fn busy(cpu: u64) -> UsagePoint {
    let (rate, memory) = (Some(100 << 20), Some((8 << 30) + cpu));
    let (received, sent, read, written) = (rate, rate, rate, rate);
    UsagePoint {
        cpu: Some(cpu),
        memory,
        memory_limit: Some(64 << 30),
        received,
        sent,
        read,
        written,
        ..Default::default()
    }
}

fn query(from: u64, until: u64, points: u32) -> wire::ReadUsage {
    wire::ReadUsage { since: at(from).0, until: at(until).0, points, ..Default::default() }
}

#[test]
fn steps_have_means_and_peaks_of_the_selected_series() {
    let directory = tempfile::tempdir().unwrap();
    let mut writer = Writer::new(directory.path().to_owned());
    for (minute, cpu) in [(0, 100), (1, 300), (2, 50), (7, 10)] {
        let names = ["", "shop/web.1", "shop/db.h1", "blog/web.1"];
        writer.append(at(minute), names.map(|name| (name.to_owned(), busy(cpu))).into()).unwrap();
    }
    let read = |query| read(directory.path(), &query, MINUTE).unwrap();
    let names = |query| read(query).iter().map(|it| format!("{}.{}", it.service, it.slot)).collect::<Vec<_>>();
    assert_eq!(names(wire::ReadUsage { stack: "shop".into(), ..query(0, 8, 4) }), ["shop/db.h1", "shop/web.1"]);
    assert_eq!(names(wire::ReadUsage { service: "blog/web".into(), ..query(0, 8, 4) }), ["blog/web.1"]);

    let [host] = &read(wire::ReadUsage { host: true, ..query(0, 8, 4) })[..] else { panic!("one series") };
    let points: Vec<_> =
        host.points.iter().map(|it| (Timestamp(it.at), it.cpu.unwrap(), it.cpu_peak.unwrap())).collect();
    assert_eq!(points, [(at(0), 200, 300), (at(2), 50, 50), (at(6), 10, 10)]);
    assert_eq!((host.step, host.points[0].memory), (120_000_000, busy(300).memory));
}

#[test]
fn a_day_of_a_hundred_replicas_fits_and_more_is_deleted() {
    for (replicas, minutes, oldest) in [(100, 25 * 60, 0..0), (1_000, 300, 1..150)] {
        let directory = tempfile::tempdir().unwrap();
        let mut writer = Writer::new(directory.path().to_owned());
        let points: BTreeMap<_, _> = (0..=replicas).map(|slot| (format!("shop/s{slot}.1"), busy(4_000))).collect();
        for minute in 0..minutes {
            writer.append(at(minute), points.clone()).unwrap();
            let bytes: u64 = files(directory.path()).unwrap().values().map(|it| it.metadata().unwrap().len()).sum();
            assert!(bytes <= MAX_BYTES, "{bytes}");
        }
        let one = wire::ReadUsage { service: "shop/s1".into(), ..query(0, 200, 200) };
        let first = Timestamp(read(directory.path(), &one, MINUTE).unwrap()[0].points[0].at);
        assert!((at(oldest.start)..=at(oldest.end)).contains(&first), "{replicas}: {first}");
    }
}

#[test]
fn a_torn_file_keeps_its_earlier_samples() {
    let directory = tempfile::tempdir().unwrap();
    let write = |minutes: [u64; 2]| {
        let mut writer = Writer::new(directory.path().to_owned());
        minutes.into_iter().for_each(|it| writer.append(at(it), [("a/b.1".to_owned(), busy(it))].into()).unwrap());
    };
    write([0, 1]);
    let torn = File::options().write(true).open(directory.path().join("0")).unwrap();
    torn.set_len(torn.metadata().unwrap().len() - 3).unwrap();
    write([2, 3]);
    let series = read(directory.path(), &query(0, 3, 10), MINUTE).unwrap();
    assert_eq!(series[0].points.iter().map(|point| point.cpu.unwrap()).collect::<Vec<_>>(), [0, 2, 3]);
}

#[test]
fn counters_become_rates() {
    let usage = |at, cpu, received| {
        let network = Some(wire::usage::Traffic { r#in: received, out: 0 });
        wire::Usage { at, cpu: Some(cpu), network, ..Default::default() }
    };
    let point = rates::between(&usage(1_000_000, 5, 700), &usage(3_000_000, 1_000_000_005, 900));
    assert_eq!((point.cpu, point.received, point.read), (Some(500), Some(100), None));
    // A container that its agent has restarted counts from zero again.
    assert_eq!(rates::between(&usage(0, 9_000_000_000, 0), &usage(1_000_000, 1, 0)).cpu, Some(0));
}

#[test]
fn a_clock_that_is_wrong_for_a_moment_deletes_nothing() {
    let directory = tempfile::tempdir().unwrap();
    let mut writer = Writer::new(directory.path().to_owned());
    let mut append = |minute| writer.append(at(minute), [("a/b.1".to_owned(), busy(1))].into()).unwrap();
    [0, 1, 1_000_000, 3].into_iter().for_each(&mut append);
    assert_eq!(read(directory.path(), &query(0, 3, 10), MINUTE).unwrap()[0].points.len(), 3);
    (1..100).for_each(|hour| append(hour * 61));
    assert_eq!(files(directory.path()).unwrap().len(), MAX_FILES);
}
