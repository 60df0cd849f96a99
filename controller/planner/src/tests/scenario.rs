//! The scenario language: one step per line; a line that begins with `#` is a comment. The output repeats each step
//! with its result.
//!
//! ```text
//! node NAME [cpus=N] [memory=SIZE] [labels=KEY:VALUE,...] [arch=NAME] [agent=VERSION]     an agent registers
//! node-down NAME | node-up NAME         its heartbeats stop, or come again
//! pause NAME | drain NAME | activate NAME | fence NAME | rm NAME [force] | release-brake
//! cold-start NAME... | rebooted SLOT    these nodes are not back; the replica's host is back without its container
//! correct-times [+|-]DURATION           the leader has noticed this step of its clock
//! maintain NAME DURATION | off NAME      begins maintenance; the user confirms that it is off
//! apply SERVICE [KEY=VALUE]...          puts the stack with this service changed (see `change_spec`)
//! rollback SERVICE [KEY=VALUE]...       the same, as the return to an earlier revision
//! force                                 puts the unchanged stack, with --force
//! signal SLOT                           a user sends it SIGTERM
//! prune SERVICE...                      puts the stack with only these services, and --prune
//! rename OLD NEW [KEY=VALUE]...         the same, with this service under another name
//! rename-only OLD NEW [KEY=VALUE]...    the same, without --prune
//! shutdown NODE [SLOT]...               its host reports a shutdown, in which these replicas have yet to stop
//! remove SERVICE | scale SERVICE=N | restart SERVICE-or-SLOT...    (a slot: its newest task)
//! rollout pause|resume|undo SERVICE...
//! autoscale SERVICE FROM TO             the autoscaler changes the replica count
//! busy NODE QUARTERS                     the node's measured load
//! rebalance SERVICE... | rebalancing on|off     rebalances now; or sets automatic rebalancing
//! once NAME SERVICE [rm]                 runs a one-off of the service's spec; rm removes it on exit
//! create NAME NODE [KEY=VALUE]...        creates a plain container; other steps accept its name as a service's
//! start SERVICE | stop SERVICE
//! plan                                  plans once and applies the plan
//! run                                   plans and lets the agents obey until nothing moves
//! obey                                  lets the agents obey, without a plan
//! state SLOT STATE [healthy|unhealthy|starting|fails-probe|not-ready|listens|listens-as-database|IMPAIRMENT]
//! fail SLOT [exit=N] | reject SLOT | lease-lost SLOT | complete SLOT
//! collide SLOT                          its node rejects it, because a subnet collides there
//! advance DURATION
//! clock [+|-]DURATION                   the controller's clock is set, or another controller leads, with another clock
//! clock NODE [+|-]DURATION              how far the node's clock is ahead of the right time
//! volume-rm NAME [force]                 its data is to be removed
//! move VOLUME [NODE] | revert VOLUME     begins a move, or the return to the copy that the last one left
//! snapshot VOLUME | remedy SERVICE       takes a snapshot of its group; what users are told about the service's data
//! step VOLUME [resume|abort]             the next phase of its move; or the reaction to a failure
//! survey SERVICE NODE:PRESENCE...        what the nodes have at its pinned sources; `shared`: files on one file server
//! image-volumes SERVICE                  a node says that a replica has an anonymous volume
//! database-image IMAGE                   a node says that it has `EXPOSE 5432`, `VOLUME /data` and `CMD serve`
//! written SLOT | unwritten SLOT          its node reports the state of its anonymous volume, which `move` takes as SLOT
//! as-sent VOLUME true|false              its node reports whether the project directory has only the sent files
//! abandon SLOT | adopt SLOT NODE         the user gives up its anonymous volume; it returns to its data on that node
//! written SLOT NODE                      another node reports earlier data in its anonymous volume
//! overdue NODE                           a leader before release 0.8.0 ends the wait for the node's data
//! architectures IMAGE NAME...            the CPU architectures that the image is found to be for
//! image IMAGE downloading|missing|unreachable|present     what nodes find when they prepare it
//! protocol N                             the only controller speaks this version
//! volume NAME | events TEXT              its record; the events that contain the text
//! warnings SERVICE | held SERVICE         its health warnings; whether new connections wait for a replica
//! awaits SLOT                            the ports that its newest task must listen on
//! tasks | addresses | view SERVICE | status SERVICE | why SERVICE | wake | preview SERVICE [KEY=VALUE]...
//! ```

