//! Loads one of the host's tables, and detects whether it has changed since.
//!
//! While the ruleset generation is the one that our own load produced, our table is untouched. When it differs, a
//! digest of our table shows whether that table changed.

use tracing::debug;

use crate::{
    netfilter::Netfilter,
    nft::{self, NftError},
    rules::Ruleset,
};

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
#[derive(Debug, Default)]
pub(super) struct Loaded {
    rules: Option<Ruleset>,
    seen: Option<Seen>,
    /// The number of ruleset generations that this process created.
    own: u32,
}

#[derive(Debug)]
struct Seen {
    generation: u32,
    digest: u64,
}

impl Loaded {
    /// Loads these rules unless the kernel still has them. Returns the state found before, which is unknown if the
    /// rules are new.
    pub(super) async fn ensure(&mut self, netfilter: &Netfilter, rules: Ruleset) -> Result<Found, NftError> {
        let before = nft::generation(netfilter).map_err(NftError::Kernel)?;
        let found = self.look(netfilter, before)?;
        let is_new = self.rules.as_ref() != Some(&rules);
        if found == Found::Whole && !is_new {
            return Ok(found);
        }
        let change = self.rules.as_ref().filter(|_| found == Found::Whole).and_then(|known| known.change(&rules));
        self.seen = None;
        let rules = self.rules.insert(rules);
        let applied = change.map(|batch| batch.commit(netfilter));
        if let Some(Err(error)) = &applied {
            debug!(%error, "the kernel rejected a change of the published ports: retrying with nft for details");
        }
        if !matches!(applied, Some(Ok(()))) {
            nft::load(&rules.to_string()).await?;
        }
        let generation = nft::generation(netfilter).map_err(NftError::Kernel)?;
        // Any other generation means that another program changed rules concurrently, possibly ours.
        if generation == before.wrapping_add(1) {
            self.own = self.own.wrapping_add(1);
            let digest = nft::digest(netfilter, rules.family, &rules.table).map_err(NftError::Kernel)?;
            self.seen = digest.map(|digest| Seen { generation, digest });
        }
        Ok(if is_new { Found::Unknown } else { found })
    }

    /// Checks whether the kernel still has the rules that were loaded last.
    fn look(&mut self, netfilter: &Netfilter, generation: u32) -> Result<Found, NftError> {
        let (Some(seen), Some(rules)) = (&mut self.seen, &self.rules) else { return Ok(Found::Unknown) };
        if generation == seen.generation {
            return Ok(Found::Whole);
        }
        match nft::digest(netfilter, rules.family, &rules.table).map_err(NftError::Kernel)? {
            Some(digest) if digest == seen.digest => {
                seen.generation = generation;
                Ok(Found::Whole)
            }
            Some(_) => Ok(Found::Changed),
            None => Ok(Found::Gone),
        }
    }

    /// The number of ruleset generations that loading this table has created.
    pub(super) fn own(&self) -> u32 {
        self.own
    }

    pub(super) fn rules(&self) -> Option<&Ruleset> {
        self.rules.as_ref()
    }

    pub(super) fn forget(&mut self) {
        self.rules = None;
        self.seen = None;
    }
}
