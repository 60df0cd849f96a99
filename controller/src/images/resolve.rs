//! Resolves the image tags of a stack to digests once per apply, so that all replicas run the same image until the next
//! apply.
//!
//! One node queries the registry, because the nodes know how to reach it. Guarantees: images that users loaded or built
//! are left to [`local_pins`], at the cost of one query to the nodes; a registry timeout changes nothing, so the
//! service keeps its current image; a database keeps its image unless the request asks for a pull.

mod databases;
pub(crate) mod local_pins;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use futures::future::join_all;
use rand::seq::IndexedRandom;
use roster_controller_core::state::ClusterState;
use roster_model::{
    architecture::{Architectures, EMULATES_LABEL, normalize},
    id::{NodeId, ServiceId, ServiceName, StackName},
    image::ImageName,
    node::NodeState,
    spec::{Attribute, Constraint, ServiceSpec, StackSpec, TaskSpec},
};
use roster_proto::wire::{self, failure::Kind, request::Request};
use tonic::Status;

use super::share;
use crate::{
    nodes::broker::{Broker, NodeRequestError, Part},
    rpc::status::invalid_id,
};

/// Timeout for the nodes to list their images, which they do from memory.
pub(super) const NODE_QUERY_TIMEOUT: Duration = Duration::from_secs(1);
/// Timeout for a registry lookup. The apply waits for it.
pub(super) const REGISTRY_TIMEOUT: Duration = Duration::from_secs(4);
/// The same if there is no good fallback. For example, nodes cannot pull a private image later: they keep no logins.
const SLOW_REGISTRY_TIMEOUT: Duration = Duration::from_secs(30);

/// What [`local_pins::pin`] has learned from the nodes, by the services' images, so that a request queries them only once.
#[derive(Clone, Debug, Default)]
pub(crate) struct KnownImages(pub(super) BTreeMap<String, Seen>);

impl KnownImages {
    /// Queries the nodes about the stack's other images.
    pub(crate) async fn complete(&mut self, state: &ClusterState, broker: &Arc<Broker>, stack: &StackSpec) {
        let mut unknown: BTreeSet<&String> = stack.services.values().map(|service| &service.task.image).collect();
        unknown.retain(|image| !self.0.contains_key(*image));
        self.0.extend(look(broker, able(state), &unknown).await);
    }
}

/// The nodes' combined information about a tagged image.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Seen {
    pub(super) is_here: bool,
    pub(super) given: bool,
    /// The IDs of the images that the reference means on the nodes.
    pub(super) ids: BTreeSet<String>,
    /// The digests that the tag resolved to when nodes pulled it.
    digests: BTreeSet<String>,
    /// The digests with which nodes have pushed it. From then on, the registry decides what the tag means.
    pub(super) pushed: BTreeSet<String>,
    /// The nodes that have it, with the architectures that each reports.
    pub(super) holders: BTreeMap<NodeId, Architectures>,
    /// The nodes that said whether they have it.
    pub(super) responded: Arc<BTreeSet<NodeId>>,
}

impl Seen {
    fn is_only_given(&self) -> bool {
        self.given && self.pushed.is_empty()
    }

    /// Whether the image comes from the nodes, and not from a registry. A copy from another node has no origin.
    pub(super) fn is_local(&self, image: &str) -> bool {
        self.given || is_id(image) || self.is_here && self.digests.is_empty() && !has_digest(image)
    }
}

/// The result of a registry lookup.
#[derive(Clone, Debug, PartialEq, Eq)]
enum RegistryLookup {
    /// The registry was not queried.
    Nothing,
    Digest(String),
    /// A digest that only the login gets: the image is private, or anonymous pulls are over their limit.
    Private(String),
    /// The registry refused, for this reason. It may respond to an authenticated request.
    Refused(String),
    Failed(String),
    /// The lookup with the login has failed, and nodes cannot pull without one.
    PrivateFailed(String),
}