mod words;

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Write as _,
    sync::Arc,
};

use roster_controller_core::state::{
    CopyReason, MoveStep, Presence,
    command::{Change, Command, DataInventory, Outcome, RolloutAction},
    preparation::PreparationFailure,
    settings::Settings,
};
use roster_model::{
    cause::{Cause, StopReason},
    container::Container,
    database::ImageDeclarations,
    id::{PeerId, ServiceId, TaskId, VolumeName},
    node::{Availability, NodeState},
    spec::{Plain, ServiceSpec},
    task::{Desired, Task, TaskState},
};

use self::words::{change_spec, description, duration, signed, status};
use crate::{
    preview,
    world::{World, anonymous_volume, node_id, service_id, stack_of},
};

/// Plays a scenario and returns its output.
pub(super) fn play(text: &str) -> String {
    let mut stage = Stage::default();
    for line in text.lines().filter(|line| !line.trim().is_empty()) {
        writeln!(stage.output, "> {line}").expect("a string");
        let words: Vec<&str> = line.split_whitespace().collect();
        if let [verb, rest @ ..] = words.as_slice()
            && !verb.starts_with('#')
        {
            stage.step(verb, rest);
        }
        let violations = crate::check(&stage.world.state);
        assert!(violations.is_empty(), "after {line:?}: {violations:?}\n{}", stage.output);
    }
    stage.output
}

#[derive(Default)]
struct Stage {
    world: World,
    specs: BTreeMap<String, ServiceSpec>,
    /// `web.2#3`: the third task of the slot.
    names: BTreeMap<TaskId, String>,
    counts: BTreeMap<String, u32>,
    output: String,
}

