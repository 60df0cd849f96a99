//! The option `-e`.

use std::env;

use roster_compose::outline;
use roster_ctl_common::{error::Error, project};

/// A name without a value takes it from rctl's environment, if it is set there.
pub(crate) fn environment(wanted: &[String]) -> Result<Vec<String>, Error> {
    resolve(wanted, |_| None)
}

/// Like [`environment`], for a service. As in Compose, the project's `.env` has further values.
pub(crate) fn service_environment(wanted: &[String]) -> Result<Vec<String>, Error> {
    resolve(wanted, |name| outline::variable(name, &project::compose_options()))
}

fn resolve(wanted: &[String], fallback: impl Fn(&str) -> Option<String>) -> Result<Vec<String>, Error> {
    let mut found = Vec::with_capacity(wanted.len());
    for variable in wanted {
        if variable.split('=').next().is_none_or(str::is_empty) {
            return Err(Error::Usage(format!(
                "-e {variable:?}: write NAME=VALUE, or NAME to use the value from rctl's environment"
            )));
        }
        if variable.contains('=') {
            found.push(variable.clone());
        } else if let Some(value) = env::var_os(variable) {
            let value = value
                .into_string()
                .map_err(|_| Error::Usage(format!("-e {variable}: its value is not valid UTF-8")))?;
            found.push(format!("{variable}={value}"));
        } else if let Some(value) = fallback(variable) {
            found.push(format!("{variable}={value}"));
        }
    }
    Ok(found)
}
