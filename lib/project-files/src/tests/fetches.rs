use std::{cell::Cell, os::unix::fs::symlink};

use OnConflict::{KeepLocal, Overwrite, Stop};
use roster_proto::wire::project_files_request::Operation;

use super::*;

#[test]
fn a_fetched_version_is_the_base_in_both_directions() {
    let (mut laptop, volume) = deployed("notebook=1");
    for version in ["notebook=2", "notebook=3"] {
        create(&volume.files(), version);
        assert_eq!(laptop.fetch(&volume, Stop), "");
        assert_eq!(content(laptop.path()), version);
    }
    assert_eq!(Laptop::with("notebook=other").apply(&volume), "notebook");
    create(laptop.path(), "notebook=4");
    assert_eq!(laptop.fetch(&volume, Stop), "");
    assert_eq!(laptop.apply(&volume), "");
    assert_eq!(volume.content(), "notebook=4");
}

#[test]
fn fetched_data_does_not_return_to_the_node() {
    let (mut laptop, volume) = deployed("code=1");
    create(&volume.files(), "db/table=1 db/log=1");
    laptop.fetch(&volume, Stop);
    create(&volume.files(), "db/table=2");
    fs::remove_file(volume.files().join("db/log")).unwrap();
    assert_eq!(laptop.apply(&volume), "");
    assert_eq!(volume.content(), "code=1 db/table=2");
}

/// A container has changed `db` twice, and each version was fetched and applied.
fn with_applied_rows() -> (Laptop, Volume) {
    let (mut laptop, volume) = deployed("code=1 db=1");
    for version in ["db=2", "db=rows"] {
        create(&volume.files(), version);
        assert_eq!([laptop.fetch(&volume, Stop), laptop.apply(&volume)], [""; 2]);
    }
    assert!(!laptop.fetched.has_unapplied());
    (laptop, volume)
}

#[test]
fn applied_work_is_replaced_and_kept_unless_the_fetch_was_undone() {
    for version in ["db=0", "db=1", "db=edited"] {
        let (mut laptop, volume) = with_applied_rows();
        create(laptop.path(), "db=2");
        assert_eq!([laptop.apply(&volume), laptop.fetch(&volume, Stop)], ["db"; 2]);
        create(laptop.path(), version);
        assert_eq!([laptop.fetch(&volume, Overwrite), laptop.apply(&volume)], [""; 2]);
        assert_eq!([volume.content(), volume.replaced()], [format!("code=1 {version}"), "db=rows".to_owned()]);
    }
}

#[test]
fn another_checkout_must_decide_about_applied_work() {
    for files in ["code=2 db=1", "code=2 db=local"] {
        for (choice, expected) in [(Overwrite, "code=2 db=rows"), (KeepLocal, files)] {
            let ((_, volume), mut other) = (with_applied_rows(), Laptop::with(files));
            assert_eq!([other.apply(&volume), other.fetch(&volume, Stop)], ["db"; 2]);
            assert_eq!([other.fetch(&volume, choice), other.apply(&volume)], [""; 2]);
            assert_eq!([content(other.path()), volume.content()], [expected; 2]);
        }
    }
}

#[test]
fn another_branch_replaces_committed_work() {
    let ((_, volume), mut other) = (with_applied_rows(), Laptop::with("code=2 db=1"));
    other.commits.0.push("rows".to_owned());
    assert_eq!(words(&other.plan(&volume, "").1.replaced), "db");
    assert_eq!([other.fetch(&volume, Stop), other.apply(&volume)], [""; 2]);
    assert_eq!(volume.content(), "code=2 db=1");
}

#[test]
fn a_rollback_keeps_applied_work_even_after_an_abandoned_apply_of_an_edit() {
    let (mut laptop, volume) = with_applied_rows();
    create(laptop.path(), "db=edited");
    let (_, preview) = laptop.plan(&volume, "");
    laptop.prepare(&volume, "", &preview);
    assert_eq!(volume.roll_back("code=0 db=1"), "db");
    assert_eq!(volume.content(), "code=0 db=rows");
}

