//! Plans and applies a stack. Every command and the web page use [`Apply`], so that all have the same protections.

mod snapshots;

use std::collections::BTreeSet;

use roster_model::{
    id::Version,
    report::{GitCommit, ServiceAction, StackPlan},
};
use roster_proto::wire;

pub use self::snapshots::DueSnapshots;
use crate::{Client, Error, Transport, transport::release_check::is_outdated};

/// After this many plans, an apply fails because the stack keeps changing.
const MAX_PLANS: usize = 20;

/// What is to be applied.
#[derive(Debug)]
pub enum StackSource {
    File(wire::StackSpec),
    /// Only these services of the file.
    Services(wire::StackSpec, Vec<String>),
    /// An earlier revision of the stack.
    Earlier(wire::EarlierStack),
}

impl StackSource {
    /// Whether it is a rollback to what already runs, as after an automatic one. Applying it would only add a revision.
    pub fn is_current_revision(&self, plan: &StackPlan) -> bool {
        matches!(self, Self::Earlier(earlier) if !earlier.with_data) && !plan.changes_anything()
    }

    /// Whether applying it would store a new spec. A leader of the previous release plans without the fields that it
    /// does not know, so those count as a change.
    fn stores_new_spec(&self, plan: &StackPlan) -> bool {
        let (Self::File(stack) | Self::Services(stack, _)) = self else { return false };
        let has_new_fields = stack.no_default_copies || stack.services.values().any(|it| it.sets_default_grace_period);
        let mut rights = stack.services.values().filter_map(|service| service.task.as_ref()?.rights.as_ref());
        let disables_logs = stack.services.values().any(|it| it.log_limits.is_some_and(|log| log.is_disabled));
        let has_new_network_fields = stack.networks.values().any(|network| network.encrypted)
            || stack.services.values().any(|service| !service.public_ports.is_empty());
        has_new_fields
            || has_new_network_fields
            || disables_logs
            || rights.any(|rights| !rights.gpu_counts.is_empty())
            || changes_file(plan)
    }

    fn services(&self) -> Vec<String> {
        if let Self::Services(_, names) = self { names.clone() } else { Vec::new() }
    }

    fn parts(&self) -> (Option<wire::StackSpec>, Option<wire::EarlierStack>) {
        match self {
            Self::File(stack) | Self::Services(stack, _) => (Some(stack.clone()), None),
            Self::Earlier(earlier) => (None, Some(earlier.clone())),
        }
    }
}

pub async fn request_plan(client: &mut Client, source: &StackSource, prune: bool) -> Result<StackPlan, Error> {
    Ok(request_plan_and_protocol(client, source, prune).await?.0)
}

/// Also returns the protocol version of the controller that has made the plan.
async fn request_plan_and_protocol(
    client: &mut Client,
    source: &StackSource,
    prune: bool,
) -> Result<(StackPlan, u32), Error> {
    let (stack, earlier) = source.parts();
    let request = wire::PlanRequest { stack, prune, earlier, services: source.services(), ..Default::default() };
    let response = client.plan(request).await?.into_inner();
    let mut plan: StackPlan = response.plan.unwrap_or_default().try_into()?;
    if matches!(source, StackSource::Services(..)) {
        plan.services.retain(|service| service.action != ServiceAction::NotInFile);
    }
    Ok((plan, response.protocol))
}

/// Whether the plan has other changes than restarts of replicas whose spec stays the same.
pub fn changes_file(plan: &StackPlan) -> bool {
    let mut changes = plan.clone();
    changes.services.retain(|service| service.action != ServiceAction::Update || !service.fields.is_empty());
    changes.changes_anything()
}

/// The plan of the stack after `PutService`.
pub async fn plan_service(client: &mut Client, put: wire::PutServiceRequest) -> Result<StackPlan, Error> {
    let response = client.plan(wire::PlanRequest { service: Some(put), ..Default::default() }).await?;
    Ok(response.into_inner().plan.unwrap_or_default().try_into()?)
}

/// Follows the steps of an apply.
pub trait Observer {
    type Error: From<Error>;