pub(crate) async fn resolve(
    state: &ClusterState,
    broker: &Arc<Broker>,
    request: wire::ResolveImagesRequest,
) -> Result<wire::ResolveImagesResponse, Status> {
    let wire::ResolveImagesRequest { stack, images, mut settled, logins, always, refreshed, never, variant } = request;
    let stack = StackName::new(stack).map_err(invalid_id)?;
    let all: BTreeSet<&String> = images.values().filter(|image| !is_id(image)).collect();
    let seen = look(broker, able(state), &all).await;
    let mut services = BTreeMap::new();
    for (service, image) in images.iter().filter(|(_, image)| !is_id(image)) {
        let id = ServiceId::new(stack.clone(), ServiceName::new(service.as_str()).map_err(invalid_id)?);
        let follows_tag = always.contains(service) || refreshed.contains(service);
        let database = if follows_tag { None } else { databases::with_version_for(state, &id, &images) };
        let current = database
            .or_else(|| state.services.get(&id))
            .filter(|service| emulated_variant(&service.spec) == variant)
            .map(|service| current_image(&service.spec, &seen[image]).to_owned());
        if database.is_some() {
            settled.push(service.clone());
        }
        services.insert(service.clone(), (image.clone(), current));
    }
    let (services_of, seen_of, settled_of, logins_of) = (&services, &seen, &settled, &logins);
    let (variant, always_of, never_of) = (variant.as_str(), &always, &never);
    let asked = all.into_iter().map(|image| async move {
        let of_it = services_of.iter().filter(|(service, (other, _))| other == image && !never_of.contains(service));
        // A tag on the nodes is never that of an emulated variant.
        let lacks_variant = !variant.is_empty()
            && of_it.clone().any(|(_, (_, current))| current.as_ref().is_none_or(|current| !is_pinned(image, current)));
        let needs_response = lacks_variant
            || of_it.clone().any(|(service, _)| always_of.contains(service))
            || logins_of.contains_key(image) && !seen_of[image].is_here;
        let wanted = of_it.into_iter().any(|(service, (_, current))| {
            is_to_be_asked(image, current.as_deref(), &seen_of[image], settled_of.contains(service) && !lacks_variant)
        });
        let message = match wanted {
            true => {
                let timeout = if needs_response { SLOW_REGISTRY_TIMEOUT } else { REGISTRY_TIMEOUT };
                ask(state, broker, image, variant, logins_of.get(image), timeout).await
            }
            false => RegistryLookup::Nothing,
        };
        (image.clone(), message)
    });
    let message: BTreeMap<String, RegistryLookup> = join_all(asked).await.into_iter().collect();

    let mut answer = wire::ResolveImagesResponse::default();
    for (service, (image, current)) in &services {
        let is_deployed = current.as_ref().is_some_and(|current| current == image || is_pinned(image, current));
        if never.contains(service) && !is_deployed && !seen[image].is_here {
            let problem = format!(
                "service {service}: it has `pull_policy: never`, and no node that responds has {image}: load, build or \
                 pull the image first"
            );
            answer.errors.push(problem.clone());
            answer.problems.push(problem);
            continue;
        }
        let keeps = settled.contains(service)
            && current.as_ref().is_some_and(|current| variant.is_empty() || is_pinned(image, current))
            && !has_digest(image);
        let message = if keeps || never.contains(service) { &RegistryLookup::Nothing } else { &message[image] };
        let (mut pinned, mut problem) = decided(image, current.as_deref(), &seen[image], message);
        if pinned.is_none()
            && variant.is_empty()
            && current.as_ref() != Some(image)
            && let Some((version, warning)) = one_version(image, &seen[image])
        {
            (pinned, problem) = (Some(version), Some(warning));
        }
        let error = match message {
            // Each node would select its own variant.
            RegistryLookup::Refused(why) | RegistryLookup::Failed(why) | RegistryLookup::PrivateFailed(why)
                if !variant.is_empty() && pinned.is_none() =>
            {
                Some(why)
            }
            RegistryLookup::Refused(why) if logins.contains_key(image) || always.contains(service) => Some(why),
            RegistryLookup::PrivateFailed(why) if pinned.is_none() && !seen[image].is_here => Some(why),
            _ => None,
        };
        answer.errors.extend(error.map(|why| format!("service {service}: {why}")));
        answer.images.extend(pinned.map(|pinned| (service.clone(), pinned)));
        answer.problems.extend(problem.map(|problem| format!("service {service}: {problem}")));
    }
    let refused = message.iter().filter(|(_, message)| matches!(message, RegistryLookup::Refused(_)));
    answer.refused = refused.map(|(image, _)| image.clone()).collect();
    let keepers: Vec<String> = share::keepers(state).iter().map(ToString::to_string).collect();
    for (image, pinned) in absent(state, broker, &message).await {
        match (&message[image], pinned) {
            (RegistryLookup::Private(_), Some(pinned)) => {
                answer.private.push(wire::PrivateImage { image: image.clone(), pinned, nodes: keepers.clone() });
            }
            _ => answer.absent.push(image.clone()),
        }
    }
    Ok(answer)
}

