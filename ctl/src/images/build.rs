//! Runs image builds: sends the Dockerfile, and the build context if the build node lacks it, and reports progress.

mod classic;
mod context;
mod git;
pub mod input;
mod named;
mod progress;
mod proxies;
mod scope;
mod screen;
mod ssh;
mod supply;

use std::{
    collections::BTreeSet,
    io,
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use bytes::Bytes;
use roster_client::Transport;
pub use roster_compose::build_spec::Named;
use roster_compose::build_spec::{BuildSpec, Dockerfile};
use roster_ctl_common::{error::Error, text};
use roster_dockerfile::Instruction;
use roster_model::{
    collect::CollectBTree,
    report::ImageInfo,
    spec::{KernelSettings, Names, NetworkMode},
};
use roster_proto::wire::{
    self, build_event::Event, build_request, build_response::Part as Reply, builds_client::BuildsClient,
};
use roster_util::task::blocking;
use tokio::sync::mpsc;

pub use self::screen::Screen;
use self::{
    classic::Classic,
    context::{Context, Listing},
    git::Checkout,
    progress::Progress,
    scope::Scope,
    ssh::Agents,
    supply::{Supply, request},
};
pub use crate::images::registry::GivenLogins;

/// The build argument that keeps the `.git` directory, as in Docker.
const KEEP_GIT_DIR: &str = "BUILDKIT_CONTEXT_KEEP_GIT_DIR";
/// Capacity of the queue of outgoing messages.
const QUEUE: usize = 4;
/// Maximum number of attempts when build nodes fail.
const MAX_ATTEMPTS: u32 = 3;
/// How often the progress lines on a terminal are redrawn.
const REDRAW_INTERVAL: Duration = Duration::from_millis(200);

/// The result of a build.
#[derive(Debug)]
pub struct Built {
    /// The image's id.
    pub image: String,
    /// The image on each node that has it.
    pub on: Vec<ImageInfo>,
    /// Why other nodes did not get the image.
    pub problems: Vec<String>,
}

/// Reports the errors that can be found without a node.
pub fn check(recipe: &BuildSpec) -> Result<(), Error> {
    if recipe.git.is_some() {
        return Ok(());
    }
    let (text, name, _) = read(recipe)?;
    checked(&text, &name).map(drop)
}

fn checked(text: &str, name: &str) -> Result<roster_dockerfile::Dockerfile, Error> {
    roster_dockerfile::parse(text).map_err(|problem| {
        let failure = wire::BuildFailure {
            line: problem.line,
            last_line: problem.line,
            message: problem.kind.to_string(),
            id: 0,
        };
        Error::Refused(Progress::default().failure(&failure, text, name))
    })
}

/// Build arguments that no ARG declares, which usually means a typo.
fn unused<'r>(recipe: &'r BuildSpec, file: &roster_dockerfile::Dockerfile) -> Vec<&'r str> {
    let of_stages = file
        .stages
        .iter()
        .flat_map(|stage| &stage.instructions)
        .flat_map(|located| if let Instruction::Arg(args) = &located.instruction { &args[..] } else { &[] });
    let known: BTreeSet<&str> = file.globals.iter().chain(of_stages).map(|arg| arg.name.as_str()).collect_set();
    // An ARG name that contains a variable could expand to any of them.
    if known.iter().any(|name| name.contains('$')) {
        return Vec::new();
    }
    let is_usual = |name: &str| {
        let name = name.to_ascii_uppercase();
        name.ends_with("_PROXY") || name.starts_with("BUILDKIT_") || name == "SOURCE_DATE_EPOCH"
    };
    recipe.args.keys().map(String::as_str).filter(|name| !known.contains(name) && !is_usual(name)).collect()
}

