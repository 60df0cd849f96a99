use super::*;

const MINUTE: u64 = 60_000_000;

fn open(directory: &Path) -> LogIndex {
    let [_, tasks, kept] = ["logs", "tasks", "kept"].map(|name| directory.join(name));
    [&directory.join("logs"), &tasks, &kept].into_iter().for_each(|path| fs::create_dir_all(path).unwrap());
    LogIndex::new(directory, [tasks, kept])
}

/// Adds the log of a container that ran for an instant at this minute.
fn add(index: &LogIndex, task: &str, service: &str, spec: &str, minute: u64) -> TaskId {
    let (task, started) = (TaskId::new(task).unwrap(), Timestamp(minute * MINUTE));
    let (service, slot) = (service.parse().unwrap(), Slot::Replica(1));
    let label = Label { service, slot, spec: spec.to_owned(), started, failed: None, first_failure: false };
    index.label(&task, &label).unwrap();
    let file = fs::File::create(index.logs.join(task.as_str()).join("0.log")).unwrap();
    for file in [file, fs::File::open(index.logs.join(task.as_str())).unwrap()] {
        file.set_modified(SystemTime::UNIX_EPOCH + Duration::from_micros(started.0)).unwrap();
    }
    task
}

fn tasks(index: &LogIndex, query: wire::FindLogs) -> Vec<String> {
    index.find(&query).unwrap().logs.into_iter().map(|log| log.task).collect()
}

#[test]
fn logs_are_found_by_stack_service_and_time() {
    let directory = tempfile::tempdir().unwrap();
    let index = open(directory.path());
    for (task, service, minute) in
        [("a", "shop/web", 1), ("b", "shop/web", 5), ("c", "shop/db", 5), ("d", "blog/web", 9)]
    {
        add(&index, task, service, "1", minute);
    }
    let all = wire::FindLogs::default();
    assert_eq!(tasks(&index, wire::FindLogs { stack: "shop".into(), ..all.clone() }), ["a", "b", "c"]);
    assert_eq!(tasks(&index, wire::FindLogs { service: "shop/web".into(), ..all.clone() }), ["a", "b"]);
    assert_eq!(tasks(&index, wire::FindLogs { since: 2 * MINUTE, until: Some(6 * MINUTE), ..all.clone() }), ["b", "c"]);
    fs::write(index.logs.join("d").join(LABEL), "{\"serv").unwrap();
    assert_eq!(tasks(&open(directory.path()), all), ["a", "b", "c"], "a damaged label hides only its own log");
}

#[test]
fn a_series_of_failures_begins_after_a_pause_a_success_or_an_update() {
    let directory = tempfile::tempdir().unwrap();
    let index = open(directory.path());
    let runs =
        [("a", "1", 1), ("b", "1", 2), ("c", "1", 11), ("d", "1", 30), ("e", "2", 31), ("ok", "2", 32), ("f", "2", 33)];
    for (task, spec, minute) in runs {
        let id = add(&index, task, "shop/web", spec, minute);
        if task != "ok" {
            index.note_failure(&id, Timestamp(minute * MINUTE)).unwrap();
        }
    }
    index.note_failure(&TaskId::new("b").unwrap(), Timestamp(99 * MINUTE)).unwrap();
    let logs = index.find(&wire::FindLogs::default()).unwrap().logs;
    assert_eq!(
        logs.iter().filter(|log| log.first_failure).map(|log| &log.task).collect::<Vec<_>>(),
        ["a", "d", "e", "f"]
    );
}

#[test]
fn deletions_spare_existing_containers_and_are_remembered() {
    let directory = tempfile::tempdir().unwrap();
    let index = open(directory.path());
    for (task, minute) in [("running", 1), ("kept", 2), ("a", 3), ("b", 4), ("c", 100)] {
        add(&index, task, "shop/web", "1", minute);
    }
    fs::create_dir(index.containers[0].join("running")).unwrap();
    fs::create_dir(index.containers[1].join("kept")).unwrap();
    let retention = Retention { bytes: 1 << 20, age: Some(Duration::from_secs(3600)) };
    index.prune(retention, Timestamp(101 * MINUTE)).unwrap();

    let found = open(directory.path()).find(&wire::FindLogs::default()).unwrap();
    assert_eq!(found.logs.iter().map(|log| &log.task).collect::<Vec<_>>(), ["c", "kept", "running"]);
    let reason = "ROSTER_LOG_RETENTION_AGE is 1h0m".to_owned();
    let deleted =
        found_logs::Deleted { service: "shop/web".into(), count: 2, from: 3 * MINUTE, until: 4 * MINUTE, reason };
    assert_eq!(found.deleted, [deleted]);
    assert_eq!(index.find(&wire::FindLogs { since: 5 * MINUTE, ..Default::default() }).unwrap().deleted, []);
}

#[test]
fn the_age_of_a_log_counts_from_the_removal_of_its_container() {
    let directory = tempfile::tempdir().unwrap();
    let index = open(directory.path());
    index.note_removal(&add(&index, "quiet", "shop/db", "1", 1));
    index.prune(Retention { bytes: 1 << 20, age: Some(Duration::from_secs(3600)) }, SystemTime::now().into()).unwrap();
    assert_eq!(tasks(&index, wire::FindLogs::default()), ["quiet"]);
}

#[test]
fn only_the_first_failure_after_a_restart_scans_the_logs() {
    let directory = tempfile::tempdir().unwrap();
    let fail = |index: &LogIndex, task, minute| {
        index.note_failure(&add(index, task, "shop/web", "1", minute), Timestamp(minute * MINUTE)).unwrap();
    };
    fail(&open(directory.path()), "a", 1);
    let index = open(directory.path());
    fail(&index, "b", 2);
    // A scan would fail without this directory.
    fs::remove_dir(&index.containers[0]).unwrap();
    fail(&index, "c", 3);
    let logs = open(directory.path()).find(&wire::FindLogs::default()).unwrap().logs;
    assert_eq!(logs.iter().map(|log| log.first_failure).collect::<Vec<_>>(), [true, false, false]);
}