/// The service's image without a local pin, which no registry knows. The pin stays if a pull has moved the tag, because
/// the service does not run what the nodes have pulled.
fn current_image<'a>(spec: &'a ServiceSpec, seen: &Seen) -> &'a str {
    match spec.local_pin() {
        Some((tag, id)) if seen.digests.is_empty() || seen.ids.contains(id) => tag,
        _ => &spec.task.image,
    }
}

/// The image's digest and architectures at its registry.
pub(crate) async fn lookup(
    state: &ClusterState,
    broker: &Arc<Broker>,
    wire::LookupImageRequest { reference, credentials }: wire::LookupImageRequest,
) -> Result<wire::LookupImageResponse, Status> {
    let nodes = able(state);
    let node = nodes.choose(&mut rand::rng()).copied().ok_or_else(|| Status::unavailable("no node is Ready"))?;
    if look(broker, nodes, &BTreeSet::from([&reference])).await[&reference].is_local(&reference) {
        return Err(Status::not_found(format!("{reference} names an image on the nodes, not one in a registry")));
    }
    let resolve = wire::ImageResolve { reference, credentials, architectures: true, ..Default::default() };
    let seen = tokio::time::timeout(REGISTRY_TIMEOUT, seen_by(broker, node, Request::ImageResolve(resolve))).await;
    let seen = seen.map_err(|_| Status::deadline_exceeded(format!("node {node}: the registry does not respond")))??;
    let seen = seen.into_iter().next().ok_or_else(|| Status::internal(format!("node {node} returned no digest")))?;
    let architectures = seen.architectures.iter().map(|name| normalize(name)).collect();
    Ok(wire::LookupImageResponse { digest: seen.digest, architectures })
}

/// Refuses to roll services back to these specs if neither a Ready node nor a registry has an image that they add.
pub(crate) async fn refuse_missing(
    state: &ClusterState,
    broker: &Arc<Broker>,
    specs: Vec<(ServiceId, &TaskSpec)>,
) -> Result<(), Status> {
    let mut added = BTreeMap::new();
    for (id, spec) in &specs {
        let is_added = |image: &&str| state.services.get(id).is_none_or(|it| !it.spec.task.needs_image(image));
        added.extend(spec.images().filter(is_added).map(|image| (image.to_owned(), (id, *spec))));
    }
    let nodes = able(state);
    let seen = look(broker, nodes, &added.keys().collect()).await;
    for (image, (id, spec)) in added {
        if seen[&image].is_here {
            continue;
        }
        let target = spec.sent_files().find(|(_, files)| *files == image).map(|(target, _)| target);
        let what = match target {
            Some(target) => format!("the files that were sent for {}; apply a file that has them", target.display()),
            None if is_id(&image) => format!("image {image}; load or build it again"),
            None => match ask(state, broker, &image, "", None, REGISTRY_TIMEOUT).await {
                RegistryLookup::Refused(why) | RegistryLookup::Failed(why) | RegistryLookup::PrivateFailed(why) => {
                    format!("image {image} ({why}); pull, load or build it again")
                }
                RegistryLookup::Nothing | RegistryLookup::Digest(_) | RegistryLookup::Private(_) => continue,
            },
        };
        return Err(Status::failed_precondition(format!("cannot roll back {id}: no node that responds has {what}")));
    }
    Ok(())
}

