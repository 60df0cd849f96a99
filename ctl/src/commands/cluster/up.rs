//! `cluster up` and `node add`: install the package on hosts and join them to a new or an existing cluster.

use std::{collections::BTreeSet, fmt::Write, ops::ControlFlow};

use roster_client::ConnectOptions;
use roster_ctl_common::{
    error::{Error, Outcome},
    output::write_out,
    text::problem,
};
use roster_ctl_setup::{
    access::{self, Access, until},
    firewall,
    inventory::Inventory,
    plan::{self, Existing, Steps},
    release::{self, Packages},
    repair, scripts,
    settings::{self, Settings},
    ssh::{Ssh, SshError, parallel},
    subnets::{self, Subnets},
    survey::{Survey, UNCHANGED, all_or_errors, is_too_old, refusal, refuse, survey_all},
};
use roster_model::{node::NodeState, subnet::Subnet};
use roster_proto::wire::{self, controller::Role};

use super::check;
use crate::{
    cli::{AddNodes, Remote, Up},
    console::interrupt::Interrupt,
    render::{Format, table::Table},
};

const STOPPED: &str = "the setup has stopped; the same command continues it after these problems are fixed";
/// Microseconds. The tokens are revoked after use, so this only matters after an interruption.
const TOKEN_LIFETIME: u64 = 30 * 60 * 1_000_000;

struct Setup {
    packages: Packages,
    connections: Vec<Ssh>,
    hosts: Vec<Survey>,
    context: Option<String>,
    inventory: Inventory,
    /// The remembered settings, with those of `--set`.
    settings: Settings,
    options: ConnectOptions,
    /// `None`: the first host starts the cluster.
    access: Option<Access>,
    /// How many the cluster should have.
    controllers: Controllers,
}

enum Controllers {
    Total(usize),
    OnEveryHost,
}

pub(crate) async fn up(args: Up, options: &ConnectOptions) -> Result<Outcome, Error> {
    let controllers = args.controllers.map_or(if args.hosts.len() < 3 { 1 } else { 3 }, usize::from);
    if controllers > args.hosts.len() {
        return Err(Error::Usage(format!("--controllers {controllers} needs at least as many hosts")));
    }
    let prepare = async {
        let packages = Packages::find(args.remote.package.clone())?;
        let (connections, mut hosts) = survey_all(&args.hosts, args.remote.ssh_config.as_deref()).await?;
        let first = &hosts[0];
        let requested = args.name.as_deref().or(options.context.as_deref());
        let known = access::context_of(first.clusters().next(), requested)?;
        let context = known.clone().map_or_else(|| access::new_context_name(args.name.as_deref(), &first.name), Ok)?;
        let (options, mut inventory) = (access::with_context(options, &context), Inventory::load(Some(&context))?);
        inventory.use_ssh_config(args.remote.ssh_config.as_ref())?;
        if known.is_some() {
            let needed_repair = repair::run(&context, &connections, &mut hosts, args.remote.dry_run).await?;
            if needed_repair && args.remote.dry_run {
                return Ok(None);
            }
            // SSH tunnels must use the hosts' current destinations.
            hosts.iter().filter(|host| host.controller.is_some()).for_each(|host| inventory.remember(host, false));
        }
        let access = if known.is_some() { Some(Access::open(&options, &inventory).await?) } else { None };
        if known.is_none() {
            // The inventory may be left from an earlier cluster with this name.
            inventory.settings.clear();
        }
        let mut settings = inventory.settings.clone();
        settings.extend(args.settings.iter().cloned());
        let (context, controllers) = (Some(context), Controllers::Total(controllers));
        Ok(Some(Setup { packages, connections, hosts, context, inventory, settings, options, access, controllers }))
    };
    run(prepare, &args.remote).await
}

pub(crate) async fn add(args: AddNodes, options: &ConnectOptions) -> Result<Outcome, Error> {
    let prepare = async {
        let packages = Packages::find(args.remote.package.clone())?;
        let context = access::selected_context(options)?;
        let options = context.as_ref().map_or_else(|| options.clone(), |name| access::with_context(options, name));
        let mut inventory = Inventory::load(context.as_deref())?;
        inventory.use_ssh_config(args.remote.ssh_config.as_ref())?;
        let access = Some(Access::open(&options, &inventory).await?);
        let (connections, hosts) = survey_all(&args.hosts, inventory.ssh_config.as_deref()).await?;
        let settings = inventory.settings.clone();
        let controllers = if args.controller { Controllers::OnEveryHost } else { Controllers::Total(0) };
        Ok(Some(Setup { packages, connections, hosts, context, inventory, settings, options, access, controllers }))
    };
    run(prepare, &args.remote).await
}

