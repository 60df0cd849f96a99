//! Chooses the pairs of hosts to probe, and finds the host to blame when a probe between two fails. Does no I/O.

use std::collections::BTreeSet;

/// With more hosts, a sample of the pairs is probed.
const MAX_HOSTS_FOR_ALL_PAIRS: usize = 8;

/// The hosts that host `from` probes. In a sample, every host probes and is probed by at least three others.
pub(super) fn targets(from: usize, hosts: usize) -> impl Iterator<Item = usize> {
    let distances: BTreeSet<usize> = match hosts <= MAX_HOSTS_FOR_ALL_PAIRS {
        true => (1..hosts).collect(),
        false => [1, hosts / 2, hosts - 1].into(),
    };
    distances.into_iter().map(move |distance| (from + distance) % hosts)
}

pub(super) struct Probed {
    pub(super) from: usize,
    pub(super) to: usize,
    pub(super) error: Option<String>,
}

/// For each host, the failed probes that it is blamed for: of two hosts, the one with the greater share of failures, or
/// else the target.
pub(super) fn blame(probed: &[Probed], hosts: usize) -> Vec<Vec<&Probed>> {
    let (mut all, mut failed) = (vec![0; hosts], vec![0; hosts]);
    for probe in probed {
        for host in [probe.from, probe.to] {
            all[host] += 1;
            failed[host] += usize::from(probe.error.is_some());
        }
    }
    let mut blamed = vec![Vec::new(); hosts];
    for probe @ &Probed { from, to, .. } in probed.iter().filter(|probe| probe.error.is_some()) {
        blamed[if failed[from] * all[to] > failed[to] * all[from] { from } else { to }].push(probe);
    }
    blamed
}

#[cfg(test)]
mod tests {
    use super::*;

    fn blamed(hosts: usize, fails: impl Fn(usize, usize) -> bool) -> Vec<usize> {
        let pairs = (0..hosts).flat_map(|from| targets(from, hosts).map(move |to| (from, to)));
        let probed: Vec<_> =
            pairs.map(|(from, to)| Probed { from, to, error: fails(from, to).then(String::new) }).collect();
        blame(&probed, hosts).iter().enumerate().filter(|(_, its)| !its.is_empty()).map(|(host, _)| host).collect()
    }

    #[test]
    fn only_the_broken_host_is_blamed_whatever_the_size_and_direction() {
        for hosts in 3..60 {
            for broken in 0..hosts {
                assert_eq!(blamed(hosts, |from, to| from == broken || to == broken), [broken]);
                assert_eq!(blamed(hosts, |_, to| to == broken), [broken]);
                assert_eq!(blamed(hosts, |from, _| from == broken), [broken]);
            }
        }
    }

    #[test]
    fn both_ends_of_a_broken_link_are_blamed() {
        assert_eq!(blamed(5, |from, to| from + to == 1), [0, 1]);
    }

    #[test]
    fn the_work_of_a_host_does_not_grow_with_the_cluster() {
        assert_eq!(targets(0, 1).count(), 0);
        assert_eq!(targets(2, 5).collect::<Vec<_>>(), [3, 4, 0, 1]);
        assert_eq!(targets(0, 1000).collect::<Vec<_>>(), [1, 500, 999]);
    }
}