/// The architecture that nodes emulate for the service. Empty if they run it natively.
fn emulated_variant(spec: &ServiceSpec) -> &str {
    let is_emulation = |constraint: &&Constraint| matches!(&constraint.attribute, Attribute::OwnLabel(label) if label == EMULATES_LABEL);
    spec.placement.constraints.iter().find(is_emulation).map_or("", |constraint| &constraint.value)
}

/// If the nodes have pulled different images under a tag that was not looked up: one of those, and a warning.
fn one_version(image: &str, seen: &Seen) -> Option<(String, String)> {
    if seen.given || seen.digests.len() < 2 {
        return None;
    }
    let version = pinned(image, seen.digests.first()?);
    let warning = format!(
        "the nodes have different versions of {image}; all replicas get {version}, which may not be the latest"
    );
    Some((version, warning))
}

/// Whether this is an image id, which no registry can resolve.
fn is_id(image: &str) -> bool {
    image.starts_with("sha256:") || (image.len() >= 12 && image.bytes().all(|byte| byte.is_ascii_hexdigit()))
}

pub(super) fn has_digest(image: &str) -> bool {
    image.contains('@')
}

/// The pinned reference as stored in a spec. An omitted tag means `latest`.
fn pinned(image: &str, digest: &str) -> String {
    if has_digest(image) { image.to_owned() } else { ImageName::split(image).pinned(digest) }
}

fn is_pinned(image: &str, current: &str) -> bool {
    ImageName::split(current).digest.is_some_and(|digest| pinned(image, digest) == current)
}

fn is_to_be_asked(image: &str, current: Option<&str>, seen: &Seen, settled: bool) -> bool {
    // A digest always refers to the same image: the only question is whether pulling it requires a login.
    if has_digest(image) {
        return !seen.is_here;
    }
    let is_new = current.is_none_or(|current| current != image && !is_pinned(image, current));
    let from_registry = !seen.is_here
        || !seen.digests.is_empty()
        || !seen.pushed.is_empty()
        || current.is_some_and(|it| is_pinned(image, it));
    !seen.is_only_given() && from_registry && (!settled || (is_new && !seen.is_here))
}

/// Returns the reference that replaces `image` in the spec, and a warning for the user; both are optional.
fn decided(
    image: &str,
    current: Option<&str>,
    seen: &Seen,
    message: &RegistryLookup,
) -> (Option<String>, Option<String>) {
    if has_digest(image) {
        return (None, if let RegistryLookup::Refused(why) = message { Some(why.clone()) } else { None });
    }
    let current = current.filter(|current| is_pinned(image, current) || *current == image);
    match (message, current) {
        (RegistryLookup::Digest(digest) | RegistryLookup::Private(digest), _)
            if seen.given && seen.pushed.contains(digest) =>
        {
            (None, None)
        }
        // The service was applied before tags were resolved, and already uses this digest.
        (RegistryLookup::Digest(digest) | RegistryLookup::Private(digest), Some(current))
            if current == image && seen.digests.contains(digest) =>
        {
            (None, None)
        }
        (RegistryLookup::Digest(digest) | RegistryLookup::Private(digest), _) => (Some(pinned(image, digest)), None),
        _ if seen.is_only_given() => (None, None),
        (RegistryLookup::Nothing, current) => (current.filter(|current| *current != image).map(str::to_owned), None),
        (
            RegistryLookup::Refused(why) | RegistryLookup::Failed(why) | RegistryLookup::PrivateFailed(why),
            Some(current),
        ) => {
            let kept = Some(current.to_owned()).filter(|current| current != image);
            (kept, Some(format!("it keeps the image that it has, because {image} cannot be looked up: {why}")))
        }
        (RegistryLookup::Refused(why) | RegistryLookup::Failed(why) | RegistryLookup::PrivateFailed(why), None)
            if seen.is_here =>
        {
            let was_pulled = !seen.is_local(image);
            (
                None,
                was_pulled
                    .then(|| format!("it uses the image on the nodes, because {image} cannot be looked up: {why}")),
            )
        }
        (RegistryLookup::Refused(why) | RegistryLookup::PrivateFailed(why), None) => (None, Some(why.clone())),
        (RegistryLookup::Failed(why), None) => {
            (None, Some(format!("{why}; each node will try to pull {image} when it needs it")))
        }
    }
}

