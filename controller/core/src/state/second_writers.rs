//! Refuses a command that would start a second server on a database's data directory, or a second writer beside a
//! service that has left its Compose file.
//!
//! Both checks compare the state before the command with the state after it. Services that already share storage keep
//! doing so.
//!
//! | refusal | example |
//! |---|---|
//! | `SecondWriter` | the file renames `db` to `postgres`, and without pruning, both would write to its volume |
//! | `SecondServer` | a new service runs the image and command of the database `db` on the same data directory |
//! | `OneOffServer` | a one-off of `db` would start the server while `db` runs |
//! | `ReplicasShareData` | `db` is scaled to two replicas, which would use the same data directory |
//!
//! A service is *absent* if it exists in the cluster, but not in the file that is being applied. A container that
//! mounts a database's volume and runs another program, such as a dump, is not a second server.

use std::sync::Arc;

use imbl::ordmap::DiffItem;
use roster_model::{
    database::{DataDirectory, are_same_repository},
    id::VolumeName,
    spec::{Mode, StackSpec, Storage},
};

use super::{
    ClusterState, Service,
    command::{Command, CommandError},
};

/// The directories in which a service's containers may keep a database's data.
struct DataDirectories<'a> {
    directories: Vec<DataDirectory<'a>>,
    /// The file or the image names them. Otherwise these are all of its storage, of which any part may be the data.
    are_declared: bool,
}

impl<'a> DataDirectories<'a> {
    /// `server` has the image that describes the program. That is another service for a one-off or a plain container.
    fn new(state: &'a ClusterState, service: &'a Service, server: &Service) -> Self {
        let definition = |name: &VolumeName| Some(&state.volumes.get(name)?.spec);
        let spec = service.task_spec();
        let image = service.image_declarations().or(server.image_declarations());
        match spec.declared_data_directories(image, definition) {
            Some(directories) => Self { directories, are_declared: true },
            None => Self { directories: spec.mounted_directories(definition), are_declared: false },
        }
    }

