//! Applies a stack with the system's command line tool, and waits for the rollout.

use std::{fs, io, time::Duration};

use super::{Stack, manifest};
use crate::orchestrators::{
    sandbox::Result,
    systems::System,
    terminal::{self, Exit},
    updates::{check_responses, poll},
};

/// The slowest update starts three replicas in turn, for 60 s each.
pub(in crate::orchestrators) const TIMEOUT: Duration = Duration::from_secs(240);

impl Stack {
    /// Applies the first version, and waits until it serves.
    pub(in crate::orchestrators) fn deploy(&self, system: System) -> Result<()> {
        self.deploy_until(system, || check_responses(self.id, &[]))
    }

    /// Applies the first version, and waits until `check` succeeds.
    pub(in crate::orchestrators) fn deploy_until(
        &self,
        system: System,
        check: impl Fn() -> io::Result<()>,
    ) -> Result<()> {
        let mut transcript = String::new();
        // With a timeout, rctl keeps waiting if replicas fail until their dependencies run.
        let exit = self.apply_with(system, &format!("--timeout={}s", TIMEOUT.as_secs()), &mut transcript)?;
        if !exit.is_success() {
            return Err(format!("cannot deploy {}: {exit}\n{}", self.name(), terminal::last_lines(&transcript)).into());
        }
        poll(TIMEOUT, || Ok(check()?)).map_err(|error| format!("{} does not serve: {error}", self.name()).into())
    }

    /// Applies an update as a user at a terminal does, and appends the output to `transcript`.
    pub(in crate::orchestrators) fn apply(&self, system: System, transcript: &mut String) -> Result<Exit> {
        self.apply_with(system, "", transcript)
    }

    /// Like [`Self::apply`], for a user who confirms what rctl asks about, such as an empty volume for a database.
    pub(in crate::orchestrators) fn apply_and_confirm(&self, system: System, transcript: &mut String) -> Result<Exit> {
        let exit = self.apply(system, transcript)?;
        if exit.code == Some(1) && transcript.contains("--yes") {
            return self.apply_with(system, "--yes", transcript);
        }
        Ok(exit)
    }

    fn apply_with(&self, system: System, rctl_options: &str, transcript: &mut String) -> Result<Exit> {
        let name = self.name();
        fs::create_dir_all(format!("{name}/src"))?;
        let lines = if system == System::Kubernetes {
            fs::write(format!("{name}/objects.json"), manifest::objects(self).to_string())?;
            vec![
                format!("kubectl apply --validate=false --prune -l stack={name} -f objects.json"),
                format!("kubectl rollout status deployment,daemonset,statefulset -l stack={name}"),
            ]
        } else {
            if let Some(code) = self.code {
                fs::write(format!("{name}/src/main"), code)?;
            }
            fs::write(format!("{name}/compose.yaml"), format!("{:#}", self.compose_file()))?;
            vec![format!("rctl apply --prune {rctl_options}")]
        };
        terminal::run(&lines, &name, TIMEOUT, transcript)
    }
}
