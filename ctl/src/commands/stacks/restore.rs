//! `restore`: replaces a stack's data with that of an archive, whether or not the stack is deployed.

mod archive;
mod plan;
mod staged;
mod survey;
mod undo;
mod warnings;

use std::{
    collections::BTreeMap,
    io::{self, IsTerminal},
};

use roster_backup::{Image, Manifest};
use roster_client::{ConnectOptions, Volumes, now, owners};
use roster_ctl_common::{
    error::{Error, Outcome},
    notice,
    output::write_out,
    text::clean,
};
use roster_model::units::Bytes;
use roster_proto::wire;
use roster_util::task::blocking;
use roster_views::time::ago;

use self::{archive::Archive, plan::Step, survey::Survey};
use crate::{
    cli::RestoreStack,
    console::{confirmation::confirm, interrupt::Interrupt},
    project::ownership,
    volumes::{backup_items, restore_progress, volume_revert},
};

/// Chunks between the thread that reads and the connection.
const QUEUE: usize = 4;

#[derive(Default)]
struct Plan {
    steps: Vec<Step>,
    /// By the position of the item in the archive.
    obstacles: BTreeMap<usize, String>,
    warnings: Vec<String>,
}

pub(crate) async fn run(args: RestoreStack, options: &ConnectOptions) -> Result<Outcome, Error> {
    let Some(path) = args.archive.clone() else { return undo::run(&args, options).await };
    if args.undo {
        return Err(Error::Usage("--undo takes no archive: name the stack with `-p STACK`".to_owned()));
    }
    // A pipe can be read only once, so this must not come after it.
    if path.as_os_str() == "-" && !args.sure.yes && !args.dry_run && !io::stdin().is_terminal() {
        return Err(Error::Usage("cannot ask while standard input has the archive; add --yes to go ahead".to_owned()));
    }
    let (client, mut volumes) = (roster_client::control(options).await?, roster_client::volumes(options).await?);
    let archive = blocking(move || Archive::check(&path)).await?;
    let survey = Survey::take(&archive.manifest, &args, (&client, &mut volumes), options).await?;
    let Plan { steps, warnings, .. } = Plan::new(&archive, &survey, &args.excluded.exclude, &mut volumes).await?;
    write_out(&describe(&archive, &steps))?;
    warnings::data_not_restored(&survey, &steps);
    warnings::unmounted_volumes(&survey, &steps);
    warnings::sent_files(&survey, &steps);
    warnings::replaced_checkout(&archive.manifest, &steps);
    warnings.iter().for_each(|warning| notice::warn(warning));
    if args.dry_run || steps.is_empty() {
        return Ok(Outcome::Done);
    }
    let stack = survey.stack.as_str();
    let mut selected = owners::by_stack(stack);
    selected.volumes = volume_names(&steps);
    ownership::confirm_change(&client, selected, options).await?;
    let downtime = match survey.deployed.iter().any(|view| !view.stopped) {
        true => format!(" All of stack {stack} restarts once the data is on its nodes."),
        false => String::new(),
    };
    confirm(&args.sure, &format!("This replaces any present data there, and keeps what it replaces.{downtime}"))?;
    let restore = async {
        let status = staged::restore(archive, stack, steps, &mut volumes).await?;
        let outcome = finish(stack, &status, &args, options).await?;
        if status.services.is_empty() {
            print_next_step(&survey)?;
        }
        Ok(outcome)
    };
    until_interrupted(&restore_progress::all_or_nothing(stack), restore).await
}

/// Prints the note if a signal ends the work.
async fn until_interrupted(note: &str, work: impl Future<Output = Result<Outcome, Error>>) -> Result<Outcome, Error> {
    Interrupt::listen()?.or(work).await.unwrap_or_else(|| {
        anstream::eprintln!("Stopped waiting. {note}");
        Ok(Outcome::Detached)
    })
}

/// Says how to undo a restore that is done, and waits for its services.
async fn finish(
    stack: &str,
    status: &wire::RestoreStatus,
    args: &RestoreStack,
    options: &ConnectOptions,
) -> Result<Outcome, Error> {
    if status.can_be_undone {
        write_out(&format!("`rctl restore --undo -p {stack}` returns to the replaced data\n"))?;
    }
    let locations = status.data.iter().filter_map(|data| data.location.as_ref());
    let names = locations.map(|location| location.volume.clone()).filter(|name| !name.is_empty()).collect();
    volume_revert::note_completed_jobs(&mut roster_client::volumes(options).await?, options, names).await?;
    restore_progress::await_services(status, args.waiting, options).await
}

