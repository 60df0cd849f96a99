//! Fault injection API. A fault is recorded in the state first, because a partitioned node cannot be queried and may be
//! this controller's own host. The node then receives the fault with its duration, and ends it without further contact.
//!
//! For example, `rctl fault cut h2 --for 30s` becomes a [`Fault`] that begins after [`HEAD_START`]. Once that is in the
//! log, h2 gets the order to drop its packets after that delay, for 30 s. Its response still reaches the caller.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use futures::future::join_all;
use roster_controller_core::state::{
    ClusterState,
    command::{Command, CommandError, FaultEnd},
};
use roster_model::{
    collect::CollectBTree,
    fault::{Fault, FaultKind, LIMIT, Side, Slowness, USUAL_LIMIT, first_linked, peers},
    id::{FaultId, NodeId},
    node::NodeState,
    time::Timestamp,
};
use roster_proto::{
    convert::fault::squeeze,
    wire::{
        self, begin_fault_request::Fault as Requested, fault_order, fault_to_begin, faults_server::Faults, request,
    },
};
use sha2::{Digest, Sha256};
use tonic::{Request, Response, Status};

use super::{Api, containers::targets};
use crate::{
    leader::faults::FAULT_ORDER_TIMEOUT,
    nodes::broker::{Broker, NodeRequestError},
    rpc::{
        forward::requester,
        reply::{Reply, read},
        status::{invalid_id, malformed, refused},
    },
};

/// Delay before a fault starts, because it may cut the path of its own response.
const HEAD_START: Duration = Duration::from_millis(500);
/// Bytes in a fault id; each is printed as two hex digits.
const ID: usize = 4;

#[tonic::async_trait]
impl Faults for Api {
    async fn begin(&self, request: Request<wire::BeginFaultRequest>) -> Reply<wire::BeginFaultResponse> {
        let requester = requester(&request)?;
        let by = requester.name();
        let state = self.cluster.read();
        let id = requester.request_id.as_deref();
        let again = id.is_some_and(|id| state.has_answered(id));
        let fault = build_fault(&state, request.into_inner(), id, by, self.cluster.now())?;
        self.cluster.change_for(requester, Command::BeginFault { fault: Box::new(fault.clone()) }).await?;
        let state = self.cluster.read();
        // For a retried request, the first attempt's fault applies. Nothing is killed twice.
        let known = state.faults.get(&fault.id).filter(|known| known.lasts());
        if let (FaultKind::Drain { node }, None) = (&fault.what, known) {
            let text = format!("cannot drain {node}, which is not active: `rctl node activate {node}`");
            return Err(Status::failed_precondition(text));
        }
        let is_due = !again || known.is_some();
        let fault = known.map_or(fault, |known| Fault::clone(known));
        if is_due {
            self.carry_out(&state, &fault).await?;
        }
        Ok(Response::new(wire::BeginFaultResponse { fault: Some(fault.into()) }))
    }

    async fn renew(&self, request: Request<wire::RenewFaultRequest>) -> Reply<wire::RenewFaultResponse> {
        let request = request.into_inner();
        let (id, lasts) = (FaultId::new(request.id.clone()).map_err(invalid_id)?, Duration::from_micros(request.lasts));
        let fault = self.cluster.read().faults.get(&id).cloned();
        let fault = fault.ok_or_else(|| Status::not_found(format!("fault {id} has ended: see `rctl events`")))?;
        let is_link = matches!(fault.what, FaultKind::Link { slowness: Some(_), .. });
        if !is_link || !(Duration::from_secs(1)..=USUAL_LIMIT).contains(&lasts) {
            return Err(Status::invalid_argument("only a slowed link can be renewed, for a second to ten minutes"));
        }
        let until = self.cluster.now().plus(lasts);
        self.cluster.change(Command::RenewFault { fault: id.clone(), until }).await?;
        let (nodes, mut failures) = (fault.what.agents(), Vec::new());
        let answers = order_all(&self.broker, nodes.clone(), fault_order::Order::Renew(request)).await;
        for (node, answer) in nodes.into_iter().zip(answers) {
            match answer {
                Ok(active) if active.contains(&id.to_string()) => {}
                Ok(_) => return Err(Status::not_found(format!("fault {id} has ended on node {node}"))),
                Err(error) => failures.push(error.to_string()),
            }
        }
        Ok(Response::new(wire::RenewFaultResponse { failures }))
    }

