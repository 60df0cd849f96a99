//! Reads and changes nftables rules, with nft(8) or over netlink.
//!
//! The kernel increments a generation counter on every ruleset change by any process (`NFT_MSG_GETGEN`,
//! linux/netfilter/nf_tables.h). Reading it takes microseconds, whereas running nft takes milliseconds.

pub(crate) mod batch;
pub(crate) mod nat;
pub(crate) mod read;

use std::{fs::File, io, process::Stdio, time::Duration};

use nix::errno::Errno;
use rtnetlink::packet_core::DefaultNla;
use serde_json::Value;
use tokio::{
    io::AsyncWriteExt,
    process::{Child, Command},
    runtime::Handle,
    time::timeout,
};

use super::{
    netfilter::{Kind, Message, Netfilter, attribute, nested},
    netns,
};

/// Timeout for nft, which normally takes milliseconds. A hung nft must not block the agent.
const NFT_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Debug, thiserror::Error)]
pub enum NftError {
    #[error("cannot run nft: {0}; install the package nftables")]
    Run(#[source] io::Error),
    #[error("cannot pass the rules to nft: {0}")]
    Input(#[source] io::Error),
    #[error("nft did not finish within {} s", NFT_TIMEOUT.as_secs())]
    Timeout,
    #[error("nft refused the rules: {0}")]
    Refused(String),
    #[error("nft listed the host's rules in an unknown format")]
    Unreadable,
    #[error("cannot query the kernel's nftables rules: {0}")]
    Kernel(#[source] io::Error),
}

/// Runs one batch atomically.
pub(super) async fn load(rules: &str) -> Result<(), NftError> {
    run(Command::new("nft").args(["-f", "-"]), rules).await.map(drop)
}

/// Runs one batch atomically in another network namespace.
pub(super) async fn load_within(netns: &File, rules: &str) -> Result<(), NftError> {
    let runtime = Handle::current();
    // Spawn from a thread that is already in the namespace. Entering it between fork and exec would require a full fork
    // of the agent, which takes longer than loading the rules.
    let spawned = netns::within(netns, || {
        let _context = runtime.enter();
        spawn(Command::new("nft").args(["-f", "-"]))
    });
    feed(spawned.map_err(NftError::Run)??, rules).await.map(drop)
}

/// Checks whether the kernel would accept a batch.
pub(super) async fn check(rules: &str) -> Result<(), NftError> {
    run(Command::new("nft").args(["-c", "-f", "-"]), rules).await.map(drop)
}

/// Runs nft and returns its JSON output.
async fn show(arguments: &[&str]) -> Result<Vec<u8>, NftError> {
    run(Command::new("nft").arg("-j").args(arguments), "").await
}

/// The objects that nft lists (libnftables-json(5)).
pub(super) async fn objects(arguments: &[&str]) -> Result<Vec<Value>, NftError> {
    objects_in(&show(arguments).await?)
}

fn objects_in(json: &[u8]) -> Result<Vec<Value>, NftError> {
    let whole: Value = serde_json::from_slice(json).map_err(|_| NftError::Unreadable)?;
    whole.get("nftables").and_then(Value::as_array).cloned().ok_or(NftError::Unreadable)
}

/// The host's whole ruleset as nft JSON (libnftables-json(5)), without the elements of named sets.
pub(super) async fn list() -> Result<Vec<u8>, NftError> {
    show(&["-t", "list", "ruleset"]).await
}

async fn run(nft: &mut Command, input: &str) -> Result<Vec<u8>, NftError> {
    feed(spawn(nft)?, input).await
}

fn spawn(nft: &mut Command) -> Result<Child, NftError> {
    nft.stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .map_err(NftError::Run)
}

async fn feed(mut child: Child, input: &str) -> Result<Vec<u8>, NftError> {
    let mut stdin = child.stdin.take().expect("stdin was asked for as a pipe");
    let run = async {
        // nft reads all input before it reports an error, and its message is more useful than a broken pipe.
        let written = stdin.write_all(input.as_bytes()).await;
        drop(stdin);
        let output = child.wait_with_output().await.map_err(NftError::Run)?;
        if !output.status.success() {
            return Err(NftError::Refused(String::from_utf8_lossy(&output.stderr).trim().to_owned()));
        }
        written.map_err(NftError::Input)?;
        Ok(output.stdout)
    };
    timeout(NFT_TIMEOUT, run).await.map_err(|_| NftError::Timeout)?
}

// linux/netfilter/nfnetlink.h and nf_tables.h.
pub(super) const SUBSYSTEM: u16 = 10;
const NFT_MSG_GETTABLE: u16 = 1;
const NFT_MSG_GETCHAIN: u16 = 4;
const NFT_MSG_DELCHAIN: u16 = 5;
const NFT_MSG_GETGEN: u16 = 16;
const NFT_MSG_GETOBJ: u16 = 19;
const NFTA_GEN_ID: u16 = 1;
const NFTA_TABLE_NAME: u16 = 1;
const NFTA_CHAIN_TABLE: u16 = 1;
const NFTA_CHAIN_NAME: u16 = 3;
const NFTA_OBJ_TABLE: u16 = 1;
const NFTA_OBJ_NAME: u16 = 2;
const NFTA_OBJ_DATA: u16 = 4;
const NFTA_COUNTER_PACKETS: u16 = 2;

pub(super) fn kind(message: u16) -> Kind {
    Kind { subsystem: SUBSYSTEM, message }
}

/// The ruleset generation of the socket's namespace, which every change by any process increments.
pub(super) fn generation(netfilter: &Netfilter) -> io::Result<u32> {
    let answer = netfilter.ask(kind(NFT_MSG_GETGEN), 0, 0, &[])?;
    let number = attribute(&answer, NFTA_GEN_ID).and_then(|value| value.try_into().ok());
    number.map(u32::from_be_bytes).ok_or_else(|| io::Error::other("the response contains no ruleset generation"))
}

pub(super) fn has_table(netfilter: &Netfilter, family: u8, table: &str) -> io::Result<bool> {
    let name = DefaultNla::new(NFTA_TABLE_NAME, [table.as_bytes(), &[0]].concat());
    match netfilter.ask(kind(NFT_MSG_GETTABLE), 0, family, &[name]) {
        Ok(_) => Ok(true),
        Err(error) => match error.raw_os_error().map(Errno::from_raw) {
            // EAFNOSUPPORT: the kernel lacks this IP version.
            Some(Errno::ENOENT | Errno::EAFNOSUPPORT) => Ok(false),
            _ => Err(error),
        },
    }
}

/// The name and the packet count of each named counter of a table.
pub(super) fn counters(netfilter: &Netfilter, family: u8, table: &str) -> io::Result<Vec<(String, u64)>> {
    let mut counters = Vec::new();
    let table = DefaultNla::new(NFTA_OBJ_TABLE, [table.as_bytes(), &[0]].concat());
    netfilter.dump(kind(NFT_MSG_GETOBJ), family, &[table], |counter| {
        let name = attribute(counter, NFTA_OBJ_NAME).and_then(|name| std::str::from_utf8(name).ok());
        let packets = nested(counter, &[NFTA_OBJ_DATA, NFTA_COUNTER_PACKETS]).and_then(|it| it.try_into().ok());
        counters.extend(name.map(|name| name.trim_end_matches('\0').to_owned()).zip(packets.map(u64::from_be_bytes)));
    })?;
    Ok(counters)
}

/// Deletes a chain with its rules, if it exists.
pub(super) fn delete_chain(family: u8, table: &str, chain: &str) -> io::Result<()> {
    let netfilter = Netfilter::open()?;
    let name = |kind, name: &str| DefaultNla::new(kind, [name.as_bytes(), &[0]].concat());
    let attributes = vec![name(NFTA_CHAIN_TABLE, table), name(NFTA_CHAIN_NAME, chain)];
    // A refused change takes the kernel milliseconds; a lookup does not.
    match netfilter.ask(kind(NFT_MSG_GETCHAIN), 0, family, &attributes) {
        Ok(_) => netfilter.change(SUBSYSTEM, &[Message { kind: kind(NFT_MSG_DELCHAIN), flags: 0, family, attributes }]),
        Err(error) if error.raw_os_error() == Some(Errno::ENOENT as i32) => Ok(()),
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unreadable_output_is_not_an_empty_ruleset() {
        assert!(matches!(objects_in(b""), Err(NftError::Unreadable)));
        assert!(matches!(objects_in(b"{}"), Err(NftError::Unreadable)));
        assert!(objects_in(br#"{"nftables": []}"#).is_ok_and(|objects| objects.is_empty()));
    }
}