fn volume_names(steps: &[Step]) -> Vec<String> {
    steps.iter().filter_map(Step::volume).map(ToString::to_string).collect()
}

fn print_next_step(survey: &Survey) -> Result<(), Error> {
    let stack = &survey.stack;
    let is_project = roster_ctl_common::project::current_if_readable().is_some_and(|project| project.name == *stack);
    let next = match (survey.deployed.is_empty(), is_project) {
        (false, _) => format!("rctl start {stack}/"),
        (true, true) => "rctl apply".to_owned(),
        (true, false) => format!("rctl apply -p {stack}"),
    };
    write_out(&format!("`{next}` starts stack {stack} with this data\n"))
}

impl Plan {
    /// Fails, and names them all, if items that are not excluded cannot be restored.
    async fn new(
        archive: &Archive,
        survey: &Survey,
        patterns: &[String],
        volumes: &mut Volumes,
    ) -> Result<Self, Error> {
        let manifest = &archive.manifest;
        let excluded = backup_items::excluded(&manifest.stack, &manifest.items, patterns)?;
        let mut plan = Self::default();
        for (index, item) in manifest.items.iter().enumerate().filter(|(index, _)| !excluded.contains(index)) {
            let is_file = archive.are_files[index];
            match survey.mounts.destination(item, is_file) {
                Ok(destination) => plan.steps.push(Step::new(index, item, destination, is_file)),
                Err(obstacle) => _ = plan.obstacles.insert(index, obstacle.to_string()),
            }
        }
        plan.place_by_cluster(archive, survey, volumes).await?;
        for (position, step) in plan.steps.iter().enumerate() {
            let is_same_place =
                |other: &&Step| other.item.location == step.item.location && other.item.node == step.item.node;
            let obstacle = match plan.steps[..position].iter().find(is_same_place) {
                Some(other) => Some(format!("{} also goes to {}", manifest.items[other.index], step.item.location)),
                None => survey.obstacle(&manifest.items[step.index], step),
            };
            plan.obstacles.extend(obstacle.map(|obstacle| (step.index, obstacle)));
        }
        if plan.obstacles.is_empty() { Ok(plan) } else { Err(plan.refusal(manifest)) }
    }

    async fn place_by_cluster(
        &mut self,
        archive: &Archive,
        survey: &Survey,
        volumes: &mut Volumes,
    ) -> Result<(), Error> {
        let planned = staged::plan(archive, survey, &self.steps, volumes).await?;
        for (step, planned) in std::mem::take(&mut self.steps).into_iter().zip(planned) {
            let data = planned.data.unwrap_or_default();
            let step = Step { item: backup_items::parse(&data)?, ..step };
            self.obstacles.extend(data.obstacle.map(|obstacle| (step.index, obstacle)));
            self.warnings.extend(warnings::newer_files(archive, &step, &planned.recent_files));
            if planned.is_duplicate {
                let (item, node) = (&archive.manifest.items[step.index], &step.item.node);
                self.warnings
                    .push(format!("{item} is left out, because {node} shares that directory with another node"));
            } else {
                self.steps.push(step);
            }
        }
        Ok(())
    }

    fn refusal(&self, manifest: &Manifest) -> Error {
        let (mut lines, mut flags) = (String::new(), Vec::new());
        for (index, obstacle) in &self.obstacles {
            let item = &manifest.items[*index];
            lines += &format!("\n  {}: {}", backup_items::title(item), clean(obstacle));
            flags.push(format!("--exclude {item}"));
        }
        let flags = flags.join(" ");
        Error::Refused(format!(
            "nothing was changed, because some data cannot be restored:{lines}\nTo restore the rest, add {flags}"
        ))
    }
}

fn describe(Archive { name, manifest, .. }: &Archive, steps: &[Step]) -> String {
    let age = ago(now(), manifest.created);
    let mut text = format!("{name} is intact. Its data of stack {} is {age} old:\n", manifest.stack);
    for Step { index, item, .. } in steps {
        let archived = &manifest.items[*index];
        let other = if item.location == archived.location { String::new() } else { format!("{} on ", item.location) };
        text += &format!("    {}: {} to {other}{}\n", backup_items::title(archived), Bytes(archived.bytes), item.node);
    }
    for (service, Image { reference, digest }) in &manifest.images {
        let digest = digest.as_ref().map(|digest| format!("@{digest}")).unwrap_or_default();
        text += &format!("    {service} ran {}\n", clean(&format!("{reference}{digest}")));
    }
    text
}
