//! Asks before a plan starts a service without its data, stops all of its replicas, or undoes another user's change of a
//! secret. A script is refused.

use std::collections::BTreeSet;

use roster_client::warnings;
use roster_ctl_common::error::Error;
use roster_model::report::{FilePlan, ServiceAction, ServicePlan, SlotAction, StackPlan};

use crate::console::confirmation::confirm_risk;

struct Risk {
    /// Completes "Continue, although ...".
    effect: String,
    /// How to avoid it.
    advice: String,
}

/// Skips the effects that are in `confirmed`, and adds the others to it.
pub(super) fn confirm(plan: &StackPlan, confirmed: &mut BTreeSet<String>) -> Result<(), Error> {
    let changed = plan.services.iter().filter(|service| warnings::is_changed(service));
    for Risk { effect, advice } in changed.flat_map(risks).chain(plan.files.iter().filter_map(reverted_secret)) {
        if !confirmed.contains(&effect) {
            let refusal = format!("nothing was applied, because {effect}: {advice}");
            confirm_risk(&format!("Continue, although {effect}?"), &refusal)?;
            confirmed.insert(effect);
        }
    }
    Ok(())
}

fn risks(plan: &ServicePlan) -> Vec<Risk> {
    let (service, mut risks) = (&plan.service, Vec::new());
    for snapshot in &plan.found_snapshots {
        risks.push(Risk {
            effect: format!("the data in {snapshot} would not be used"),
            advice: format!("run `rctl volume revert {snapshot}`, and apply again"),
        });
    }
    if plan.action == ServiceAction::Remove && plan.has_anonymous_data {
        risks.push(Risk {
            effect: format!("pruning {service} leaves the data of its anonymous volumes behind"),
            advice: "a renamed service starts empty, so keep its name".to_owned(),
        });
    } else if plan.replaces_data {
        risks.push(Risk {
            effect: format!("an empty volume would replace the data of {service}"),
            advice: "undo that edit, or copy the data first".to_owned(),
        });
    }
    if is_stopped_by_constraints(plan) {
        risks.push(Risk {
            effect: format!("the new placement constraints stop every replica of {service}"),
            advice: "correct `placement.constraints`, or label a node".to_owned(),
        });
    }
    risks
}

fn reverted_secret(plan: &FilePlan) -> Option<Risk> {
    let advice = "get the current value, or delete your Git-ignored copy to keep the deployed one".to_owned();
    Some(Risk { effect: plan.reversion_warning()?, advice })
}

fn is_stopped_by_constraints(ServicePlan { fields, slots, .. }: &ServicePlan) -> bool {
    fields.iter().any(|field| field.path.starts_with("deploy.placement.constraints"))
        && !slots.is_empty()
        && slots.iter().all(|slot| slot.action == SlotAction::Stop)
}
