//! `cluster upgrade`: installs the package on one host after another, while their containers keep running.
//!
//! 1. Inspect the hosts over SSH, check that all controllers respond, and back up the cluster's state.
//! 2. Upgrade the controllers, the leader last, and then the workers. A host's node is under *maintenance* meanwhile,
//!    so that its containers are not started elsewhere while its agent is down.
//! 3. Wait until all controllers use the same protocol, and run `cluster check`.
//!
//! The *inventory* is this machine's record of the cluster's hosts. It lets the command continue after a failure. For
//! example, if the installation fails on `vm2`, the inventory keeps `vm2` as `upgrading`. The next run begins with that
//! host, even if it has the new package by then, and ends the maintenance that the first run has begun.

use std::{path::PathBuf, time::Duration};

use roster_client::{ConnectOptions, all, context::Config, now};
use roster_ctl_common::{
    error::{Error, Outcome},
    output::write_out,
    text::problem,
};
use roster_ctl_setup::{
    access::{self, Access, until},
    inventory::Inventory,
    plan,
    release::{self, Packages},
    restart, scripts,
    skipped::{Members, SkippedWorker},
    ssh::{Ssh, SshError},
    survey::{Survey, UNCHANGED, Unreachable, is_too_old, refusal, refuse, survey_reachable},
};
use roster_model::{node::Node, report::ServiceView};
use roster_proto::wire;

use super::{backup, check};
use crate::{
    cli::Upgrade,
    console::interrupt::Interrupt,
    render::{Format, table::Table},
};

/// After a failure, the user has this long to repair the host before its containers are started elsewhere.
const MAINTENANCE: Duration = Duration::from_secs(60 * 60);

struct Rollout {
    packages: Packages,
    /// One for each of `hosts`, in the same order.
    connections: Vec<Ssh>,
    hosts: Vec<Survey>,
    unreachable: Vec<Unreachable>,
    context: String,
    inventory: Inventory,
    /// `None`: the cluster was set up manually, and this machine has no context for it yet.
    access: Option<Access>,
}

pub(crate) async fn run(args: Upgrade, options: &ConnectOptions) -> Result<Outcome, Error> {
    let mut interrupt = Interrupt::listen()?;
    let Some(mut rollout) = interrupt.or(Rollout::prepare(&args, options)).await.transpose()? else {
        return Ok(Outcome::Detached);
    };
    write_out(&rollout.describe())?;
    let has_work = rollout.hosts.iter().any(|host| rollout.is_due(host));
    if args.remote.dry_run {
        rollout.check_dry_run(has_work).await?;
        return Ok(if has_work { Outcome::Changes } else { Outcome::Done });
    }
    let access = rollout.connect(options).await?;
    access.save_route(&rollout.context, &rollout.inventory)?;
    let skipped = rollout.find_skipped(&access).await?;
    rollout.remember_skipped(&skipped)?;
    if has_work {
        rollout.check_cluster(&access, &skipped).await?;
        backup::backup(&args.backup.map_or_else(|| rollout.backup_file(), Ok)?, &mut access.cluster()).await?;
    }
    let (hosts, connections) = (rollout.hosts.clone(), std::mem::take(&mut rollout.connections));
    let (mut hosts, mut connections): (Vec<_>, Vec<_>) =
        hosts.iter().zip(&connections).filter(|(host, _)| rollout.is_due(host)).unzip();
    // A host is never left halfway, so Ctrl-C takes effect between hosts.
    while let Some(status) = interrupt.or(until(async || rollout.healthy_status(&access).await)).await.transpose()? {
        let Some(next) = plan::next_to_upgrade(&hosts, status.leader, rollout.inventory.upgrading.as_deref()) else {
            if has_work {
                let Some(announced) = interrupt.or(wait_for_common_protocol(&access)).await else { break };
                announced?;
            }
            write_out("\n")?;
            let names: Vec<&str> = skipped.iter().map(|worker| worker.name.as_str()).collect();
            let checked = check::run_without(&names, Format::Table, &args.remote.skip.checks, &access.options).await;
            warn_of_skipped(&skipped);
            return checked;
        };
        let (host, ssh) = (hosts.remove(next), connections.remove(next));
        rollout.upgrade(host, ssh, &access, &status).await.map_err(|error| rollout.stopped(host, &error))?;
    }
    anstream::eprintln!("Interrupted. The same command continues with the remaining hosts.");
    Ok(Outcome::Detached)
}