impl Stage {
    fn step(&mut self, verb: &str, rest: &[&str]) {
        match (verb, rest) {
            ("node", [name, options @ ..]) => {
                let outcome = self.world.describe(name, description(options));
                self.tell(outcome);
            }
            ("node-down", [name]) => self.set_node(name, NodeState::Down),
            ("node-up", [name]) => self.set_node(name, NodeState::Ready),
            ("pause", [name]) => self.set_availability(name, Availability::Pause),
            ("drain", [name]) => self.set_availability(name, Availability::Drain),
            ("activate", [name]) => self.set_availability(name, Availability::Active),
            ("fence", [name]) => self.command(Command::SetNodeFenced { node: node_id(name) }),
            ("rm", [name, force @ ..]) => {
                self.command(Command::RemoveNode { node: node_id(name), force: force == ["force"] });
            }
            ("off", [name]) => self.command(Command::FenceNode { node: node_id(name) }),
            ("maintain", [name, time]) => {
                let until = self.world.now.plus(duration(time));
                self.command(Command::BeginMaintenance { node: node_id(name), until });
            }
            ("rebalance", names) => {
                let services = names.iter().map(|name| service_id(name)).collect();
                self.command(Command::Rebalance { services });
            }
            ("rebalancing", [value]) => {
                let settings = Settings { rebalance: *value == "on", ..self.world.state.settings.clone() };
                self.command(Command::Configure { settings });
            }
            ("cold-start", names) => {
                self.command(Command::AwaitNodes { nodes: names.iter().copied().map(node_id).collect() })
            }
            ("correct-times", [step]) => self.command(Command::CorrectTimes { step: signed(step) }),
            ("release-brake", []) => self.command(Command::ReleaseBrake),
            ("apply", [name, options @ ..]) => self.put(name, options),
            ("rollback", [name, options @ ..]) => self.roll_back(name, options),
            ("force", []) => {
                let found = DataInventory { is_forced: true, ..DataInventory::default() }.into();
                self.command(Command::PutStack {
                    stack: stack_of(&list(&self.specs)),
                    prune: false,
                    base: None,
                    record: None,
                    found,
                });
            }
            ("signal", [slot]) => self.command(Command::MarkSignaled { tasks: [self.current(slot).id.clone()].into() }),
            ("prune", names) => self.prune(names),
            ("rename", [old, new, options @ ..]) => self.rename(old, new, options),
            ("rename-only", [old, new, options @ ..]) => self.rename_without_pruning(old, new, options),
            ("shutdown", [name, slots @ ..]) => {
                let stopping = slots.iter().map(|slot| self.current(slot).id.clone()).collect();
                self.command(Command::NoteShutdown { node: node_id(name), stopping });
            }
            ("once", [name, of, rm @ ..]) => {
                let outcome = self.world.once(name, of, rm == ["rm"]);
                self.tell(outcome);
            }
            ("create", [name, node, options @ ..]) => self.create(name, node, options),
            ("start", [name]) => {
                let services = [self.service(name)].into();
                self.command(Command::Start { services, attended: false, restart: false, grace: None });
            }
            ("stop", [name]) => self.command(Command::Stop { services: [self.service(name)].into(), grace: None }),
            ("remove", [name]) => self.command(Command::RemoveService { service: self.service(name) }),
            ("scale", [pair]) => self.scale(pair),
            ("restart", names) => self.restart(names),
            ("rollout", [action, names @ ..]) => {
                let action = match *action {
                    "pause" => RolloutAction::Pause,
                    "resume" => RolloutAction::Resume,
                    "undo" => RolloutAction::Undo,
                    other => panic!("no such action: {other}"),
                };
                let services = names.iter().map(|name| service_id(name)).collect();
                self.command(Command::ChangeRollout { services, action, by: "ann".to_owned() });
            }
            ("autoscale", [name, from, to]) => {
                let count = |text: &str| text.parse().expect("a number");
                let (from, to, why) = (count(from), count(to), "measured".to_owned());
                self.command(Command::Autoscale { service: service_id(name), from, to, why });
            }
            ("busy", [name, quarters]) => {
                let nodes = BTreeMap::from([(node_id(name), quarters.parse().expect("a number"))]);
                self.command(Command::SetNodesBusy { nodes });
            }
            ("plan", []) => self.plan(),
            ("run", []) => self.run(),
            ("obey", []) => {
                self.world.simulate_agents();
            }
            ("volume-rm", [name, force @ ..]) => {
                let volumes = [name.parse().expect("a name")].into();
                self.command(Command::BeginRemovingVolumes { volumes, force: force == ["force"] });
            }
            ("move" | "revert" | "step", [name, option @ ..]) => self.move_volume(verb, name, option.first().copied()),
            ("snapshot", [name]) => {
                for _ in ["begin", "complete"] {
                    let outcome = self.world.advance_snapshot(&self.volume(name), CopyReason::Manual, None);
                    self.tell(outcome);
                }
            }
            ("remedy", [name]) => {
                let warnings = self.world.view(name).expect("a service").assessment.data_warnings;
                warnings.iter().for_each(|warning| self.say(warning));
            }
            ("written" | "unwritten", [slot]) => {
                let outcome = self.world.report_volume(&self.current(slot), verb == "written");
                self.tell(outcome);
            }
            ("as-sent", [name, value]) => {
                let outcome = self.world.report_project_directory(&self.volume(name), *value == "true");
                self.tell(outcome);
            }
            ("written", [slot, node]) => {
                let earlier = Task { node: Some(node_id(node)), ..Task::clone(&self.current(slot)) };
                let outcome = self.world.report_volume(&earlier, true);
                self.tell(outcome);
            }
            ("abandon", [slot]) => {
                let outcome = self.world.abandon_volume(&self.volume(slot));
                self.tell(outcome);
            }
            ("overdue", [name]) => self.command(Command::SetNodeOverdue { node: node_id(name) }),
            ("adopt", [slot, node]) => self.command(Command::AdoptVolume {
                volume: self.volume(slot),
                node: node_id(node),
                mark: None,
                base: self.world.state.version,
            }),
            ("survey", [name, reports @ ..]) => self.survey(name, reports),
            ("image-volumes", [name]) => {
                let found = DataInventory { anonymous: [service_id(name)].into(), ..DataInventory::default() };
                self.command(Command::NoteFindings { found });
            }
            ("database-image", [image]) => self.declare_database(image),
            ("architectures", [image, names @ ..]) => {
                let outcome = self.world.note_architectures(image, names);
                self.tell(outcome);
            }
            ("image", [image, availability]) => self.set_image(image, availability),
            ("protocol", [number]) => self.command(Command::PutController {
                id: PeerId(1),
                name: "c".parse().expect("a name"),
                address: String::new(),
                release: String::new(),
                protocol: number.parse().expect("a number"),
                spare: false,
            }),
            ("volume", [name]) => {
                let state = &self.world.state;
                let volume = state.volumes.values().find(|volume| volume.name.as_str() == *name).expect("a volume");
                let (nodes, per_node, abandoned) = (&volume.nodes, &volume.per_node, &state.abandoned);
                self.say(&format!(
                    "epoch {:?}, on {nodes:?}, per node {per_node:?}, abandoned {abandoned:?}",
                    volume.epoch
                ));
                let copies = self.world.state.volume_copies.values().filter(|copy| copy.of.as_str() == *name);
                for copy in copies.cloned().collect::<Vec<_>>() {
                    self.say(&format!("{} on {}: {}", copy.name, copy.node, copy.role.name()));
                }
            }
            ("events", [text]) => {
                let messages = self.world.events.iter().filter(|message| message.contains(text));
                messages.cloned().collect::<Vec<_>>().iter().for_each(|message| self.say(message));
            }
            ("advance", [time]) => self.world.advance(duration(time)),
            ("clock", [time]) => self.world.set_clock(signed(time)),
            ("clock", [node, time]) => self.world.set_clock_of(node, signed(time)),
            (
                "state" | "fail" | "reject" | "lease-lost" | "collide" | "rebooted" | "severed" | "complete",
                [slot, options @ ..],
            ) => self.report(verb, slot, options),
            ("awaits", [slot]) => self.awaits(slot),
            ("addresses", []) => self.addresses(),
            ("tasks", []) => self.tasks(),
            ("view", [name]) => self.view(name),
            ("status", [name]) => self.status(name),
            ("warnings", [name]) => {
                let view = self.world.view(name).expect("the service exists");
                view.assessment.health_warnings.iter().for_each(|warning| self.say(warning));
            }
            ("held", [name]) => {
                let is_held = !self.world.state.tasks_being_replaced(&service_id(name)).is_empty();
                self.say(if is_held { "new connections wait" } else { "no connection waits" });
            }
            ("why", [name]) => self.explain_placement(name),
            ("wake", []) => {
                let wake = self.world.think().next_wake;
                self.say(&wake.map_or("nothing to wait for".to_owned(), |at| format!("plans again at {at}")));
            }
            ("preview", [name, options @ ..]) => self.preview(name, options),
            _ => panic!("no such step: {verb} {rest:?}"),
        }
    }