    async fn end(&self, request: Request<wire::EndFaultsRequest>) -> Reply<wire::EndFaultsResponse> {
        let requester = requester(&request)?;
        let by = requester.name();
        let wanted = find_by_prefix(&self.cluster.read(), &request.into_inner().ids)?;
        let asked = wanted.iter().map(|fault| order_all(&self.broker, fault.what.agents(), end(&fault.id)));
        let mut response = wire::EndFaultsResponse::default();
        let mut ended = BTreeSet::new();
        for (fault, answers) in wanted.iter().zip(join_all(asked).await) {
            match answers.into_iter().find_map(Result::err) {
                None => {
                    ended.insert(fault.id.clone());
                    response.ended.push(Fault::clone(fault).into());
                }
                Some(error) => response.failures.push(format!(
                    "fault {} ({}) is still active, and expires at {}: {error}",
                    fault.id, fault.what, fault.until
                )),
            }
        }
        if !ended.is_empty() {
            self.cluster
                .change_for(requester.without_id(), Command::EndFaults { faults: ended, end: FaultEnd::By(by) })
                .await?;
        }
        Ok(Response::new(response))
    }

    async fn list(&self, request: Request<wire::ListFaultsRequest>) -> Reply<wire::ListFaultsResponse> {
        let state = read(&self.cluster, &request).await?;
        let nodes: BTreeSet<&NodeId> = state.faults.values().map(|fault| fault.what.node()).collect_set();
        let is_silent = |node: &&&NodeId| state.nodes.get(**node).is_none_or(|node| node.state == NodeState::Down);
        let silent = nodes.iter().filter(is_silent).map(ToString::to_string).collect();
        // The rctl of 0.7.0 injects faults of links only with this flag.
        let supports_links = true;
        Ok(Response::new(wire::ListFaultsResponse { faults: list_for_response(&state), silent, supports_links }))
    }
}

impl Api {
    /// Sends the fault to its nodes. If one refuses, the fault is ended on the others. If there is no response, it may
    /// have started, and stays recorded.
    async fn carry_out(&self, state: &ClusterState, fault: &Fault) -> Result<(), Status> {
        let (mut asked, mut begun, mut refused, mut silent) = (Vec::new(), BTreeSet::new(), None, None);
        for node in fault.what.agents() {
            match build_order(state, fault, node, self.cluster.now()) {
                Ok(begin) => {
                    asked.push(async move { (node, order(&self.broker, node, fault_order::Order::Begin(begin)).await) })
                }
                Err(status) => refused = Some(status),
            }
        }
        let answers = if refused.is_none() { join_all(asked).await } else { Vec::new() };
        for (node, answer) in answers {
            match answer {
                Ok(_) => _ = begun.insert(node),
                Err(OrderError::Refused(error)) => refused = Some(Status::from(error)),
                Err(OrderError::Unheard(_)) => silent = Some(node),
            }
        }
        if refused.is_some() {
            let answers = order_all(&self.broker, begun.clone(), end(&fault.id)).await;
            silent = silent.or(begun.into_iter().zip(answers).find_map(|(node, it)| it.is_err().then_some(node)));
        }
        if let Some(node) = silent {
            let text = format!("node {node} did not answer; the fault may be active: check `rctl fault ls` shortly");
            return Err(Status::unavailable(text));
        }
        let Some(refused) = refused else { return Ok(()) };
        let (faults, why) = ([fault.id.clone()].into_iter().collect_set(), refused.message().to_owned());
        self.cluster.change(Command::EndFaults { faults, end: FaultEnd::Refused(why) }).await?;
        Err(refused)
    }
}

/// The active faults, ordered by expiry.
pub(super) fn list_for_response(state: &ClusterState) -> Vec<wire::Fault> {
    let mut faults: Vec<&Arc<Fault>> = state.faults.values().filter(|fault| fault.is_listed()).collect();
    faults.sort_by_key(|fault| fault.until);
    faults.into_iter().map(|fault| Fault::clone(fault).into()).collect()
}

#[derive(Debug, thiserror::Error)]
enum OrderError {
    #[error(transparent)]
    Refused(NodeRequestError),
    #[error("node {0} does not answer")]
    Unheard(NodeId),
}

async fn order(broker: &Arc<Broker>, node: &NodeId, order: fault_order::Order) -> Result<Vec<String>, OrderError> {
    let order = request::Request::Fault(wire::FaultOrder { order: Some(order) });
    let answered =
        tokio::time::timeout(FAULT_ORDER_TIMEOUT, async { broker.request(node, order).await?.faults().await }).await;
    match answered {
        Ok(Err(NodeRequestError::Lost(node))) => Err(OrderError::Unheard(node)),
        Ok(answer) => answer.map_err(OrderError::Refused),
        Err(_) => Err(OrderError::Unheard(node.clone())),
    }
}

