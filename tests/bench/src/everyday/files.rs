//! Commands for project files and volumes. A peer ends with a sync where Roster's result is durable.

use super::{
    inputs::{MANY_FILES, Size, all_sizes, wait_until_written, write_input},
    samples::Work,
    side::Side,
    testbed::{Result, Testbed, only, rctl_and},
};

/// Without the wait for `monitor`, which the section `apply` includes.
const APPLY: &str = "rctl apply --settle 0s";
const SERVICE: &str = "image: roster-hello, pull_policy: missing, init: true, expose: [8080]";
const COMMIT: &str = "git init -q; git add compose.yaml src; git -c user.name=a -c user.email=a@example.org \
    -c gc.auto=0 commit -qm a";
/// `down -v` keeps a stored directory, an imported volume and manual snapshots, which would slow down a later backup.
const REMOVE_VOLUMES: &str = "rctl volume ls -q | xargs -r rctl volume rm";

pub(super) fn send_project(testbed: &Testbed) -> Result {
    for size in MANY_FILES {
        for (kind, suffix) in [("read-only", ":ro"), ("writable", "")] {
            let work = |feature| Work::new(&format!("{kind} files, {feature}"), size).within(3.0);
            let send = rctl_and(Side::Rsync, APPLY, "rsync -a ../rctl/src/ out; sync -f out");
            write_input(testbed, size)?;
            testbed
                .write("compose.yaml", &format!("services: {{s: {{{SERVICE}, volumes: ['./src:/src{suffix}']}}}}"))?;
            testbed.run(&only(Side::Rctl, &format!("mv ../input src; {COMMIT}")))?;
            wait_until_written();
            testbed.time(&work("first"), &send)?;
            testbed.time(&work("unchanged"), &send)?;
            testbed.run(&only(Side::Rctl, "date >> src/d0/f1.txt"))?;
            testbed.time(&work("one edit"), &send)?;
            if suffix.is_empty() {
                testbed.run(&only(Side::Rctl, "for file in src/d*/f*0.txt; do echo >> $file; done"))?;
                testbed.time(&work("a tenth edited"), &send)?;
                fetch_new_files(testbed, size)?;
            }
            let remove = format!("rctl down; {REMOVE_VOLUMES}; rm -rf src .git");
            testbed.run(&rctl_and(Side::Rsync, &remove, "rm -r out"))?;
        }
    }
    Ok(())
}

/// Fetches a tenth as many new files as the project has.
fn fetch_new_files(testbed: &Testbed, size: Size) -> Result {
    let Size::Files(count) = size else { return Err("a project has many files".into()) };
    let write = format!("mkdir /src/new; for n in $(seq {}); do echo $n > /src/new/$n; done", count / 10);
    testbed.run(&only(Side::Rctl, &format!("rctl exec s sh -c '{write}'")))?;
    wait_until_written();
    let fetch = rctl_and(Side::Rsync, "rctl fetch", "rsync -a ../rctl/src/ out; sync -f out");
    testbed.time(&Work::new("fetch", Size::Files(count / 10)).within(2.0), &fetch)
}

pub(super) fn copy_volume(testbed: &Testbed) -> Result {
    let rsync = |rctl| rctl_and(Side::Rsync, rctl, "rsync -a ../input/ out; sync -f out");
    let pack = |rctl| rctl_and(Side::Tar, rctl, "tar -C ../input -cf out.tar .; sync out.tar");
    let unpack = |rctl| rctl_and(Side::Tar, rctl, "mkdir out; tar -C out -xf ../input.tar; sync -f out");
    let remove_outputs = || testbed.run(&only(Side::Rctl, "rm -rf ../*/out ../*/out.tar; sync"));
    let project = format!("services: {{s: {{{SERVICE}, volumes: ['v:/v']}}}}\nvolumes: {{v: {{}}}}");
    testbed.write("compose.yaml", &project)?;
    for size in all_sizes() {
        let work = |feature| Work::new(feature, size).within(3.0);
        write_input(testbed, size)?;
        testbed.run(&only(Side::Rctl, "tar -C ../input -cf ../input.tar .; sync"))?;
        testbed.time(&work("volume import"), &unpack("rctl volume import --node h1 rctl_v ../input.tar"))?;
        testbed.run(&only(Side::Rctl, "rctl apply"))?;
        testbed.time(&work("first snapshot"), &rsync("rctl volume snapshot rctl_v"))?;
        testbed.time(&work("unchanged snapshot"), &rsync("rctl volume snapshot rctl_v"))?;
        for (work, scripts) in [
            (work("volume export"), pack("rctl volume export rctl_v -o out.tar")),
            (work("backup"), pack("rctl backup rctl -o backup.tar")),
            (work("volume move"), rsync("rctl volume move rctl_v --to h2")),
            (work("restore").without_aim(), unpack("rctl restore --yes backup.tar")),
        ] {
            remove_outputs()?;
            testbed.time(&work, &scripts)?;
        }
        testbed
            .run(&only(Side::Rctl, &format!("rctl down; rctl volume rm rctl_v; {REMOVE_VOLUMES}; rm backup.tar")))?;
        remove_outputs()?;
    }
    Ok(())
}
