//! Brings the router's rules up to date, and deletes the UDP flows that a change makes stale.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

use tracing::debug;

use super::{
    OpenRouter, failover_rules,
    rules::{self, Rules},
};
use crate::{
    NetworkError, conntrack, delete_flows, dns,
    netfilter::{IPV4, IPV6},
    nft::{self, NftError},
};

impl OpenRouter {
    pub(super) async fn load(&mut self, rules: Rules) -> Result<(), NetworkError> {
        self.change_to(rules).await.map_err(|source| NetworkError::RouterRules { source })
    }

    async fn change_to(&mut self, rules: Rules) -> Result<(), NftError> {
        let generation = self.generation()?;
        let known = self.loaded.take().filter(|(at, _)| *at == generation).map(|(_, known)| known);
        match known {
            Some(known) if known == rules => {}
            Some(known) if self.edit(&known, &rules) => {
                if known.makes_flows_stale(&rules) && self.may_have_udp_flows()? {
                    self.delete_stale_flows(&rules).await;
                }
            }
            _ => {
                self.has_uncounted_flows = true;
                // Earlier rules, or those of an earlier agent, may have had networks with IPv6.
                let has_ipv6 = nft::has_table(&self.netfilter, IPV6, rules::TABLE).map_err(NftError::Kernel)?;
                let text = known.map_or_else(|| rules.full(has_ipv6), |known| known.to(&rules));
                let needs_ipv6 = self.v6.as_ref().is_some_and(|subnets| !subnets.is_empty());
                let text = text + &failover_rules::batch(self.uplink.subnet, has_ipv6, needs_ipv6);
                nft::load_within(&self.netns.file, &text).await?;
                self.has_uncounted_flows = self.delete_stale_flows(&rules).await;
            }
        }
        self.loaded = Some((self.generation()?, rules));
        Ok(())
    }

    pub(super) fn generation(&self) -> Result<u32, NftError> {
        nft::generation(&self.netfilter).map_err(NftError::Kernel)
    }

    /// Applies the change over netlink and returns whether it could. If not, nft can apply it or explain the error.
    fn edit(&self, known: &Rules, rules: &Rules) -> bool {
        let Some(edits) = known.edits(rules) else { return false };
        let applied = rules::apply(&self.netfilter, &edits);
        applied.inspect_err(|error| debug!(%error, "the kernel rejected a change of the router's rules")).is_ok()
    }

    fn may_have_udp_flows(&self) -> Result<bool, NftError> {
        let counters = |family| nft::counters(&self.netfilter, family, rules::TABLE).map_err(NftError::Kernel);
        let are_counted = [counters(IPV4)?, counters(IPV6)?].iter().flatten().any(|(_, flows)| *flows > 0);
        Ok(self.has_uncounted_flows || are_counted)
    }

    /// Returns whether there may be UDP flows other than DNS queries. The scan takes milliseconds even without any flow,
    /// because the kernel locks each bucket of a table that all namespaces share.
    async fn delete_stale_flows(&self, rules: &Rules) -> bool {
        let (netfilter, rules, has_ipv6) = (self.netfilter.clone(), rules.clone(), self.v6.is_some());
        let has_flows = Arc::new(AtomicBool::new(false));
        let found = has_flows.clone();
        delete_flows(move || {
            let deleted = conntrack::end(&netfilter, has_ipv6, |flow| {
                found.fetch_or(flow.answers.0 != dns::ADDRESS, Ordering::Relaxed);
                rules.is_stale_flow(flow)
            });
            deleted.inspect_err(|_| found.store(true, Ordering::Relaxed))
        })
        .await;
        has_flows.load(Ordering::Relaxed)
    }
}