#[test]
fn a_fetched_log_is_deleted_after_a_checkpoint_unless_it_has_changed() {
    for is_applied in [false, true] {
        let (mut laptop, volume) = deployed("code=1");
        create(&volume.files(), "app.db=1 app.db-wal=rows");
        assert_eq!(laptop.fetch(&volume, Stop), "");
        if is_applied {
            assert_eq!(laptop.apply(&volume), "");
        }
        create(&volume.files(), "app.db=rows");
        fs::remove_file(volume.files().join("app.db-wal")).unwrap();
        create(laptop.path(), "app.db-wal=local");
        assert_eq!(laptop.fetch(&volume, Stop), "app.db");
        create(laptop.path(), "app.db-wal=rows");
        assert_eq!([laptop.fetch(&volume, Stop), laptop.apply(&volume)], [""; 2]);
        assert_eq!([content(laptop.path()), volume.content()], ["app.db=rows code=1"; 2]);
    }
}

#[test]
fn the_user_decides_a_conflict() {
    for (choice, expected) in [(Overwrite, "code=2 lock=theirs"), (KeepLocal, "code=2 lock=ours")] {
        let (mut laptop, volume) = deployed("code=1 lock=1");
        create(&volume.files(), "lock=theirs");
        create(laptop.path(), "code=2 lock=ours");
        assert_eq!([laptop.apply(&volume), laptop.fetch(&volume, Stop)], ["lock"; 2]);
        assert_eq!([laptop.fetch(&volume, choice), laptop.apply(&volume)], [""; 2]);
        assert_eq!([content(laptop.path()), volume.content()], [expected; 2]);
    }
}

#[test]
fn nothing_is_written_through_a_symlink_or_into_the_repository() {
    let ((mut laptop, volume), outside) = (deployed("code=1"), directory());
    create(&volume.files(), ".git/config=x lib/.GIT/config=x out/file=x file=x");
    symlink("code", volume.files().join("link")).unwrap();
    symlink(outside.path(), laptop.path().join("out")).unwrap();
    symlink(outside.path().join("file"), laptop.path().join("file")).unwrap();
    assert_eq!(laptop.fetch(&volume, Stop), "file out/file");
    assert_eq!(laptop.fetch(&volume, Overwrite), "out/file");
    fs::remove_file(laptop.path().join("out")).unwrap();
    assert_eq!(laptop.fetch(&volume, Overwrite), "");
    assert_eq!([content(laptop.path()), content(outside.path())], ["code=1 file=x out/file=x", ""]);
    assert_eq!(fs::read_link(laptop.path().join("link")).unwrap(), Path::new("code"));
    for path in ["../a", "/a", "a/../../b"] {
        assert!(crate::messages::decode_path(path.as_bytes()).is_err());
    }
}

#[test]
fn a_database_is_not_fetched_next_to_a_local_log() {
    let (mut laptop, volume) = deployed("app.db=1");
    create(&volume.files(), "app.db=rows");
    create(laptop.path(), "app.db-wal=local");
    assert_eq!(laptop.fetch(&volume, Overwrite), "app.db");
}

#[test]
fn keeping_a_named_file_repairs_what_a_container_changed_or_deleted() {
    let (mut laptop, volume) = deployed("lib/util=1 other=1 package=1");
    create(&volume.files(), "other=data package=damaged");
    fs::remove_dir_all(volume.files().join("lib")).unwrap();
    assert_eq!(words(complete(volume.remote("").deleted()).keys()), "lib/util");
    laptop.keep_local(&volume, "package");
    laptop.keep_local(&volume, "lib/util");
    assert_eq!(content(laptop.path()), "lib/util=1 other=1 package=1");
    assert_eq!(laptop.apply(&volume), "");
    assert_eq!([volume.content(), volume.replaced()], ["lib/util=1 other=data package=1", "package=damaged"]);
}

#[test]
fn a_database_is_fetched_and_ignored_together_with_its_log() {
    for (path, ignored, expected) in [("db", "", "db=1 db-wal=2"), ("", "db-wal", "db=1 db-wal=2"), ("", "db", "")] {
        let (mut laptop, volume) = deployed("");
        create(&volume.files(), "db=1 db-wal=2");
        laptop.ignored.insert(ignored.into());
        let (remote, checkout) = (volume.remote(""), Tree::at(laptop.path()).unwrap());
        complete(laptop.plan_fetch(&remote, path, Stop).carry_out(&checkout, &remote, &mut laptop.fetched));
        assert_eq!(content(laptop.path()), expected);
    }
}

/// A container that writes `files` after a number of steps. Each file that is read is a step, as is any other request.
#[derive(Debug)]
struct Writer<'a> {
    volume: &'a Volume,
    files: &'a str,
    steps: Cell<i32>,
}