    fn say(&mut self, text: &str) {
        writeln!(self.output, "  {text}").expect("a string");
    }

    fn tell(&mut self, outcome: Outcome) {
        match outcome {
            Outcome::Applied => {}
            Outcome::Unchanged => self.say("unchanged"),
            Outcome::Refused(refusal) => self.say(&format!("refused: {refusal}")),
        }
    }

    fn command(&mut self, command: Command) {
        let outcome = self.world.apply(command);
        self.tell(outcome);
    }

    fn set_availability(&mut self, name: &str, availability: Availability) {
        let outcome = self.world.set_availability(name, availability);
        self.tell(outcome);
    }

    fn set_node(&mut self, name: &str, state: NodeState) {
        let outcome = self.world.set_node(name, state);
        self.tell(outcome);
    }

    fn put(&mut self, name: &str, options: &[&str]) {
        let mut specs = self.specs.clone();
        let spec = specs.entry(name.to_owned()).or_insert_with(|| ServiceSpec::of_image("app:1", 1));
        change_spec(spec, options);
        let outcome = self.world.put(&list(&specs), false);
        if !matches!(outcome, Outcome::Refused(_)) {
            self.specs = specs;
        }
        self.tell(outcome);
    }

    fn rename_without_pruning(&mut self, old: &str, new: &str, options: &[&str]) {
        let mut specs = self.specs.clone();
        let mut spec = specs.remove(old).expect("a service");
        change_spec(&mut spec, options);
        specs.insert(new.to_owned(), spec);
        let outcome = self.world.put(&list(&specs), false);
        if !matches!(outcome, Outcome::Refused(_)) {
            self.specs = specs;
        }
        self.tell(outcome);
    }

    fn declare_database(&mut self, image: &str) {
        let (volumes, program) = (["/data".into()].into(), Some("serve".to_owned()));
        let image_declarations =
            [(image.to_owned(), ImageDeclarations { volumes, exposes_database_port: true, program })];
        let found = DataInventory { image_declarations: image_declarations.into(), ..DataInventory::default() };
        self.command(Command::NoteFindings { found });
    }

