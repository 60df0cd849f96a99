//! The current project: the stack that `rctl apply` would deploy from this directory.

use std::{fs, path::PathBuf, sync::OnceLock};

use roster_compose::{
    Loaded, Options,
    outline::{Outline, outline},
};

use crate::{error::Error, git};

/// The options before rctl's command, which every reader of the project uses.
static SELECTION: OnceLock<Options> = OnceLock::new();

/// Sets those options for the rest of the process. A missing file is an error at once, because a name would otherwise
/// mean another stack's service.
pub fn select(options: Options) -> Result<(), Error> {
    let files = options.files.iter().filter(|file| file.as_os_str() != "-");
    for path in files.chain(&options.env_files).chain(&options.project_directory) {
        fs::metadata(path).map_err(|error| Error::io(format!("cannot read {}", path.display()), error))?;
    }
    SELECTION.get_or_init(|| options);
    Ok(())
}

/// Whether options before the command name a project, so that the command is only about that one.
pub fn is_selected() -> bool {
    SELECTION.get().is_some_and(|options| {
        !options.files.is_empty() || options.project_name.is_some() || options.project_directory.is_some()
    })
}

/// `None`: there is neither a Compose file nor a project name.
pub fn current() -> Result<Option<Outline>, Error> {
    let options = compose_options();
    let name = options.project_name.as_ref().or(options.environment.get("COMPOSE_PROJECT_NAME"));
    let without_file = |name| Outline { name, services: Default::default(), renamed: Default::default() };
    Ok(outline(&[], &options)?.or(name.and_then(|name| name.parse().ok()).map(without_file)))
}

/// For commands that also work without a project, so that a mistake in its file does not stop them.
pub fn current_if_readable() -> Option<Outline> {
    current().ok().flatten()
}

/// Whether the target, such as `web`, `web.2` or `shop/web`, names a service of the project's file.
pub fn has_service(target: &str) -> bool {
    current_if_readable().is_some_and(|project| {
        let name = target.strip_prefix(&format!("{}/", project.name)).unwrap_or(target);
        project.services.contains_key(service_name(name))
    })
}

/// As in Compose, naming a service activates its profiles.
pub fn load(files: &[PathBuf], mut options: Options, services: &[String]) -> Result<Loaded, Error> {
    if !services.is_empty()
        && let Some(mut project) = outline(files, &options)?
    {
        let named = services.iter().filter_map(|name| project.services.remove(name));
        options.profiles.extend(named.flat_map(|service| service.inactive_profiles));
    }
    options.services = services.to_vec();
    Ok(roster_compose::load(files, &options)?)
}

pub fn compose_options() -> Options {
    let selection = SELECTION.get().cloned().unwrap_or_default();
    Options { environment: Options::process_environment(), is_ignored: Some(git::is_ignored), ..selection }
}

/// `web` for `web.2`.
pub fn service_name(target: &str) -> &str {
    target.split_once('.').map_or(target, |(service, _)| service)
}
