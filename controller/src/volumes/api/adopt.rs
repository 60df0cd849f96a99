//! Checks that a volume may switch to the data that a node has under its name.

use std::sync::Arc;

use futures::future::try_join_all;
use roster_controller_core::state::{
    ClusterState, ReplicaVolume, Volume,
    command::{Command, CommandError},
};
use roster_controller_planner::VolumeGroup;
use roster_model::{
    id::{NodeId, VolumeName},
    report::NodeVolume,
    spec::Mode,
};
use roster_proto::wire;
use tonic::Status;

use crate::{
    nodes::broker::Broker,
    requests::filter::resolve_node,
    rpc::status::{invalid_id, refused},
    volumes::survey,
};

pub(super) async fn command(
    state: &ClusterState,
    broker: &Arc<Broker>,
    request: wire::AdoptVolumeRequest,
) -> Result<Command, Status> {
    let name = VolumeName::new(request.name).map_err(invalid_id)?;
    let node = resolve_node(state, &request.node)?;
    let cannot = |why| Status::failed_precondition(format!("cannot use the data of volume {name} on {node}: {why}"));
    if let Some(volume) = state.anonymous_volume(&name) {
        return checked_anonymous(state, volume, &node).map_err(cannot);
    }
    let volume = state.volumes.get(&name).ok_or_else(|| refused(CommandError::NoSuchVolume(name.clone())))?;
    let mut nodes: Vec<NodeId> =
        volume.nodes.keys().filter(|it| **it != node && state.node_is_ready(it)).cloned().collect();
    nodes.push(node.clone());
    let list = async |node: NodeId| {
        survey::send_query(broker, &node, survey::listing([&name], false))
            .await
            .map(|answers| survey::listed(&node, answers))
    };
    let found = try_join_all(nodes.into_iter().map(list)).await?.concat();
    checked(state, volume, &node, &found).map_err(cannot)
}

fn checked_anonymous(state: &ClusterState, volume: ReplicaVolume<'_>, node: &NodeId) -> Result<Command, String> {
    if !volume.record.nodes.contains_key(node) {
        return Err("that node has no data of it; `rctl volume ls` shows which nodes do".to_owned());
    }
    if state.move_of(volume.name).is_some() {
        return Err("it is being moved".to_owned());
    }
    if volume.node.is_some_and(|current| current != node) {
        let reason = |refusal| match refusal {
            CommandError::CannotMove { why, .. } => why,
            other => other.to_string(),
        };
        let group = VolumeGroup::containing(state, volume.name).map_err(reason)?;
        if let Some(named) = group.volumes.iter().find(|name| !name.is_of_replica()) {
            return Err(format!("volume {named} keeps its replica on {}; export and import the files", group.node));
        }
        group.check_adoption(node).map_err(reason)?;
    }
    Ok(Command::AdoptVolume { volume: volume.name.clone(), node: node.clone(), mark: None, base: state.version })
}

