//! Two of three peers are reverted to older disks, and continue without the third.

use roster_model::id::{PeerId, Version};

use super::{Now, Words, peers::Peers};
use crate::{Begin, Edit, MemberChange, open::recover_on};

/// The number of elections, and of commands after the last one.
type Branch = (usize, usize);

fn restart(peers: &mut Peers, ids: &[u64]) {
    peers.drivers.clear();
    ids.iter().for_each(|id| peers.start(*id, Begin::Joining));
}

fn extend(peers: &mut Peers, ids: &[u64], (elections, commands): Branch, word: &str) {
    for _ in 0..elections {
        restart(peers, ids);
        peers.elect();
    }
    (0..commands).for_each(|_| peers.say(word));
    peers.tick(5);
}

/// Peer 3 has the `lost` branch and is stopped. The others run with the `new` branch.
fn split(lost: Branch, new: Branch) -> Peers {
    let mut peers = Peers::voters(3);
    peers.snapshot_bytes = 2_000;
    peers.tick(5);
    let disks = [1, 2].map(|id| (id, peers.media[&id].copy()));
    extend(&mut peers, &[1, 2, 3], lost, "lost");
    peers.media.extend(disks);
    extend(&mut peers, &[1, 2], new, "new");
    peers
}

fn diverged(peers: &Peers, id: u64) -> Vec<PeerId> {
    peers.drivers[&id].status().borrow().diverged.clone()
}

#[test]
fn a_different_history_is_detected_whatever_its_terms_and_length() {
    // 120 commands are compacted.
    let branches = [(1, 3), (1, 8), (1, 120), (3, 3), (3, 120)];
    for lost in branches {
        for new in branches.into_iter().chain([(1, 0)]) {
            for is_cold_start in [false, true] {
                let mut peers = split(lost, new);
                // Without a command of their own, the reverted peers may simply catch up after an election.
                if is_cold_start && new.1 > 0 {
                    restart(&mut peers, &[1, 2]);
                }
                peers.start(3, Begin::Joining);
                let before = peers.list(3);
                peers.tick(200);
                for id in [3, peers.leader()] {
                    assert_eq!(diverged(&peers, id), [PeerId(3)], "{id}: {lost:?} {new:?} {is_cold_start}");
                }
                peers.say("more");
                peers.tick(5);
                assert_eq!(peers.list(3), before);
            }
        }
    }
}

#[test]
fn a_diverged_peer_does_not_vote_until_it_is_recovered() {
    let mut peers = split((1, 3), (1, 8));
    peers.start(3, Begin::Joining);
    peers.tick(100);
    restart(&mut peers, &[1, 3]);
    peers.tick(100);
    assert!(peers.leaders().is_empty());
    assert_eq!([diverged(&peers, 1), diverged(&peers, 3)], [[PeerId(3)]; 2]);

    peers.kill(3);
    let edit: Edit<Words> = Box::new(|_, _, version| Ok(Version(version.0 + 1_000)));
    recover_on("simulated".as_ref(), peers.media[&3].disk(), edit).unwrap();
    restart(&mut peers, &[3]);
    peers.join(4);
    assert_eq!(peers.assert_same(), ["lost"; 3]);
}

#[test]
fn a_peer_that_is_kept_in_a_recovery_has_not_diverged() {
    let mut peers = Peers::voters(3);
    extend(&mut peers, &[1, 2, 3], (2, 5), "word");
    peers.drivers.clear();
    let edit: Edit<Words> = Box::new(|_, _, version| Ok(Version(version.0 + 1_000)));
    recover_on("simulated".as_ref(), peers.media[&3].disk(), edit).unwrap();
    restart(&mut peers, &[2, 3]);
    peers.change(&[MemberChange::AddLearner(PeerId(2))]).unwrap();
    peers.say("word");
    assert_eq!(peers.assert_same(), ["word"; 6]);
}

#[test]
fn a_snapshot_does_not_replace_a_different_history() {
    let mut peers = split((1, 3), (1, 120));
    // An empty disk makes the leader send a snapshot, which is then the first message that the real disk sees.
    let disk = peers.media.remove(&3).unwrap();
    peers.held = Some(Vec::new());
    peers.start(3, Begin::Joining);
    peers.tick(10);
    let mut packet = peers.held.take().unwrap().remove(0);
    packet.message.mut_snapshot().data = packet.machine.unwrap().bytes();
    peers.media.insert(3, disk);
    peers.start(3, Begin::Joining);
    let before = peers.list(3);
    peers.driver(3).step(packet.message).now().unwrap();
    assert_eq!(peers.list(3), before);
    peers.tick(100);
    assert!(peers.driver(3).has_diverged());
    assert_eq!(peers.list(3), before);
}

#[test]
fn a_resumed_leader_does_not_stop_a_majority_that_is_starting() {
    let mut peers = Peers::voters(3);
    peers.tick(5);
    let leader = peers.leader();
    let others: Vec<u64> = (1..=3).filter(|id| *id != leader).collect();
    let disks: Vec<_> = others.iter().map(|id| (*id, peers.media[id].copy())).collect();
    extend(&mut peers, &[], (0, 3), "lost");
    let suspended = peers.drivers.remove(&leader).unwrap();
    peers.media.extend(disks);
    extend(&mut peers, &others, (1, 8), "new");
    restart(&mut peers, &others);
    peers.drivers.insert(leader, suspended);
    peers.tick(200);
    assert_eq!(diverged(&peers, peers.leader()), [PeerId(leader)]);
    assert!(peers.driver(leader).has_diverged());
}
