//! Keeps users from changing the wrong stack, container, volume or image by accident: a terminal is asked, and a script
//! needs `--yes`.
//!
//! A command gets a *warning* for each stack that only other users have applied, and for each other object that another
//! user has created. An apply also gets one if the user has last applied the stack from another project. A project's
//! *ID* is derived from its Git remote, or else from its directory.
//!
//! For example, two users each have a directory `app`, so both projects get the stack name `app`. The second user's
//! first apply would replace the first user's services, and therefore asks.

mod project_id;
pub(crate) mod renames;

use std::{collections::BTreeMap, path::Path};

use roster_client::{Client, ConnectOptions, owners};
use roster_compose::Loaded;
use roster_ctl_common::{error::Error, git::GitError, notice, terminal, text::clean};
use roster_proto::wire::StackOwnersRequest;
use roster_util::task::blocking;

use crate::console::confirmation::confirm_risk;

/// What happens without a terminal and without `--yes`.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Script {
    Refused,
    Warned,
}

/// Prints the warnings of [`owners::warnings`], and asks once. `project` is the current project's stack.
pub(crate) fn confirm(
    warnings: &BTreeMap<String, String>,
    project: Option<&str>,
    script: Script,
    assume_yes: bool,
) -> Result<(), Error> {
    warn(warnings, project);
    if warnings.is_empty() || assume_yes || script == Script::Warned && !terminal::is_attended() {
        return Ok(());
    }
    let objects = Vec::from_iter(warnings.keys().map(String::as_str)).join(", ");
    let refusal = format!("nothing was done, because {objects} may belong to another user or project");
    confirm_risk(&format!("Continue with {objects}?"), &refusal)
}

/// Asks before a change to those of the selected objects that belong to other users.
pub(crate) async fn confirm_change(
    client: &Client,
    selected: StackOwnersRequest,
    options: &ConnectOptions,
) -> Result<(), Error> {
    confirm(&owners::warnings(client, selected, None).await?, None, Script::Refused, options.assume_yes)
}

/// Like [`confirm_change`], before a build moves tags. That changes no running service, so a script is only warned.
pub(crate) async fn confirm_new_tags(
    client: &Client,
    selected: StackOwnersRequest,
    options: &ConnectOptions,
) -> Result<(), Error> {
    confirm(&owners::warnings(client, selected, None).await?, None, Script::Warned, options.assume_yes)
}

/// Like [`confirm_change`]. Only warns if the prune goes on to ask its own question.
pub(crate) async fn check_prune(
    client: &Client,
    selected: StackOwnersRequest,
    is_forced: bool,
    options: &ConnectOptions,
) -> Result<(), Error> {
    if is_forced {
        return confirm_change(client, selected, options).await;
    }
    warn(&owners::warnings(client, selected, None).await?, None);
    Ok(())
}

pub(crate) fn warn(warnings: &BTreeMap<String, String>, project: Option<&str>) {
    warnings.values().for_each(|warning| notice::warn(&clean(warning)));
    if project.is_some_and(|stack| warnings.contains_key(stack)) {
        notice::note(
            "to give this project a stack of its own, set COMPOSE_PROJECT_NAME=NAME in its .env or in your shell",
        );
    }
}

/// The project's ID, and the error if that is only its directory because Git has failed.
pub(crate) async fn identify_project(directory: &Path) -> (String, Option<GitError>) {
    let owned = directory.to_owned();
    match blocking(move || project_id::read(&owned)).await {
        Ok(project) => (project, None),
        Err(error) => (project_id::from_directory(directory), Some(error)),
    }
}

/// The check for an apply. It is repeated after each plan, because another user may create the stack during a build.
pub(crate) struct ApplyGuard {
    stack: String,
    selected: StackOwnersRequest,
    pub(crate) project: String,
    /// What identifies the project without a Git remote.
    directory: String,
    pub(crate) is_confirmed: bool,
    assume_yes: bool,
    /// Why `project` is only the directory.
    git_error: Option<GitError>,
}

impl ApplyGuard {
    pub(crate) async fn new(loaded: &Loaded, options: &ConnectOptions) -> Self {
        let (project, git_error) = identify_project(&loaded.directory).await;
        let selected = owners::for_file(&loaded.stack);
        let (stack, directory) = (loaded.stack.name.to_string(), project_id::from_directory(&loaded.directory));
        Self { stack, selected, project, directory, is_confirmed: false, assume_yes: options.assume_yes, git_error }
    }

    pub(crate) async fn confirm(&mut self, client: &Client) -> Result<(), Error> {
        self.confirm_after(client, async {}).await
    }

    /// Queries the controller while `work` runs. The question comes afterwards, because it blocks the thread.
    pub(crate) async fn confirm_after(&mut self, client: &Client, work: impl Future<Output = ()>) -> Result<(), Error> {
        if self.is_confirmed {
            work.await;
            return Ok(());
        }
        let ((), warnings) = tokio::join!(work, self.warnings(client));
        let warnings = warnings?;
        let is_only_about_stack = warnings.len() == 1 && warnings.contains_key(&self.stack);
        let is_own_stack = is_only_about_stack && self.is_from_same_repository(client).await?;
        // If the only warning is about the stack, a script in the same repository as the last apply, such as a CI job,
        // is not refused.
        let script = if is_own_stack { Script::Warned } else { Script::Refused };
        confirm(&warnings, Some(&self.stack), script, self.assume_yes)?;
        self.is_confirmed = !warnings.is_empty();
        Ok(())
    }

    /// Whether the stack was last applied from this Git repository, or from this checkout before it had a remote.
    async fn is_from_same_repository(&self, client: &Client) -> Result<bool, Error> {
        let has_remote = self.project != self.directory;
        let latest = owners::latest_project(client, &self.stack).await?;
        Ok(has_remote && latest.is_some_and(|latest| latest == self.project || latest == self.directory))
    }

    pub(crate) async fn warn(&self, client: &Client) -> Result<(), Error> {
        warn(&self.warnings(client).await?, Some(&self.stack));
        Ok(())
    }

    async fn warnings(&self, client: &Client) -> Result<BTreeMap<String, String>, Error> {
        let warnings = owners::warnings(client, self.selected.clone(), Some(&self.project)).await?;
        if warnings.is_empty() {
            return Ok(warnings);
        }
        let stack = &self.stack;
        if !warnings.contains_key(stack) {
            // The warnings are about other objects than the stack, and are combined into one. For the stack's key,
            // `warn` advises another stack name. That helps only if all objects are volumes named after the stack.
            let prefix = format!("volume {stack}_");
            let is_named_after_stack = warnings.keys().all(|object| object.starts_with(&prefix));
            let objects = Vec::from_iter(warnings.keys().map(String::as_str)).join(", ");
            let key = if is_named_after_stack { stack.clone() } else { objects };
            let reasons = Vec::from_iter(warnings.into_values()).join(", ");
            return Ok([(key, format!("stack {stack} would get another user's data: {reasons}"))].into());
        }
        if let Some(error) = &self.git_error {
            notice::note(&format!("this project is identified by its directory, and not by its Git remote: {error}"));
        }
        Ok(warnings)
    }
}