    fn roll_back(&mut self, name: &str, options: &[&str]) {
        change_spec(self.specs.get_mut(name).expect("a service"), options);
        let (stack, found) =
            (stack_of(&list(&self.specs)), DataInventory { is_rollback: true, ..DataInventory::default() });
        self.command(Command::PutStack { stack, prune: false, base: None, record: None, found: found.into() });
    }

    fn create(&mut self, name: &str, node: &str, options: &[&str]) {
        let mut spec = ServiceSpec::of_image("app:1", 1);
        spec.task.plain = Some(Plain::default());
        change_spec(&mut spec, &[&["restart=none", &format!("constraint=node.id=={node}")], options].concat());
        let container = Container {
            id: format!("{:a<64}", self.world.state.containers().count()).parse().expect("an ID"),
            name: name.parse().expect("a name"),
            node: node_id(node),
            image: spec.task.image.clone(),
            request: String::new(),
            stop_grace: None,
            remove_volumes: false,
            creator: None,
        };
        self.command(Command::CreateContainer { container, spec: Box::new(spec), volumes: BTreeMap::new() });
    }

    fn service(&self, name: &str) -> ServiceId {
        self.world.state.container_named(name).map_or_else(|| service_id(name), |container| container.id.clone())
    }

    fn survey(&mut self, name: &str, reports: &[&str]) {
        let parse_report = |text: &&str| match text.split_once(':').expect("NODE:PRESENCE") {
            (node, "empty") => (node_id(node), Presence::Empty),
            (node, "files" | "shared") => (node_id(node), Presence::Files),
            (node, "created") => (node_id(node), Presence::Created),
            (node, _) => (node_id(node), Presence::Nothing),
        };
        let sharing: BTreeSet<_> =
            reports.iter().filter_map(|text| text.strip_suffix(":shared")).map(node_id).collect();
        let (state, reports) = (&self.world.state, reports.iter().map(parse_report).collect());
        let service = &state.services[&service_id(name)];
        let records = service.spec.pinned_sources().map(|source| {
            let before = service.directories.get(source).cloned().unwrap_or_default();
            let is_single_writer = service.spec.is_single() && service.spec.keeps_data_in(source);
            let record = match state.last_user_of(service, source).filter(|_| is_single_writer) {
                _ if service.spec.only_reads_project_source(source) => before.updated_for_reader(&reports),
                Some(holder) if sharing.contains(holder) => {
                    before.updated_for_single_writer(holder, &reports, Some(&sharing))
                }
                Some(holder) => before.updated_for_single_writer(holder, &reports, Some(&BTreeSet::new())),
                None => before.updated(state.holder_of(service, None, source), &reports),
            };
            (source.to_owned(), record)
        });
        let found =
            DataInventory { directories: [(service.id.clone(), records.collect())].into(), ..DataInventory::default() };
        self.command(Command::NoteFindings { found });
    }

    /// A named volume, or the anonymous one of a slot.
    fn volume(&self, name: &str) -> VolumeName {
        let task = name.contains('.').then(|| self.current(name));
        task.map_or_else(|| name.parse().expect("a name"), |task| anonymous_volume(&task.service, &task.slot))
    }

    fn move_volume(&mut self, verb: &str, name: &str, option: Option<&str>) {
        let (volume, reason) = (self.volume(name), "it failed".to_owned());
        let outcome = match (verb, option) {
            ("move", node) => self.world.begin_move(&volume, node),
            ("revert", None) => self.world.begin_revert(&volume),
            ("step", None) => self.world.advance_move(&volume, None),
            ("step", Some("resume")) => self.world.advance_move(&volume, Some(MoveStep::Resume { reason })),
            ("step", Some("abort")) => self.world.advance_move(&volume, Some(MoveStep::Abort { reason })),
            _ => panic!("no such step: {verb} {option:?}"),
        };
        self.tell(outcome);
    }

    fn set_image(&mut self, image: &str, availability: &str) {
        let cause = Cause::ImageUnavailable { image: image.to_owned(), reason: format!("it is {availability}") };
        let failure = (availability != "downloading")
            .then_some(PreparationFailure { cause, is_transient: availability == "unreachable" });
        match availability {
            "present" => self.world.unavailable_images.remove(image),
            _ => self.world.unavailable_images.insert(image.to_owned(), failure),
        };
    }

