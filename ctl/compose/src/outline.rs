//! A project's name and the names of its services, which can be read even if the services have errors.

use std::{collections::BTreeMap, path::PathBuf};

use roster_model::id::StackName;

use crate::{
    Options, all_variables, given, model, pre_start,
    problem::{Diagnostics, Problems},
    project,
    yaml::Value,
};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Outline {
    pub name: StackName,
    pub services: BTreeMap<String, ServiceOutline>,
    /// The services' names, by those spellings in the file that differ.
    pub renamed: BTreeMap<String, String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ServiceOutline {
    /// The profiles that would enable it, if it is disabled.
    pub inactive_profiles: Vec<String>,
    /// It is enabled, and has `build`.
    pub is_built: bool,
    /// It is enabled, and has the name of its image, like `redis` with `image: redis:7`.
    pub is_named_after_image: bool,
}

impl Outline {
    /// `name` is the file's spelling, or Roster's.
    pub fn has_service(&self, name: &str) -> bool {
        self.services.contains_key(name) || self.renamed.contains_key(name)
    }

    /// Roster's name for a service or a replica, such as `db.2` for `DB.2`.
    pub fn normalize(&self, target: &str) -> String {
        let of_replica = || {
            let (service, replica) = target.rsplit_once('.')?;
            Some(format!("{}.{replica}", self.renamed.get(service)?))
        };
        self.renamed.get(target).cloned().or_else(of_replica).unwrap_or_else(|| target.to_owned())
    }
}

/// The project that [`load`](crate::load) would read. `None`: there is no such file, or it is standard input.
///
/// # Errors
/// The files cannot be parsed or merged.
pub fn outline(files: &[PathBuf], options: &Options) -> Result<Option<Outline>, Problems> {
    let mut diagnostics = Diagnostics::default();
    let given = if is_stdin(files, options) { None } else { given(files, options, &mut diagnostics) };
    let Some(given) = given else { return Ok(None) };
    let Some((name, model)) =
        model(given, options, &mut diagnostics).and_then(|model| Some((model.name.clone()?, model)))
    else {
        return diagnostics.finish(None).map(|(outline, _)| outline);
    };
    let disabled =
        |(name, inactive_profiles)| (name, ServiceOutline { inactive_profiles, ..ServiceOutline::default() });
    let mut services: BTreeMap<String, ServiceOutline> = model.left_out.into_iter().map(disabled).collect();
    if let Some(Value::Mapping(enabled)) = model.root.entry("services").map(|entry| &entry.value.value) {
        for entry in enabled {
            for step in pre_start::names(&entry.key, &entry.value) {
                services.entry(step).or_default();
            }
            let service = services.entry(entry.key.clone()).or_default();
            service.is_built = entry.value.entry("build").is_some();
            if let Some(Value::Scalar { text, .. }) = entry.value.entry("image").map(|image| &image.value.value) {
                service.is_named_after_image = text.split([':', '@']).next() == Some(&entry.key);
            }
        }
    }
    Ok(Some(Outline { name, services, renamed: model.renamed }))
}

/// The directory of the project that [`load`](crate::load) would read, even if its files cannot be parsed.
pub fn directory(files: &[PathBuf], options: &Options) -> Option<PathBuf> {
    let given = if is_stdin(files, options) { None } else { given(files, options, &mut Diagnostics::default()) };
    given.map(|given| given.directory)
}

fn is_stdin(files: &[PathBuf], options: &Options) -> bool {
    options.files.iter().chain(files).any(|file| file.as_os_str() == "-")
        || options.environment.get("COMPOSE_FILE").is_some_and(|file| file == "-")
}

/// A variable of the process, or else of the project's env files. [`load`](crate::load) reports unreadable files.
pub fn variable(name: &str, options: &Options) -> Option<String> {
    let mut diagnostics = Diagnostics::default();
    let given = if is_stdin(&[], options) { None } else { given(&[] as &[PathBuf], options, &mut diagnostics) };
    let Some(given) = given else { return options.environment.get(name).cloned() };
    all_variables(&given.directory, given.variables, options, &mut diagnostics).get(name).map(str::to_owned)
}

/// `COMPOSE_PROJECT_NAME` from the environment or from `.env`. [`load`](crate::load) reports unreadable files.
pub fn name_from_environment(files: &[PathBuf], options: &Options) -> Option<String> {
    let mut diagnostics = Diagnostics::default();
    let given = given(files, options, &mut diagnostics)?;
    let variables = all_variables(&given.directory, given.variables, options, &mut diagnostics);
    project::from_environment(&variables).map(str::to_owned)
}