/// The manifest that the image's name resolved to when this node pulled it.
pub(super) async fn pulled_digest(
    state: &ClusterState,
    broker: &Arc<Broker>,
    node: &NodeId,
    image: &String,
) -> Option<String> {
    if let Some(digest) = ImageName::split(image).digest {
        return Some(digest.to_owned());
    }
    let nodes = able(state).into_iter().filter(|able| *able == node).collect();
    look(broker, nodes, &BTreeSet::from([image])).await.remove(image)?.digests.pop_first()
}

/// Asks the nodes which of these images they have.
pub(super) async fn look(
    broker: &Arc<Broker>,
    nodes: Vec<&NodeId>,
    images: &BTreeSet<&String>,
) -> BTreeMap<String, Seen> {
    let references: Vec<String> = images.iter().map(|image| (*image).clone()).collect();
    let mut seen: BTreeMap<String, Seen> = references.iter().map(|image| (image.clone(), Seen::default())).collect();
    if references.is_empty() {
        return seen;
    }
    let answers =
        nodes.into_iter().map(|node| {
            let look = Request::ImageLook(wire::ImageLook { references: references.clone() });
            async move {
                Some((node, tokio::time::timeout(NODE_QUERY_TIMEOUT, seen_by(broker, node, look)).await.ok()?.ok()?))
            }
        });
    let answers: Vec<_> = join_all(answers).await.into_iter().flatten().collect();
    let responded: Arc<BTreeSet<NodeId>> = Arc::new(answers.iter().map(|(node, _)| NodeId::clone(node)).collect());
    seen.values_mut().for_each(|seen| seen.responded = responded.clone());
    for (node, image) in answers.into_iter().flat_map(|(node, images)| images.into_iter().map(move |it| (node, it))) {
        if let Some(seen) = seen.get_mut(&image.reference) {
            seen.holders.insert(node.clone(), image.architectures.iter().map(|it| normalize(it)).collect());
            seen.is_here = true;
            seen.given |= image.given;
            seen.ids.extend(Some(image.id).filter(|id| !id.is_empty()));
            seen.pushed.extend(image.pushed);
            seen.digests.extend(Some(image.digest).filter(|digest| !digest.is_empty()));
        }
    }
    seen
}

/// Queries the registry. The login is used only if an anonymous pull would fail. Otherwise nodes pull when they need
/// the image, and an expired login does no harm.
async fn ask(
    state: &ClusterState,
    broker: &Arc<Broker>,
    image: &str,
    variant: &str,
    login: Option<&wire::RegistryLogin>,
    timeout: Duration,
) -> RegistryLookup {
    let nodes = able(state);
    let Some(node) = nodes.choose(&mut rand::rng()).copied() else { return RegistryLookup::Nothing };
    let ask = |credentials, download| {
        ask_node(
            broker,
            node,
            wire::ImageResolve {
                reference: image.to_owned(),
                credentials,
                download,
                variant: variant.to_owned(),
                ..Default::default()
            },
            timeout,
        )
    };
    let Some(login) = login else { return ask(None, false).await };
    let anonymous = ask(None, true).await;
    if matches!(anonymous, RegistryLookup::Digest(_)) {
        return anonymous;
    }
    match ask(Some(login.clone()), false).await {
        RegistryLookup::Digest(digest) => RegistryLookup::Private(digest),
        RegistryLookup::Failed(why) if matches!(anonymous, RegistryLookup::Refused(_)) => {
            RegistryLookup::PrivateFailed(why)
        }
        failure => failure,
    }
}

async fn ask_node(
    broker: &Arc<Broker>,
    node: &NodeId,
    resolve: wire::ImageResolve,
    timeout: Duration,
) -> RegistryLookup {
    match tokio::time::timeout(timeout, seen_by(broker, node, Request::ImageResolve(resolve))).await {
        Ok(Ok(seen)) => match seen.into_iter().next() {
            Some(seen) => RegistryLookup::Digest(seen.digest),
            None => RegistryLookup::Failed(format!("node {node} returned no digest")),
        },
        // Every node would be refused, so the message names none.
        Ok(Err(NodeRequestError::Failed { kind: Kind::Precondition, message, .. })) => RegistryLookup::Refused(message),
        Ok(Err(error)) => RegistryLookup::Failed(error.to_string()),
        Err(_) => RegistryLookup::Failed(format!("node {node}: no answer within {} s", timeout.as_secs())),
    }
}

