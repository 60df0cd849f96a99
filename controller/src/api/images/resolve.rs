//! What the tags of a stack's images mean: found out once, when it is applied, so that all replicas run the same image
//! until it is applied again.
//!
//! One node asks the registry, for the nodes know the way there. Guarantees: images that people brought or made are left as
//! they are, at the price of one question to the nodes; a registry that does not answer in time changes nothing, so a
//! service keeps the image that it has.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use futures::future::join_all;
use rand::seq::IndexedRandom;
use roster_proto::{
    feature::Feature,
    id::{NodeId, ServiceId, ServiceName, StackName},
    node::NodeState,
    wire::{self, failure::Kind, request::Request},
};
use tonic::Status;

use super::share;
use crate::{
    dispatch::broker::{AskError, Broker, Part},
    state::ClusterState,
    status::invalid_id,
};

/// For all nodes to say what they have, which they know from memory.
const LOOK_WITHIN: Duration = Duration::from_secs(1);
/// For a registry. Whoever applies something waits for it.
const ANSWER_WITHIN: Duration = Duration::from_secs(4);

/// What is known of an image with a tag.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Seen {
    pub(super) is_here: bool,
    given: bool,
    /// To which the tag led when nodes pulled it.
    digests: BTreeSet<String>,
}

/// What its registry says.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Said {
    /// It was not asked.
    Nothing,
    Digest(String),
    /// Why not. It may tell somebody who has logged in.
    Refused(String),
    Failed(String),
}

/// `may_ask`: also registries.
pub(in crate::api) async fn resolve(
    state: &ClusterState,
    broker: &Arc<Broker>,
    request: wire::ResolveImagesRequest,
    may_ask: bool,
) -> Result<wire::ResolveImagesResponse, Status> {
    let wire::ResolveImagesRequest { stack, images, settled, logins } = request;
    let stack = StackName::new(stack).map_err(invalid_id)?;
    let mut services = BTreeMap::new();
    for (service, image) in images.into_iter().filter(|(_, image)| has_tag(image)) {
        let id = ServiceId::new(stack.clone(), ServiceName::new(service.as_str()).map_err(invalid_id)?);
        let current = state.services.get(&id).map(|service| service.spec.task.image.clone());
        services.insert(service, (image, current));
    }
    let all: BTreeSet<&String> = services.values().map(|(image, _)| image).collect();
    let seen = look(broker, able(state), &all).await;
    let (services_of, seen_of, settled_of, logins_of) = (&services, &seen, &settled, &logins);
    let asked = all.into_iter().map(|image| async move {
        let of_it = services_of.iter().filter(|(_, (other, _))| other == image);
        let wanted = of_it.into_iter().any(|(service, (_, current))| {
            is_to_be_asked(image, current.as_deref(), &seen_of[image], settled_of.contains(service))
        });
        let said = match may_ask && wanted {
            true => ask(state, broker, image, logins_of.get(image)).await,
            false => Said::Nothing,
        };
        (image.clone(), said)
    });
    let said: BTreeMap<String, Said> = join_all(asked).await.into_iter().collect();

    let mut answer = wire::ResolveImagesResponse::default();
    for (service, (image, current)) in &services {
        let said = if settled.contains(service) && current.is_some() { &Said::Nothing } else { &said[image] };
        let (pinned, problem) = decided(image, current.as_deref(), &seen[image], said);
        answer.images.extend(pinned.map(|pinned| (service.clone(), pinned)));
        answer.problems.extend(problem.map(|problem| format!("service {service}: {problem}")));
    }
    let refused = said.iter().filter(|(_, said)| matches!(said, Said::Refused(_)));
    answer.refused = refused.map(|(image, _)| image.clone()).collect();
    answer.private = private(state, broker, &logins, &said).await;
    Ok(answer)
}

/// Of the names that images can have, only a tag can come to mean another one.
fn has_tag(image: &str) -> bool {
    let is_id = image.len() >= 12 && image.bytes().all(|byte| byte.is_ascii_hexdigit());
    !image.contains('@') && !image.starts_with("sha256:") && !is_id
}

