//! Finds the services that are built on the images of other services.
//!
//! For example, `base` builds the image `shop-base`, and the Dockerfile of `app` has `FROM shop-base`. Then `base` is
//! built first, and `app` gets that very image as a named context, because a plan or an experiment moves no tag.

use std::{collections::BTreeMap, fs};

use roster_model::{id::ServiceName, image::ImageName};

use crate::{
    Builds,
    build_spec::{self, BuildSpec, Dockerfile, Named},
};

pub(super) fn link(builds: &mut Builds) {
    if builds.len() < 2 {
        return;
    }
    let mut builders: BTreeMap<String, ServiceName> = BTreeMap::new();
    for (service, recipe) in &*builds {
        builders.extend(recipe.names.iter().map(|name| (familiar(name), service.clone())));
    }
    for (service, mut recipe) in builds.clone() {
        let Some(file) = read_dockerfile(&recipe) else { continue };
        for image in recipe.references(&file).images {
            let name = familiar(&image);
            // A service that replaces its own base image, as with `FROM nginx` and `image: nginx`, starts from the tag.
            let is_own = recipe.names.iter().any(|own| familiar(own) == name);
            let Some(builder) = builders.get(&name).filter(|_| !is_own) else { continue };
            recipe.bases.insert(builder.clone());
            // A context would also replace a stage of that name, as in `FROM base AS base`.
            if !file.stages.iter().filter_map(|stage| stage.name.as_ref()).any(|stage| familiar(stage) == name) {
                recipe.contexts.entry(image).or_insert_with(|| Named::Service(builder.clone()));
            }
        }
        // In a cycle, one of the images must exist already, so this service starts from the tags.
        if let Some(unlinked) = builds.insert(service.clone(), recipe)
            && build_spec::in_order(builds).is_err()
        {
            builds.insert(service, unlinked);
        }
    }
}

fn familiar(image: &str) -> String {
    ImageName::split(image).familiar()
}

/// `None` for a Git context, and after an error, which the build reports.
fn read_dockerfile(recipe: &BuildSpec) -> Option<roster_dockerfile::Dockerfile> {
    let path = match &recipe.dockerfile {
        Dockerfile::Text(text) => return roster_dockerfile::parse(text).ok(),
        Dockerfile::File(file) => recipe.dockerfile_path(file.as_deref())?,
    };
    let metadata = fs::metadata(&path).ok()?;
    if recipe.git.is_some() || !metadata.is_file() || metadata.len() > roster_dockerfile::MAX_BYTES as u64 {
        return None;
    }
    roster_dockerfile::parse(&roster_dockerfile::decode(&fs::read(path).ok()?).ok()?).ok()
}
