//! Loads one of the host's tables, and detects whether it has changed since.
//!
//! While only our own transactions have raised the ruleset generation, our table is untouched. Otherwise, digests of its
//! chains and the elements of its maps show whether it changed. A change of ports reads back only the chains it wrote.

use std::{collections::BTreeMap, io, sync::Arc};

use tracing::debug;

use crate::{
    netfilter::Netfilter,
    nft::{self, NftError, read::Reader},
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

/// What the IPv4 and the IPv6 table have in common.
#[derive(Debug, Default)]
pub(super) struct Shared {
    /// The number of ruleset generations that loading the tables has created.
    own_changes: u32,
    /// A change takes effect when a port's chain is next written.
    pub(super) start_position: nft::nat::StartPosition,
}

/// The rules of one table, as they were loaded last.
#[derive(Debug, Default)]
pub(super) struct Loaded {
    rules: Option<Arc<Ruleset>>,
    seen: Option<Seen>,
}

#[derive(Debug)]
struct Seen {
    foreign_changes: u32,
    attributes: Vec<u8>,
    digests: BTreeMap<String, u64>,
}

impl Shared {
    /// A counter of all other changes to the host's ruleset.
    pub(super) fn foreign_changes(&self, netfilter: &Netfilter) -> io::Result<u32> {
        Ok(nft::generation(netfilter)?.wrapping_sub(self.own_changes))
    }
}

impl Loaded {
    /// Loads these rules unless the kernel still has them. Returns the state in which it found the previous rules.
    pub(super) async fn ensure(
        &mut self,
        netfilter: &Netfilter,
        shared: &mut Shared,
        rules: Arc<Ruleset>,
    ) -> Result<Found, NftError> {
        let reader = Reader { netfilter, family: rules.family, table: &rules.table };
        let foreign_changes = shared.foreign_changes(netfilter).map_err(NftError::Kernel)?;
        let found = self.check(reader, foreign_changes).map_err(NftError::Kernel)?;
        let known = self.rules.replace(rules.clone()).filter(|_| found == Found::Whole);
        if known.as_ref() == Some(&rules) {
            return Ok(found);
        }
        let seen = self.seen.take();
        let change = known.and_then(|known| known.change(&rules));
        let batch = change.as_ref().and_then(|change| change.batch(shared.start_position));
        let digests = match (seen.zip(change), batch.map(|batch| batch.commit(netfilter))) {
            (Some((seen, change)), Some(Ok(()))) => update_digests(reader, seen.digests, change.chains()),
            (Some((_, change)), None) => {
                nft::load(&change.text(shared.start_position)).await?;
                reader.digests(None)
            }
            (_, applied) => {
                if let Some(Err(error)) = applied {
                    debug!(%error, "the kernel rejected a change of the published ports: reloading the table");
                }
                let chains = reader.chains().map_err(NftError::Kernel)?;
                let elements = rules.elements(|map| reader.verdicts(map)).map_err(NftError::Kernel)?;
                nft::load(&rules.reload(chains, elements).text(shared.start_position)).await?;
                reader.digests(None)
            }
        };
        let (digests, attributes) =
            (digests.map_err(NftError::Kernel)?, reader.attributes().map_err(NftError::Kernel)?);
        // Any other count means that another program changed rules concurrently, possibly ours.
        if shared.foreign_changes(netfilter).map_err(NftError::Kernel)? == foreign_changes.wrapping_add(1) {
            shared.own_changes = shared.own_changes.wrapping_add(1);
            self.seen = Some(Seen { foreign_changes, attributes, digests });
        }
        Ok(found)
    }

    /// Checks whether the kernel still has the rules that were loaded last.
    fn check(&mut self, reader: Reader<'_>, foreign_changes: u32) -> io::Result<Found> {
        let (Some(seen), Some(rules)) = (&mut self.seen, &self.rules) else { return Ok(Found::Unknown) };
        if foreign_changes == seen.foreign_changes {
            return Ok(Found::Whole);
        }
        let attributes = reader.attributes()?;
        if attributes.is_empty() {
            return Ok(Found::Gone);
        }
        if attributes != seen.attributes
            || reader.digests(None)? != seen.digests
            || !rules.has_exactly(rules.elements(|map| reader.verdicts(map))?)
        {
            return Ok(Found::Changed);
        }
        seen.foreign_changes = foreign_changes;
        Ok(Found::Whole)
    }

    pub(super) fn rules(&self) -> Option<Arc<Ruleset>> {
        self.rules.clone()
    }

    pub(super) fn forget(&mut self) {
        self.rules = None;
        self.seen = None;
    }
}

fn update_digests(
    reader: Reader<'_>,
    mut digests: BTreeMap<String, u64>,
    chains: impl Iterator<Item = String>,
) -> io::Result<BTreeMap<String, u64>> {
    for chain in chains {
        digests.remove(&chain);
        digests.extend(reader.digests(Some(&chain))?);
    }
    Ok(digests)
}