/// As it is kept in a spec. A tag that is not written is one all the same.
fn pinned(image: &str, digest: &str) -> String {
    let has_tag = image.rsplit('/').next().is_some_and(|last| last.contains(':'));
    format!("{image}{}@{digest}", if has_tag { "" } else { ":latest" })
}

fn is_pinned(image: &str, current: &str) -> bool {
    current.split_once('@').is_some_and(|(_, digest)| pinned(image, digest) == current)
}

fn is_to_be_asked(image: &str, current: Option<&str>, seen: &Seen, settled: bool) -> bool {
    let is_new = current.is_none_or(|current| current != image && !is_pinned(image, current));
    let from_registry = !seen.is_here || !seen.digests.is_empty() || current.is_some_and(|it| is_pinned(image, it));
    !seen.given && from_registry && (!settled || (is_new && !seen.is_here))
}

/// What the spec is to have in place of the image, and what there is to say.
fn decided(image: &str, current: Option<&str>, seen: &Seen, said: &Said) -> (Option<String>, Option<String>) {
    let current = current.filter(|current| is_pinned(image, current) || *current == image);
    match (said, current) {
        // It was applied before that was looked at, and is that one.
        (Said::Digest(digest), Some(current)) if current == image && seen.digests.contains(digest) => (None, None),
        (Said::Digest(digest), _) => (Some(pinned(image, digest)), None),
        _ if seen.given => (None, None),
        (Said::Nothing, current) => (current.filter(|current| *current != image).map(str::to_owned), None),
        (Said::Refused(why) | Said::Failed(why), Some(current)) => {
            let kept = Some(current.to_owned()).filter(|current| current != image);
            (kept, Some(format!("it keeps the image that it has, for nobody says what {image} is now ({why})")))
        }
        (Said::Refused(why) | Said::Failed(why), None) if !seen.is_here => {
            (None, Some(format!("nobody says what {image} is ({why}): each node will ask when it needs it")))
        }
        (Said::Refused(_) | Said::Failed(_), None) => (None, None),
    }
}

/// What the nodes have of these images.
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
    let answers = nodes.into_iter().map(|node| {
        let look = Request::ImageLook(wire::ImageLook { references: references.clone() });
        async move { tokio::time::timeout(LOOK_WITHIN, seen_by(broker, node, look)).await }
    });
    for image in join_all(answers).await.into_iter().filter_map(|answer| answer.ok()?.ok()).flatten() {
        if let Some(seen) = seen.get_mut(&image.reference) {
            seen.is_here = true;
            seen.given |= image.given;
            seen.digests.extend(Some(image.digest).filter(|digest| !digest.is_empty()));
        }
    }
    seen
}

async fn ask(state: &ClusterState, broker: &Arc<Broker>, image: &str, login: Option<&wire::RegistryLogin>) -> Said {
    let Some(node) = able(state).choose(&mut rand::rng()).copied() else { return Said::Nothing };
    let resolve = wire::ImageResolve { reference: image.to_owned(), credentials: login.cloned() };
    let asked = seen_by(broker, node, Request::ImageResolve(resolve));
    match tokio::time::timeout(ANSWER_WITHIN, asked).await {
        Ok(Ok(seen)) => match seen.into_iter().next() {
            Some(seen) => Said::Digest(seen.digest),
            None => Said::Failed(format!("node {node} has no answer")),
        },
        Ok(Err(error @ AskError::Failed { kind: Kind::Precondition, .. })) => Said::Refused(error.to_string()),
        Ok(Err(error)) => Said::Failed(error.to_string()),
        Err(_) => Said::Failed(format!("node {node}: no answer within {} s", ANSWER_WITHIN.as_secs())),
    }
}

/// Images that nodes cannot get by themselves.
async fn private(
    state: &ClusterState,
    broker: &Arc<Broker>,
    logins: &BTreeMap<String, wire::RegistryLogin>,
    said: &BTreeMap<String, Said>,
) -> Vec<wire::PrivateImage> {
    let found = said.iter().filter_map(|(image, said)| match said {
        Said::Digest(digest) if logins.contains_key(image) => Some((image.clone(), pinned(image, digest))),
        _ => None,
    });
    let found: Vec<(String, String)> = found.collect();
    let seen = look(broker, able(state), &found.iter().map(|(_, pinned)| pinned).collect()).await;
    let nodes: Vec<String> = share::keepers(state).iter().map(ToString::to_string).collect();
    let lacking = found.into_iter().filter(|(_, pinned)| !seen[pinned].is_here);
    lacking.map(|(image, pinned)| wire::PrivateImage { image, pinned, nodes: nodes.clone() }).collect()
}