    fn prune(&mut self, names: &[&str]) {
        self.specs.retain(|name, _| names.contains(&name.as_str()));
        let outcome = self.world.put(&list(&self.specs.clone()), true);
        self.tell(outcome);
    }

    fn rename(&mut self, old: &str, new: &str, options: &[&str]) {
        let mut spec = self.specs.remove(old).expect("a service");
        change_spec(&mut spec, options);
        self.specs.insert(new.to_owned(), spec);
        let outcome = self.world.put(&list(&self.specs.clone()), true);
        self.tell(outcome);
    }

    fn scale(&mut self, pair: &str) {
        let (name, count) = pair.split_once('=').expect("SERVICE=N");
        let replicas = BTreeMap::from([(service_id(name), count.parse().expect("a number"))]);
        let outcome = self.world.apply(Command::Scale { replicas });
        self.tell(outcome);
    }

    fn restart(&mut self, names: &[&str]) {
        let (slots, services): (Vec<&str>, Vec<&str>) = names.iter().partition(|name| name.contains('.'));
        let tasks = slots.iter().map(|slot| self.current(slot).id.clone()).collect();
        let services = services.iter().map(|name| service_id(name)).collect();
        self.command(Command::Restart { services, tasks, images: Default::default() });
    }

    fn plan(&mut self) {
        let changes = self.world.plan_once();
        self.print(&changes);
    }

    fn run(&mut self) {
        for _ in 0..100 {
            let changes = self.world.plan();
            self.print(&changes);
            if !self.world.simulate_agents() && changes.is_empty() {
                return;
            }
        }
        panic!("does not settle:\n{}", self.output);
    }

    fn print(&mut self, changes: &[Change]) {
        // Every replacement is followed by this change.
        for change in changes.iter().filter(|change| !matches!(change, Change::ForgetPreparations { .. })) {
            if let Change::CreateTask { task, service, slot, .. } = change {
                let container = self.world.state.services.get(service).and_then(|service| service.container.as_ref());
                let name = container
                    .map_or_else(|| format!("{}.{slot}", service.name), |container| container.name.to_string());
                let count = self.counts.entry(name.clone()).or_default();
                *count += 1;
                self.names.insert(task.clone(), format!("{name}#{count}"));
            }
            let line = self.describe(change);
            self.say(&line);
        }
    }

    fn describe(&self, change: &Change) -> String {
        let name = |task: &TaskId| self.names.get(task).cloned().unwrap_or_else(|| "?".to_owned());
        match change {
            Change::CreateTask { task, attempt, cause, .. } => {
                let attempt = if *attempt > 0 { format!(", restart {attempt}") } else { String::new() };
                let cause = cause.as_ref().map(|cause| format!(": {cause}")).unwrap_or_default();
                format!("create {}{attempt}{cause}", name(task))
            }
            Change::AssignTask { task, node, shares_with } => {
                let beside = shares_with.as_ref().map(|partner| format!(" beside {}", name(partner)));
                format!("assign {} to {node}{}", name(task), beside.unwrap_or_default())
            }
            Change::Explain { task, cause } => format!("explain {}: {cause}", name(task)),
            Change::StopTask { task, reason } => format!("stop {}: {reason}", name(task)),
            Change::OrphanTask { task, cause } => format!("orphan {}: {cause}", name(task)),
            Change::GiveUp { task, cause } => format!("give up {}: {cause}", name(task)),
            Change::RemoveTask { task } => format!("forget {}", name(task)),
            Change::ForgetService { service } => format!("forget service {service}"),
            Change::EnableStableAddresses => "enable stable addresses".to_owned(),
            Change::EndBrake => "end the brake".to_owned(),
            Change::EndMaintenance { node } => format!("end the maintenance of {node}"),
            Change::BeginRun { service, due, missed, .. } => format!("run {service}, due at {due}, {missed} missed"),
            Change::LeaveOutRuns { service, due, count, reason } => {
                format!("leave out {count} runs of {service}, the last due at {due}: {reason:?}")
            }
            Change::Retire { service } => format!("retire {service}"),
            Change::RollBack { service, task, cause } => {
                format!("roll back {service}, because {} failed: {cause}", name(task))
            }
            Change::HoldUpdate { service, .. } => format!("hold the update of {}", service.name),
            Change::RetryUpdate { service, .. } => format!("retry the update of {}", service.name),
            Change::HandleTask { task, handling } => format!("handle {}: {handling:?}", name(task)),
            Change::KeepEarlier { service } => format!("keep what the earlier version of {service} needs"),
            Change::ForgetPreparations { service } => format!("forget the preparations of {service}"),
            Change::MarkWorking { service } => format!("mark {service} as working"),
            Change::Settle { service } => format!("settle {service}"),
            Change::ReleaseVolume { volume } => format!("release volume {volume}"),
            Change::Balanced { service } => format!("{service} is balanced"),
        }
    }

