//! Drains a node, and moves the same volumes as `rctl node drain`.

use roster_client::{
    all,
    drain::{begin_moves, needed_moves},
    volumes_over,
};
use roster_model::report::{ServicePlan, SlotAction};
use roster_proto::wire::{self, node::Availability, preview_request::Change};

use crate::{app::App, error::Result};

fn request(node: &str) -> wire::SetAvailabilityRequest {
    wire::SetAvailabilityRequest { node: node.to_owned(), availability: Availability::Drain.into() }
}

pub(super) async fn plan(app: &App, node: &str) -> Result<Vec<ServicePlan>> {
    let preview = wire::PreviewRequest { change: Some(Change::Availability(request(node))), ..Default::default() };
    let response = app.control().preview(preview).await?;
    let mut services: Vec<ServicePlan> = all(response.into_inner().services)?;
    // The controller's preview assumes that every volume stays.
    for moved in needed_moves(&mut volumes_over(app.transport.clone()), node).await? {
        for ServicePlan { service, slots, volumes, .. } in &mut services {
            volumes.retain(|pin| !moved.volumes.contains(&pin.volume.to_string()));
            for slot in slots.iter_mut().filter(|slot| moved.replicas.contains(&format!("{service}.{}", slot.slot))) {
                (slot.action, slot.node, slot.cause) = (SlotAction::Replace, None, None);
            }
        }
    }
    Ok(services)
}

/// Returns a message for each move that could not begin. The leader completes the others.
pub(super) async fn begin(app: &App, node: &str) -> Result<Vec<String>> {
    app.control().set_availability(request(node)).await?;
    Ok(begin_moves(&mut volumes_over(app.transport.clone()), node).await?)
}