/// `prepare` returns `None` in a dry run that cannot plan further before a repair.
async fn run(prepare: impl Future<Output = Result<Option<Setup>, Error>>, remote: &Remote) -> Result<Outcome, Error> {
    let work = async {
        let Some(mut setup) = prepare.await? else { return Ok(ControlFlow::Break(Outcome::Changes)) };
        setup.packages.offer(&setup.connections, &mut setup.hosts, false).await?;
        let (steps, addresses) = setup.plan().await?;
        let subnets = subnets::choose(&setup.hosts, setup.current_pool().await?);
        let is_complete = steps.iter().all(|steps| *steps == Steps::default());
        write_out(&setup.describe(&steps, &addresses, &subnets))?;
        match remote.dry_run {
            true => Ok(ControlFlow::Break(if is_complete { Outcome::Done } else { Outcome::Changes })),
            false => setup.execute(&steps, &addresses, &subnets).await.map(ControlFlow::Continue),
        }
    };
    match Interrupt::listen()?.or(work).await.transpose()? {
        Some(ControlFlow::Continue(access)) => {
            write_out("\n")?;
            check::run(Format::Table, &remote.skip.checks, &access.options).await
        }
        Some(ControlFlow::Break(planned)) => Ok(planned),
        None => {
            anstream::eprintln!("Interrupted. The same command continues from here.");
            Ok(Outcome::Detached)
        }
    }
}

impl Setup {
    /// Returns each host's steps, and the address of each new controller.
    async fn plan(&mut self) -> Result<(Vec<Steps>, Vec<Option<String>>), Error> {
        let cluster = self.existing().await?;
        let controllers = match self.controllers {
            Controllers::Total(total) => total,
            Controllers::OnEveryHost => usize::MAX,
        };
        self.compare_settings(&cluster).await?;
        let steps = plan::steps(&self.hosts, &cluster, controllers);
        refuse(&plan::problems(&self.hosts, &steps, &cluster), UNCHANGED)?;

        let reached = self.reached(&steps, &cluster).await?;
        let addresses = plan::addresses(&self.hosts, &steps, &cluster, &reached).map_err(|mut problems| {
            problems.extend(Some(firewall::advice(self.hosts.iter())).filter(|advice| !advice.is_empty()));
            refusal(&problems, UNCHANGED)
        });
        Ok((steps, addresses?))
    }

    async fn compare_settings(&mut self, cluster: &Existing) -> Result<(), Error> {
        let results = parallel(self.connections.iter().map(|ssh| settings::changes(ssh, &self.settings))).await;
        let changes = all_or_errors(self.connections.iter().map(|ssh| &ssh.destination).zip(results), UNCHANGED)?;
        self.hosts.iter_mut().zip(changes).for_each(|(host, changes)| host.setting_changes = changes);
        if self.settings != self.inventory.settings {
            for node in cluster.nodes.iter().filter(|node| self.hosts.iter().all(|host| host.name != **node)) {
                let warning =
                    format!("warning: node {node} is not among the hosts, and keeps its settings: name it too");
                anstream::eprintln!("{}", problem(&warning));
            }
        }
        Ok(())
    }