impl Writer<'_> {
    fn count_step(&self) {
        if self.steps.replace(self.steps.get() - 1) == 0 {
            create(&self.volume.files(), self.files);
        }
    }
}

impl Channel for Writer<'_> {
    fn call(&self, request: ProjectFilesRequest) -> Responses {
        self.count_step();
        let mut files_left = if request.operation() == Operation::Read { request.files.len() } else { 0 };
        self.volume.respond(request, || {
            files_left = files_left.saturating_sub(1);
            if files_left > 0 {
                self.count_step();
            }
        })
    }
}

#[test]
fn a_database_that_changes_at_any_point_of_a_fetch_is_skipped_whole() {
    // The steps are three reads, and two inspections.
    for (files, last_step) in [("db=2 db-wal=2", 4), ("db-journal=2", 3)] {
        for step in 2..=last_step {
            let (mut laptop, volume) = deployed("code=1");
            create(&volume.files(), "a=1 db=1 db-wal=1");
            let mut plan = laptop.plan_fetch(&volume.remote(""), "", Stop);
            let writer = Writer { volume: &volume, files, steps: Cell::new(step) };
            let (remote, checkout) =
                (Remote { channel: &writer, ..volume.remote("") }, Tree::at(laptop.path()).unwrap());
            assert_eq!(words(&complete(plan.carry_out(&checkout, &remote, &mut laptop.fetched))), "db db-wal");
            assert_eq!(content(laptop.path()), "a=1 code=1");
        }
    }
}

/// Counts the requests to a volume.
#[derive(Debug)]
struct Counter<'a> {
    volume: &'a Volume,
    requests: Cell<usize>,
}

impl Channel for Counter<'_> {
    fn call(&self, request: ProjectFilesRequest) -> Responses {
        self.requests.update(|requests| requests + 1);
        self.volume.call(request)
    }
}

#[test]
fn the_number_of_requests_does_not_grow_with_the_number_of_files() {
    let count_requests = |files: usize| {
        let (mut laptop, volume) = deployed("code=1");
        for number in 0..files {
            create(&volume.files(), &format!("out/{}/{number}={number}", number % 7));
        }
        // The sizes around that of one message.
        for size in [0, (256 << 10) - 1, 256 << 10, 600_000] {
            let text = String::from_iter(('a'..='w').cycle().take(size));
            fs::write(volume.files().join(format!("size-{size}")), text).unwrap();
        }
        symlink("code", volume.files().join("link")).unwrap();
        let counter = Counter { volume: &volume, requests: Cell::new(0) };
        let remote = Remote { channel: &counter, ..volume.remote("") };
        let checkout = Tree::at(laptop.path()).unwrap();
        let mut plan = laptop.plan_fetch(&remote, "", Stop);
        assert_eq!(words(&complete(plan.carry_out(&checkout, &remote, &mut laptop.fetched))), "");
        assert_eq!(content(laptop.path()), volume.content());
        assert_eq!(fs::read_link(laptop.path().join("link")).unwrap(), Path::new("code"));
        counter.requests.get()
    };
    assert_eq!(count_requests(1_200), count_requests(7));
}

#[test]
fn a_file_that_is_deleted_before_it_is_read_is_skipped() {
    let (mut laptop, volume) = deployed("code=1");
    create(&volume.files(), "a=1 b=2 c=3");
    let remote = volume.remote("");
    let mut plan = laptop.plan_fetch(&remote, "", Stop);
    fs::remove_file(volume.files().join("b")).unwrap();
    let checkout = Tree::at(laptop.path()).unwrap();
    assert_eq!(words(&complete(plan.carry_out(&checkout, &remote, &mut laptop.fetched))), "b");
    assert_eq!(content(laptop.path()), "a=1 c=3 code=1");
}

#[test]
fn only_the_temporary_files_of_ended_fetches_are_removed() {
    // No process ID is that high, and process 1 always runs.
    let (ended, running) = (".rctl-fetch-2147483647-0", ".rctl-fetch-1-0");
    let laptop = Laptop::with(&format!("{ended}=a {running}=b .rctl-fetch-notes=c deep/er/{ended}=d file=e"));
    crate::fetch::abandoned::remove(&laptop.path().join("file")).unwrap();
    assert_eq!(content(laptop.path()), format!("{running}=b .rctl-fetch-notes=c deep/er/{ended}=d file=e"));
    crate::fetch::abandoned::remove(laptop.path()).unwrap();
    assert_eq!(content(laptop.path()), format!("{running}=b .rctl-fetch-notes=c file=e"));
}
