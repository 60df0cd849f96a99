//! `build`: how a service's image is built.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
};

use roster_dockerfile::GitAddress;
use roster_model::{
    collect::CollectBTree,
    id::ServiceName,
    spec::{IpcMode, KernelSettings, NetworkMode, ServiceSpec},
};

use super::{
    Builds,
    build_spec::{self, BuildSpec, Dockerfile, Named},
    context::{Context, Fields},
    kernel,
    keys::BUILD,
    networks::extra_hosts,
    problem::{Span, quoted},
    profiles::{self, LeftOut},
    typos::nearest,
    yaml::{Entry, Node, Value},
};

/// The location of the build context.
enum Place {
    Directory(PathBuf),
    Git(String),
}

impl Place {
    fn recipe(self) -> BuildSpec {
        match self {
            Self::Directory(directory) => BuildSpec { directory: Some(directory), ..BuildSpec::default() },
            Self::Git(address) => BuildSpec { git: Some(address), ..BuildSpec::default() },
        }
    }
}

/// Returns `None` if there is no `build`, or if it is invalid, in which case the error has been reported.
/// `service` is the service's place: the default context is its directory, even if it inherits `build` from elsewhere.
pub(super) fn read(context: &mut Context<'_>, fields: &Fields<'_>, service: Span) -> Option<BuildSpec> {
    let node = fields.get("build")?;
    if let Value::Scalar { text, .. } = &node.value {
        return Some(place(context, node, text)?.recipe());
    }
    let fields = context.fields(node, &BUILD)?;
    let place = match fields.filled("context") {
        Some(node) => {
            let text = context.word(node, "context")?;
            place(context, node, text)?
        }
        None => Place::Directory(context.host_path(service, ".")?),
    };
    let dockerfile = match (fields.filled("dockerfile"), fields.get("dockerfile_inline")) {
        (Some(node), Some(_)) => {
            let message = "`dockerfile` and `dockerfile_inline` cannot both be set";
            context.error(node.span, message).help("remove one of them");
            return None;
        }
        (Some(node), None) => {
            let file = context.word(node, "dockerfile")?;
            Dockerfile::File(Some(match &place {
                Place::Directory(directory) => directory.join(file),
                Place::Git(_) => file.into(),
            }))
        }
        (None, Some(node)) => Dockerfile::Text(context.text(node, "dockerfile_inline")?.to_owned()),
        (None, None) => Dockerfile::File(None),
    };
    let text = |context: &mut Context<'_>, key| {
        fields.filled(key).and_then(|node| context.text(node, key)).unwrap_or_default().to_owned()
    };
    let (target, platforms) = (text(context, "target"), fields.get("platforms"));
    let platforms = platforms.and_then(|node| context.texts(node, "platforms")).unwrap_or_default();
    if let (Some(node), [_, _, ..]) = (fields.get("platforms"), &platforms[..]) {
        context.not_supported(node.span, "building for several platforms", "list only the nodes' platform");
    }
    let switch = |context: &mut Context<'_>, key| {
        fields.filled(key).and_then(|node| context.boolean(node, key)).unwrap_or(false)
    };
    let kernel = KernelSettings {
        ulimits: fields.get("ulimits").map(|node| kernel::ulimits(context, node)).unwrap_or_default(),
        shm_size: kernel::shm_size(context, &fields, &IpcMode::Private),
        ..KernelSettings::default()
    };
    Some(BuildSpec {
        dockerfile,
        names: fields.get("tags").and_then(|node| context.texts(node, "tags")).unwrap_or_default(),
        target,
        args: fields.get("args").map(|node| arguments(context, node)).unwrap_or_default(),
        labels: labels(context, &fields),
        no_cache: switch(context, "no_cache"),
        no_cache_filter: no_cache_filter(context, &fields).unwrap_or_default(),
        pull: switch(context, "pull"),
        platform: platforms.into_iter().next().unwrap_or_default(),
        ssh: ssh(context, &fields),
        contexts: contexts(context, &fields),
        network: network(context, &fields),
        hosts: fields.get("extra_hosts").map(|node| extra_hosts(context, node)).unwrap_or_default(),
        kernel,
        ..place.recipe()
    })
}

fn place(context: &mut Context<'_>, node: &Node, text: &str) -> Option<Place> {
    match build_spec::repository(text, Path::new(text)) {
        Ok(Some(address)) => Some(Place::Git(address)),
        Ok(None) => context.host_path(node.span, text).map(Place::Directory),
        Err(reason) if GitAddress::parse(text).is_some() => {
            context.error(node.span, reason);
            None
        }
        Err(_) => {
            let message = format!("building from {}", quoted(text));
            context.not_supported(node.span, &message, "use a directory, or a git repository URL that ends in .git");
            None
        }
    }
}

fn no_cache_filter(context: &mut Context<'_>, fields: &Fields<'_>) -> Option<Vec<String>> {
    const KEY: &str = "no_cache_filter";
    let node = fields.filled(KEY)?;
    match &node.value {
        Value::Sequence(_) => context.texts(node, KEY),
        _ => Some(vec![context.text_or_list(node, KEY)?.to_owned()]),
    }
}

