//! Commands for single containers.

use super::{
    inputs::{Size, all_sizes, write_input},
    samples::Work,
    testbed::{Result, Testbed, on_all, rctl_and_docker},
};

const START: &str = "$CLI run -d --init --name $NAME roster-hello sleep inf";
const REMOVE: &str = "$CLI rm -f $NAME";
/// Streams cross the controller, which Docker does not have.
const STREAM_MULTIPLE: f64 = 1.2;

pub(super) fn run_commands(testbed: &Testbed) -> Result {
    testbed.time_repeatedly(&Work::new("run --rm", ""), &on_all("$CLI run --rm roster-hello true"))?;
    testbed.run(&on_all(START))?;
    for (feature, script) in [
        ("exec", "$CLI exec $NAME true"),
        ("restart a container", "$CLI restart $NAME"),
        ("stop and start a container", "$CLI stop $NAME; $CLI start $NAME"),
        ("pause and unpause", "$CLI pause $NAME; $CLI unpause $NAME"),
    ] {
        testbed.time_repeatedly(&Work::new(feature, ""), &on_all(script))?;
    }
    testbed.run(&on_all(REMOVE))?;
    for count in [2, 20] {
        let names: String = (0..count).map(|number| format!(" $NAME-{number}")).collect();
        testbed.run(&on_all(&format!("for NAME in {names}; do {START}; done")))?;
        for command in ["stop", "start", "rm -f"] {
            let work = Work::new(command, format!("{count} containers"));
            testbed.time(&work, &on_all(&format!("$CLI {command} {names}")))?;
        }
    }
    Ok(())
}

pub(super) fn read_logs(testbed: &Testbed) -> Result {
    for megabytes in [10, 100] {
        let work = |feature| Work::new(feature, Size::Megabytes(megabytes));
        let writer = format!("roster-hello sh -c 'yes {} | head -c {megabytes}000000'", "x".repeat(99));
        testbed.time(&work("attached output"), &on_all(&format!("$CLI run --rm {writer}")))?;
        let detached = format!("$CLI run -d --name $NAME --log-opt max-size=500m {writer}; $CLI wait $NAME");
        testbed.time(&work("detached output"), &on_all(&detached))?;
        testbed.time(&work("logs"), &on_all("$CLI logs $NAME"))?;
        testbed.time_repeatedly(&work("logs --tail"), &on_all("$CLI logs --tail 10 $NAME"))?;
        let search = rctl_and_docker("rctl logs --grep y $NAME", "docker logs $NAME | sed -n /y/p");
        testbed.time(&work("search logs"), &search)?;
        testbed.run(&on_all(REMOVE))?;
    }
    Ok(())
}

pub(super) fn copy(testbed: &Testbed) -> Result {
    for size in all_sizes() {
        let work = |feature| Work::new(feature, size).within(STREAM_MULTIPLE);
        write_input(testbed, size)?;
        testbed.run(&on_all(START))?;
        testbed.time(&work("cp in"), &on_all("$CLI cp ../input $NAME:/in"))?;
        testbed.time(&work("cp out"), &on_all("$CLI cp $NAME:/in out"))?;
        if matches!(size, Size::Megabytes(_)) {
            let send = on_all("$CLI exec -i $NAME dd of=/dev/null bs=100000 < ../input/data");
            testbed.time_repeatedly(&work("exec input"), &send)?;
            testbed.time_repeatedly(&work("exec output"), &on_all("$CLI exec $NAME dd if=/in/data bs=100000"))?;
        }
        testbed.time(&work("diff"), &on_all("$CLI diff $NAME"))?;
        testbed.time(&work("export"), &on_all("$CLI export $NAME"))?;
        // Roster syncs a new image, which would otherwise write the files of the other sides too.
        nix::unistd::sync();
        testbed.time(&work("commit"), &on_all("$CLI commit $NAME localhost/$NAME:1"))?;
        testbed.run(&on_all(&format!("{REMOVE}; $CLI image rm localhost/$NAME:1; rm -r out")))?;
    }
    Ok(())
}
