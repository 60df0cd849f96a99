//! Pulls an image of ten layers from a slow registry and runs it, in turns with dockerd and its containerd.

use std::{fs, io, path::Path, sync::Arc, time::Duration};

use roster_tests::{
    cluster::Cluster,
    dockerd::Dockerd,
    drive::Rctl,
    slow_registry::{ADDRESS, SlowRegistry},
};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use super::{failed, host_directories, timed, write_layer};
use crate::{
    report::{Aim, Better, Row},
    weight,
};

const ROUNDS: usize = 3;
const LAYERS: usize = 10;
const LAYER_BYTES: u64 = 30_000_000;
/// Statically linked.
const PROGRAM: &str = "/bin/busybox";

pub fn measure(docker: Option<&Dockerd>, rounds: Option<usize>) -> Result<Vec<Row>, String> {
    let docker = docker.ok_or("this benchmark needs dockerd: add --peers")?;
    let (cluster, directory) = (Cluster::start(), tempfile::tempdir().map_err(failed("cannot create a directory"))?);
    let registry = Arc::new(SlowRegistry {
        directory: directory.path().to_owned(),
        delay: Duration::from_millis(100),
        bytes_per_second: 10e6,
        ..Default::default()
    });
    registry
        .serve(&cluster.netns)
        .and_then(|()| registry.serve(&docker.netns))
        .map_err(failed("cannot start the registry"))?;
    let image = format!("{ADDRESS}/large:1");
    let arguments = ["run", "--rm", "--network=none", &image, PROGRAM, "true"];
    let roster =
        || timed(&mut cluster.rctl_command(&arguments)).inspect(|_| _ = cluster.ok(&["image", "prune", "--all"]));
    let ctr = |arguments: &[&str]| {
        let mut command = docker.command("ctr");
        timed(
            command
                .arg("--address")
                .arg(docker.path().join("exec/containerd/containerd.sock"))
                .args(["--namespace", "bench"])
                .args(arguments),
        )
    };
    let memory = |metric| {
        Row::new(
            "pull",
            metric,
            (cluster.agent_pid().and_then(weight::peak_rss).unwrap_or(f64::NAN), "MiB"),
            None,
            Aim::Times(1.0),
        )
        .without_aim()
    };

    write_image(directory.path(), LAYER_BYTES / 6).map_err(failed("cannot write an image"))?;
    roster()?;
    let small = memory("the agent's peak memory, layers of 5 MB");
    write_image(directory.path(), LAYER_BYTES).map_err(failed("cannot write an image"))?;
    let (mut ours, mut dockers, mut containerds) = (Vec::new(), Vec::new(), Vec::new());
    for _ in 0..rounds.unwrap_or(ROUNDS) {
        ours.push(roster()?);
        dockers.push(timed(docker.command("docker").args(arguments))?);
        docker.call(&["rmi", &image])?;
        containerds.push(
            ctr(&["images", "pull", "--plain-http", &image])?
                + ctr(&["run", "--rm", "--cgroup", "", &image, "pull", PROGRAM, "true"])?,
        );
        ctr(&["images", "rm", "--sync", &image])?;
    }
    let row = |peer, theirs: &[f64]| {
        Row::in_turns(
            "pull",
            "ten layers of 30 MB, until the program has run",
            (&ours, "s"),
            (peer, theirs),
            Better::Less,
            1.5,
        )
    };
    let rows = vec![
        row("docker", &dockers),
        row("containerd", &containerds),
        small,
        memory("the agent's peak memory, layers of 30 MB"),
    ];
    cluster.down();
    Ok(rows)
}

/// Writes an image of this host's own programs and libraries.
fn write_image(directory: &Path, layer_bytes: u64) -> io::Result<()> {
    let blob = |bytes: &[u8], kind: &str| -> io::Result<Value> {
        let digest = hex::encode(Sha256::digest(bytes));
        fs::write(directory.join(&digest), bytes)?;
        Ok(
            json!({"mediaType": format!("application/vnd.docker.{kind}"), "digest": format!("sha256:{digest}"), "size": bytes.len()}),
        )
    };
    let (mut open, packed) = ([host_directories(), vec![PROGRAM.into()]].concat(), directory.join("layer"));
    let (mut layers, mut diff_ids) = (Vec::new(), Vec::new());
    for _ in 0..LAYERS {
        diff_ids.push(format!("sha256:{}", write_layer(&packed, &mut open, layer_bytes)?));
        layers.push(blob(&fs::read(&packed)?, "image.rootfs.diff.tar.gzip")?);
    }
    let architecture = if cfg!(target_arch = "aarch64") { "arm64" } else { "amd64" };
    let rootfs = json!({"type": "layers", "diff_ids": diff_ids});
    let config = json!({"architecture": architecture, "os": "linux", "config": {}, "rootfs": rootfs});
    let config = blob(config.to_string().as_bytes(), "container.image.v1+json")?;
    let kind = "application/vnd.docker.distribution.manifest.v2+json";
    fs::write(
        directory.join("manifest.json"),
        json!({"schemaVersion": 2, "mediaType": kind, "config": config, "layers": layers}).to_string(),
    )
}