pub(super) async fn seen_by(
    broker: &Arc<Broker>,
    node: &NodeId,
    request: Request,
) -> Result<Vec<wire::ImageSeen>, AskError> {
    match broker.ask(node, request).await?.next().await.transpose()? {
        Some(Part::ImagesSeen(seen)) => Ok(seen),
        _ => Err(AskError::Lost(node.clone())),
    }
}

pub(super) fn able(state: &ClusterState) -> Vec<&NodeId> {
    let ready = state.nodes.values().filter(|node| node.state == NodeState::Ready).map(|node| &node.id);
    ready.filter(|node| state.node_knows(node, Feature::SharedImages)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pulled(digest: &str) -> Seen {
        Seen { is_here: true, given: false, digests: [digest.to_owned()].into() }
    }

    fn given() -> Seen {
        Seen { is_here: true, given: true, digests: BTreeSet::new() }
    }

    #[test]
    fn only_tags_can_mean_something_else() {
        for image in ["web", "web:1", "127.0.0.1:5000/web", "team/web:beef"] {
            assert!(has_tag(image), "{image}");
        }
        for image in ["web@sha256:1", "web:1@sha256:1", "sha256:0123456789ab", "0123456789ab"] {
            assert!(!has_tag(image), "{image}");
        }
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
        // From before nodes took down where their images are from.
        let unknown = Seen { is_here: true, ..Seen::default() };
        assert!(!is_to_be_asked("web:1", Some("web:1"), &unknown, false));
        // Who wants no newer one.
        assert!(!is_to_be_asked("web:1", Some("web:1@sha256:1"), &nothing, true));
        assert!(!is_to_be_asked("web:1", None, &pulled("sha256:1"), true));
        assert!(is_to_be_asked("web:1", None, &nothing, true));
    }

    #[test]
    fn a_service_gets_the_newest_image_or_keeps_its_own() {
        let newest = Said::Digest("sha256:2".to_owned());
        let failed = Said::Failed("no route".to_owned());
        let (nothing, pin) = (Seen::default(), |digest: &str| Some(format!("web:1@sha256:{digest}")));
        assert_eq!(decided("web:1", None, &nothing, &newest), (pin("2"), None));
        assert_eq!(decided("web:1", Some("web:1@sha256:1"), &pulled("sha256:1"), &newest), (pin("2"), None));
        assert_eq!(decided("web:1", Some("other:1@sha256:1"), &nothing, &newest), (pin("2"), None));
        // Applied by an earlier release: what is the same is not replaced.
        assert_eq!(decided("web:1", Some("web:1"), &pulled("sha256:2"), &newest), (None, None));
        assert_eq!(decided("web:1", Some("web:1"), &pulled("sha256:1"), &newest), (pin("2"), None));

        let (kept, problem) = decided("web:1", Some("web:1@sha256:1"), &nothing, &failed);
        assert_eq!(kept, pin("1"));
        insta::assert_snapshot!(problem.expect("words"), @"it keeps the image that it has, for nobody says what web:1 is now (no route)");
        let (kept, problem) = decided("web:1", Some("other:1"), &nothing, &failed);
        assert_eq!(kept, None);
        insta::assert_snapshot!(problem.expect("words"), @"nobody says what web:1 is (no route): each node will ask when it needs it");
        assert_eq!(decided("web:1", None, &pulled("sha256:1"), &failed), (None, None));

        assert_eq!(decided("web:1", Some("web:1@sha256:1"), &pulled("sha256:1"), &Said::Nothing), (pin("1"), None));
        assert_eq!(decided("web:1", Some("web:1@sha256:1"), &given(), &Said::Nothing), (None, None));
    }
}