    /// Receives each plan before anything changes. An error cancels the apply.
    fn review(&mut self, source: &StackSource, plan: &StackPlan) -> impl Future<Output = Result<(), Self::Error>>;

    fn before_snapshots(&mut self) {}

    fn after_snapshot(&mut self, _response: &wire::SnapshotResponse) {}

    /// A sentence on how the user can continue after a snapshot has failed.
    fn advice_without_snapshot(&self) -> Option<&'static str> {
        None
    }
}

/// Accepts every plan.
#[derive(Debug)]
pub struct Unattended;

impl Observer for Unattended {
    type Error = Error;

    async fn review(&mut self, _: &StackSource, _: &StackPlan) -> Result<(), Error> {
        Ok(())
    }
}

/// An apply. Each option that gives up a protection is off in [`Self::new`].
#[derive(Debug)]
pub struct Apply<'a> {
    pub wanted: &'a StackSource,
    /// Removes the services that are not in the file.
    pub prune: bool,
    /// The new versions need not listen where the earlier ones did.
    pub force: bool,
    pub skip_snapshots: bool,
    /// The repository or directory of the Compose file.
    pub project: Option<String>,
    /// The checkout that has the Compose file, for the history.
    pub commit: Option<GitCommit>,
    /// The names of the variables that the Compose file has had values for. `None`: the stored ones stay.
    pub variables: Option<BTreeSet<String>>,
}

impl<'a> Apply<'a> {
    pub fn new(source: &'a StackSource) -> Self {
        Self {
            wanted: source,
            prune: false,
            force: false,
            skip_snapshots: false,
            project: None,
            commit: None,
            variables: None,
        }
    }

    /// Plans, takes the snapshots and applies. Plans again if the stack has changed in between.
    pub async fn run<O: Observer>(
        self,
        transport: &Transport,
        observer: &mut O,
    ) -> Result<(Version, StackPlan), O::Error> {
        let mut client = crate::control_over(transport.clone());
        let mut plans_left = MAX_PLANS;
        let mut needs_snapshots = !self.skip_snapshots;
        loop {
            plans_left -= 1;
            let (plan, protocol) = request_plan_and_protocol(&mut client, self.wanted, self.prune).await?;
            if is_outdated(protocol) && self.wanted.stores_new_spec(&plan) {
                transport.require_upgraded().await.map_err(Error::from)?;
            }
            observer.review(self.wanted, &plan).await?;
            if self.wanted.is_current_revision(&plan) {
                return Ok((plan.base, plan));
            }
            if needs_snapshots && let Some(due) = DueSnapshots::before_apply(&plan) {
                require_snapshots(transport, due, observer).await?;
                needs_snapshots = false;
            }
            match client.apply(self.request(&plan)).await {
                Ok(response) => return Ok((Version(response.into_inner().version), plan)),
                Err(status) if status.code() == tonic::Code::Aborted && plans_left > 0 => {}
                Err(status) => return Err(Error::from(status).into()),
            }
        }
    }

    fn request(&self, plan: &StackPlan) -> wire::ApplyRequest {
        let (stack, earlier) = self.wanted.parts();
        wire::ApplyRequest {
            stack,
            prune: self.prune,
            force: self.force,
            base: Some(plan.base.into()),
            project: self.project.clone(),
            commit: self.commit.clone().map(Into::into),
            variables: self.variables.clone().map(|names| wire::VariableNames { names: names.into_iter().collect() }),
            earlier,
            services: self.wanted.services(),
        }
    }
}

async fn require_snapshots(
    transport: &Transport,
    due: DueSnapshots,
    observer: &mut impl Observer,
) -> Result<(), Error> {
    observer.before_snapshots();
    let Err(status) = due.take(transport, |response| observer.after_snapshot(response)).await else { return Ok(()) };
    let mut message = format!("{}\nNothing was applied.", status.message());
    if let Some(advice) = observer.advice_without_snapshot() {
        message = format!("{message} {advice}");
    }
    Err(tonic::Status::new(status.code(), message).into())
}
