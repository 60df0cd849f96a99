//! The longest `exec` on a node while that node handles 100,000 files.

use std::{
    thread,
    time::{Duration, Instant},
};

use roster_tests::drive::Rctl;

use super::{
    inputs::{Size, write_image, write_input},
    side::Side,
    testbed::{Result, Testbed, only},
};

const PAUSE: Duration = Duration::from_millis(200);
/// A third of the time after which a silent node is Down.
const LIMIT_MILLISECONDS: f64 = 1000.0;

const WORKLOADS: [(&str, &str); 6] = [
    ("a load", "rctl image load --node h1 ../image.tar"),
    ("image rm", "rctl image rm localhost/large:1"),
    ("a build", "rctl build -q --node h1 -t localhost/large:1 -f Dockerfile ../input"),
    // The builder keeps 16 contexts, so these builds evict the large one.
    (
        "small builds",
        "mkdir -p small
        for n in $(seq 17); do echo $n $$ > small/edited; rctl build -q --node h1 -f Dockerfile small; done",
    ),
    ("image prune", "rctl image rm localhost/large:1; rctl image prune --force"),
    (
        "a snapshot",
        "tar -C ../input -cf ../input.tar .; rctl volume import --node h1 large ../input.tar
        rctl volume snapshot large; rctl volume rm --yes large",
    ),
];

pub(super) fn measure(testbed: &Testbed) -> Result {
    write_input(testbed, Size::Files(100_000))?;
    write_image(testbed)?;
    testbed.write("Dockerfile", "FROM roster-hello\nCOPY . /app\n")?;
    testbed.run(&only(Side::Rctl, "rctl run -d --init --node h1 --name probe roster-hello sleep inf"))?;
    for (name, script) in WORKLOADS {
        let longest = longest_exec_during(testbed, script)?.as_secs_f64() * 1e3;
        testbed.samples().add_value(&format!("longest exec during {name}"), longest, LIMIT_MILLISECONDS, "ms");
    }
    testbed.run(&only(Side::Rctl, "rctl rm -f probe"))
}

/// Fails if a node is not Ready meanwhile.
fn longest_exec_during(testbed: &Testbed, script: &str) -> Result<Duration> {
    thread::scope(|scope| {
        let work = scope.spawn(|| testbed.run(&only(Side::Rctl, script)).map_err(|error| error.to_string()));
        let mut longest = Duration::ZERO;
        while !work.is_finished() {
            let began = Instant::now();
            let output = testbed.cluster.rctl(&["exec", "probe", "true"]);
            longest = longest.max(began.elapsed());
            if output.code != 0 || testbed.cluster.nodes("Ready").len() < 2 {
                return Err(format!("a node was not Ready during `{script}`: {output:?}").into());
            }
            thread::sleep(PAUSE);
        }
        work.join().map_err(|_| "a script's thread panicked")??;
        Ok(longest)
    })
}
