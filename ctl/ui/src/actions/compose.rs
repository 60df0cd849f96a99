//! Reads a pasted Compose file as `rctl apply -` does, but refuses one that needs builds or local files.

use std::collections::BTreeSet;

use roster_client::{
    Notice,
    images::{self, Purpose},
    owners,
};
use roster_compose::{Loaded, Options};
use roster_util::task::blocking;

use crate::{
    app::App,
    error::{Error, Result},
};

/// Returns the file, with its tags resolved to digests, and warnings.
pub(super) async fn load(
    app: &App,
    text: String,
    project_name: Option<String>,
    purpose: Purpose,
) -> Result<(Loaded, Vec<String>)> {
    // The file may name others, such as env files.
    let loaded = blocking(move || {
        let options = Options { project_name, environment: Options::process_environment(), ..Options::default() };
        let directory = std::env::current_dir().map_err(Error::internal)?;
        roster_compose::load_input("compose.yaml", text, directory, &options).map_err(Error::invalid)
    });
    let mut loaded = loaded.await?;
    if let Some(service) = loaded.builds.keys().next() {
        return Err(Error::invalid(format!("service {service} has `build`, which needs `rctl apply`")));
    }
    let project_mounts = loaded.project_mounts.iter().map(|project| &project.mount);
    if let Some(mount) = loaded.sent.iter().chain(project_mounts).chain(&loaded.home_mounts).next() {
        let (service, source) = (&mount.service, mount.source.display());
        return Err(Error::invalid(format!(
            "service {service} mounts the local path {source}, which needs `rctl apply`"
        )));
    }
    let mut warnings: Vec<String> = loaded.warnings.iter().map(ToString::to_string).collect();
    let report = |notice: Notice| warnings.push(notice.to_string());
    images::pin_file(&app.control(), &mut loaded, purpose, app.options.login, report).await?;
    Ok((loaded, warnings))
}

/// Refuses the unset variables that would do harm. Returns the names to store with the apply.
pub(super) async fn check_variables(app: &App, file: &Loaded) -> Result<BTreeSet<String>> {
    let had_value = owners::variables_with_value(&app.control(), file.stack.name.as_str()).await?;
    file.variables.check(&file.stack, &had_value).map_err(Error::invalid)
}
