//! Moves of a volume between two lab hosts, alternating with rsync, which sends the same files to an unencrypted
//! rsync daemon on the other host.

use std::{
    error::Error,
    fs::{self, File},
    io::{self, Read},
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    thread,
    time::{Duration, Instant},
};

use nix::{sys::signal::Signal, unistd::sync};
use roster_tests::{
    drive::Rctl,
    lab::{Daemon, Host, cluster::TestCluster},
    processes::run,
    wait,
};

use super::{
    median,
    report::{Aim, Better, Row},
    weight::rss,
};

type Result<T> = std::result::Result<T, Box<dyn Error>>;

const VOLUME: &str = "bench_data";
const ROUNDS: usize = 5;
const MIB: u64 = 1 << 20;
const FILES_PER_DIRECTORY: u64 = 1000;
/// A move reads a file twice if it changed in the last two seconds, which most files of a real volume have not.
const FILE_AGE: Duration = Duration::from_secs(3);
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(600);
const SAMPLE_INTERVAL: Duration = Duration::from_millis(50);

/// Rewrites ten files of 10 MB in turn, and records the uptime at its start and at SIGTERM.
const SPEC: &str = "name: bench
services:
  s:
    image: roster-hello
    volumes: ['data:/data']
    command:
      - sh
      - -c
      - |
        cut -d ' ' -f 1 /proc/uptime > /data/started
        trap 'cut -d \" \" -f 1 /proc/uptime > /data/stopped; exit' TERM
        while :; do
          for n in $$(seq 10); do dd if=/dev/urandom of=/data/hot$$n bs=1000000 count=10 conv=notrunc; sleep 0.1; done
        done 2> /dev/null &
        wait
volumes: {data: {}}
";

pub fn measure(with_peers: bool, rounds: Option<usize>) -> std::result::Result<Vec<Row>, String> {
    let cluster = TestCluster::up(2, 1);
    let has_rsync = with_peers && run(Command::new("rsync").arg("--version")).is_ok();
    let rows = rows(&cluster, has_rsync, rounds.map_or(ROUNDS, |rounds| rounds.min(ROUNDS)));
    cluster.down();
    rows.map_err(|error| error.to_string())
}

fn rows(cluster: &TestCluster, has_rsync: bool, rounds: usize) -> Result<Vec<Row>> {
    let mut rows = Vec::new();
    for (metric, count, size) in [("a file of 1 GiB", 1, 1024 * MIB), ("100,000 files of 4 KiB", 100_000, 4096)] {
        let mut volume = Volume::create(cluster, count, size)?;
        let (mut ours, mut unsynced, mut synced) = (Vec::new(), Vec::new(), Vec::new());
        for _ in 0..rounds {
            if has_rsync {
                let (copied, on_disk) = volume.rsync()?;
                unsynced.push(copied);
                synced.push(on_disk);
            }
            ours.push(volume.relocate()?);
        }
        let beside =
            |peer, theirs: &[f64]| Row::in_turns("moves", metric, (&ours, "s"), (peer, theirs), Better::Less, 1.0);
        match has_rsync {
            true => rows.extend([beside("rsync", &unsynced), beside("+ sync", &synced)]),
            false => rows.push(
                Row::new("moves", metric, (median(ours).ok_or("no rounds")?, "s"), None, Aim::Times(1.0))
                    .samples(rounds),
            ),
        }
        volume.remove();
    }

    let mut volume = Volume::create(cluster, 195, 10 * MIB)?;
    cluster.apply(SPEC);
    let stops = (0..rounds).map(|_| volume.stop_time()).collect::<Result<_>>()?;
    let stopped = (median(stops).ok_or("no rounds")?, "s");
    rows.push(
        Row::new("moves", "stopped, 2 GiB of which 100 MB change", stopped, None, Aim::AtMost(2.0)).samples(rounds),
    );
    cluster.ok(&["rm", "bench"]);
    volume.remove();

    let mut volume = Volume::create(cluster, 1_000_000, 0)?;
    let [sender, receiver] = volume.memory_growth()?;
    for (metric, growth) in [("a million files, sender's added RSS", sender), ("the receiver's", receiver)] {
        rows.push(Row::new("moves", metric, (growth, "MiB"), None, Aim::AtMost(100.0)));
    }
    Ok(rows)
}

struct Volume<'a> {
    cluster: &'a TestCluster,
    owner: &'a Host,
    other: &'a Host,
}

impl<'a> Volume<'a> {
    /// An unused volume with `count` files of random bytes.
    fn create(cluster: &'a TestCluster, count: u64, size: u64) -> Result<Self> {
        cluster.apply(SPEC);
        let is_on_h1 = cluster.tasks()[0]["node"] == "h1";
        let [owner, other] = if is_on_h1 { ["h1", "h2"] } else { ["h2", "h1"] }.map(|name| cluster.host(name));
        cluster.ok(&["rm", "bench"]);
        let (volume, mut random) = (Self { cluster, owner, other }, File::open("/dev/urandom")?);
        fs::read_dir(volume.data())?.try_for_each(|entry| fs::remove_file(entry?.path()))?;
        for number in 0..count {
            let directory = volume.data().join((number / FILES_PER_DIRECTORY).to_string());
            if number % FILES_PER_DIRECTORY == 0 {
                fs::create_dir(&directory)?;
            }
            io::copy(&mut (&mut random).take(size), &mut File::create(directory.join(number.to_string()))?)?;
        }
        Ok(volume)
    }

