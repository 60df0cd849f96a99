//! Delays outgoing packets with netem (tc-netem(8)), in a separate band that only marked packets enter.
//!
//! A fault's rules set the mark while the fault is active, so the kernel also ends the delay. The leftover band has no
//! effect, and the agent's next check removes it.
//!
//! Guarantees: a device that has a custom qdisc keeps it, and the fault is refused.

use std::{collections::BTreeSet, fs, io, process::Stdio, time::Duration};

use serde_json::Value;
use tokio::{io::AsyncWriteExt, process::Command};

/// The packet mark. `HANDLE`, with the same number, identifies the prio qdisc.
pub(super) const MARK: &str = "0xf10a";
const HANDLE: &str = "f10a:";
const ROUTES: &str = "/proc/thread-self/net/route";

#[derive(Debug, thiserror::Error)]
pub enum DelayError {
    #[error("this kernel has no netem (sch_netem), so packets cannot be delayed: use a loss or a rate instead")]
    NoNetem,
    #[error("another fault already delays this host's packets: end that one first (`rctl fault end`)")]
    Twice,
    #[error("cannot run tc: {0}; install the package iproute2")]
    Run(#[source] io::Error),
    #[error("tc refused: {0}")]
    Refused(String),
}

/// Installs the qdiscs on every device that routes to other hosts, or on none if that fails.
pub(super) async fn prepare(bridge: &str, delay: Duration) -> Result<(), DelayError> {
    // Remove any qdiscs left by an agent that died before it started the fault.
    clear().await?;
    let routes = fs::read_to_string(ROUTES).map_err(DelayError::Run)?;
    let made = tc(&["-batch", "-"], &bands(&devices(&routes, bridge), delay)).await;
    if let Err(error) = made {
        clear().await?;
        return Err(match error {
            DelayError::Refused(text) if text.contains("qdisc kind is unknown") => DelayError::NoNetem,
            error => error,
        });
    }
    Ok(())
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
    names.filter(|name| *name != bridge && *name != "lo").collect()
}

/// The tc batch that installs the qdiscs. The first three bands match the kernel's default, pfifo_fast.
fn bands(devices: &BTreeSet<&str>, delay: Duration) -> String {
    let micros = delay.as_micros();
    let of = |device: &&str| {
        format!(
            "\
qdisc add dev {device} root handle {HANDLE} prio bands 4 priomap 1 2 2 2 1 2 0 0 1 1 1 1 1 1 1 1
qdisc add dev {device} parent {HANDLE}4 netem delay {micros}us limit 100000
filter add dev {device} parent {HANDLE} protocol all prio 1 handle {MARK} fw classid {HANDLE}4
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
    fn only_marked_packets_are_delayed() {
        let routes = "Iface Destination Gateway\neth0 00000000 0100000A\neth0 0000000A 0\nroster0 00002A0A 0\n";
        let expected = "\
qdisc add dev eth0 root handle f10a: prio bands 4 priomap 1 2 2 2 1 2 0 0 1 1 1 1 1 1 1 1
qdisc add dev eth0 parent f10a:4 netem delay 50000us limit 100000
filter add dev eth0 parent f10a: protocol all prio 1 handle 0xf10a fw classid f10a:4
";
        assert_eq!(bands(&devices(routes, "roster0"), Duration::from_millis(50)), expected);
    }
}
