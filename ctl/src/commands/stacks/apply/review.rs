//! What rctl prints and asks during an apply.

use std::collections::BTreeSet;

use roster_client::{
    Transport,
    apply::{Apply, DueSnapshots, Observer, StackSource},
    route_ports, warnings,
};
use roster_compose::Loaded;
use roster_ctl_common::{error::Error, notice, output::write_out};
use roster_model::{
    id::Version,
    report::{ServicePlan, StackPlan},
};
use roster_proto::wire;

use super::{applied_plan_text, risks, warn, warn_of_rollback};
use crate::{
    cli::{Confirm, Reveal},
    project::ownership::ApplyGuard,
    render,
};

pub(crate) struct Review<'a> {
    transport: &'a Transport,
    reveal: Option<Reveal>,
    guard: Option<ApplyGuard>,
    /// The file to warn about, until the first plan has been checked.
    file: Option<&'a Loaded>,
    /// The file's services that could not be checked.
    pub(super) unchecked: Vec<ServicePlan>,
    accepts_closed_ports: bool,
    /// The questions that the user has agreed to, so that another plan does not repeat them.
    confirmed_risks: BTreeSet<String>,
    printed: Option<String>,
    has_warned: bool,
    sure: Confirm,
}

impl<'a> Review<'a> {
    /// Without `reveal`, only warnings are printed.
    pub(crate) fn new(transport: &'a Transport, reveal: Option<Reveal>) -> Self {
        Self {
            transport,
            reveal,
            guard: None,
            file: None,
            unchecked: Vec::new(),
            accepts_closed_ports: false,
            confirmed_risks: BTreeSet::new(),
            printed: None,
            has_warned: false,
            sure: Confirm { yes: false },
        }
    }

    pub(crate) fn guard(self, guard: ApplyGuard) -> Self {
        Self { guard: Some(guard), ..self }
    }

    pub(crate) fn confirmed_by(self, sure: &Confirm) -> Self {
        Self { sure: Confirm { yes: sure.yes }, ..self }
    }

    pub(super) fn check(self, file: &'a Loaded) -> Self {
        Self { file: Some(file), ..self }
    }

    pub(crate) async fn run(&mut self, apply: Apply<'_>) -> Result<(Version, StackPlan), Error> {
        self.accepts_closed_ports = apply.force;
        let project = self.guard.as_ref().map(|guard| guard.project.clone());
        Apply { project, ..apply }.run(self.transport, self).await
    }

    async fn check_file_and_owner(&mut self, plan: &StackPlan) -> Result<(), Error> {
        let Self { transport, guard, file, unchecked, .. } = self;
        let check_file = async {
            if let Some(file) = file.take() {
                let report = warnings::check(transport, &file.stack, plan, warnings::is_changed, Some(&file.directory));
                *unchecked = warn(report.await);
            }
        };
        match guard {
            Some(guard) => {
                guard.confirm_after(&roster_client::control_over(Transport::clone(transport)), check_file).await?
            }
            None => check_file.await,
        }
        Ok(())
    }

    fn print_plan(&mut self, wanted: &StackSource, plan: &StackPlan) -> Result<(), Error> {
        let Some(reveal) = self.reveal else { return Ok(()) };
        if wanted.is_current_revision(plan) {
            return write_out(&format!("Nothing to do: stack {} already runs that revision.\n", plan.stack));
        }
        // A rollback with data has described its effect, even if the code stays.
        if matches!(wanted, StackSource::Earlier(_)) && !plan.changes_anything() {
            return Ok(());
        }
        let text = applied_plan_text(plan, reveal);
        match &self.printed {
            Some(printed) if *printed == text => return Ok(()),
            Some(_) => anstream::eprintln!("The cluster changed meanwhile; planning again."),
            None => {}
        }
        write_out(self.printed.insert(text))
    }
}

impl Observer for Review<'_> {
    type Error = Error;

    async fn review(&mut self, wanted: &StackSource, plan: &StackPlan) -> Result<(), Error> {
        if let Some(file) = self.file.filter(|_| !self.accepts_closed_ports) {
            route_ports::check(&roster_client::control_over(self.transport.clone()), file, plan).await?;
        }
        self.check_file_and_owner(plan).await?;
        if matches!(wanted, StackSource::Earlier(_)) && !self.has_warned {
            warn_of_rollback(plan);
            self.has_warned = true;
        }
        self.print_plan(wanted, plan)?;
        if !self.sure.yes {
            risks::confirm(plan, &mut self.confirmed_risks)?;
        }
        Ok(())
    }

    fn before_snapshots(&mut self) {
        if self.reveal.is_some() {
            anstream::eprintln!("{}", render::volumes::TAKING_SNAPSHOT);
        }
    }

    fn after_snapshot(&mut self, taken: &wire::SnapshotResponse) {
        if self.reveal.is_some() {
            anstream::eprintln!("{}", render::volumes::snapshot(taken));
        }
        if let Some(warning) = DueSnapshots::warning(taken) {
            notice::warn(&warning);
        }
    }

    fn advice_without_snapshot(&self) -> Option<&'static str> {
        Some("With --no-snapshot, rctl continues without a snapshot.")
    }
}