impl Rollout {
    /// Inspects the hosts that the command names, or else those of the inventory that are still in the cluster.
    async fn prepare(args: &Upgrade, options: &ConnectOptions) -> Result<Self, Error> {
        let mut packages = Packages::find(args.remote.package.clone())?;
        if packages.is_empty() {
            return Err(Error::Usage(plan::NO_PACKAGE.to_owned()));
        }
        let open = |context: &str| {
            let mut inventory = Inventory::load(Some(context))?;
            inventory.use_ssh_config(args.remote.ssh_config.as_ref())?;
            Ok::<_, Error>(inventory)
        };
        let rollout = if args.hosts.is_empty() {
            let unknown = || {
                Error::Usage(
                    "the hosts are not known here: name them, as in `rctl cluster upgrade lab@vm1 lab@vm2`".to_owned(),
                )
            };
            let context = access::selected_context(options)?.ok_or_else(unknown)?;
            let mut inventory = Some(open(&context)?).filter(|it| !it.hosts.is_empty()).ok_or_else(unknown)?;
            let access = open_access(options, &context, &inventory).await?;
            let (status, nodes) = (access.status().await?, access.nodes().await?);
            inventory.hosts.retain(|host| {
                nodes.iter().any(|it| it.id.as_str() == host.name)
                    || status.controllers.iter().any(|it| it.name == host.name)
            });
            let destinations: Vec<String> = inventory.hosts.iter().map(|host| host.destination.clone()).collect();
            let (connections, mut hosts, unreachable) =
                survey_reachable(&destinations, inventory.ssh_config.as_deref()).await?;
            packages.offer(&connections, &mut hosts, true).await?;
            refuse(&problems(&hosts, Some(&status.cluster)), UNCHANGED)?;
            Self { packages, connections, hosts, unreachable, context, inventory, access: Some(access) }
        } else {
            let (connections, mut hosts, unreachable) =
                survey_reachable(&args.hosts, args.remote.ssh_config.as_deref()).await?;
            // The versions are read from the hosts instead of the cluster's API, because this machine may have no
            // credentials for that yet.
            let controllers = hosts.iter().filter(|host| host.controller.is_some());
            refuse_old_controllers(
                controllers.filter_map(|host| Some((&*host.name, &*host.installed.as_ref()?.version))),
            )?;
            packages.offer(&connections, &mut hosts, true).await?;
            let cluster = hosts.iter().flat_map(Survey::clusters).next();
            refuse(&problems(&hosts, cluster), UNCHANGED)?;
            let known = access::context_of(cluster, options.context.as_deref())?;
            let context = known
                .clone()
                .map_or_else(|| access::new_context_name(options.context.as_deref(), &hosts[0].name), Ok)?;
            let mut inventory = open(&context)?;
            hosts.iter().for_each(|host| inventory.remember(host, false));
            let access = if known.is_some() { Some(open_access(options, &context, &inventory).await?) } else { None };
            Self { packages, connections, hosts, unreachable, context, inventory, access }
        };
        Ok(rollout)
    }

    /// Whether the host must be upgraded. That includes a host whose upgrade was interrupted: it may have the package,
    /// but has not been seen to work with it.
    fn is_due(&self, host: &Survey) -> bool {
        host.differs_from_package() || self.inventory.upgrading.as_ref() == Some(&host.name)
    }

    fn describe(&self) -> String {
        let mut table = Table::new(["HOST", "NAME", "VERSION", "PLAN"]);
        for host in &self.hosts {
            let version = host.installed.as_ref().map_or("incomplete", |build| &build.version);
            let plan = match host.package.as_ref().filter(|_| self.is_due(host)) {
                Some(package) if package.build.version == version => format!("install another build of {version}"),
                Some(package) => format!("upgrade to {}", package.build.version),
                None => "nothing to do".to_owned(),
            };
            table.row([&*host.destination, &host.name, version, &plan].map(Into::into));
        }
        format!("{}{}The context is {}.\n", table.render(), release::describe(self.hosts.iter()), self.context)
    }

    async fn connect(&mut self, options: &ConnectOptions) -> Result<Access, Error> {
        self.inventory.store()?;
        if let Some(access) = self.access.take() {
            return Ok(access);
        }
        let Some(controller) = self.hosts.iter().position(|host| host.controller.is_some()) else {
            let describe = |host: &Unreachable| format!("{}: {}", host.destination, host.error);
            refuse(&self.unreachable.iter().map(describe).collect::<Vec<_>>(), UNCHANGED)?;
            return Err(Error::Usage("name the hosts with the controllers too".to_owned()));
        };
        access::create_context(&self.context, &self.connections[controller]).await?;
        write_out(&format!("Saved an admin's credentials as the current context, {}.\n", self.context))?;
        open_access(options, &self.context, &self.inventory).await
    }