    /// By host, which of the cluster's and the new controllers' possible addresses it can connect to.
    async fn reached(&self, steps: &[Steps], cluster: &Existing) -> Result<Vec<BTreeSet<String>>, Error> {
        let hosts = || self.connections.iter().zip(&self.hosts);
        let new = || hosts().zip(steps).filter(|(_, steps)| steps.controller).map(|(host, _)| host);
        let candidates = |(_, host): (&Ssh, &Survey)| plan::candidates(host, &self.hosts);
        let listen = async |is_on: bool| {
            let on_host = async |(ssh, host): (&Ssh, &Survey)| {
                let port = if is_on { host.controller_port.to_string() } else { String::new() };
                let results = ssh.run(scripts::LISTEN, &[("port", &port)]).await?;
                Ok(if results.get("listens").is_some() { candidates((ssh, host)) } else { Vec::new() })
            };
            let results = parallel(new().map(on_host)).await;
            all_or_errors(new().map(|(ssh, _)| &ssh.destination).zip(results), UNCHANGED).map(|it| it.concat())
        };

        let listening = listen(true).await?;
        let targets: Vec<String> = new().flat_map(candidates).chain(cluster.addresses.clone()).collect();
        let reach = async |(ssh, host): (&Ssh, &Survey)| {
            let results = ssh.run(scripts::REACH, &[("targets", &targets.join(" "))]).await?;
            let is_reached = |it: &&String| plan::is_reached(host, it, results.get(it), cluster, &listening);
            Ok(targets.iter().filter(is_reached).cloned().collect::<BTreeSet<_>>())
        };
        let reached = parallel(hosts().map(reach)).await;
        listen(false).await?;
        all_or_errors(self.hosts.iter().map(|host| &host.destination).zip(reached), UNCHANGED)
    }

    async fn existing(&mut self) -> Result<Existing, Error> {
        let Some(access) = &self.access else {
            // The hosts are remembered before the cluster starts and the context after it, so this tells a cluster
            // whose start was interrupted from somebody else's.
            let (first, begun) = (&self.hosts[0], std::mem::take(&mut self.inventory.hosts));
            let is_ours = begun.first().is_some_and(|it| it.machine_id == first.machine_id);
            let id = first.controller.as_ref().filter(|_| is_ours).map(|it| it.cluster.clone());
            return Ok(Existing { id, ..Default::default() });
        };
        // Fails now for a user who is no admin, instead of after the installation.
        access.cluster().list_tokens(wire::ListTokensRequest {}).await?;
        let status = access.status().await?;
        if status.cluster.is_empty() {
            return Err(Error::Refused(
                "this controller is standalone: run `rctl cluster init` on its host".to_owned(),
            ));
        }
        if let Some(old) = status.controllers.iter().find(|it| is_too_old(&it.release)) {
            let text =
                format!("controller {} runs version {}: run `rctl cluster upgrade` first", old.name, old.release);
            return Err(Error::Refused(text));
        }
        let nodes = access.nodes().await?;
        let down = nodes.iter().filter(|node| node.state != NodeState::Ready).map(|node| node.id.to_string()).collect();
        let nodes: Vec<String> = nodes.into_iter().map(|node| node.id.to_string()).collect();
        Ok(Existing {
            id: Some(status.cluster),
            controllers: status.controllers.iter().map(|it| it.name.clone()).collect(),
            peers: status.controllers.iter().map(|it| it.id).collect(),
            addresses: status.controllers.into_iter().filter(|it| it.reachable).map(|it| it.address).collect(),
            known: self.inventory.hosts.iter().filter(|host| nodes.contains(&host.name)).cloned().collect(),
            nodes,
            down,
        })
    }

    async fn current_pool(&self) -> Result<Option<Subnet>, Error> {
        let Some(access) = &self.access else { return Ok(None) };
        let pool = access.status().await?.settings.and_then(|settings| settings.subnet_pool?.parse().ok());
        Ok(Some(pool.unwrap_or(Subnet::DEFAULT_POOL)))
    }