    /// The storage of a data directory for which `is_shared` is true.
    ///
    /// If no data directory is declared, any mount may be the one with the data, so `is_shared` must be true for all of
    /// them. For example, two members of a replicated database may each have their own volume, and share another for
    /// backups.
    fn find_shared(&self, is_shared: impl Fn(&DataDirectory<'a>) -> bool) -> Option<Storage<'a>> {
        let is_certain = self.are_declared || self.directories.iter().all(&is_shared);
        self.directories.iter().find(|directory| is_certain && is_shared(directory))?.storage
    }

    fn shared_with(&self, other: &DataDirectories<'a>) -> Option<Storage<'a>> {
        self.find_shared(|directory| other.contains(directory))
            .or_else(|| other.find_shared(|directory| self.contains(directory)))
    }

    fn contains(&self, directory: &DataDirectory<'a>) -> bool {
        self.directories.iter().any(|own| own.is_same(directory))
    }
}

impl ClusterState {
    /// Checks a user's command that has changed the state `before` to this one.
    pub(super) fn refuse_second_writers(&self, before: &Self, command: &Command) -> Result<(), CommandError> {
        match command {
            // The Docker API puts one service at a time, so only a file or a revision shows which services have left.
            Command::PutStack { stack, found, .. } if found.supports_convergence => {
                self.refuse_writer_beside_absent_service(before, stack)?;
                self.refuse_second_server(before)
            }
            Command::PutStack { .. }
            | Command::Scale { .. }
            | Command::Start { .. }
            | Command::RunOnce { .. }
            | Command::CreateContainer { .. }
            | Command::ChangeRollout { .. } => self.refuse_second_server(before),
            _ => Ok(()),
        }
    }

    fn refuse_writer_beside_absent_service(&self, before: &Self, stack: &StackSpec) -> Result<(), CommandError> {
        let services =
            || self.services.values().filter(|service| service.id.stack == stack.name && service.is_applied());
        let is_in_file = |service: &Service| stack.services.contains_key(&service.id.name);
        let is_absent = |service: &Service| !is_in_file(service) && !stack.disabled_services.contains(&service.id.name);
        for absent in services().filter(|service| is_absent(service) && self.will_run(service)) {
            for service in services().filter(|service| is_in_file(service) && self.will_run(service)) {
                let earlier = before.services.get(&service.id).filter(|earlier| !earlier.removing);
                if let Some(storage) = self.common_storage(service, absent)
                    && earlier.is_none_or(|earlier| before.common_storage(earlier, absent).is_none())
                {
                    let (service, absent, storage) = (service.id.clone(), absent.id.clone(), storage.to_string());
                    return Err(CommandError::SecondWriter { service, absent, storage });
                }
            }
        }
        Ok(())
    }

    fn refuse_second_server(&self, before: &Self) -> Result<(), CommandError> {
        let changed = before.services.diff(&self.services).filter_map(|item| match item {
            DiffItem::Add(_, service) | DiffItem::Update { new: (_, service), .. } => Some(service),
            DiffItem::Remove(..) => None,
        });
        let changed = Vec::from_iter(changed);
        // A stopped service is checked too, because its later start changes neither its replicas nor its mounts.
        for database in changed.iter().filter(|service| !service.removing && self.is_database(service)) {
            self.refuse_replicas_on_one_directory(before, database)?;
        }
        let changed_writers = self.writers_among(changed.into_iter());
        if changed_writers.is_empty() {
            return Ok(());
        }
        let all_writers = self.writers_among(self.services.values());
        for database in all_writers.iter().filter(|service| self.is_database(service)) {
            let has_changed = before.services.get(&database.id).is_none_or(|earlier| **earlier != **database);
            // Only pairs in which the command has changed at least one service are checked.
            let others = if has_changed { &all_writers } else { &changed_writers };
            for other in others {
                self.refuse_pair_on_one_directory(before, database, other)?;
            }
        }
        Ok(())
    }

    fn refuse_pair_on_one_directory(
        &self,
        before: &Self,
        database: &Service,
        other: &Service,
    ) -> Result<(), CommandError> {
        let Some(storage) = self.common_data_directory(database, other) else { return Ok(()) };
        if self.was_storage_already_shared(before, database, other) {
            return Ok(());
        }
        // The error names the service that was running before as the first server.
        let was_other_running = before.services.get(&other.id).is_some_and(|earlier| before.will_run(earlier));
        let (first, second) = if was_other_running { (other, database) } else { (database, other) };
        Err(second_server_error(first, second, storage))
    }

    /// Those of the services that will run, and can write to a mount.
    fn writers_among<'a>(&self, services: impl Iterator<Item = &'a Arc<Service>>) -> Vec<&'a Service> {
        let is_writer =
            |service: &&Service| service.task_spec().storage_mounts().next().is_some() && self.will_run(service);
        services.map(Arc::as_ref).filter(is_writer).collect()
    }

    /// Whether the service has a container, or will get one without a further command.
    fn will_run(&self, service: &Service) -> bool {
        if service.removing || self.is_stopped(service) || service.spec.max_replicas() == Some(0) {
            return false;
        }
        let has_ended = || self.slots_of(&service.id).next().is_some() && !self.has_live_task(&service.id);
        let runs_once = service.one_off.is_some() || (service.runs.is_none() && self.has_completed(&service.id));
        !(runs_once && has_ended())
    }

    fn refuse_replicas_on_one_directory(&self, before: &Self, database: &Service) -> Result<(), CommandError> {
        let Some(storage) = self.directory_of_all_replicas(database) else { return Ok(()) };
        let earlier = before.services.get(&database.id).filter(|earlier| !earlier.removing);
        // Replicas that already shared the directory may go on, if their mounts are the same and their number does not
        // grow.
        let was_already_shared = earlier.is_some_and(|earlier| {
            has_no_more_replicas(earlier, database)
                && has_same_mounts(earlier, database)
                && !before.may_become_server(earlier, database)
        });
        if was_already_shared {
            return Ok(());
        }
        Err(CommandError::ReplicasShareData { service: database.id.clone(), storage: storage.to_string() })
    }

    /// The storage of a data directory that several of the database's replicas may use.
    fn directory_of_all_replicas<'a>(&'a self, database: &'a Service) -> Option<Storage<'a>> {
        if database.spec.is_single() {
            return None;
        }
        let has_one_per_node = database.spec.mode == Mode::Global || database.spec.placement.max_replicas_per_node == 1;
        DataDirectories::new(self, database, database).find_shared(|directory| match directory.storage {
            _ if directory.is_per_replica() => false,
            Some(Storage::Remote { .. }) => true,
            // Replicas share a node's storage only if two of them can run on that node. With a limit of one per node, a
            // named volume does not change that: it keeps all replicas on its node, so all but one wait.
            _ => !has_one_per_node,
        })
    }

    /// The storage of the database's data directory, if `other` would run a second server on it.
    fn common_data_directory<'a>(&'a self, database: &'a Service, other: &'a Service) -> Option<Storage<'a>> {
        if self.common_storage(database, other).is_none() || database.id == other.id {
            return None;
        }
        if !runs_same_server(database, other) && !self.is_database(other) {
            return None;
        }
        let database_directories = DataDirectories::new(self, database, database);
        let other_directories = DataDirectories::new(self, other, database);
        database_directories.shared_with(&other_directories)
    }

    /// Whether both ran on common storage before the command, and neither has since been changed to start the server.
    fn was_storage_already_shared(&self, before: &Self, one: &Service, other: &Service) -> bool {
        let find_earlier = |service: &Service| {
            let earlier = before.services.get(&service.id).filter(|earlier| before.will_run(earlier))?;
            (!before.may_become_server(earlier, service)).then_some(earlier)
        };
        let [Some(earlier_one), Some(earlier_other)] = [one, other].map(find_earlier) else { return false };
        let are_mounts_unchanged = has_same_mounts(earlier_one, one) && has_same_mounts(earlier_other, other);
        (are_mounts_unchanged && before.common_storage(earlier_one, earlier_other).is_some())
            || before.common_data_directory(earlier_one, earlier_other).is_some()
    }

    /// Whether `service` is no database in this state, and its `next` version has another image or command.
    fn may_become_server(&self, service: &Service, next: &Service) -> bool {
        let (spec, next_spec) = (service.task_spec(), next.task_spec());
        let is_same_program = spec.has_same_repository(next_spec) && spec.has_same_command(next_spec);
        !is_same_program && !self.is_database(service)
    }

    /// Storage that both services can write to, other than mounted configuration.
    fn common_storage<'a>(&'a self, one: &'a Service, other: &'a Service) -> Option<Storage<'a>> {
        let storage_of = |service: &'a Service| {
            let mounts = service.task_spec().storage_mounts();
            mounts.filter_map(|mount| mount.storage(|name| Some(&self.volumes.get(name)?.spec)))
        };
        let is_global = |service: &Service| service.spec.mode == Mode::Global;
        let mut overlapping = storage_of(one).filter(|storage| storage_of(other).any(|it| it.overlaps(*storage)));
        overlapping.find(|storage| {
            // A host path is a separate directory on each node, and so is a volume of global services. Two services
            // then share it only if they can run on the same node.
            let differs_by_node = match storage {
                Storage::Host(_) => true,
                Storage::Volume(_) => is_global(one) && is_global(other),
                Storage::Remote { .. } => false,
            };
            !differs_by_node || self.may_share_node(one, other)
        })
    }

    /// Whether some node meets the constraints of both services.
    fn may_share_node(&self, one: &Service, other: &Service) -> bool {
        let constraints = || one.spec.placement.constraints.iter().chain(&other.spec.placement.constraints);
        // A standalone host has both roles.
        let is_standalone = self.controllers.is_empty();
        self.nodes.values().any(|node| {
            constraints().all(|constraint| {
                constraint.is_met(node, self.has_controller(node)) || (is_standalone && constraint.is_met(node, true))
            })
        })
    }
}

fn runs_same_server(database: &Service, other: &Service) -> bool {
    let (spec, other_spec) = (database.task_spec(), other.task_spec());
    // A plain container's spec has only the ID of its image.
    let other_image = other.container.as_ref().map_or(&other_spec.image, |container| &container.image);
    are_same_repository(&spec.image, other_image)
        && (spec.has_same_command(other_spec) || !other_spec.replaces_program(database.image_declarations()))
}

fn has_no_more_replicas(earlier: &Service, now: &Service) -> bool {
    match (earlier.spec.max_replicas(), now.spec.max_replicas()) {
        (Some(earlier), Some(now)) => now <= earlier,
        (earlier, now) => earlier == now,
    }
}

fn has_same_mounts(earlier: &Service, now: &Service) -> bool {
    earlier.task_spec().mounts == now.task_spec().mounts
}

/// The refusal of `second`, beside the server `first`.
fn second_server_error(first: &Service, second: &Service, storage: Storage<'_>) -> CommandError {
    let storage = storage.to_string();
    match &second.one_off {
        Some(one_off) => CommandError::OneOffServer { service: one_off.of.clone(), storage },
        None => CommandError::SecondServer { second: second.title(), first: first.title(), storage },
    }
}