fn network(context: &mut Context<'_>, fields: &Fields<'_>) -> Option<NetworkMode> {
    let node = fields.filled("network")?;
    match context.word(node, "network")? {
        "default" => None,
        "none" => Some(NetworkMode::None),
        "host" => Some(NetworkMode::Host),
        other => {
            let message = format!("building on the network {}", quoted(other));
            context.not_supported(node.span, &message, "write `host` or `none`, or remove `network`");
            None
        }
    }
}

fn contexts(context: &mut Context<'_>, fields: &Fields<'_>) -> BTreeMap<String, Named> {
    let Some(node) = fields.get("additional_contexts") else { return BTreeMap::new() };
    let mut contexts = BTreeMap::new();
    for (name, place, span) in context.pairs(node, "additional_contexts") {
        let Some(place) = place.filter(|place| !place.is_empty() && !name.is_empty()) else {
            let message = format!("`additional_contexts`: {} needs both a name and a location", quoted(&name));
            context.error(span, message).help("write `NAME: DIRECTORY`");
            continue;
        };
        contexts.extend(named(context, span, place).map(|place| (name, place)));
    }
    contexts
}

fn named(context: &mut Context<'_>, span: Span, text: &str) -> Option<Named> {
    if let Some(service) = text.strip_prefix("service:") {
        let name = ServiceName::new(service).map_err(|invalid| {
            context.error(span, format!("{} is not a valid service name", quoted(service))).help(invalid.rule);
        });
        return name.ok().map(Named::Service);
    }
    match Named::read(text) {
        Ok(Named::Directory(_)) => context.host_path(span, text).map(Named::Directory),
        Ok(other) => Some(other),
        Err(reason) if GitAddress::parse(text).is_some() => {
            context.error(span, reason);
            None
        }
        Err(_) => {
            let instead = "use a directory, an image as docker-image://NAME, a service as service:NAME, or a git repository \
                           URL that ends in .git";
            context.not_supported(span, &format!("building from {}", quoted(text)), instead);
            None
        }
    }
}

/// Resolves `service:` build contexts and rejects cycles, because such a service must be built first.
pub(super) fn check(
    context: &mut Context<'_>,
    root: &Node,
    services: &BTreeMap<ServiceName, ServiceSpec>,
    left_out: &LeftOut,
    builds: &mut Builds,
) {
    let built: BTreeSet<ServiceName> = builds.keys().cloned().collect_set();
    for (service, recipe) in &mut *builds {
        for named in recipe.contexts.values_mut() {
            let Named::Service(from) = named else { continue };
            match services.get(from) {
                _ if built.contains(from) => {}
                Some(spec) => *named = Named::Image(spec.task.image.clone()),
                None if profiles::unfit(left_out, from).is_some() => {
                    context.fit::<()>(place_of(root, service), profiles::unfit(left_out, from).map_or(Ok(()), Err));
                }
                None => {
                    let help = match nearest(from.as_str(), services.keys().map(ServiceName::as_str)) {
                        Some(near) => format!("did you mean `service:{near}`?"),
                        None => "name a service of this file".to_owned(),
                    };
                    let message = format!("there is no service {} to build from", quoted(from.as_str()));
                    context.error(place_of(root, service), message).help(help);
                }
            }
        }
    }
    if let Err(circle) = build_spec::in_order(builds) {
        let names = circle.iter().map(|name| quoted(name.as_str())).collect::<Vec<_>>().join(", ");
        let message = format!("these services are built from each other: {names}");
        let span = circle.first().map_or(root.span, |first| place_of(root, first));
        context.error(span, message).help("break the cycle by removing one entry of `additional_contexts`");
    }
}

/// Looks up a key in a service's `build` section.
pub(super) fn key<'n>(root: &'n Node, service: &ServiceName, key: &str) -> Option<&'n Entry> {
    root.entry("services")?.value.entry(service.as_str())?.value.entry("build")?.value.entry(key)
}

fn place_of(root: &Node, service: &ServiceName) -> Span {
    key(root, service, "additional_contexts").map_or(root.span, |entry| entry.key_span)
}

/// The `ssh` entries, in the format of `rctl build --ssh`.
fn ssh(context: &mut Context<'_>, fields: &Fields<'_>) -> Vec<String> {
    let Some(node) = fields.get("ssh") else { return Vec::new() };
    let mut agents = Vec::new();
    for (id, place, span) in context.pairs(node, "ssh") {
        let place = place.map(str::to_owned).filter(|place| !place.is_empty());
        agents.push(match place {
            None => id,
            Some(place) => match context.host_path(span, &place) {
                Some(path) => format!("{id}={}", path.display()),
                None => continue,
            },
        });
    }
    agents
}

/// Reads the build arguments. One without a value takes it from the environment, and is omitted if it is not set there.
pub(super) fn arguments(context: &mut Context<'_>, node: &Node) -> BTreeMap<String, String> {
    let mut arguments = BTreeMap::new();
    for (name, value, span) in context.pairs(node, "args") {
        let value = value.map(str::to_owned).or_else(|| context.variables(span).get(&name).map(str::to_owned));
        arguments.extend(value.map(|value| (name, value)));
    }
    arguments
}

fn labels(context: &mut Context<'_>, fields: &Fields<'_>) -> BTreeMap<String, String> {
    let Some(node) = fields.get("labels") else { return BTreeMap::new() };
    let pairs = context.pairs(node, "labels").into_iter();
    pairs.map(|(name, value, _)| (name, value.unwrap_or_default().to_owned())).collect_map()
}