    /// A dry run creates no context. Without one, it cannot ask the cluster which nodes are Down.
    async fn check_dry_run(&self, has_work: bool) -> Result<(), Error> {
        let Some(access) = &self.access else {
            for Unreachable { destination, error } in &self.unreachable {
                warn(&format!("{destination} will be skipped if it is a worker whose node is Down: {error}"));
            }
            return Ok(());
        };
        let skipped = self.find_skipped(access).await?;
        if has_work {
            self.check_cluster(access, &skipped).await?;
        }
        warn_of_skipped(&skipped);
        Ok(())
    }

    /// Returns the workers that the upgrade omits because their nodes are Down. Fails if any other host is unreachable.
    async fn find_skipped(&self, access: &Access) -> Result<Vec<SkippedWorker>, Error> {
        let (status, nodes) = (access.status().await?, access.nodes().await?);
        let members = Members { nodes: &nodes, controllers: &status.controllers, known: &self.inventory.hosts };
        members.find_skipped(&self.hosts, &self.unreachable).map_err(|problems| refusal(&problems, UNCHANGED))
    }

    fn remember_skipped(&mut self, skipped: &[SkippedWorker]) -> Result<(), Error> {
        for SkippedWorker { name, destination } in skipped {
            if let Some(destination) = destination {
                self.inventory.remember_unreachable(name, destination);
            }
        }
        self.inventory.store()
    }

    /// Returns the cluster's status, or fails if a controller does not respond: restarting another one could then lose
    /// the quorum. The controller of an interrupted upgrade is exempt, because it is the next to be upgraded.
    async fn healthy_status(&self, access: &Access) -> Result<wire::ClusterStatus, Error> {
        let status = access.status().await?;
        let unfinished = self.hosts.iter().find(|host| self.inventory.upgrading.as_ref() == Some(&host.name));
        let unfinished = unfinished.and_then(|host| host.controller.as_ref()).map(|member| member.id);
        let silent = status.controllers.iter().filter(|it| !it.reachable && Some(it.id) != unfinished);
        let problem = |wire::Controller { name, .. }: &wire::Controller| {
            format!("controller {name} does not respond: start it, or `rctl cluster remove {name}`")
        };
        refuse(&silent.map(problem).collect::<Vec<_>>(), "the upgrade cannot go on").map(|()| status)
    }

    /// Refuses an upgrade that could lose the quorum, or make an agent newer than a controller.
    async fn check_cluster(&self, access: &Access, skipped: &[SkippedWorker]) -> Result<(), Error> {
        let is_named = |id: u64| self.hosts.iter().flat_map(|host| &host.controller).any(|member| member.id == id);
        let omitted = self.healthy_status(access).await?.controllers.into_iter().filter(|it| !is_named(it.id));
        let problem_of = |it: wire::Controller| format!("controller {} is not among the hosts: name it too", it.name);
        refuse(&omitted.map(problem_of).collect::<Vec<_>>(), UNCHANGED)?;

        for Node { id, .. } in access.nodes().await? {
            let is_skipped = skipped.iter().any(|worker| worker.name == id.as_str());
            if !is_skipped && self.hosts.iter().all(|host| host.name != id.as_str()) {
                warn(&format!("node {id} is not among the hosts, and is not upgraded: name it too"));
            }
        }
        let services = roster_client::services(&access.control(), wire::ListServicesRequest::default()).await?.services;
        for ServiceView { id, spec, .. } in all(services)? {
            if spec.task.singleton && !spec.task.outlasts_lease {
                warn(&format!("{id} has `x-singleton: true`, and restarts if a daemon takes more than 3 s to restart"));
            }
        }
        Ok(())
    }

    fn backup_file(&self) -> Result<PathBuf, Error> {
        let time = jiff::Timestamp::now().strftime("%Y%m%dT%H%M%SZ");
        Ok(Config::directory()?.join(format!("{}-{time}.backup", self.context)))
    }

