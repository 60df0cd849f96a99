//! Builds the images of a Compose file's services, for `build`, `apply` and experiments.

use std::collections::BTreeMap;

use roster_client::{Client, ConnectOptions};
use roster_compose::{
    Builds, Loaded,
    build_spec::{self, Named},
};
use roster_ctl_common::{error::Error, output::warn_of, service_list};
use roster_model::{architecture::normalize, id::ServiceName, spec::StackSpec};
use roster_proto::wire::StackOwnersRequest;

use crate::{
    images::{
        build::{self, Screen},
        registry::GivenLogins,
    },
    project::ownership,
};

/// Options of `rctl build` that apply on top of the Compose file.
#[derive(Debug, Default)]
pub(crate) struct Choices {
    pub(crate) node: String,
    pub(crate) args: BTreeMap<String, String>,
    pub(crate) no_cache: bool,
    pub(crate) pull: bool,
    /// Build only to learn the image id, without moving any tag.
    pub(crate) unnamed: bool,
    /// On a terminal, say nothing about a build whose steps are all cached.
    pub(crate) hides_cached: bool,
}

/// Gives a service the build of another whose image it names, because other users may move that tag at any time.
pub(crate) async fn share_builds(Loaded { stack, builds, .. }: &mut Loaded, client: &Client) -> Result<(), Error> {
    let mut shared = Builds::new();
    for (builder, recipe) in &*builds {
        let Some(built) = stack.services.get(builder) else { continue };
        for (name, spec) in &stack.services {
            if spec.task.image == built.task.image && !builds.contains_key(name) {
                shared.insert(name.clone(), recipe.clone());
            }
        }
    }
    if shared.is_empty() {
        return Ok(());
    }
    // Pinning a service that an earlier release has deployed would restart it.
    for view in service_list::listed(client, false).await? {
        if view.id.stack == stack.name && !view.spec.task.image.contains('@') {
            shared.remove(&view.id.name);
        }
    }
    builds.extend(shared);
    Ok(())
}

/// Builds the images of a stack's services and pins their specs to the resulting ids, so that a service is replaced
/// exactly when its image changed.
pub(crate) async fn build_services(
    stack: &mut StackSpec,
    builds: &Builds,
    choices: &Choices,
    quiet: bool,
    connect_options: &ConnectOptions,
) -> Result<(), Error> {
    if builds.is_empty() {
        return Ok(());
    }
    let transport = roster_client::connected(connect_options).await?;
    if !choices.unnamed {
        let service_images = builds.values().flat_map(|recipe| recipe.names.clone()).collect();
        let selected = StackOwnersRequest { service_images, ..Default::default() };
        ownership::confirm_new_tags(&roster_client::control_over(transport.clone()), selected, connect_options).await?;
    }
    let mut client = roster_client::builds_over(transport);
    let refused = |_| Error::Refused("the builds of the services depend on each other in a cycle".to_owned());
    let mut images: BTreeMap<&ServiceName, String> = BTreeMap::new();
    for service in build_spec::in_order(builds).map_err(refused)? {
        let mut recipe = builds[service].clone();
        for named in recipe.contexts.values_mut() {
            if let Named::Service(from) = named
                && let Some(image) = images.get(from)
            {
                *named = Named::Image(image.clone());
            }
        }
        // As in Docker Compose, the service's `platform` is also the one to build for.
        let architecture = stack.services.get(service).and_then(|spec| spec.placement.architecture());
        if let Some(architecture) = architecture.filter(|_| recipe.platform.is_empty()) {
            recipe.platform = format!("linux/{}", normalize(architecture));
        }
        recipe.args.extend(choices.args.clone());
        recipe.no_cache |= choices.no_cache;
        recipe.pull |= choices.pull;
        if choices.unnamed {
            recipe.names.clear();
        }
        let mut screen = Screen::new(quiet);
        screen.begin(&format!("Building {service}"), choices.hides_cached);
        let built = build::build(
            &mut client,
            &recipe,
            &choices.node,
            build::Project::Stack(stack.name.as_str()),
            &GivenLogins::default(),
            &mut screen,
        )
        .await;
        // This erases the transient lines, before a warning is printed below them.
        drop(screen);
        let built = built.map_err(|error| match error {
            Error::Refused(words) | Error::Unavailable(words) => Error::Refused(format!("service {service}: {words}")),
            error => error,
        })?;
        warn_of(&built.problems);
        if let Some(spec) = stack.services.get_mut(service) {
            let name = &spec.task.image;
            let name = name.split_once('@').map_or(name.as_str(), |(name, _)| name);
            spec.task.image = format!("{name}@{}", built.image);
        }
        images.insert(service, built.image);
    }
    Ok(())
}