    fn current(&self, slot: &str) -> Arc<Task> {
        let of = |task: &&Arc<Task>| task.name() == slot || self.names.get(&task.id).is_some_and(|name| name == slot);
        let mut tasks: Vec<_> = self.world.state.tasks.values().filter(of).collect();
        tasks.sort_by_key(|task| task.created);
        Arc::clone(tasks.last().unwrap_or_else(|| panic!("no task of slot {slot}")))
    }

    fn report(&mut self, verb: &str, slot: &str, options: &[&str]) {
        let task = self.current(slot);
        let exit = options.iter().find_map(|option| option.strip_prefix("exit=")).unwrap_or("1");
        let image = || Cause::ImageUnavailable { image: "app:1".to_owned(), reason: "not found".to_owned() };
        let outcome = match verb {
            "fail" => {
                let code = exit.parse().expect("a number");
                self.world.report(&task, TaskState::Failed, Some(Cause::Exited { code }))
            }
            "lease-lost" => self.world.report(&task, TaskState::Failed, Some(Cause::LeaseLost)),
            "rebooted" => self.world.report(&task, TaskState::Failed, Some(Cause::ShimLost { host_restarted: true })),
            "severed" => {
                let cause = Cause::Stopped { reason: StopReason::Severed };
                self.world.report(&task, TaskState::Shutdown, Some(cause))
            }
            "collide" => {
                let cause =
                    Cause::Impossible { what: "its network".to_owned(), reason: "the subnet collides".to_owned() };
                self.world.report(&task, TaskState::Rejected, Some(cause))
            }
            "complete" => self.world.report(&task, TaskState::Complete, None),
            "reject" => self.world.report(&task, TaskState::Rejected, Some(image())),
            _ => self.world.report_status(&task, status(&self.world, options)),
        };
        self.tell(outcome);
    }

    fn awaits(&mut self, slot: &str) {
        let task = self.current(slot);
        let node = task.node.as_ref().expect("a placed task");
        let mut set = self.world.state.assignment_set(node);
        self.world.state.add_start_settings(node, &mut set);
        if let Some(retries @ 1..) = set.tasks[&task.id].update_retries {
            self.say(&format!("retry {retries}"));
        }
        let Some(awaited) = &set.tasks[&task.id].awaited_listeners else { return self.say("as at a first start") };
        if awaited.any && awaited.ports.is_empty() {
            self.say("any port");
        }
        let ports: Vec<String> = awaited.ports.iter().map(ToString::to_string).collect();
        self.say(&format!("{ports:?}, required {}, in generation {}", awaited.is_required, set.generation));
    }

    fn tasks(&mut self) {
        let services: Vec<ServiceId> = self.world.state.services.keys().cloned().collect();
        let mut lines = Vec::new();
        for task in services.iter().flat_map(|service| self.world.state.tasks_of(service)) {
            let node = task.node.as_ref().map_or("-", |node| node.as_str());
            let desired = if task.desired == Desired::Run { "run" } else { "stop" };
            let cause = task.status.cause.as_ref().map(|cause| format!("  {cause}")).unwrap_or_default();
            let name = self.names.get(&task.id).cloned().unwrap_or_default();
            lines.push(format!("{name:<8} {node:<3} {desired:<4} {}{cause}", task.status.state));
            lines.extend(self.world.state.task_view(task).data_warning());
        }
        lines.iter().for_each(|line| self.say(line));
    }

    fn addresses(&mut self) {
        let state = self.world.state.clone();
        let tasks = state.services.keys().flat_map(|service| state.tasks_of(service));
        for task in tasks.filter(|task| !task.status.state.is_terminal()) {
            self.say(&format!("{} {:?}", self.names[&task.id], task.addresses.values()));
        }
    }

