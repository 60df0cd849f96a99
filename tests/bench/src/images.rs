//! Builds a three-stage application and unpacks a large layer, compared with dockerd and its containerd. The runs are
//! interleaved, so that background load affects all equally.

pub mod pull;

use std::{
    fs::{self, File},
    io::{self, BufWriter, Write},
    path::{Path, PathBuf},
    process::Command,
    time::Instant,
};

use flate2::{Compression, write::GzEncoder};
use roster_tests::{
    cluster::{Cluster, repository},
    dockerd::Dockerd,
    drive::Rctl,
    processes::run,
};
use serde_json::json;
use sha2::{Digest, Sha256};
use tempfile::TempDir;

use super::{
    median,
    report::{Aim, Better, Row},
    runtimes::which,
};

const BUILDS: usize = 7;
const LOADS: usize = 5;
const DOCKERFILE: &str = "\
FROM roster-hello AS packages
WORKDIR /packages
COPY packages.tar.gz .
RUN tar xzf packages.tar.gz && rm packages.tar.gz
FROM packages AS build
WORKDIR /src
COPY src src
RUN --mount=type=cache,target=/cache for file in src/*; do made=/cache/${file##*/}; \\
    [ $made -nt $file ] || gzip -c $file > $made; done && cat /cache/* > app
FROM roster-hello
COPY --from=packages /packages /app/packages
COPY --from=build /src/app /app/app
CMD [\"/app/app\"]
";
const PACKAGES: usize = 2000;
const SOURCES: usize = 200;
/// Size of each of those files, in bytes.
const FILE: usize = 10_000;
/// Compressed size of the large layer, in bytes.
const LAYER: u64 = 300_000_000;

fn failed(what: &str) -> impl Fn(io::Error) -> String + '_ {
    move |error| format!("{what}: {error}")
}

/// Runs the command and returns its duration in seconds.
pub fn timed(command: &mut Command) -> Result<f64, String> {
    let began = Instant::now();
    run(command)?;
    Ok(began.elapsed().as_secs_f64())
}

/// Uses the BuildKit in dockerd, through the buildx plugin. Only Debian 12's client works without it.
fn docker_build(docker: &Dockerd, directory: &Path) -> Command {
    let mut command =
        docker.command(if which("docker-buildx").is_some() { "docker-buildx" } else { "/usr/bin/docker" });
    command.env("DOCKER_BUILDKIT", "1").args(["build", "-q", "--network=none", "-t", "app"]).arg(directory);
    command
}

fn text(seed: usize) -> String {
    let mut line = String::new();
    let mut number = seed as u64;
    while line.len() < FILE {
        number = number.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        line.push_str(&format!("call_{}(value, {});\n", number >> 54, number >> 60));
    }
    line
}

fn application() -> Result<TempDir, String> {
    let made = || -> io::Result<TempDir> {
        let directory = tempfile::tempdir()?;
        fs::write(directory.path().join("Dockerfile"), DOCKERFILE)?;
        fs::create_dir(directory.path().join("src"))?;
        Ok(directory)
    };
    made().map_err(failed("cannot write an application"))
}

/// Writes different sources and packages in each round, so that no cache helps.
fn renew(directory: &Path, round: usize) -> Result<(), String> {
    let written = || -> io::Result<()> {
        for number in 0..SOURCES {
            fs::write(directory.join(format!("src/{number}.c")), text(number + round * SOURCES))?;
        }
        let file = BufWriter::new(File::create(directory.join("packages.tar.gz"))?);
        let mut archive = tar::Builder::new(GzEncoder::new(file, Compression::fast()));
        for number in 0..PACKAGES {
            let text = text(1_000_000 + round * PACKAGES + number);
            append(&mut archive, &format!("lib/{}/{number}", number % 50), text.len() as u64, text.as_bytes())?;
        }
        archive.into_inner()?.finish()?.flush()
    };
    written().map_err(failed("cannot write an application"))
}

fn append(archive: &mut tar::Builder<impl Write>, name: &str, size: u64, content: impl io::Read) -> io::Result<()> {
    let mut header = tar::Header::new_gnu();
    header.set_mode(0o644);
    header.set_uid(0);
    header.set_gid(0);
    header.set_mtime(0);
    header.set_size(size);
    archive.append_data(&mut header, name, content)
}

pub fn build(docker: Option<&Dockerd>, rounds: Option<usize>) -> Result<Vec<Row>, String> {
    let (cluster, directory) = (Cluster::start(), application()?);
    let hello = directory.path().join("../roster-bench-hello.tar");
    if let Some(docker) = docker {
        run(Command::new(repository().join("deploy/hello/build")).arg(&hello))?;
        docker.call(&["load", "--input", &hello.to_string_lossy()])?;
        fs::remove_file(&hello).map_err(failed("cannot remove an image"))?;
    }
    let ours = || timed(&mut cluster.rctl_command(&["build", "-q", "-t", "app", &directory.path().to_string_lossy()]));
    let theirs = || docker.map_or(Ok(f64::NAN), |docker| timed(&mut docker_build(docker, directory.path())));
    let mut took: [(Vec<f64>, Vec<f64>); 3] = Default::default();
    let change = |round: usize, what: usize| match what {
        0 => renew(directory.path(), round),
        1 => {
            fs::write(directory.path().join("src/0.c"), text(round + 2_000_000)).map_err(failed("cannot change a file"))
        }
        _ => Ok(()),
    };
    for round in 0..rounds.unwrap_or(BUILDS).min(BUILDS) {
        for (what, (mine, others)) in took.iter_mut().enumerate() {
            change(round, what)?;
            // Alternate the order, because the first builder reads files that were just written.
            if round % 2 == 0 {
                mine.push(ours()?);
                others.push(theirs()?);
            } else {
                others.push(theirs()?);
                mine.push(ours()?);
            }
        }
    }
    cluster.down();
    let [cold, changed, same] = took;
    let row = |metric, (ours, theirs): &(Vec<f64>, Vec<f64>), times| match docker {
        Some(_) => Row::in_turns("build", metric, (ours, "s"), ("docker", theirs), Better::Less, times),
        None => Row::new("build", metric, (median(ours.clone()).unwrap_or(f64::NAN), "s"), None, Aim::Times(times))
            .samples(ours.len()),
    };
    let again = (median(same.0).unwrap_or(f64::NAN), "s");
    let beside = docker.and(median(same.1)).map(|theirs| ("docker", theirs));
    Ok(vec![
        row("three stages, all new", &cold, 1.0),
        row("one source file changed", &changed, 2.0),
        Row::new("build", "nothing changed", again, beside, Aim::AtMost(0.3)).samples(cold.0.len()),
    ])
}

/// Creates an image with one gzip-compressed layer of this host's own programs and libraries.
fn large_image(directory: &Path) -> Result<PathBuf, String> {
    let made = || -> io::Result<PathBuf> {
        let packed = directory.join("layer.tar.gz");
        let diff = write_layer(&packed, &mut host_directories(), LAYER)?;
        let architecture = if cfg!(target_arch = "aarch64") { "arm64" } else { "amd64" };
        let config = json!({
            "architecture": architecture, "os": "linux", "config": {},
            "rootfs": {"type": "layers", "diff_ids": [format!("sha256:{diff}")]},
        })
        .to_string();
        let manifest = json!([{"Config": "config.json", "RepoTags": ["large:latest"], "Layers": ["layer.tar.gz"]}]);
        let image = directory.join("image.tar");
        let mut archive = tar::Builder::new(BufWriter::new(File::create(&image)?));
        append(&mut archive, "layer.tar.gz", packed.metadata()?.len(), File::open(&packed)?)?;
        append(&mut archive, "config.json", config.len() as u64, config.as_bytes())?;
        let manifest = manifest.to_string();
        append(&mut archive, "manifest.json", manifest.len() as u64, manifest.as_bytes())?;
        archive.into_inner()?.flush()?;
        fs::remove_file(packed)?;
        Ok(image)
    };
    made().map_err(failed("cannot write a large image"))
}

fn host_directories() -> Vec<PathBuf> {
    ["/usr/share", "/usr/lib", "/usr/bin"].map(PathBuf::from).into()
}

/// Takes files from the end of `open` until the compressed layer has about `size` bytes. Returns its DiffID's digits.
fn write_layer(packed: &Path, open: &mut Vec<PathBuf>, size: u64) -> io::Result<String> {
    let file = BufWriter::new(File::create(packed)?);
    let mut archive =
        tar::Builder::new(Hashing { out: GzEncoder::new(file, Compression::fast()), hasher: Sha256::new() });
    while packed.metadata()?.len() < size
        && let Some(path) = open.pop()
    {
        let metadata = path.symlink_metadata()?;
        if metadata.is_dir() {
            let mut inner: Vec<_> = fs::read_dir(&path)?.map(|entry| Ok(entry?.path())).collect::<io::Result<_>>()?;
            inner.sort();
            open.extend(inner);
        } else if metadata.is_file() && metadata.len() < size / 2 {
            archive.append_path_with_name(&path, path.to_string_lossy().trim_start_matches('/'))?;
        }
    }
    let Hashing { out, hasher } = archive.into_inner()?;
    out.finish()?.flush()?;
    Ok(hex::encode(hasher.finalize()))
}

struct Hashing<W> {
    out: W,
    hasher: Sha256,
}

impl<W: Write> Write for Hashing<W> {
    fn write(&mut self, data: &[u8]) -> io::Result<usize> {
        let written = self.out.write(data)?;
        self.hasher.update(&data[..written]);
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}

pub fn unpack(docker: Option<&Dockerd>, rounds: Option<usize>) -> Result<Vec<Row>, String> {
    let (cluster, directory) = (Cluster::start(), tempfile::tempdir().map_err(failed("a folder"))?);
    let image = large_image(directory.path())?.to_string_lossy().into_owned();
    let (mut ours, mut dockers, mut containerds) = (Vec::new(), Vec::new(), Vec::new());
    for _ in 0..rounds.unwrap_or(LOADS).min(LOADS) {
        ours.push(timed(&mut cluster.rctl_command(&["image", "load", &image]))?);
        cluster.ok(&["image", "rm", "large"]);
        let Some(docker) = docker else { continue };
        dockers.push(timed(docker.command("docker").args(["load", "-q", "--input", &image]))?);
        docker.call(&["rmi", "large"])?;
        let ctr = |arguments: &[&str]| {
            let mut command = docker.command("ctr");
            command.arg("--address").arg(docker.path().join("exec/containerd/containerd.sock"));
            command.args(["--namespace", "bench", "images"]).args(arguments);
            command
        };
        containerds.push(timed(&mut ctr(&["import", &image]))?);
        run(&mut ctr(&["rm", "--sync", "docker.io/library/large:latest"]))?;
    }
    cluster.down();
    let metric = "a layer of 300 MB, compressed with gzip";
    if docker.is_none() {
        let value = (median(ours.clone()).unwrap_or(f64::NAN), "s");
        return Ok(vec![Row::new("unpack", metric, value, None, Aim::Times(1.2)).samples(ours.len())]);
    }
    let row = |peer, theirs: &[f64]| Row::in_turns("unpack", metric, (&ours, "s"), (peer, theirs), Better::Less, 1.2);
    Ok(vec![row("docker", &dockers), row("ctr", &containerds)])
}
