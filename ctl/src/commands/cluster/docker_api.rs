//! `docker-api`: serves the Docker Engine API on a unix socket.

use std::{
    env, fs, io,
    os::{
        fd::AsFd,
        unix::{
            fs::FileTypeExt,
            net::{UnixListener, UnixStream},
        },
    },
    path::{self, Path, PathBuf},
};

use futures::{FutureExt, future::BoxFuture};
use nix::sys::stat::{Mode, umask};
use roster_client::{ConnectOptions, Transport};
use roster_compose::quoted_word;
use roster_ctl_common::{
    error::{Error, Outcome},
    node_list,
    output::write_out,
};
use roster_docker_api::{Build, Options, default_node, unavailability};
use roster_model::{id::NodeId, node::Node};
use roster_proto::wire::builds_client::BuildsClient;
use tokio::signal::unix::{SignalKind, signal};

use crate::{
    cli::DockerApi,
    images::{
        build::{self, Screen},
        registry::GivenLogins,
    },
};

const SOCKET: &str = "roster-docker.sock";

pub(crate) async fn run(args: DockerApi, mut connect_options: ConnectOptions) -> Result<Outcome, Error> {
    if args.task.is_some() {
        connect_options.task.clone_from(&args.task);
        let listener =
            io::stdin().as_fd().try_clone_to_owned().map_err(|error| Error::io("cannot use the socket", error))?;
        let options = Options { node: None, task: args.task, builder };
        return serve(listener.into(), connect_options.target()?.connect_lazily(), options).await;
    }
    let transport = roster_client::connected(&connect_options).await?;
    let node = node(&transport, args.node.as_deref()).await?;
    let temporary = tempfile::tempdir().map_err(|error| Error::io("cannot create a temporary directory", error))?;
    let directory = env::var_os("XDG_RUNTIME_DIR").map(PathBuf::from).filter(|directory| directory.is_dir());
    let path = args.socket.unwrap_or_else(|| directory.as_deref().unwrap_or(temporary.path()).join(SOCKET));
    let path = path::absolute(&path).map_err(|error| Error::io(format!("cannot resolve {}", path.display()), error))?;

    let listen = |kind| signal(kind).map_err(|error| Error::io("cannot listen for signals", error));
    let (mut interrupt, mut terminate) = (listen(SignalKind::interrupt())?, listen(SignalKind::terminate())?);
    let listener = bind(&path)?;
    write_out(&format!(
        "export DOCKER_HOST={} DOCKER_BUILDKIT=0\n",
        quoted_word(&format!("unix://{}", path.display()))
    ))?;
    let outcome = tokio::select! {
        failed = serve(listener, transport, Options { node, task: None, builder }) => failed,
        _ = interrupt.recv() => Ok(Outcome::Done),
        _ = terminate.recv() => Ok(Outcome::Done),
    };
    let removed = fs::remove_file(&path).map_err(|error| Error::io(format!("cannot remove {}", path.display()), error));
    outcome.and_then(|outcome| removed.map(|()| outcome))
}

async fn node(transport: &Transport, name: Option<&str>) -> Result<Option<NodeId>, Error> {
    let nodes = node_list::listed(&mut roster_client::control_over(transport.clone())).await?.nodes;
    let Some(name) = name else {
        return Ok(default_node(&nodes).inspect(|chosen| print_choice(chosen, &nodes)));
    };
    nodes
        .into_iter()
        .map(|node| node.id)
        .find(|id| id.as_str() == name)
        .map(Some)
        .ok_or_else(|| node_list::no_such(name))
}

/// Also names the unavailable nodes up to the chosen one's age, because an earlier session may have used one of them.
fn print_choice(chosen: &NodeId, nodes: &[Node]) {
    anstream::eprintln!("Containers are created on {chosen}; --node chooses another.");
    let joined = nodes.iter().find(|node| node.id == *chosen).map(|node| node.joined);
    for node in nodes.iter().filter(|node| Some(node.joined) <= joined) {
        if let Some(state) = unavailability(node) {
            anstream::eprintln!("Node {} is {state}, so new containers cannot use it or the data on it.", node.id);
        }
    }
}

/// Replaces only a socket on which nothing listens.
fn bind(path: &Path) -> Result<UnixListener, Error> {
    let cannot =
        |error| Error::io(format!("cannot listen on {} (--socket chooses another path)", path.display()), error);
    let is_socket = fs::symlink_metadata(path).is_ok_and(|found| found.file_type().is_socket());
    if is_socket && UnixStream::connect(path).is_err_and(|error| error.kind() == io::ErrorKind::ConnectionRefused) {
        fs::remove_file(path).map_err(cannot)?;
    }
    // Changing the mode afterwards would leave a moment in which others can connect.
    let before = umask(Mode::from_bits_truncate(0o177));
    let listener = UnixListener::bind(path);
    umask(before);
    listener.map_err(cannot)
}

async fn serve(listener: UnixListener, transport: Transport, options: Options) -> Result<Outcome, Error> {
    let served = async {
        listener.set_nonblocking(true)?;
        roster_docker_api::serve(listener.try_into()?, transport, options).await
    };
    let Err(error) = served.await;
    Err(Error::io("cannot accept connections", error))
}

fn builder(transport: Transport, order: Build) -> BoxFuture<'static, Result<String, String>> {
    let built = async move {
        let Build { recipe, node, logins, output } = order;
        let project = recipe.names.first().cloned().unwrap_or_default();
        let control = roster_client::control_over(transport.clone());
        // Docker's clients cannot be asked, so they are warned like scripts.
        let warnings =
            roster_client::owners::warnings(&control, roster_client::owners::by_images(recipe.names.clone()), None)
                .await;
        for warning in warnings.map_err(|status| status.message().to_owned())?.values() {
            // The client may have disconnected, which the build notices too.
            _ = output.send(format!("warning: {warning}\n"));
        }
        let (mut client, mut screen) = (BuildsClient::new(transport), Screen::forwarding(output));
        let built = build::build(
            &mut client,
            &recipe,
            node.as_str(),
            build::Project::Image(&project),
            &GivenLogins(logins),
            &mut screen,
        )
        .await;
        built.map(|built| built.image).map_err(|error| anstream::adapter::strip_str(&error.to_string()).to_string())
    };
    built.boxed()
}
