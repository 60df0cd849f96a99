//! Why can no node take this task?

use roster_model::cause::Rejection;

use super::{Ask, Host, Hosts, filter};

/// Nodes named in one explanation; in larger clusters the rest is like them.
pub(in crate::plan) const MAX_REJECTIONS: usize = 64;

impl Hosts {
    /// Every node's first reason against the task, in order of the nodes' names; those that have its data
    /// come first.
    pub(in crate::plan) fn explain(&self, ask: &Ask<'_>) -> Vec<Rejection> {
        let (near, far): (Vec<_>, Vec<_>) =
            self.candidates(ask).iter().partition(|host| ask.pins.iter().all(|pin| pin.nodes.contains(&host.node.id)));
        let rejection = |host: &Host| {
            let reason = filter::rejection(host, ask)?;
            Some(Rejection { node: host.node.id.clone(), reason })
        };
        near.into_iter().chain(far).filter_map(rejection).take(MAX_REJECTIONS).collect()
    }
}
