//! Loads rules with nft(8) and detects whether they have changed since.
//!
//! The kernel increments a generation counter on every ruleset change by any process (`NFT_MSG_GETGEN`,
//! linux/netfilter/nf_tables.h). While the generation is the one that our own load produced, our table is untouched.
//! Reading it takes microseconds, whereas running nft takes milliseconds. When it differs, a digest of our table shows
//! whether that table changed.

use std::{
    fs::File,
    hash::{DefaultHasher, Hash, Hasher},
    io,
    process::Stdio,
    time::Duration,
};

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
    netfilter::{Kind, Message, Netfilter, attribute},
    netns,
};

/// Timeout for nft, which normally takes milliseconds. A hung nft must not block the agent.
const NFT_TIMEOUT: Duration = Duration::from_secs(10);

/// Maximum retries when the ruleset keeps changing while it is being read.
const READ_RETRIES: u32 = 10;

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

/// The current state of the rules that were loaded last.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Found {
    Whole,
    /// This process has loaded nothing, or another program changed rules during the load.
    Unknown,
    /// The table exists, but its rules differ.
    Changed,
    /// The whole table is gone.
    Gone,
}

/// The rules of one table, as they were loaded last.
#[derive(Debug)]
pub(super) struct Loaded {
    family: u8,
    table: String,
    rules: Option<String>,
    seen: Option<Seen>,
    /// The number of ruleset generations that this process created.
    own: u32,
}

#[derive(Debug)]
struct Seen {
    generation: u32,
    state: u64,
}

impl Loaded {
    pub(super) fn new(family: u8, table: &str) -> Self {
        Self { family, table: table.to_owned(), rules: None, seen: None, own: 0 }
    }

    /// Loads these rules unless the kernel still has them. Returns the state found before.
    pub(super) async fn ensure(&mut self, rules: &str) -> Result<Found, NftError> {
        let found = match self.rules.as_deref() == Some(rules) {
            true => self.look()?,
            false => Found::Unknown,
        };
        if found != Found::Whole {
            self.load(rules).await?;
        }
        Ok(found)
    }

    /// Checks whether the kernel still has the rules that were loaded last.
    pub(super) fn look(&mut self) -> Result<Found, NftError> {
        let Some(seen) = &mut self.seen else { return Ok(Found::Unknown) };
        let now = own_generation().map_err(NftError::Kernel)?;
        if now == seen.generation {
            return Ok(Found::Whole);
        }
        match state(self.family, &self.table).map_err(NftError::Kernel)? {
            Some(state) if state == seen.state => {
                seen.generation = now;
                Ok(Found::Whole)
            }
            Some(_) => Ok(Found::Changed),
            None => Ok(Found::Gone),
        }
    }

    async fn load(&mut self, rules: &str) -> Result<(), NftError> {
        self.seen = None;
        self.rules = Some(rules.to_owned());
        let before = own_generation().map_err(NftError::Kernel)?;
        load(rules).await?;
        let generation = own_generation().map_err(NftError::Kernel)?;
        // Any other generation means that another program changed rules concurrently, possibly ours.
        if generation == before.wrapping_add(1) {
            self.own = self.own.wrapping_add(1);
            let state = state(self.family, &self.table).map_err(NftError::Kernel)?;
            self.seen = state.map(|state| Seen { generation, state });
        }
        Ok(())
    }

    /// The number of ruleset generations that loading this table has created.
    pub(super) fn own(&self) -> u32 {
        self.own
    }

    pub(super) fn rules(&self) -> Option<&str> {
        self.rules.as_deref()
    }

    pub(super) fn forget(&mut self) {
        self.rules = None;
        self.seen = None;
    }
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
const NFT_MSG_GETRULE: u16 = 7;
const NFT_MSG_GETGEN: u16 = 16;
const NFTA_GEN_ID: u16 = 1;
const NFTA_TABLE_NAME: u16 = 1;
const NFTA_CHAIN_TABLE: u16 = 1;
const NFTA_CHAIN_NAME: u16 = 3;
const NFTA_RULE_TABLE: u16 = 1;

pub(super) fn kind(message: u16) -> Kind {
    Kind { subsystem: SUBSYSTEM, message }
}

pub(super) fn own_generation() -> io::Result<u32> {
    generation(&Netfilter::open()?)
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

/// A digest of the table and its rules, including their kernel handles, so that a recreated table differs even if its
/// text is the same. `None`: the table does not exist.
fn state(family: u8, table: &str) -> io::Result<Option<u64>> {
    // Retry, because another program may be changing rules right now.
    let mut result = read_state(family, table);
    for _ in 0..READ_RETRIES {
        match &result {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => result = read_state(family, table),
            _ => break,
        }
    }
    result
}

fn read_state(family: u8, table: &str) -> io::Result<Option<u64>> {
    let socket = Netfilter::open()?;
    let name = |kind| DefaultNla::new(kind, [table.as_bytes(), &[0]].concat());
    let mut digest = DefaultHasher::new();
    match socket.ask(kind(NFT_MSG_GETTABLE), 0, family, &[name(NFTA_TABLE_NAME)]) {
        Ok(answer) => answer.hash(&mut digest),
        Err(error) if error.raw_os_error() == Some(Errno::ENOENT as i32) => return Ok(None),
        Err(error) => return Err(error),
    }
    socket.dump(kind(NFT_MSG_GETRULE), family, &[name(NFTA_RULE_TABLE)], |rule| rule.hash(&mut digest))?;
    Ok(Some(digest.finish()))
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