/// The looked-up images that no node has, with their pinned reference; also, unpinned, those whose lookup failed, for
/// example at a rate limit.
async fn absent<'a>(
    state: &ClusterState,
    broker: &Arc<Broker>,
    message: &'a BTreeMap<String, RegistryLookup>,
) -> Vec<(&'a String, Option<String>)> {
    let asked = message.iter().filter_map(|(image, message)| match message {
        RegistryLookup::Digest(digest) | RegistryLookup::Private(digest) => Some((image, Some(pinned(image, digest)))),
        RegistryLookup::Failed(_) => Some((image, None)),
        _ => None,
    });
    let mut asked: Vec<_> = asked.collect();
    let found = look(broker, able(state), &asked.iter().filter_map(|(_, pinned)| pinned.as_ref()).collect()).await;
    asked.retain(|(_, pinned)| pinned.as_ref().is_none_or(|pinned| !found[pinned].is_here));
    asked
}

pub(super) async fn seen_by(
    broker: &Arc<Broker>,
    node: &NodeId,
    request: Request,
) -> Result<Vec<wire::ImageSeen>, NodeRequestError> {
    let mut answer = broker.request(node, request).await?;
    // Read the response to its end: dropping it earlier cancels the request.
    match (answer.next().await.transpose()?, answer.next().await.transpose()?) {
        (Some(Part::ImagesSeen(seen)), None) => Ok(seen),
        _ => Err(NodeRequestError::Lost(node.clone())),
    }
}

pub(super) fn able(state: &ClusterState) -> Vec<&NodeId> {
    state.nodes.values().filter(|node| node.state == NodeState::Ready).map(|node| &node.id).collect()
}

