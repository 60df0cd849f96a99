//! Dispatches to the commands, which are grouped as in `rctl --help`. Each calls the controller, waits if required, and
//! prints the result.

mod cluster;
mod containers;
mod experiments;
mod program;
mod resources;
mod stacks;
mod users;

use roster_ctl_common::{
    error::{Error, Outcome},
    output::write_out,
    project,
};
use roster_model::spec::FileKind;

use self::{
    cluster::{docker_api, events, incidents, node, system, token, ui},
    containers::{
        attach, container, copy, create, debug, exec, inspect, logs, port_forward, ps, run, signals, start_stop, why,
    },
    experiments::{experiment, fault},
    program::{manual, version},
    resources::{build, commit, image, network, pull, registry, secret, volume},
    stacks::{
        apply, backup, config, down, fetch, history, placement, remove, restore, rollback, rollout, scale, services,
    },
    users::{context, login, user},
};
use crate::{
    cli::{Cli, Command, Config},
    complete,
    project::targets,
};

pub async fn run(mut cli: Cli) -> Result<Outcome, Error> {
    let options = cli.connection.options();
    project::select(cli.project.into_options())?;
    if !targets::resolve_targets(&mut cli.command, &options).await? {
        return Ok(Outcome::Done);
    }
    let connect = || async { Ok::<_, Error>(roster_client::control(&options).await?) };
    match cli.command {
        Command::Apply(args) => apply::apply(args, &options).await,
        Command::Up(args) => apply::apply(args.into_apply(), &options).await,
        Command::Pull(args) => pull::run(args, &options).await,
        Command::Down(args) => down::run(args, &options).await,
        Command::Plan(args) => apply::plan(args, &options).await,
        Command::Config(Config { kept: Some(args), .. }) => secret::run(FileKind::Config, args, &options).await,
        Command::Config(args) => config::run(&args),
        Command::Secret(args) => secret::run(FileKind::Secret, args, &options).await,
        Command::Fetch(args) => fetch::run(args, &options).await,
        Command::History(args) => history::list(args, &mut connect().await?).await,
        Command::Rollback(args) => rollback::run(args, &mut connect().await?, &options).await,
        Command::Backup(args) => backup::run(args, &options).await,
        Command::Restore(args) => restore::run(args, &options).await,
        Command::Rollout(args) => rollout::run(args, &mut connect().await?, &options).await,
        Command::Why(args) => why::run(args, connect, &options).await,
        Command::Ps(args) => ps::tasks(args, &mut connect().await?).await,
        Command::Services(args) => services::services(args, &mut connect().await?).await,
        Command::Node(args) => node::run(args, &options).await,
        Command::Network(args) => network::run(args, &options).await,
        Command::Inspect(args) if args.compose => inspect::compose_file(&args.target, &options).await,
        Command::Inspect(args) => inspect::run(args, &mut connect().await?).await,
        Command::Logs(args) if args.failed_requests => logs::failed_requests::run(args, &options).await,
        Command::Logs(mut args) => {
            if args.failed {
                for target in &mut args.targets {
                    *target = containers::kept::task(std::mem::take(target), &options).await?;
                }
            }
            logs::run(args, &mut connect().await?).await
        }
        Command::Debug(args) if args.info => containers::kept::tell(args, &options).await,
        Command::Debug(args) => debug::run(args, roster_client::live(&options).await?).await,
        Command::Attach(args) => attach::run(args, roster_client::live(&options).await?).await,
        Command::Cp(args) => copy::run(args, roster_client::live(&options).await?).await,
        Command::Run(args) => run::run(*args, &options).await,
        Command::Create(args) => create::create_only(*args, &options).await,
        Command::Start(args) => start_stop::start(args, &options).await,
        Command::Stop(args) => start_stop::stop(args, &options).await,
        Command::Wait(args) => container::wait(args, &mut connect().await?).await,
        Command::Rename(args) => container::rename(args, &options).await,
        Command::Container(args) => container::run(args, &options).await,
        Command::System(args) => system::run(args, &options).await,
        Command::DockerApi(args) => docker_api::run(args, options).await,
        Command::Ui(args) => ui::run(args, &options).await,
        Command::PortForward(args) => port_forward::run(args, &options).await,
        Command::Exec(args) => exec::run(args, &options).await,
        Command::Scale(args) => scale::run(args, &mut connect().await?).await,
        Command::Rebalance(args) => placement::rebalance(args, &options).await,
        Command::Simulate(args) => placement::simulate(args, &options).await,
        Command::Diff(args) if args.is_of_revisions() => history::diff(args, &mut connect().await?).await,
        Command::Diff(args) => containers::files::diff(args, &options).await,
        Command::Export(args) => containers::files::export(args, &options).await,
        Command::Push(args) => registry::push(args, &options).await,
        Command::Search(args) => registry::search(args, &options).await,
        Command::Login(args) => login::login(args, &options).await,
        Command::Logout(args) => login::logout(&args),
        Command::Build(args) => build::run(*args, &options).await,
        Command::Commit(args) => commit::run(args, &options).await,
        Command::Top(args) => containers::top::run(args, &options).await,
        Command::Stats(args) => containers::stats::run(args, &options).await,
        Command::Kill(args) => signals::kill(args, &options).await,
        Command::Pause(args) => signals::set_paused(args.targets, true, &options).await,
        Command::Unpause(args) => signals::set_paused(args.targets, false, &options).await,
        Command::Restart(args) => start_stop::restart(args, &options).await,
        Command::Rm(args) => remove::run(args, &options).await,
        Command::Fault(args) => fault::run(args, &options).await,
        Command::Events(args) => events::run(args, &mut connect().await?).await,
        Command::Incidents(args) => incidents::run(args, &mut connect().await?).await,
        Command::Experiment(args) => experiment::run(args, &options).await,
        Command::Image(args) => image::run(args, &mut connect().await?, &options).await,
        Command::Volume(args) => volume::run(args, &options).await,
        Command::Cluster(args) => cluster::run(args, &options).await,
        Command::Token(args) => token::run(args, &options).await,
        Command::User(args) => user::run(args, &options).await,
        Command::Context(args) => context::run(args, options).await,
        Command::Version(args) => version::run(args, &options).await,
        Command::Completion { shell } => write_out(&complete::script(shell)?).map(|()| Outcome::Done),
        Command::Man { folder } => manual::write(&folder),
    }
}