    fn describe(&self, steps: &[Steps], addresses: &[Option<String>], subnets: &Subnets) -> String {
        let mut table = Table::new(["HOST", "NAME", "SYSTEM", "PLAN"]);
        for (index, ((host, steps), address)) in self.hosts.iter().zip(steps).zip(addresses).enumerate() {
            let verb = if index == 0 && self.access.is_none() { "start the cluster" } else { "join a controller" };
            let install =
                host.package.as_ref().filter(|_| steps.install).map(|it| format!("install {}", it.build.version));
            let controller = address.as_ref().map(|address| format!("{verb} at {address}"));
            let agent = steps.agent.then(|| "join the agent".to_owned());
            let words: Vec<String> =
                [install, settings::describe(&steps.settings), controller, agent].into_iter().flatten().collect();
            let words = if words.is_empty() { "nothing to do".to_owned() } else { words.join(", ") };
            let system = format!("{}, {}", host.system, host.architecture);
            table.row([&host.destination, &host.name, &system, &words].map(Into::into));
        }
        let mut text = table.render();
        for (what, subnet) in [("subnet pool", subnets.pool), ("bridge subnet of new hosts", subnets.bridge)] {
            if let Some(subnet) = subnet {
                let _ = writeln!(text, "The {what} will be {subnet}, because the site's network overlaps the default.");
            }
        }
        if let (Some(context), Some(_)) = (&self.context, &self.access) {
            let _ = writeln!(text, "The cluster is that of context {context}.");
        }
        let with = |step: fn(&Steps) -> bool| self.hosts.iter().zip(steps).filter(move |(_, steps)| step(steps));
        text += &release::describe(with(|it| it.install).map(|(host, _)| host));
        if with(|it| !it.install).any(|(host, _)| host.differs_from_package()) {
            text += "Some hosts run another build than the package: `rctl cluster upgrade` installs it.\n";
        }
        text += &firewall::advice(with(|it| it.agent).map(|(host, _)| host));
        text
    }

    async fn execute(
        mut self,
        steps: &[Steps],
        addresses: &[Option<String>],
        subnets: &Subnets,
    ) -> Result<Access, Error> {
        self.hosts.iter().zip(steps).for_each(|(host, steps)| self.inventory.remember(host, steps.controller));
        self.inventory.store()?;
        let with = |step: fn(&Steps) -> bool| (0..steps.len()).filter(move |index| step(&steps[*index]));

        let install = async |index: usize| self.packages.install(&self.connections[index], &self.hosts[index]).await;
        self.on_hosts(with(|it| it.install), ["installing the package", "installed"], install).await?;
        if let Some(subnet) = subnets.bridge {
            let setting = format!("ROSTER_SUBNET={subnet}");
            let inputs = [("settings", setting.as_str())];
            let configure =
                async |index: usize| self.connections[index].run(scripts::CONFIGURE, &inputs).await.map(drop);
            let new = (0..steps.len()).filter(|index| subnets::accepts_bridge(&self.hosts[*index]));
            self.on_hosts(new, ["setting the bridge subnet", "set the bridge subnet"], configure).await?;
        }
        self.apply_settings(steps).await?;
        let is_new = self.access.is_none();
        let access = match self.access.take() {
            Some(access) => access,
            None => self.start_cluster(addresses[0].as_deref().unwrap_or_default()).await?,
        };
        if let Some(pool) = subnets.pool {
            let mut settings = access.status().await?.settings.unwrap_or_default();
            settings.subnet_pool = Some(pool.to_string());
            if access.cluster().configure(settings).await?.into_inner().subnet_pool.is_none() {
                let warning = problem(&"warning: the hosts' version cannot change the subnet pool");
                anstream::eprintln!("{warning}");
            }
        }
        // Agents first, because the agent of a host with a controller would otherwise connect without a certificate.
        self.join(&access, with(|it| it.agent).collect(), None).await?;
        for index in with(|it| it.controller).skip(is_new.into()) {
            self.join(&access, vec![index], addresses[index].as_deref()).await?;
        }
        until(async || self.all_joined(&access).await).await?;
        self.finish(&access).await.map(|()| access)
    }

    /// Changes new hosts in parallel, and members one at a time. Only settings that they accept are remembered.
    async fn apply_settings(&mut self, steps: &[Steps]) -> Result<(), Error> {
        let [doing, done] = ["changing the settings", "changed the settings"];
        let mut new = Vec::new();
        for index in (0..steps.len()).filter(|index| !steps[*index].settings.is_empty()) {
            let host = &self.hosts[index];
            let Some(access) = self.access.as_ref().filter(|_| host.clusters().next().is_some()) else {
                new.push(index);
                continue;
            };
            anstream::eprintln!("{}: {doing}", host.name);
            let applied =
                settings::apply_to_member(access, &self.connections[index], host, &steps[index].settings).await;
            applied.map_err(|error| refusal(&[format!("{}: {error}", host.name)], STOPPED))?;
            anstream::eprintln!("{}: {done}", host.name);
        }
        let apply = async |index: usize| settings::apply(&self.connections[index], &steps[index].settings).await;
        self.on_hosts(new, [doing, done], apply).await?;
        self.inventory.settings.clone_from(&self.settings);
        self.inventory.settings.retain(|_, value| !value.is_empty());
        self.inventory.store()
    }

