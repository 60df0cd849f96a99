//! Says what is happening while a command waits, and decides how long it waits.

use std::{
    collections::{BTreeMap, BTreeSet},
    convert::Infallible,
    io::{self, IsTerminal},
    slice,
    sync::Arc,
    time::{Duration, Instant},
};

use parking_lot::{Mutex, MutexGuard};
use roster_client::{
    Client,
    converge::{Deadline, ObservedState},
    diagnosis, now,
};
use roster_ctl_common::{notice, text::clean};
use roster_model::{
    cause::Cause,
    id::{ServiceId, TaskId, Version},
    report::ServiceView,
    service_state::Problem,
    task::Task,
    units::HumanDuration,
};

use crate::{
    cli::Waiting,
    render::{self, list, progress::Progress},
};

const INTERVAL: Duration = Duration::from_millis(500);
/// A wait that is part of many ordinary starts is mentioned only after this time.
const NOTE_DELAY: Duration = Duration::from_secs(3);
/// After this time, the wait for a new version is explained, and again whenever it has doubled.
const SLOW_START: Duration = Duration::from_secs(15);

pub(super) struct Observer {
    /// The version of the change that the command waits for.
    version: Version,
    state: Mutex<State>,
}

struct State {
    /// `None` with `--quiet`.
    progress: Option<Progress>,
    observed: Arc<ObservedState>,
    deadline: Deadline,
    reported: Reported,
}

/// What the final message must know.
#[derive(Default)]
pub(super) struct Reported {
    /// The failure that was printed for each service.
    pub(super) failures: BTreeMap<ServiceId, Cause>,
    pub(super) port_warnings: BTreeSet<ServiceId>,
    pub(super) has_stalled: bool,
    /// A replica was in its grace period, and so may have been killed.
    pub(super) has_seen_stop: bool,
}

/// Each service gets at most one note on each topic.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Topic {
    Port,
    Probe,
    Start,
    Stop,
    Update,
}

type Notes = BTreeMap<(ServiceId, Topic), String>;

