//! The registries and git repositories for which the build node may use the user's credentials.
//!
//! Only those named in the Dockerfile or the options are allowed. Otherwise a compromised node could request every
//! registry password, and every repository that the user can read.

use std::collections::BTreeSet;

use roster_compose::build_spec::{BuildSpec, Named};
use roster_ctl_common::error::Error;
use roster_dockerfile::{Dockerfile, GitAddress, References};
use roster_model::image::ImageName;

use super::git;

#[derive(Debug, Default)]
pub(super) struct Scope {
    registries: BTreeSet<String>,
    repositories: BTreeSet<String>,
}

impl Scope {
    pub(super) fn of(file: &Dockerfile, recipe: &BuildSpec) -> Self {
        let References { mut images, mut repositories } = recipe.references(file);
        for context in recipe.contexts.values() {
            match context {
                Named::Image(image) => _ = images.insert(image.clone()),
                Named::Git(address) => repositories.extend(git::address(address).map(|address| address.url)),
                Named::Directory(_) | Named::Service(_) => {}
            }
        }
        let registries = images.iter().map(|image| ImageName::split(image).registry().to_owned()).collect();
        Self { registries, repositories }
    }

    /// The error is a warning for the user.
    pub(super) fn check_image(&self, image: &str) -> Result<(), String> {
        if self.registries.contains(ImageName::split(image).registry()) {
            return Ok(());
        }
        Err(format!(
            "no login is sent for {image:?}, because neither the Dockerfile nor an option names its registry; if the \
             base image's ONBUILD needs it, add --build-context NAME=docker-image://IMAGE"
        ))
    }

    pub(super) fn repository(&self, address: &str) -> Result<GitAddress, Error> {
        let address = git::address(address)?;
        if self.repositories.contains(&address.url) {
            return Ok(address);
        }
        Err(Error::Refused(format!(
            "the node asks for the repository {:?}, which neither the Dockerfile nor an option names; if the base \
             image's ONBUILD or ENV names it, add --build-context NAME=URL",
            address.url
        )))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_named_registries_and_repositories_are_allowed() {
        let text = "ARG REGISTRY\nFROM $REGISTRY/a AS base-amd64\nENV HOST=git.example\n\
                    ONBUILD COPY --from=trigger.example/a / /\nFROM unused.example/a\nFROM base-$TARGETARCH\n\
                    RUN --mount=type=cache,target=/c,uid=$OF_THE_BASE --mount=from=mount.example/a,target=/m x\n\
                    ADD https://$HOST/a.git#v$OF_THE_BASE /a\n";
        let contexts = [("i", Named::Image("option.example/a".into())), ("g", Named::Git("git://option/b#c".into()))];
        let recipe = BuildSpec {
            args: [("REGISTRY".to_owned(), "arg.example".to_owned())].into(),
            contexts: contexts.map(|(name, context)| (name.to_owned(), context)).into(),
            ..BuildSpec::default()
        };
        let scope = Scope::of(&roster_dockerfile::parse(text).unwrap(), &recipe);
        for registry in ["arg", "trigger", "mount", "option"] {
            assert_eq!(scope.check_image(&format!("{registry}.example/b")), Ok(()));
        }
        assert!(["unused.example/a", "other.example/a"].iter().all(|image| scope.check_image(image).is_err()));
        assert!(["https://git.example/a.git#v1:", "git://option/b"].iter().all(|url| scope.repository(url).is_ok()));
        let refused = scope.repository("https://git.example/b.git").unwrap_err().to_string();
        assert!(refused.contains("neither the Dockerfile nor an option names"), "{refused}");
    }
}
