//! Keeps the ages and deadlines of nodes, controllers, faults, snapshots, certificate orders and the brake across
//! a step of the leader's wall clock.
//!
//! Not here: leases and delays, which use monotonic time, and the times that hosts report for their tasks.

use std::{sync::Arc, time::Duration};

use roster_model::{
    event::Action,
    fault::Fault,
    node::{Maintenance, Node},
    time::Timestamp,
};

use super::Edit;
use crate::state::{SiteCertificate, VolumeCopy, controllers::ControllerInfo};

/// A time may be this far in the future without being wrong: clocks differ a little, and a fault begins after a delay.
const TOLERANCE: Duration = Duration::from_secs(30);

impl Edit<'_> {
    pub(super) fn correct_times(&mut self, step: i64) {
        let now = self.at;
        // After a step back, a time that is still in the past may come from before the clock was wrong, so it stays.
        let correct = |time: Timestamp| match step > 0 || time.since(now) > TOLERANCE {
            true => Timestamp(time.0.saturating_add_signed(step)).min(now),
            false => time,
        };
        let deadline = |since: Timestamp, until: Timestamp| match correct(since) {
            corrected if corrected == since => until,
            corrected => corrected.plus(until.since(since)),
        };
        let before = self.state.clone();
        for node in before.nodes.values() {
            let since = correct(node.since);
            let maintenance = node
                .maintenance
                .map(|it| Maintenance { since: correct(it.since), until: deadline(it.since, it.until) });
            if (since, maintenance) != (node.since, node.maintenance) {
                self.put_node(Node { since, maintenance, ..Node::clone(node) });
            }
        }
        for controller in before.controllers.values().filter(|it| it.silent_since.map(correct) != it.silent_since) {
            let silent_since = controller.silent_since.map(correct);
            let next = ControllerInfo { silent_since, ..ControllerInfo::clone(controller) };
            self.state.controllers.insert(next.id, Arc::new(next));
            self.changed = true;
        }
        for fault in before.faults.values().filter(|it| correct(it.since) != it.since) {
            let (since, until) = (correct(fault.since), deadline(fault.since, fault.until));
            self.state.faults.insert(fault.id.clone(), Arc::new(Fault { since, until, ..Fault::clone(fault) }));
            self.changed = true;
        }
        for copy in before.volume_copies.values() {
            if copy.reason.is_snapshot() && copy.since.since(now) > TOLERANCE {
                self.put_copy(VolumeCopy { since: correct(copy.since), ..VolumeCopy::clone(copy) });
            }
        }
        // A step forward may be a VM's pause, during which certificates do age.
        let correct_future = |time: Timestamp| if time.since(now) > TOLERANCE { correct(time) } else { time };
        for (host, record) in &before.site_certificates.hosts {
            let mut next = SiteCertificate::clone(record);
            next.issued.iter_mut().for_each(|issued| issued.received = correct_future(issued.received));
            next.failure.iter_mut().for_each(|failure| failure.at = correct_future(failure.at));
            self.put_site_certificate(host, next);
        }
        if let Some(brake) = self.state.brake.as_mut().filter(|it| correct(it.since) != it.since) {
            brake.original_since = Some(brake.id());
            brake.until = brake.until.map(|until| deadline(brake.since, until));
            brake.since = correct(brake.since);
            self.changed = true;
        }
        self.state.departed = before.departed.iter().map(|(node, at)| (node.clone(), correct(*at))).collect();
        if self.changed {
            self.emit_cluster(Action::Warn, || {
                "the leader's clock has changed: ages and deadlines were adjusted".to_owned()
            });
        }
    }
}