impl Observer {
    pub(super) fn new(waiting: &Waiting, version: Version, quiet: bool) -> Self {
        let stops_at_stall = waiting.stops_at_stall || io::stderr().is_terminal();
        let state = State {
            progress: (!quiet).then(Progress::on_stderr),
            observed: Arc::default(),
            deadline: Deadline::new(waiting.timeout, stops_at_stall, Instant::now()),
            reported: Reported::default(),
        };
        Self { version, state: Mutex::new(state) }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    pub(super) fn deadline(&self) -> Option<Instant> {
        self.state().deadline.end(Instant::now())
    }

    pub(super) fn draw(&self, observed: &ObservedState, settling: Option<Duration>) -> io::Result<()> {
        let mut state = self.state();
        state.observed = Arc::new(observed.clone());
        state.deadline.observe_progress(observed, Instant::now());
        state.reported.has_seen_stop |= observed.has_stopping_task();
        state
            .progress
            .iter_mut()
            .try_for_each(|progress| progress.draw(&observed.services, &observed.tasks, settling, now()))
    }

    pub(super) fn finish(self) -> io::Result<Reported> {
        let mut state = self.state();
        state.progress.iter_mut().try_for_each(Progress::erase)?;
        Ok(Reported { has_stalled: state.deadline.has_stalled(), ..std::mem::take(&mut state.reported) })
    }

    fn say(&self, text: &str) -> io::Result<()> {
        self.state().progress.iter_mut().try_for_each(|progress| progress.say(text))
    }

    /// Examines the latest state, until it is dropped.
    pub(super) async fn run(&self, client: &Client) -> io::Result<Infallible> {
        // `pending` has the time since which each note applies, and `said` the notes that were printed.
        let (mut pending, mut said) = (BTreeMap::new(), BTreeSet::new());
        let (mut slow_starts, mut announced) = (BTreeMap::new(), BTreeSet::new());
        loop {
            tokio::time::sleep(INTERVAL).await;
            let observed = self.state().observed.clone();
            self.follow_downloads(client, &observed).await;
            if self.state().progress.is_some() {
                self.announce_addresses(client, &observed, &mut announced).await?;
                self.report_failures(client, &observed).await?;
                self.report_slow_starts(client, &observed, &mut slow_starts).await?;
                let notes = notes(client, &observed).await;
                pending.retain(|key, _| notes.contains_key(key));
                for (key, text) in notes {
                    if pending.entry(key.clone()).or_insert_with(Instant::now).elapsed() >= NOTE_DELAY
                        && said.insert(key.clone())
                    {
                        self.say(&text)?;
                        self.state().reported.port_warnings.extend((key.1 == Topic::Port).then_some(key.0));
                    }
                }
            }
            self.state().deadline.observe_failures(&observed, Instant::now());
        }
    }

    async fn follow_downloads(&self, client: &Client, observed: &ObservedState) {
        let downloads = diagnosis::service_downloads(client, &observed.services, &observed.tasks).await;
        let bytes = (!downloads.is_empty()).then(|| downloads.iter().map(|download| download.bytes).sum());
        let mut state = self.state();
        state.deadline.observe_downloads(bytes, Instant::now());
        state.progress.iter_mut().for_each(|progress| progress.set_downloads(&downloads));
    }

    /// Prints a changed service's first address once a new replica is up, so that nobody waits for the whole update.
    async fn announce_addresses(
        &self,
        client: &Client,
        observed: &ObservedState,
        announced: &mut BTreeSet<ServiceId>,
    ) -> io::Result<()> {
        for view in &observed.services {
            let is_changed = view.spec_version >= self.version && !view.removing;
            if !is_changed || !view.spec.expects_clients() || announced.contains(&view.id) {
                continue;
            }
            let Some(replica) = observed.new_replica(view) else { continue };
            announced.insert(view.id.clone());
            let mismatches = diagnosis::port_mismatches(client, slice::from_ref(view), &observed.tasks).await;
            let addresses = render::addresses::addresses(view, Some(replica), &diagnosis::nodes(client).await);
            if let Some(address) = addresses.first().filter(|_| mismatches.is_empty()) {
                self.say(&format!("{} is up: {address}", replica.name()))?;
            }
        }
        Ok(())
    }

    /// `waits` has when each task was first seen, and after what time it is reported next.
    async fn report_slow_starts(
        &self,
        client: &Client,
        observed: &ObservedState,
        waits: &mut BTreeMap<TaskId, (Instant, Duration)>,
    ) -> io::Result<()> {
        for view in &observed.services {
            let Some(task) = observed.starting_task(view) else { continue };
            let (since, next) = waits.entry(task.id.clone()).or_insert((Instant::now(), SLOW_START));
            if since.elapsed() >= *next {
                *next *= 2;
                let lines = diagnosis::last_lines(client, &task.id).await;
                self.say(&render::diagnosis::slow_start(task, &lines, now()))?;
            }
        }
        Ok(())
    }

    /// Prints the first failure of each service's current version.
    async fn report_failures(&self, client: &Client, observed: &ObservedState) -> io::Result<()> {
        for view in observed.services.iter().filter(|view| !view.removing) {
            // The failures of an unchanged service that works now are in the past.
            let is_current = view.spec_version >= self.version || view.assessment.problem.is_some();
            if !is_current || self.state().reported.failures.contains_key(&view.id) {
                continue;
            }
            let has_failed = |task: &&Task| {
                task.service == view.id
                    && task.spec_version == view.spec_version
                    && diagnosis::failed_task(task).is_some()
            };
            if let Some(task) = observed.tasks.iter().find(has_failed)
                && let Some(failure) = diagnosis::last_failure(client, task).await
            {
                self.say(&render::diagnosis::failure(&failure, view, now()))?;
                self.state().reported.failures.insert(failure.service, failure.cause);
            }
        }
        Ok(())
    }
}

/// What keeps the services waiting, other than failures of their containers.
async fn notes(client: &Client, observed: &ObservedState) -> Notes {
    let mismatches = diagnosis::port_mismatches(client, &observed.services, &observed.tasks).await;
    let mut notes: Notes =
        mismatches.into_iter().map(|(service, text)| ((service, Topic::Port), notice::warning(&text))).collect();
    for view in &observed.services {
        if let (Some(Problem::UpdateFailed), Some(reason), 0) = (view.assessment.problem, &view.waits, view.updated)
            && view.hold.is_none()
        {
            notes.insert(
                (view.id.clone(), Topic::Update),
                clean(&format!("{} keeps its earlier version: {reason}", view.id.name)),
            );
        }
    }
    for task in observed.tasks.iter().filter(|task| !task.status.state.is_terminal()) {
        let Some(view) = observed.service(&task.service) else { continue };
        if let Some((topic, text)) = task_note(task, view) {
            notes.entry((task.service.clone(), topic)).or_insert(text);
        }
    }
    notes
}

/// The note on a task that is slow to stop, is unhealthy, or cannot start.
fn task_note(task: &Task, view: &ServiceView) -> Option<(Topic, String)> {
    let (name, cause) = (task.name(), task.status.cause.as_ref()?);
    let topic = match cause {
        // Only a database gets more than its spec's period for each of its requests and its program.
        Cause::Stopping { kill_at, .. }
            if kill_at.since(now()) > view.spec.task.stop_grace_period.saturating_mul(2) =>
        {
            let remaining = HumanDuration(Duration::from_secs(kill_at.since(now()).as_secs()));
            return Some((
                Topic::Stop,
                format!("{name} is still stopping, and has {remaining} left to save its data."),
            ));
        }
        Cause::Stopping { .. } => {
            let advice = " If a shell starts its program, use `exec`. If that ignores SIGTERM, set `init: true`.";
            let hint = if view.spec.task.init { "" } else { advice };
            let text = format!("{name} is still stopping, and is killed after its `stop_grace_period`.{hint}");
            return Some((Topic::Stop, text));
        }
        Cause::Unhealthy { .. } => Topic::Probe,
        Cause::NoNode { .. }
        | Cause::ImageUnavailable { .. }
        | Cause::StartFailed { .. }
        | Cause::VolumeMissing { .. } => Topic::Start,
        _ => return None,
    };
    let next_step = render::diagnosis::next_step(view, cause);
    Some((topic, format!("{name}: {}\n  {next_step}", clean(&list::cause(cause, now())))))
}