    fn view(&mut self, name: &str) {
        let Some(view) = self.world.view(name) else {
            return self.say("no such service");
        };
        let ports: Vec<String> = view.ports.iter().map(|p| format!(" {}->{}", p.published, p.target)).collect();
        self.say(&format!(
            "wanted {} up {} updated {} finished {} converged {}{}{}",
            view.wanted,
            view.up,
            view.updated,
            view.finished,
            view.converged,
            view.waits.map(|waits| format!(" ({waits})")).unwrap_or_default(),
            ports.concat(),
        ));
        if let Some(runs) = view.runs {
            let next = runs.next.map_or("never".to_owned(), |next| next.to_string());
            let last = runs.last.map_or("none".to_owned(), |last| {
                let ended = last.ended.map(|ended| format!(" to {ended}")).unwrap_or_default();
                format!("{:?} from {}{ended}", last.state, last.began)
            });
            self.say(&format!("next run {next}, last one {last}"));
        }
    }

    fn status(&mut self, name: &str) {
        let view = self.world.view(name).expect("a service");
        let restarts: Vec<u32> =
            crate::current_tasks(&self.world.state, &view.id).iter().map(|task| task.total_restarts()).collect();
        self.say(&format!("{}, restarts {restarts:?}", view.state()));
        for blocked in view.assessment.blocked_update.into_iter().chain(view.assessment.blocked_moves) {
            self.say(&format!("{} blocked, waiting for {}", blocked.tasks.len(), blocked.waits_for));
        }
    }

    /// Prints why the service's tasks are on their nodes.
    fn explain_placement(&mut self, name: &str) {
        let tasks: Vec<Arc<Task>> = self.world.state.tasks_of(&service_id(name)).cloned().collect();
        let choices = crate::choices(&self.world.state, tasks.iter());
        for (task, choice) in tasks.iter().filter_map(|task| Some((task, choices.get(&task.id)?))) {
            let able: Vec<_> = choice.able.iter().map(ToString::to_string).collect();
            let able = if able.is_empty() { String::new() } else { format!("; also able: {}", able.join(", ")) };
            self.say(&format!("{} on {}: {choice}{able}", task.name(), choice.node));
            for rejection in &choice.rejections {
                self.say(&format!("  {} {}", rejection.node, rejection.reason));
            }
        }
    }

    fn preview(&mut self, name: &str, options: &[&str]) {
        let mut specs = self.specs.clone();
        change_spec(specs.entry(name.to_owned()).or_insert_with(|| ServiceSpec::of_image("app:1", 1)), options);
        match preview(&self.world.state, &stack_of(&list(&specs)), false, self.world.now) {
            Err(refusal) => self.say(&format!("refused: {refusal}")),
            Ok(plan) => {
                for service in plan.services {
                    self.say(&format!("{} {:?}", service.service, service.action));
                    for field in service.fields {
                        self.say(&format!("  {}: {:?} -> {:?}", field.path, field.before, field.after));
                    }
                    if service.is_database {
                        self.say("  database");
                    }
                    service.scaling.iter().for_each(|scaling| self.say(&format!("  {scaling}")));
                    for pin in service.volumes {
                        self.say(&format!("  volume {} on {:?}", pin.volume, pin.nodes));
                    }
                    for pin in service.directories {
                        self.say(&format!("  directory {} on {:?}", pin.source.display(), pin.nodes));
                    }
                    service.failover.iter().for_each(|text| self.say(&format!("  {text}")));
                    service.warnings.iter().for_each(|text| self.say(&format!("  warning: {text}")));
                    if let Some(hold) = service.hold {
                        self.say(&format!("  {hold:?}"));
                    }
                    for slot in service.slots {
                        let cause = slot.cause.map(|cause| format!(": {cause}")).unwrap_or_default();
                        self.say(&format!("  slot {} {:?} on {:?}{cause}", slot.slot, slot.action, slot.node));
                    }
                }
            }
        }
    }
}

fn list(specs: &BTreeMap<String, ServiceSpec>) -> Vec<(&str, ServiceSpec)> {
    specs.iter().map(|(name, spec)| (name.as_str(), spec.clone())).collect()
}
