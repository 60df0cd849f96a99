//! Parses an image's configuration: the OCI fields and Docker's healthcheck. No I/O.

use std::{sync::Arc, time::Duration};

use oci_spec::image::{ImageConfiguration, Os};
use roster_model::spec::{HealthTest, Healthcheck};
use serde::Deserialize;
use serde_json::{Map, Value, json};

use super::{digest::Digest, error::ImageError, limits::Limits, platform::host_architecture};

#[derive(Clone, Debug)]
pub(super) struct ParsedConfig {
    /// Without the history, which only records how the image was built and may be long.
    pub(super) config: Arc<ImageConfiguration>,
    pub(super) healthcheck: Option<Healthcheck>,
    /// Lowest first.
    pub(super) diff_ids: Vec<Digest>,
}

impl ParsedConfig {
    pub(super) fn parse(bytes: &[u8], place: &str, limits: &Limits) -> Result<Self, ImageError> {
        let malformed = |error: serde_json::Error| ImageError::bad(place, format!("its configuration: {error}"));
        let mut fields: Map<String, Value> = serde_json::from_slice(bytes).map_err(malformed)?;
        fields.remove("history");
        // Some builders omit the OS or architecture. Apply the same defaults as Docker.
        for (field, usual) in [("os", "linux"), ("architecture", host_architecture())] {
            let value = fields.entry(field).or_insert(Value::Null);
            if value.is_null() || value == "" {
                *value = usual.into();
            }
        }
        if let Some(Value::Object(settings)) = fields.get_mut("config") {
            normalize_settings(settings);
        }
        let fields = Value::Object(fields);
        let extension = Extension::deserialize(&fields).map_err(malformed)?;
        let config: ImageConfiguration = serde_json::from_value(fields).map_err(malformed)?;
        if *config.os() != Os::Linux {
            return Err(ImageError::bad(place, format!("it is built for {}, not for linux", config.os())));
        }
        let layers = config.rootfs().diff_ids();
        if layers.len() > limits.layers {
            let what = format!("the number of layers of {place}");
            return Err(ImageError::TooLarge { what, limit: limits.layers as u64 });
        }
        let diff_ids = layers
            .iter()
            .map(|text| text.parse::<Digest>().map_err(|error| ImageError::bad(place, error.to_string())))
            .collect::<Result<_, _>>()?;
        let healthcheck = extension.config.and_then(|config| config.healthcheck).map(DockerHealthcheck::into_spec);
        Ok(Self { config: Arc::new(config), healthcheck, diff_ids })
    }
}

/// Rewrites the forms that Docker accepts, but the OCI specification does not: `null` as a value in a map, and a string
/// as a command.
fn normalize_settings(settings: &mut Map<String, Value>) {
    for (key, value) in settings {
        match (key.as_str(), value) {
            ("Volumes" | "ExposedPorts", Value::Object(map)) => map.values_mut().for_each(|value| *value = json!({})),
            ("Labels", Value::Object(map)) => {
                map.values_mut().filter(|value| value.is_null()).for_each(|value| *value = json!(""));
            }
            ("Cmd" | "Entrypoint", value @ Value::String(_)) => *value = json!([value.take()]),
            _ => {}
        }
    }
}

/// The field Docker adds to OCI's configuration (moby, `api/types/container`, HealthConfig).
#[derive(Debug, Deserialize)]
struct Extension {
    config: Option<ExtensionConfig>,
}

#[derive(Debug, Deserialize)]
struct ExtensionConfig {
    #[serde(rename = "Healthcheck")]
    healthcheck: Option<DockerHealthcheck>,
}

/// Times in nanoseconds; 0 is "not set".
#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
#[derive(Default)]
struct DockerHealthcheck {
    test: Option<Vec<String>>,
    interval: i64,
    timeout: i64,
    start_period: i64,
    start_interval: i64,
    retries: i64,
}

impl DockerHealthcheck {
    fn into_spec(self) -> Healthcheck {
        let duration = |nanos: i64| u64::try_from(nanos).ok().filter(|n| *n > 0).map(Duration::from_nanos);
        let mut words = self.test.unwrap_or_default().into_iter();
        let test = match words.next().as_deref() {
            Some("NONE") => HealthTest::Disabled,
            Some("CMD") => HealthTest::Command(words.collect()),
            Some("CMD-SHELL") => HealthTest::Shell(words.collect::<Vec<_>>().join(" ")),
            _ => HealthTest::Inherit,
        };
        Healthcheck {
            test,
            interval: duration(self.interval),
            timeout: duration(self.timeout),
            retries: u32::try_from(self.retries).ok().filter(|n| *n > 0),
            start_period: duration(self.start_period),
            start_interval: duration(self.start_interval),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_forms_that_only_docker_accepts_are_read() {
        let settings =
            json!({"Volumes": {"/v": null}, "ExposedPorts": {"80/tcp": null}, "Labels": {"a": null}, "Cmd": "/x"});
        let whole = json!({"config": settings, "rootfs": {"type": "layers", "diff_ids": []}});
        let parsed = ParsedConfig::parse(whole.to_string().as_bytes(), "the image", &Limits::default()).unwrap();
        let settings = parsed.config.config().as_ref().unwrap();
        assert_eq!((settings.volumes(), settings.cmd()), (&Some(vec!["/v".to_owned()]), &Some(vec!["/x".to_owned()])));
        assert_eq!(settings.labels().as_ref().unwrap()["a"], "");
    }
}
