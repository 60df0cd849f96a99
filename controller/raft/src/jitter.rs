//! Randomized election timeouts, derived deterministically from a seed.

use ::raft::eraftpb::ConfState;

/// The peer's election timeout, in ticks since the last message from a leader. Voters get staggered timeouts, in an
/// order that rotates with the term, so that split votes are rare; one bit from the seed breaks ties on a slow network.
/// The minimum is one tick above the shortest timeout, so that no voter campaigns before all others are ready to give
/// up on the leader.
pub(super) fn election_timeout(conf: &ConfState, id: u64, term: u64, seed: u64) -> usize {
    let rank = conf.voters.iter().filter(|voter| **voter < id).count() as u64;
    let turn = rank.wrapping_add(term) % conf.voters.len().max(1) as u64;
    let bit = mix(seed ^ mix(term)) % 2;
    ELECTION_TICKS + 1 + (2 * turn + bit) as usize % (ELECTION_TICKS - 1)
}

/// splitmix64: deterministic, with uncorrelated outputs for different seeds.
pub(super) fn mix(seed: u64) -> u64 {
    let mut bits = seed.wrapping_add(0x9e37_79b9_7f4a_7c15);
    bits = (bits ^ (bits >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    bits = (bits ^ (bits >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    bits ^ (bits >> 31)
}

/// The shortest election timeout; the longest is just under twice as long.
pub(super) const ELECTION_TICKS: usize = 10;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn voters_of_a_small_cluster_have_distinct_election_timeouts() {
        for voters in 1..=4 {
            let conf = ConfState { voters: (1..=voters).collect(), ..ConfState::default() };
            for term in 0..50 {
                let mut timeouts: Vec<_> = (1..=voters).map(|id| election_timeout(&conf, id, term, 7 * id)).collect();
                assert!(timeouts.iter().all(|ticks| (ELECTION_TICKS + 1..2 * ELECTION_TICKS).contains(ticks)));
                timeouts.sort_unstable();
                timeouts.dedup();
                assert_eq!(timeouts.len() as u64, voters);
            }
        }
    }
}