    fn remove(self) {
        self.cluster.ok(&["volume", "rm", VOLUME]);
    }

    fn data(&self) -> PathBuf {
        self.owner.agent_data().join("volumes").join(VOLUME).join("data")
    }

    /// Moves it to the other host, and returns the seconds that the command took.
    fn relocate(&mut self) -> Result<f64> {
        settle();
        let began = Instant::now();
        let moved = self.cluster.rctl(&["volume", "move", VOLUME]);
        let took = began.elapsed().as_secs_f64();
        if moved.code != 0 {
            return Err(moved.stderr.into());
        }
        let old_copy = moved.stdout.split_whitespace().last().ok_or("rctl names no old copy")?;
        self.cluster.ok(&["volume", "rm", old_copy]);
        wait::within(CLEANUP_TIMEOUT, "the old copy to be deleted", || {
            let listed = self.cluster.ok(&["volume", "ls", "-q"]);
            if listed.lines().eq([VOLUME]) { Ok(()) } else { Err(listed) }
        });
        (self.owner, self.other) = (self.other, self.owner);
        Ok(took)
    }

    /// The seconds until rsync has exited, and until its copy is on disk.
    fn rsync(&self) -> Result<(f64, f64)> {
        let directory = tempfile::tempdir()?;
        let _daemon = RsyncDaemon::start(self.other, directory.path())?;
        let (source, target) = (self.data().join(""), format!("rsync://{}/copy", self.other.address()));
        let netns = self.owner.here()?;
        wait::until("rsync to listen", || run(netns.command("rsync").arg(&target)));
        settle();
        let began = Instant::now();
        run(netns.command("rsync").args(["-aHAXS", "--numeric-ids"]).arg(source).arg(&target))?;
        let copied = began.elapsed().as_secs_f64();
        sync();
        Ok((copied, began.elapsed().as_secs_f64()))
    }

    /// Moves it, and returns the seconds from the service's SIGTERM until its program runs on the other host.
    fn stop_time(&mut self) -> Result<f64> {
        self.relocate()?;
        let read = |name: &str| -> Result<f64> { Ok(fs::read_to_string(self.data().join(name))?.trim().parse()?) };
        Ok(read("started")? - read("stopped")?)
    }

    /// Moves it, and returns by how many MiB the RSS of the sending and the receiving agent grew at most.
    fn memory_growth(&mut self) -> Result<[f64; 2]> {
        // An agent that has moved other volumes would reuse their memory.
        for host in [self.owner, self.other] {
            self.cluster.signal(&host.name, Daemon::Agent, Signal::SIGKILL);
            self.cluster.start_daemon(&host.name, Daemon::Agent);
        }
        wait::until("both agents to respond", || {
            run(&mut self.cluster.rctl_command(&["volume", "move", VOLUME, "--dry-run"]))
        });
        let agent = |host: &Host| -> Result<u32> { Ok(host.pid(Daemon::Agent)?.ok_or("the agent is not running")?) };
        let agents = [agent(self.owner)?, agent(self.other)?];
        let before = agents.map(|pid| rss(&[pid]));
        let mut growth = [0.0_f64; 2];
        let mut command = self.cluster.rctl_command(&["volume", "move", VOLUME]);
        let mut rctl = command.stdout(Stdio::null()).stderr(Stdio::null()).spawn()?;
        loop {
            if let Some(status) = rctl.try_wait()? {
                return if status.success() { Ok(growth) } else { Err(format!("the move failed: {status}").into()) };
            }
            growth = [0, 1].map(|side| growth[side].max(rss(&[agents[side]]) - before[side]));
            thread::sleep(SAMPLE_INTERVAL);
        }
    }
}

/// Keeps a measurement from writing back the data of an earlier step.
fn settle() {
    sync();
    thread::sleep(FILE_AGE);
}

/// Serves `DIRECTORY/copy` as the module `copy`, until it is dropped.
struct RsyncDaemon(Child);

impl RsyncDaemon {
    fn start(host: &Host, directory: &Path) -> Result<Self> {
        let (config, copy) = (directory.join("rsyncd.conf"), directory.join("copy"));
        fs::create_dir(&copy)?;
        let settings = "read only = no\nuid = 0\ngid = 0\nreverse lookup = no\nlog file = /dev/null";
        fs::write(&config, format!("{settings}\n[copy]\npath = {}\n", copy.display()))?;
        let mut command = host.command("rsync")?;
        command.args(["--daemon", "--no-detach"]).arg(format!("--config={}", config.display()));
        Ok(Self(command.stdin(Stdio::null()).spawn()?))
    }
}

impl Drop for RsyncDaemon {
    fn drop(&mut self) {
        if let Err(error) = self.0.kill().and_then(|()| self.0.wait()) {
            eprintln!("bench: cannot stop rsync: {error}");
        }
    }
}