async fn order_all(
    broker: &Arc<Broker>,
    nodes: BTreeSet<&NodeId>,
    request: fault_order::Order,
) -> Vec<Result<Vec<String>, OrderError>> {
    let asked: Vec<_> = nodes.into_iter().map(|node| order(broker, node, request.clone())).collect();
    join_all(asked).await
}

fn end(id: &FaultId) -> fault_order::Order {
    fault_order::Order::End(id.to_string())
}

/// Finds faults by id or id prefix. Without ids, returns all active faults.
fn find_by_prefix(state: &ClusterState, ids: &[String]) -> Result<Vec<Arc<Fault>>, Status> {
    if ids.is_empty() {
        return Ok(state.faults.values().filter(|fault| fault.is_listed()).cloned().collect());
    }
    let mut found = BTreeMap::new();
    for id in ids {
        let mut matching = state.faults.values().filter(|fault| !id.is_empty() && fault.id.as_str().starts_with(&**id));
        match (matching.next(), matching.next()) {
            (Some(fault), None) => _ = found.insert(fault.id.clone(), fault.clone()),
            (Some(_), Some(_)) => {
                return Err(Status::invalid_argument(format!("several faults begin with {id:?}: write more of it")));
            }
            _ => {
                let text = format!("no fault {id:?} is active: `rctl fault ls` lists the active ones");
                return Err(Status::not_found(text));
            }
        }
    }
    Ok(found.into_values().collect())
}

/// Validates the request and resolves it to a fault.
fn build_fault(
    state: &ClusterState,
    request: wire::BeginFaultRequest,
    id: Option<&str>,
    by: String,
    now: Timestamp,
) -> Result<Fault, Status> {
    let wire::BeginFaultRequest { fault, lasts, long } = request;
    let lasts = Duration::from_micros(lasts);
    let what = resolve_kind(state, fault.ok_or_else(|| Status::invalid_argument("field fault: is missing"))?)?;
    let begins = match what {
        FaultKind::Squeeze { .. } | FaultKind::Drain { .. } | FaultKind::Link { slowness: Some(_), .. } => now,
        _ => now.plus(HEAD_START),
    };
    let (limit, most) = match long {
        true => (LIMIT, "at most a day"),
        false => (USUAL_LIMIT, "at most ten minutes, unless you ask for a long one (--long)"),
    };
    match what {
        FaultKind::Kill { .. } if !lasts.is_zero() => {
            return Err(Status::invalid_argument("field lasts: a kill has no duration"));
        }
        FaultKind::Kill { .. } => {}
        _ if lasts < Duration::from_secs(1) => {
            return Err(Status::invalid_argument("a fault lasts for at least a second"));
        }
        _ if lasts > limit => return Err(Status::invalid_argument(format!("a fault lasts for {most}"))),
        _ => {}
    }
    Ok(Fault { id: derive_id(id)?, what, by, since: begins, until: begins.plus(lasts) })
}

fn resolve_kind(state: &ClusterState, wanted: Requested) -> Result<FaultKind, Status> {
    let node = |name: String| {
        let node = NodeId::new(name).map_err(invalid_id)?;
        if state.nodes.contains_key(&node) { Ok(node) } else { Err(refused(CommandError::NoSuchNode(node))) }
    };
    Ok(match wanted {
        Requested::Cut(wire::CutFault { node: one, from }) => {
            let (one, from) = (node(one)?, from.map(node).transpose()?);
            if from.as_ref() == Some(&one) {
                return Err(Status::invalid_argument(format!("{one} cannot be cut off from itself")));
            }
            FaultKind::Cut { node: one, from }
        }
        Requested::Slow(slow) => {
            FaultKind::Slow { node: node(slow.node.clone())?, slowness: slow.try_into().map_err(malformed)? }
        }
        Requested::Squeeze(wire::SqueezeFault { target, nano_cpus, freeze }) => {
            let squeeze = squeeze(nano_cpus, freeze).map_err(malformed)?;
            let task = targets::one(state, &target)?;
            if freeze && state.task_spec(&task).is_some_and(|spec| spec.is_leased()) {
                return Err(refused(CommandError::PausedSingleton(task.name())));
            }
            let node = task.node.clone().ok_or_else(|| Status::failed_precondition("the task has no node"))?;
            FaultKind::Squeeze { node, task: task.id.clone(), name: task.name(), squeeze }
        }
        Requested::Link(wire::LinkFault { side, other, slow }) => {
            let sides = [side, other].map(|name| Side::select(&name, state.nodes.values().map(|node| &**node)));
            let node = first_linked(&sides).map_err(|error| Status::failed_precondition(error.to_string()))?.clone();
            FaultKind::Link { node, sides, slowness: slow.map(Slowness::try_from).transpose().map_err(malformed)? }
        }
        Requested::Drain(name) => FaultKind::Drain { node: node(name)? },
        Requested::Kill(kill) => {
            let daemon = kill.daemon().try_into().map_err(malformed)?;
            FaultKind::Kill { node: node(kill.node)?, daemon }
        }
    })
}

