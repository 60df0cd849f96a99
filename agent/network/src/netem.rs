//! Delays outgoing packets with netem (tc-netem(8)). Each delay has its own band of a prio qdisc.
//!
//! While a fault is active, its rules set the packets' priority to the band's class, so the kernel also ends the delay.
//! A leftover band has no effect, and the agent removes the qdiscs after the last delay.
//!
//! Guarantees: a device that has a custom qdisc keeps it, and the fault is refused.

use std::{collections::BTreeSet, fs, io, ops::RangeInclusive, process::Stdio, time::Duration};

use roster_model::collect::CollectBTree;
use serde_json::Value;
use tokio::{io::AsyncWriteExt, process::Command};

/// Identifies the prio qdisc.
pub(super) const HANDLE: &str = "f10a:";
/// The bands for delays. The first three match the kernel's default, pfifo_fast, and prio has at most 16.
pub(super) const BANDS: RangeInclusive<u8> = 4..=16;
const ROUTES: &str = "/proc/thread-self/net/route";

#[derive(Debug, thiserror::Error)]
pub enum DelayError {
    #[error(
        "this kernel has no netem (sch_netem), so packets cannot be delayed: install it (kernel-modules-extra on \
         Fedora and Rocky), or use a loss or a rate instead"
    )]
    NoNetem,
    #[error("{} faults already delay this host's packets: end one first (`rctl fault end`)", BANDS.count())]
    TooMany,
    #[error("cannot run tc: {0}; install the package iproute2")]
    Run(#[source] io::Error),
    #[error("tc refused: {0}")]
    Refused(String),
}

/// Sets the band's delay on every device that routes to other hosts. The other bands keep their packets.
pub(super) async fn prepare(bridge: &str, band: u8, delay: Duration) -> Result<(), DelayError> {
    let routes = fs::read_to_string(ROUTES).map_err(DelayError::Run)?;
    let batch = bands(&devices(&routes, bridge), &prepared().await?, band, delay);
    match tc(&["-batch", "-"], &batch).await {
        Err(DelayError::Refused(text)) if text.contains("qdisc kind is unknown") => Err(DelayError::NoNetem),
        result => result.map(drop),
    }
}

/// Removes the qdiscs. Each device reverts to the kernel's default qdisc.
pub(super) async fn clear() -> Result<(), DelayError> {
    let removal = |device: String| format!("qdisc del dev {device} root handle {HANDLE}\n");
    let batch: String = prepared().await?.into_iter().map(removal).collect();
    if batch.is_empty() { Ok(()) } else { tc(&["-batch", "-"], &batch).await.map(drop) }
}

async fn prepared() -> Result<Vec<String>, DelayError> {
    let shown = tc(&["-j", "qdisc", "show"], "").await?;
    let all: Value = serde_json::from_slice(&shown).unwrap_or_default();
    let ours = |qdisc: &&Value| qdisc["handle"] == HANDLE;
    let device = |qdisc: &Value| qdisc["dev"].as_str().map(str::to_owned);
    Ok(all.as_array().into_iter().flatten().filter(ours).filter_map(device).collect())
}

/// The devices that the host's routes use, except the container bridge and loopback.
fn devices<'a>(routes: &'a str, bridge: &str) -> BTreeSet<&'a str> {
    let names = routes.lines().skip(1).filter_map(|line| line.split_whitespace().next());
    names.filter(|name| *name != bridge && *name != "lo").collect_set()
}

/// The tc batch that installs the qdiscs. The `prepared` devices have the prio qdisc, possibly with fewer bands.
fn bands(devices: &BTreeSet<&str>, prepared: &[String], band: u8, delay: Duration) -> String {
    let micros = delay.as_micros();
    let of = |device: &&str| {
        let verb = if prepared.iter().any(|name| name == device) { "change" } else { "add" };
        format!(
            "\
qdisc {verb} dev {device} root handle {HANDLE} prio bands 16 priomap 1 2 2 2 1 2 0 0 1 1 1 1 1 1 1 1
qdisc replace dev {device} parent {HANDLE}{band:x} netem delay {micros}us limit 100000
"
        )
    };
    devices.iter().map(of).collect()
}

async fn tc(arguments: &[&str], input: &str) -> Result<Vec<u8>, DelayError> {
    let mut tc = Command::new("tc");
    tc.args(arguments).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
    let mut child = tc.spawn().map_err(DelayError::Run)?;
    if let Some(mut stdin) = child.stdin.take() {
        // Ignore write errors: tc's stderr explains why it stopped reading.
        _ = stdin.write_all(input.as_bytes()).await;
    }
    let output = child.wait_with_output().await.map_err(DelayError::Run)?;
    match output.status.success() {
        true => Ok(output.stdout),
        false => Err(DelayError::Refused(String::from_utf8_lossy(&output.stderr).trim().to_owned())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_one_band_is_delayed() {
        let routes = "Iface Destination Gateway\neth0 00000000 0100000A\neth0 0000000A 0\nroster0 00002A0A 0\n";
        let expected = "\
qdisc add dev eth0 root handle f10a: prio bands 16 priomap 1 2 2 2 1 2 0 0 1 1 1 1 1 1 1 1
qdisc replace dev eth0 parent f10a:c netem delay 50000us limit 100000
";
        assert_eq!(bands(&devices(routes, "roster0"), &[], 12, Duration::from_millis(50)), expected);
    }
}