/// Like [`refuse_missing`], for all services of a stack.
pub(crate) async fn refuse_missing_images(
    state: &ClusterState,
    broker: &Arc<Broker>,
    stack: &StackSpec,
) -> Result<(), Status> {
    let specs =
        stack.services.iter().map(|(name, spec)| (ServiceId::new(stack.name.clone(), name.clone()), &spec.task));
    refuse_missing(state, broker, specs.collect()).await
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pulled(digest: &str) -> Seen {
        Seen { is_here: true, given: false, digests: [digest.to_owned()].into(), ..Seen::default() }
    }

    fn given() -> Seen {
        Seen { is_here: true, given: true, ..Seen::default() }
    }

    #[test]
    fn ids_digests_and_tags_are_told_apart() {
        for image in ["web", "web:1", "127.0.0.1:5000/web", "team/web:beef", "web@sha256:1"] {
            assert!(!is_id(image), "{image}");
        }
        assert!(is_id("sha256:0123456789ab") && is_id("0123456789ab"));
        assert_eq!(pinned("web@sha256:1", "sha256:1"), "web@sha256:1");
        assert_eq!(pinned("127.0.0.1:5000/web", "sha256:1"), "127.0.0.1:5000/web:latest@sha256:1");
        assert!(is_pinned("web", "web:latest@sha256:1") && is_pinned("web:1", "web:1@sha256:1"));
        assert!(!is_pinned("web", "web:1@sha256:1") && !is_pinned("web", "web:latest"));
    }

    #[test]
    fn a_registry_is_asked_only_for_what_came_from_one() {
        let nothing = Seen::default();
        assert!(is_to_be_asked("web:1", None, &nothing, false));
        assert!(is_to_be_asked("web:1", Some("web:1"), &pulled("sha256:1"), false));
        assert!(is_to_be_asked("web:1", Some("web:1@sha256:1"), &nothing, false));
        assert!(!is_to_be_asked("web:1", Some("web:1@sha256:1"), &given(), false), "it was loaded since");
        // Pulled before nodes recorded the origin of their images.
        let unknown = Seen { is_here: true, ..Seen::default() };
        assert!(!is_to_be_asked("web:1", Some("web:1"), &unknown, false));
        // The caller does not want a newer image.
        assert!(!is_to_be_asked("web:1", Some("web:1@sha256:1"), &nothing, true));
        assert!(!is_to_be_asked("web:1", None, &pulled("sha256:1"), true));
        assert!(is_to_be_asked("web:1", None, &nothing, true));
        // A reference by digest is looked up only while no node has it.
        assert!(is_to_be_asked("web@sha256:1", Some("web@sha256:1"), &nothing, true));
        assert!(!is_to_be_asked("web@sha256:1", None, &unknown, false));
    }

    #[test]
    fn replicas_get_one_version_without_the_registry() {
        let mut seen = pulled("sha256:1");
        assert_eq!(one_version("web:1", &seen), None);
        seen.digests.insert("sha256:2".to_owned());
        assert_eq!(one_version("web:1", &seen).unwrap().0, "web:1@sha256:1");
    }

    #[test]
    fn a_tag_that_was_pushed_follows_its_registry() {
        let pushed = Seen { pushed: ["sha256:1".to_owned()].into(), ..given() };
        assert!(is_to_be_asked("web:1", Some("web:1"), &pushed, false));
        let pin = |current, lookup| decided("web:1", Some(current), &pushed, &lookup).0;
        assert_eq!(pin("web:1", RegistryLookup::Digest("sha256:1".to_owned())), None, "a push restarts nothing");
        assert_eq!(pin("web:1", RegistryLookup::Digest("sha256:2".to_owned())).unwrap(), "web:1@sha256:2");
        assert_eq!(pin("web:1@sha256:2", RegistryLookup::Failed("no route".to_owned())).unwrap(), "web:1@sha256:2");
    }

    #[test]
    fn a_service_gets_the_newest_image_or_keeps_its_own() {
        let newest = RegistryLookup::Digest("sha256:2".to_owned());
        let failed = RegistryLookup::Failed("no route".to_owned());
        let (nothing, pin) = (Seen::default(), |digest: &str| Some(format!("web:1@sha256:{digest}")));
        assert_eq!(decided("web:1", None, &nothing, &newest), (pin("2"), None));
        assert_eq!(decided("web:1", Some("web:1@sha256:1"), &pulled("sha256:1"), &newest), (pin("2"), None));
        assert_eq!(decided("web:1", Some("other:1@sha256:1"), &nothing, &newest), (pin("2"), None));
        // Applied by an earlier release: an unchanged image is not replaced.
        assert_eq!(decided("web:1", Some("web:1"), &pulled("sha256:2"), &newest), (None, None));
        assert_eq!(decided("web:1", Some("web:1"), &pulled("sha256:1"), &newest), (pin("2"), None));

        let (kept, problem) = decided("web:1", Some("web:1@sha256:1"), &nothing, &failed);
        assert_eq!(kept, pin("1"));
        insta::assert_snapshot!(problem.expect("words"), @"it keeps the image that it has, because web:1 cannot be looked up: no route");
        let (kept, problem) = decided("web:1", Some("other:1"), &nothing, &failed);
        assert_eq!(kept, None);
        insta::assert_snapshot!(problem.expect("words"), @"no route; each node will try to pull web:1 when it needs it");
        let warning = "it uses the image on the nodes, because web:1 cannot be looked up: no route";
        assert_eq!(decided("web:1", None, &pulled("sha256:1"), &failed), (None, Some(warning.to_owned())));
        let refused = RegistryLookup::Refused("log in".to_owned());
        for image in ["web:1", "web:1@sha256:1"] {
            assert_eq!(decided(image, None, &nothing, &refused), (None, Some("log in".to_owned())));
        }
        assert_eq!(decided("web@sha256:2", None, &nothing, &newest), (None, None), "a digest stays as it is written");

        assert_eq!(
            decided("web:1", Some("web:1@sha256:1"), &pulled("sha256:1"), &RegistryLookup::Nothing),
            (pin("1"), None)
        );
        assert_eq!(decided("web:1", Some("web:1@sha256:1"), &given(), &RegistryLookup::Nothing), (None, None));
    }
}