/// Derives the fault id from the request id, so that a retry gets the same one.
fn derive_id(request: Option<&str>) -> Result<FaultId, Status> {
    let digest: [u8; 32] = match request {
        Some(id) => Sha256::digest(id).into(),
        None => rand::random(),
    };
    let id = hex::encode(&digest[..ID]);
    FaultId::new(id).map_err(invalid_id)
}

/// Builds the node's order. It uses durations instead of timestamps, because the hosts' clocks differ.
fn build_order(
    state: &ClusterState,
    fault: &Fault,
    node: &NodeId,
    now: Timestamp,
) -> Result<wire::FaultToBegin, Status> {
    let micros = |duration: Duration| u64::try_from(duration.as_micros()).unwrap_or(u64::MAX);
    let what = match &fault.what {
        FaultKind::Cut { from, .. } => {
            let from =
                from.as_ref().map(|from| list_distinct_addresses(state, node, from)).transpose()?.unwrap_or_default();
            fault_to_begin::What::Cut(wire::CutOrder { from })
        }
        FaultKind::Link { sides, slowness: None, .. } => {
            let from = peers(sides, node).into_iter().map(|peer| list_distinct_addresses(state, node, peer));
            fault_to_begin::What::Cut(wire::CutOrder { from: from.collect::<Result<Vec<_>, _>>()?.concat() })
        }
        FaultKind::Link { sides, slowness: Some(slowness), .. } => {
            let address = |peer: &NodeId| {
                let address = state.nodes.get(peer).and_then(|peer| peer.description.tunnel).map(u32::from);
                address.ok_or_else(|| Status::failed_precondition(format!("node {peer} has no overlay address")))
            };
            let peers = peers(sides, node).into_iter().map(address).collect::<Result<_, _>>()?;
            let port = state.settings.overlay_port.into();
            fault_to_begin::What::Link(wire::LinkOrder { peers, port, slow: Some((*slowness).into()) })
        }
        FaultKind::Drain { .. } => return Err(Status::internal("no agent applies a drain")),
        FaultKind::Slow { slowness, .. } => fault_to_begin::What::Slow((*slowness).into()),
        FaultKind::Squeeze { .. } => match fault.what.clone().into() {
            wire::fault::What::Squeeze(task) => fault_to_begin::What::Squeeze(task),
            _ => return Err(Status::internal("a throttle fault was converted to another kind")),
        },
        FaultKind::Kill { daemon, .. } => fault_to_begin::What::Kill(wire::kill_fault::Daemon::from(*daemon).into()),
    };
    Ok(wire::FaultToBegin {
        id: fault.id.to_string(),
        after: micros(fault.since.since(now)),
        lasts: micros(fault.until.since(fault.since.max(now))),
        what: Some(what),
    })
}

/// The addresses of `other`, except those that both nodes have, such as container bridge addresses: these do not lead
/// to the other node.
fn list_distinct_addresses(state: &ClusterState, node: &NodeId, other: &NodeId) -> Result<Vec<String>, Status> {
    let addresses = |node: &NodeId| {
        let description = state.nodes.get(node).map(|node| &node.description);
        let tunnel = description.and_then(|node| node.tunnel).map(|address| address.to_string());
        let all = description.into_iter().flat_map(|node| node.addresses.iter().cloned()).chain(tunnel);
        all.collect_set()
    };
    let theirs: Vec<String> = addresses(other).difference(&addresses(node)).cloned().collect();
    match theirs.is_empty() {
        true => {
            Err(Status::failed_precondition(format!("{other} has no known address that {node} does not also have")))
        }
        false => Ok(theirs),
    }
}

#[cfg(test)]
mod tests;