/// The builds of a project run on the same node, which has their cache.
#[derive(Clone, Copy, Debug)]
pub enum Project<'a> {
    /// The image is for a service of this stack.
    Stack(&'a str),
    /// The image's name, or the location of its sources.
    Image(&'a str),
}

/// `node`: the build node's name; if empty, the node that built this project before.
pub async fn build(
    client: &mut BuildsClient<Transport>,
    recipe: &BuildSpec,
    node: &str,
    project: Project<'_>,
    logins: &GivenLogins,
    screen: &mut Screen,
) -> Result<Built, Error> {
    let mut attempts = 1;
    loop {
        let mut lost = None;
        let built = attempt(client, recipe, node, project, logins, screen, &mut lost).await;
        match lost {
            Some(node) if attempts < MAX_ATTEMPTS => {
                screen.say(&format!("warning: node {node} was lost; restarting the build\n"))
            }
            _ => return built,
        }
        attempts += 1;
    }
}

/// Sets `lost` to the build node if that node was lost and another one can take over.
async fn attempt(
    client: &mut BuildsClient<Transport>,
    recipe: &BuildSpec,
    node: &str,
    project: Project<'_>,
    logins: &GivenLogins,
    screen: &mut Screen,
    lost: &mut Option<String>,
) -> Result<Built, Error> {
    let fetched = match recipe.git.clone() {
        Some(address) => Some(fetched(address, recipe).await?),
        None => None,
    };
    let recipe = fetched.as_ref().map_or(recipe, |(recipe, _)| recipe);
    let (text, name, file) = read(recipe)?;
    let parsed = checked(&text, &name)?;
    let unused = unused(recipe, &parsed);
    if !unused.is_empty() {
        screen.say(&format!("warning: {name} has no ARG {}\n", unused.join(", ")));
    }
    let scope = Scope::of(&parsed, recipe);
    let agents = Agents::open(&recipe.ssh)?;
    let context = recipe.directory.as_ref().map(|directory| Context::open(directory, file.as_deref())).transpose()?;
    let listing = match context {
        Some(context) => Some(blocking(move || context.list()).await?),
        None => None,
    };
    let digest = listing.as_ref().map(Listing::digest).unwrap_or_default();
    let mut named = named::open(&recipe.contexts).await?;
    named.folders.extend(listing.map(|listing| (String::new(), listing)));
    let mut args = recipe.args.clone();
    // A client of the Docker API has already added the proxies of its own configuration.
    if !screen.is_forwarding()
        && let Err(error) = proxies::add_defaults(&mut args)
    {
        screen.say(&format!("warning: {error}\n"));
    }
    let order = wire::BuildOrder {
        dockerfile: text.clone(),
        names: recipe.names.clone(),
        target: recipe.target.clone(),
        args,
        labels: recipe.labels.clone(),
        no_cache: recipe.no_cache || !recipe.no_cache_filter.is_empty(),
        no_cache_filter: if recipe.no_cache { Vec::new() } else { recipe.no_cache_filter.clone() },
        pull: recipe.pull,
        platform: recipe.platform.clone(),
        secrets: recipe.secrets.iter().map(|(id, secret)| (id.clone(), Bytes::from(secret.clone()))).collect_map(),
        context: digest,
        ssh: agents.ids(),
        contexts: named.announced,
        surroundings: surroundings(recipe),
    };
    let (requests, mut queue) = mpsc::channel(QUEUE);
    let (Project::Stack(name) | Project::Image(name)) = project;
    let begin = wire::BuildBegin {
        node: node.to_owned(),
        project: name.to_owned(),
        order: Some(order),
        on_demand: true,
        is_for_service: matches!(project, Project::Stack(_)),
    };
    // Cannot block or fail: the queue is empty and still open.
    _ = requests.send(request(build_request::Part::Begin(begin))).await;
    let queue = futures::stream::poll_fn(move |context| queue.poll_recv(context));
    let mut replies = client.build(queue).await?.into_inner();
    let mut progress = Progress::default();
    let mut classic = screen.is_forwarding().then(|| Classic::new(&parsed, &recipe.target));
    let mut supply = Supply::new(named.folders, agents, scope, requests);
    let mut image = String::new();
    let mut clock = tokio::time::interval(REDRAW_INTERVAL);
    loop {
        let reply = tokio::select! {
            reply = replies.message() => reply,
            error = supply.broken() => return Err(error),
            _ = clock.tick(), if screen.is_live() => {
                let mut now = progress.running(Instant::now());
                now.extend(supply.sending().map(|bytes| format!("sending files: {}", text::bytes(bytes))));
                now.extend((!image.is_empty()).then(|| "distributing the image".to_owned()));
                screen.show(&now);
                continue;
            }
        };
        let reply = match reply {
            Ok(Some(reply)) => reply.part,
            Ok(None) => return Err(Error::Refused("the connection was closed before the build finished".to_owned())),
            Err(status) => return Err(supply.known().unwrap_or_else(|| status.into())),
        };
        match reply {
            Some(Reply::Node(_)) | None => {}
            Some(Reply::NodeLost(node)) => *lost = Some(node),
            Some(Reply::Event(wire::BuildEvent { event: Some(event) })) => {
                let lines = progress.tell(&event, Instant::now());
                let is_cached = matches!(&event, Event::Ended(end) if end.cached);
                screen.say_step(&classic.as_mut().map_or(lines, |classic| classic.format(&event)), is_cached);
                match event {
                    Event::WantsContext(wants) => supply.send(wants),
                    Event::Question(question) => supply.answer(question, logins, screen),
                    Event::Failed(failure) => {
                        let reason = supply.known();
                        return Err(reason.unwrap_or_else(|| Error::Refused(progress.failure(&failure, &text, name))));
                    }
                    Event::Result(result) => image = result.image,
                    Event::Begun(_) | Event::Output(_) | Event::Ended(_) => {}
                }
            }
            Some(Reply::Event(_)) => {}
            Some(Reply::Images(images)) => {
                let on = images.images.into_iter().map(ImageInfo::try_from).collect::<Result<_, _>>()?;
                return Ok(Built { image, on, problems: images.problems });
            }
        }
    }
}

/// The network and kernel options of build steps; `None` if all are defaults.
fn surroundings(recipe: &BuildSpec) -> Option<wire::BuildSurroundings> {
    let BuildSpec { network, hosts, kernel, .. } = recipe;
    let is_usual = network.is_none() && hosts.is_empty() && *kernel == KernelSettings::default();
    let network = match network {
        None | Some(NetworkMode::Bridge | NetworkMode::Service(_)) => wire::NetworkMode::Bridge,
        Some(NetworkMode::Host) => wire::NetworkMode::Host,
        Some(NetworkMode::None) => wire::NetworkMode::None,
    };
    let names = Names { extra_hosts: hosts.clone(), ..Names::default() };
    let (names, kernel) = (Some(names.into()), Some(kernel.clone().into()));
    (!is_usual).then_some(wire::BuildSurroundings { network: network.into(), names, kernel })
}

/// Clones the repository and returns a recipe with it as the context, valid while the checkout lives.
async fn fetched(address: String, recipe: &BuildSpec) -> Result<(BuildSpec, Checkout), Error> {
    let keep_git_dir = recipe.args.get(KEEP_GIT_DIR).is_some_and(|keep| matches!(keep.as_str(), "1" | "true"));
    let files = blocking(move || {
        let address = git::address(&address)?;
        git::fetch(&address, &git::commit(&address)?, keep_git_dir)
    });
    let files = files.await?;
    let dockerfile = match &recipe.dockerfile {
        Dockerfile::File(Some(file)) => Dockerfile::File(Some(files.directory.join(file))),
        other => other.clone(),
    };
    Ok((BuildSpec { directory: Some(files.directory.clone()), git: None, dockerfile, ..recipe.clone() }, files))
}

/// Returns the Dockerfile's text, its display name, and its path if it is a file.
fn read(recipe: &BuildSpec) -> Result<(String, String, Option<PathBuf>), Error> {
    let file = match (&recipe.dockerfile, &recipe.directory) {
        (_, Some(directory)) if !directory.is_dir() => {
            return Err(Error::Refused(format!("the build context directory {} does not exist", directory.display())));
        }
        (Dockerfile::Text(text), _) => return Ok((text.clone(), "Dockerfile".to_owned(), None)),
        (Dockerfile::File(file), _) => recipe.dockerfile_path(file.as_deref()),
    };
    let file = file.ok_or_else(|| Error::Usage("specify the build context directory".to_owned()))?;
    match input::read_file(&file, roster_dockerfile::MAX_BYTES) {
        Ok(bytes) => Ok((text_of(&file, bytes)?, file.display().to_string(), Some(file))),
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            let advice = "create it, or name another with `dockerfile:` in `build`, or with `rctl build --file`";
            Err(Error::Refused(format!("there is no {}: {advice}", file.display())))
        }
        Err(error) => Err(Error::io(format!("cannot read {}", file.display()), error)),
    }
}

pub fn text_of(file: &Path, bytes: Vec<u8>) -> Result<String, Error> {
    roster_dockerfile::decode(&bytes).map_err(|problem| Error::Refused(format!("{}: {problem}", file.display())))
}
