//! Plans and applies a stack.

use roster_model::{id::Version, report::StackPlan};
use roster_proto::wire;

use super::Client;
use crate::Error;

/// What is to be applied.
#[derive(Debug)]
pub enum Wanted {
    File(wire::StackSpec),
    /// An earlier revision of the stack.
    Earlier(wire::EarlierStack),
}

impl Wanted {
    fn parts(&self) -> (Option<wire::StackSpec>, Option<wire::EarlierStack>) {
        match self {
            Self::File(stack) => (Some(stack.clone()), None),
            Self::Earlier(earlier) => (None, Some(earlier.clone())),
        }
    }
}

pub async fn request_plan(client: &mut Client, wanted: &Wanted, prune: bool) -> Result<StackPlan, Error> {
    let (stack, earlier) = wanted.parts();
    let request = wire::PlanRequest { stack, prune, earlier, choices: false };
    let plan = client.plan(request).await?.into_inner().plan.unwrap_or_default();
    Ok(plan.try_into()?)
}

/// Applies the stack as planned. Fails with `ABORTED` if the cluster has changed since; plan again then.
pub async fn apply_plan(client: &mut Client, wanted: &Wanted, prune: bool, plan: &StackPlan) -> Result<Version, Error> {
    let (stack, earlier) = wanted.parts();
    let request = wire::ApplyRequest { stack, prune, base: Some(plan.base.into()), earlier };
    Ok(Version(client.apply(request).await?.into_inner().version))
}
