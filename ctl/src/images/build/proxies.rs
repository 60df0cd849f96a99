//! Default build arguments from `proxies.default` in Docker's `config.json`.

use std::{collections::BTreeMap, fs, io};

use roster_ctl_common::error::Error;
use roster_dockerfile::PROXIES;
use serde_json::Value;

/// Adds each proxy in upper and lower case, unless `args` has it in either.
pub(super) fn add_defaults(args: &mut BTreeMap<String, String>) -> Result<(), Error> {
    let path = crate::images::registry::config_path();
    match fs::read(&path).and_then(|config| add_from(&config, args)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result.map_err(|error| Error::io(format!("cannot read the proxies in {}", path.display()), error)),
    }
}

fn add_from(config: &[u8], args: &mut BTreeMap<String, String>) -> io::Result<()> {
    if config.trim_ascii().is_empty() {
        return Ok(());
    }
    let config: Value = serde_json::from_slice(config)?;
    for upper in PROXIES {
        let lower = upper.to_ascii_lowercase();
        let key = lower.replace("_proxy", "Proxy");
        let value = match &config["proxies"]["default"][key.as_str()] {
            Value::Null => continue,
            Value::String(value) => value,
            _ => return Err(io::Error::other(format!("proxies.default.{key} must be a string"))),
        };
        if !value.is_empty() && !args.keys().any(|name| name.eq_ignore_ascii_case(upper)) {
            args.extend([(upper.to_owned(), value.clone()), (lower, value.clone())]);
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn build_arguments_override_the_configured_proxies() {
        let mut args = BTreeMap::from([("no_proxy".to_owned(), String::new())]);
        add_from(br#"{"proxies": {"default": {"httpsProxy": "lan:1", "noProxy": "lan"}}}"#, &mut args).unwrap();
        let assignments: Vec<String> = args.iter().map(|(name, value)| format!("{name}={value}")).collect();
        assert_eq!(assignments, ["HTTPS_PROXY=lan:1", "https_proxy=lan:1", "no_proxy="]);

        let error = add_from(br#"{"proxies": {"default": {"httpProxy": 1}}}"#, &mut args).unwrap_err();
        assert_eq!(error.to_string(), "proxies.default.httpProxy must be a string");
    }
}
