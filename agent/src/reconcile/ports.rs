//! The published ports and names of this host, which are set right all at once.

use std::{
    net::Ipv4Addr,
    sync::{Arc, Weak},
};

use roster_model::{
    assignment::{Assignment, AssignmentSet},
    id::Version,
    remote::Remote,
    task::Desired,
};
use tokio::time::Instant;

use super::{Event, Reconciler, execute::execute, plan, step::Step};
use crate::{
    clock::BootTime,
    runtime::{Exposure, Runtime},
};

#[derive(Debug, Default)]
pub(super) struct Ports {
    pub(super) published: Option<Exposure>,
    /// From which `published` follows, or what is about to be; `None`: a task may have changed since, or it failed.
    pub(super) basis: Option<Basis>,
    /// Of what runs on other hosts, as it is published or about to be.
    pub(super) version: Version,
    pub(super) busy: bool,
    pub(super) failures: u32,
    pub(super) retry_at: Option<BootTime>,
}

/// Weak, so that it is no reason to copy either for a change: what has changed is elsewhere then.
#[derive(Debug)]
pub(super) struct Basis {
    set: Weak<AssignmentSet>,
    remote: Weak<Remote>,
}

impl Basis {
    fn new(set: &Arc<AssignmentSet>, remote: &Arc<Remote>) -> Self {
        Self { set: Arc::downgrade(set), remote: Arc::downgrade(remote) }
    }

    fn is_of(&self, set: &Arc<AssignmentSet>, remote: &Arc<Remote>) -> bool {
        self.set.as_ptr() == Arc::as_ptr(set) && self.remote.as_ptr() == Arc::as_ptr(remote)
    }
}

impl Ports {
    /// What is published is to be looked at again, whatever it follows from.
    pub(super) fn forget(&mut self) {
        self.published = None;
        self.basis = None;
    }

    /// Whether they will lead to this container in a moment. Not if that fails: it is well all the same.
    pub(super) fn are_awaited(&self, assignment: &Assignment, address: Option<Ipv4Addr>) -> bool {
        let Some(address) = address.filter(|_| assignment.desired == Desired::Run && self.failures == 0) else {
            return false;
        };
        let published = self.published.iter().flat_map(|exposure| &exposure.ports);
        let mut backends = published.flat_map(|port| &port.backends);
        !assignment.ports.is_empty() && !backends.any(|(backend, _)| *backend == address)
    }
}

impl<R: Runtime> Reconciler<R> {
    /// Sets the ports right unless that is under way; its end leads here again.
    pub(super) fn publish(&mut self) {
        let Some(set) = &self.current.set else { return };
        if self.ports.busy || self.ports.retry_at.is_some() {
            return;
        }
        let began = Instant::now();
        let remote = self.parts.remote.borrow().clone();
        self.ports.version = remote.version;
        // Most events change none of it, and other hosts may have thousands of replicas.
        if self.ports.basis.as_ref().is_some_and(|basis| basis.is_of(set, &remote)) {
            return self.tell_applied();
        }
        self.ports.basis = Some(Basis::new(set, &remote));
        let Some(step) = plan::publish(set, &remote, &self.tasks, self.ports.published.as_ref()) else {
            return self.tell_applied();
        };
        let Step::Publish { behind, .. } = &step else { return };
        self.ports.busy = true;
        for task in behind {
            if let Some(local) = self.tasks.get_mut(task) {
                local.facts.exposed = true;
                local.facts.hidden = None;
            }
        }
        let runtime = self.parts.runtime.clone();
        self.work.spawn(async move {
            let result = execute(&*runtime, &step).await.map(|_| ());
            Event::Published { step, took: began.elapsed(), result }
        });
    }
}
