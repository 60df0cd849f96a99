//! Measures this controller's host for `rctl cluster check`.

use std::{
    io::{self, Write},
    path::{Path, PathBuf},
    time::{Duration, Instant, SystemTime},
};

use roster_model::time::Timestamp;
use roster_proto::wire;
use roster_util::disk_space;
use roster_util::task::blocking;
use tonic::Status;

const SAMPLES: usize = 9;
/// No further sample is taken after this time, so that a slow disk is not burdened for long.
const SAMPLING_TIME: Duration = Duration::from_secs(1);
const BLOCK: [u8; 4096] = [0; 4096];

pub(crate) async fn examine(data_dir: PathBuf) -> Result<wire::HostState, Status> {
    let measure = move || {
        measure(&data_dir).map_err(|error| Status::internal(format!("cannot use {}: {error}", data_dir.display())))
    };
    blocking(measure).await
}

fn measure(data_dir: &Path) -> io::Result<wire::HostState> {
    let began = Timestamp::from(SystemTime::now()).0;
    let room = disk_space::room(data_dir)?;
    let latency = (room.free >= room.reserve).then(|| sync_latency(data_dir)).transpose()?;
    Ok(wire::HostState {
        began,
        data_dir: data_dir.display().to_string(),
        disk_free: room.free,
        disk_reserve: room.reserve,
        sync_latency: latency.map(|latency| u64::try_from(latency.as_micros()).unwrap_or(u64::MAX)),
        ended: Timestamp::from(SystemTime::now()).0,
        ..Default::default()
    })
}

/// The median time to append a block to a file and sync it, as for an entry of the Raft log.
fn sync_latency(directory: &Path) -> io::Result<Duration> {
    let (mut file, began, mut samples) = (tempfile::tempfile_in(directory)?, Instant::now(), Vec::new());
    loop {
        let start = Instant::now();
        file.write_all(&BLOCK)?;
        file.sync_data()?;
        samples.push(start.elapsed());
        if samples.len() == SAMPLES || began.elapsed() > SAMPLING_TIME {
            samples.sort_unstable();
            return Ok(samples[samples.len() / 2]);
        }
    }
}