    async fn start_cluster(&self, address: &str) -> Result<Access, Error> {
        let inputs = [("name", self.hosts[0].name.as_str()), ("address", address)];
        let init = async |index: usize| self.connections[index].run(scripts::INIT, &inputs).await.map(drop);
        self.on_hosts([0], ["starting the cluster", "started the cluster"], init).await?;
        access::create_context(self.context.as_deref().expect("`up` names one"), &self.connections[0]).await?;
        let access = Access::open(&self.options, &self.inventory).await?;
        // Nobody has seen the tokens that a new cluster comes with.
        for token in access.cluster().list_tokens(wire::ListTokensRequest {}).await?.into_inner().tokens {
            access.cluster().revoke_token(wire::RevokeTokenRequest { id: token.id }).await?;
        }
        Ok(access)
    }

    /// Joins the hosts' agents or, with an address, the controller of one host.
    async fn join(&self, access: &Access, indices: Vec<usize>, address: Option<&str>) -> Result<(), Error> {
        if indices.is_empty() {
            return Ok(());
        }
        let role = if address.is_some() { "controller" } else { "agent" };
        let controllers = access.status().await?.controllers;
        // With a use to spare, the token still exists when it is revoked.
        let uses = u32::try_from(indices.len() + 1).unwrap_or(u32::MAX);
        let request = wire::CreateTokenRequest { role: role.to_owned(), lifetime: TOKEN_LIFETIME, uses };
        let wire::CreateTokenResponse { token, view } = access.cluster().create_token(request).await?.into_inner();
        let join = async |index: usize| {
            let name = &self.hosts[index].name;
            let has_controller =
                self.hosts[index].controller.is_some() || controllers.iter().any(|it| it.name == *name);
            let has_controller = if has_controller { "yes" } else { "" };
            let address = address.unwrap_or_default();
            let inputs =
                [("name", &**name), ("address", address), ("token", &token), ("has_controller", has_controller)];
            self.connections[index].run(scripts::JOIN, &inputs).await.map(drop)
        };
        let joined =
            self.on_hosts(indices, [&format!("joining the {role}"), &format!("joined the {role}")], join).await;
        let revoked = access.cluster().revoke_token(wire::RevokeTokenRequest { id: view.unwrap_or_default().id }).await;
        joined.and(revoked.map(drop).map_err(Error::from))
    }

    /// Does the work on the hosts in parallel, and reports when each begins and ends.
    async fn on_hosts(
        &self,
        indices: impl IntoIterator<Item = usize>,
        [doing, done]: [&str; 2],
        work: impl AsyncFn(usize) -> Result<(), SshError>,
    ) -> Result<(), Error> {
        let reported = async |index: usize| {
            let name = &self.hosts[index].name;
            anstream::eprintln!("{name}: {doing}");
            let result = work(index).await;
            anstream::eprintln!("{name}: {}", if result.is_ok() { done } else { "failed" });
            (name, result)
        };
        all_or_errors(parallel(indices.into_iter().map(reported)).await, STOPPED).map(drop)
    }

    async fn all_joined(&self, access: &Access) -> Result<(), Error> {
        let (controllers, nodes) = (access.status().await?.controllers, access.nodes().await?);
        let late = |Survey { name, .. }: &Survey| {
            let is_ready = nodes.iter().any(|node| node.id.as_str() == name && node.state == NodeState::Ready);
            let is_learner = controllers.iter().any(|it| it.name == *name && it.role() == Role::Learner);
            let daemon = (!is_ready).then_some("agent").or(is_learner.then_some("controller"))?;
            Some(format!("{name}: its {daemon} is not ready; `journalctl -u roster-{daemon}` there shows why"))
        };
        refuse(&self.hosts.iter().filter_map(late).collect::<Vec<_>>(), STOPPED)
    }

    async fn finish(&self, access: &Access) -> Result<(), Error> {
        let Some(context) = &self.context else { return Ok(()) };
        let status = access.status().await?;
        access::update_context(context, &status)?;
        access.save_route(context, &self.inventory)?;
        write_out(&format!("Cluster {} is up. Its context is {context}.\n", status.cluster))
    }
}