/// `found` is what `node` and the volume's present node have under its name.
fn checked(state: &ClusterState, volume: &Volume, node: &NodeId, found: &[NodeVolume]) -> Result<Command, String> {
    let name = &volume.name;
    if volume.removing || state.move_of(name).is_some() {
        return Err("it is being moved or removed".to_owned());
    }
    let identity = state.identity(volume, node).ok_or("it has `driver_opts`, so Roster does not store its files")?;
    let data = found.iter().find(|it| it.node == *node && identity.abandoned_before.is_none());
    let data = data.ok_or("that node has no data of it; `rctl volume ls` shows which nodes do")?;
    if let Some((service, _)) = state.volume_users().get(name).iter().find(|(it, _)| it.spec.mode == Mode::Global) {
        return Err(format!("the global service {} uses it on each node; remove that first", service.id));
    }
    if let Some(down) = volume.all_nodes().into_iter().find(|it| !state.is_accounted_for(it)) {
        return Err(format!(
            "its node {down} is Down, and its services may still run there; if the host is off, confirm that with \
             `rctl node fence {down}`"
        ));
    }
    let is_current = |it: &&NodeVolume| it.node != *node && it.epoch.is_none_or(|epoch| epoch == identity.epoch);
    if let Some(current) = found.iter().find(is_current) {
        return Err(format!(
            "{} still has its data; `rctl volume export --node {node} {name}` reads the other copy",
            current.node
        ));
    }
    Ok(Command::AdoptVolume { volume: name.clone(), node: node.clone(), mark: data.epoch, base: state.version })
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use roster_controller_core::state::command::Outcome;
    use roster_controller_planner::world::{World, node_id, service_id};
    use roster_model::{
        id::{Slot, Version},
        node::{NodeDescription, NodeState},
        spec::{Mount, ServiceSpec},
    };

    use super::*;

    fn name() -> VolumeName {
        "data".parse().unwrap()
    }

    fn spec() -> ServiceSpec {
        let mut spec = ServiceSpec::of_image("db:1", 1);
        spec.task.mounts.push(Mount::volume(Some(name()), "/data".into()));
        spec
    }

    fn converge(world: &mut World) {
        for _ in 0..4 {
            world.plan();
            world.simulate_agents();
        }
    }

    fn database_on_a() -> World {
        let mut world = World::default();
        world.describe("a", NodeDescription::default());
        world.put(&[("db", spec())], false);
        converge(&mut world);
        world.describe("b", NodeDescription::default());
        world
    }

    /// `marks` has the nodes with data, and the epochs of their marks.
    fn adopt(world: &mut World, node: &str, marks: &[(&str, Option<Version>)]) -> Result<Outcome, String> {
        let found = marks.iter().map(|&(node, epoch)| NodeVolume {
            name: name(),
            node: node_id(node),
            path: String::new(),
            bytes: None,
            epoch,
            marked: None,
            mount_points: Vec::new(),
            is_as_sent: false,
            labels: BTreeMap::new(),
        });
        let command = checked(&world.state, &world.state.volumes[&name()], &node_id(node), &found.collect::<Vec<_>>())?;
        Ok(world.apply(command))
    }

    #[test]
    fn a_replica_follows_the_adopted_data() {
        let (mut world, newer) = (database_on_a(), [("b", Some(Version(900)))]);
        assert_eq!(adopt(&mut world, "b", &newer), Ok(Outcome::Applied));
        converge(&mut world);
        assert_eq!(world.state.owner_of(&name()), Ok((&node_id("b"), Version(900))));
        assert_eq!(world.state.current_task(&service_id("db"), &Slot::Replica(1)).unwrap().node, Some(node_id("b")));
        assert_eq!(adopt(&mut world, "b", &newer), Ok(Outcome::Unchanged));
    }

    #[test]
    fn a_volume_can_move_again_after_a_global_service_has_mounted_it() {
        let mut world = database_on_a();
        let current = [("a", world.state.volumes[&name()].epoch)];
        world.put(&[("db", spec()), ("backup", ServiceSpec { mode: Mode::Global, ..spec() })], false);
        converge(&mut world);
        assert!(adopt(&mut world, "a", &current).unwrap_err().contains("global service s/backup"));
        world.put(&[("db", spec())], true);
        converge(&mut world);
        assert!(world.state.owner_of(&name()).is_err());
        assert_eq!(adopt(&mut world, "a", &current), Ok(Outcome::Applied));
        assert!(world.state.abandoned.keys().eq([&(node_id("b"), name())]));
        assert_eq!(world.begin_move(&name(), Some("b")), Outcome::Applied);
    }

    #[test]
    fn data_that_may_be_in_use_is_not_replaced() {
        let mut world = database_on_a();
        let (current, newer) = (("a", world.state.volumes[&name()].epoch), ("b", Some(Version(900))));
        assert!(adopt(&mut world, "b", &[]).unwrap_err().contains("has no data"));
        assert!(adopt(&mut world, "b", &[current, newer]).unwrap_err().contains("a still has its data"));
        world.set_node("a", NodeState::Down);
        assert!(adopt(&mut world, "b", &[newer]).unwrap_err().contains("`rctl node fence a`"));
        world.apply(Command::FenceNode { node: node_id("a") });
        assert_eq!(adopt(&mut world, "b", &[newer]), Ok(Outcome::Applied));
    }
}