    async fn upgrade(
        &mut self,
        host: &Survey,
        ssh: &Ssh,
        access: &Access,
        status: &wire::ClusterStatus,
    ) -> Result<(), Error> {
        let name = &host.name;
        let progress = |text: &str| anstream::eprintln!("{name}: {text}");
        let before = access.node(name).await?;
        // The controllers keep the node of an agent that is too old under maintenance, until it is upgraded.
        let maintained = before.as_ref().filter(|node| !is_too_old(&node.description.agent_version));
        // The upgrade ends only a maintenance that it has begun itself, in this run or an interrupted one. If the node
        // was under maintenance before, the user has begun that, and must end it.
        let is_resumed = self.inventory.upgrading.replace(name.clone()).as_ref() == Some(name);
        self.inventory.ends_maintenance =
            is_resumed && self.inventory.ends_maintenance || maintained.is_some_and(|it| it.maintenance.is_none());
        self.inventory.store()?;
        if maintained.is_some_and(|node| node.maintenance.is_none_or(|it| it.until < now().plus(MAINTENANCE))) {
            restart::maintain(access, name, MAINTENANCE).await?;
        }
        restart::transfer_leadership(access, host, status).await?;

        progress("installing the package");
        let install = async {
            self.packages.install(ssh, host).await?;
            if host.controller.is_some() {
                ssh.run(scripts::CAUGHT_UP, &[]).await?;
            }
            Ok::<_, SshError>(())
        };
        install.await.map_err(|error| Error::Refused(error.to_string()))?;
        if before.is_some() {
            restart::wait_for_agent(access, name).await?;
        }
        if let Some(node) = access.node(name).await?.filter(|_| self.inventory.ends_maintenance) {
            restart::end_maintenance(access, &node).await?;
        }
        (self.inventory.upgrading, self.inventory.ends_maintenance) = (None, false);
        self.inventory.store()?;
        progress("upgraded");
        Ok(())
    }

    fn stopped(&self, Survey { name, .. }: &Survey, error: &Error) -> Error {
        let mut problems = vec![error.to_string(), "`journalctl -u 'roster-*'` there has the daemons' logs".to_owned()];
        if self.inventory.ends_maintenance {
            problems.push(format!("it stays under maintenance for an hour, or until `rctl node activate {name}`"));
        }
        let heading = format!("the upgrade has stopped at {name}; the same command continues it");
        refusal(&problems, &heading)
    }
}

/// Connects to the cluster, unless it is too old for a rolling upgrade.
async fn open_access(options: &ConnectOptions, context: &str, inventory: &Inventory) -> Result<Access, Error> {
    let access = Access::open(&access::with_context(options, context), inventory).await?;
    refuse_old_controllers(access.status().await?.controllers.iter().map(|it| (&*it.name, &*it.release)))?;
    Ok(access)
}

/// Only the controllers of adjacent releases work together. `controllers` has the name and version of each.
fn refuse_old_controllers<'a>(controllers: impl Iterator<Item = (&'a str, &'a str)>) -> Result<(), Error> {
    let too_old = controllers.filter(|(_, version)| is_too_old(version));
    let too_old: Vec<String> =
        too_old.map(|(name, version)| format!("controller {name} has version {version}")).collect();
    refuse(
        &too_old,
        "no host was changed, because the cluster is more than one release behind. Take a backup with `rctl cluster \
         backup FILE`, then install the package on all hosts, those with a controller first. No release in between \
         is needed, and containers keep running",
    )
}

/// The cluster refuses the check's stack until the last upgraded controller has announced its protocol.
async fn wait_for_common_protocol(access: &Access) -> Result<(), Error> {
    until(async || {
        let controllers = access.status().await?.controllers;
        let newest = controllers.iter().map(|it| it.protocol).max();
        let older = controllers.iter().filter(|it| Some(it.protocol) != newest);
        let problems: Vec<String> =
            older.map(|it| format!("controller {} still runs {}", it.name, it.release)).collect();
        refuse(&problems, "the upgrade is incomplete")
    })
    .await
}

fn warn_of_skipped(skipped: &[SkippedWorker]) {
    for SkippedWorker { name, destination } in skipped {
        let (reason, remedy) = match destination {
            Some(_) => ("unreachable over SSH", "run `rctl cluster upgrade` again"),
            None => ("not among the hosts", "name it too in `rctl cluster upgrade`"),
        };
        warn(&format!("{name} is skipped, because it is Down and {reason}. When it is on, {remedy}"));
    }
}

fn warn(text: &str) {
    anstream::eprintln!("{}", problem(&format!("warning: {text}")));
}

fn problems(hosts: &[Survey], cluster: Option<&str>) -> Vec<String> {
    let problem = |host: &Survey| {
        let is_outside = host.clusters().next().is_none();
        let problem = plan::membership_problem(host, cluster)
            .or_else(|| is_outside.then(|| "it belongs to no cluster: `rctl node add` joins it to one".to_owned()))
            .or_else(|| plan::package_problem(host))?;
        Some(format!("{}: {problem}", host.destination))
    };
    hosts.iter().filter_map(problem).collect()
}
