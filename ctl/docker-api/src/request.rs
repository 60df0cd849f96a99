//! One request, with the state of the cluster at its time.

use std::{collections::BTreeMap, str::FromStr, sync::Arc, time::Duration};

use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use http::{HeaderMap, StatusCode};
use http_body_util::{BodyExt, Limited};
use hyper::{body::Incoming, upgrade::OnUpgrade};
use roster_model::{collect::CollectBTree, id::NodeId, spec::docker_api::Access, time::Timestamp};
use roster_proto::wire;
use serde_json::Value;
use tokio::time::timeout;

use crate::{
    api::{Api, default_node},
    error::{Error, Result},
    filters::{Filters, is_true},
    inventory::{Caller, Snapshot},
    objects::Container,
    sessions::Connection,
};

/// Maximum size of a JSON body: a secret of the maximum size in base64, with room to spare.
const MAX_JSON: usize = 2 << 20;

const BODY_TIMEOUT: Duration = Duration::from_secs(30);

pub(crate) struct Request {
    pub(crate) api: Arc<Api>,
    pub(crate) connection: Connection,
    pub(crate) snapshot: Snapshot,
    pub(crate) caller: Caller,
    pub(crate) query: Query,
    pub(crate) headers: HeaderMap,
    /// `None` once it was taken.
    pub(crate) body: Option<Incoming>,
    /// Set if the client asks to take the connection over.
    pub(crate) upgrade: Option<(OnUpgrade, Connection)>,
}

#[derive(Debug, Default)]
pub(crate) struct Query(Vec<(String, String)>);

impl Query {
    pub(crate) fn parse(query: &str) -> Self {
        Self(form_urlencoded::parse(query.as_bytes()).into_owned().collect())
    }

    pub(crate) fn all(&self, name: &str) -> impl Iterator<Item = &str> {
        self.0.iter().filter(move |(key, value)| key == name && !value.is_empty()).map(|(_, value)| value.as_str())
    }

    /// An empty value counts as absent.
    pub(crate) fn get(&self, name: &str) -> Option<&str> {
        self.all(name).next()
    }

    pub(crate) fn require(&self, name: &str) -> Result<&str> {
        self.get(name).ok_or_else(|| Error::invalid(format!("the parameter {name} is missing")))
    }

    pub(crate) fn flag(&self, name: &str) -> bool {
        self.get(name).is_some_and(is_true)
    }

    pub(crate) fn number<T: FromStr>(&self, name: &str) -> Result<Option<T>> {
        let parse =
            |text: &str| text.parse().map_err(|_| Error::invalid(format!("{name}: {text:?} is not a valid number")));
        self.get(name).map(parse).transpose()
    }

    pub(crate) fn time(&self, name: &str) -> Result<Option<Timestamp>> {
        Ok(self.get(name).map(time).transpose()?.filter(|time| time.0 > 0))
    }

    pub(crate) fn filters(&self, known: &[&str]) -> Result<Filters> {
        Filters::parse(self.get("filters").unwrap_or_default(), known)
    }
}

/// Parses seconds since the epoch with an optional fraction, a date with or without time and zone, or a duration before now.
pub(crate) fn time(text: &str) -> Result<Timestamp> {
    let (seconds, fraction) = text.split_once('.').unwrap_or((text, ""));
    let of_epoch =
        || seconds.parse::<u64>().ok()?.checked_mul(1_000_000)?.checked_add(format!("{fraction:0<6.6}").parse().ok()?);
    let local = || text.parse::<jiff::civil::DateTime>().ok()?.to_zoned_datetime(jiff::tz::TimeZone::system()).ok();
    let of_date = || {
        let moment = text.parse::<jiff::Timestamp>().ok().or_else(|| Some(local()?.timestamp()))?;
        u64::try_from(moment.as_microsecond()).ok()
    };
    let ago = || {
        let micros = u64::try_from(roster_model::units::duration(text).ok()?.as_micros()).ok()?;
        Some(roster_client::now().0.saturating_sub(micros))
    };
    of_epoch().or_else(of_date).or_else(ago).map(Timestamp).ok_or_else(|| {
        Error::invalid(format!("{text:?} is not a valid time: write 24h, 2026-01-31 or 2026-01-31T10:00:00Z"))
    })
}

impl Request {
    pub(crate) fn take_body(&mut self) -> Result<Incoming> {
        self.body.take().ok_or_else(|| Error::internal("the body was read twice"))
    }

    /// The body as JSON. An empty body is `null`.
    pub(crate) async fn json(&mut self) -> Result<Value> {
        let collected = timeout(BODY_TIMEOUT, Limited::new(self.take_body()?, MAX_JSON).collect()).await;
        let collected =
            collected.map_err(|_| Error::new(StatusCode::REQUEST_TIMEOUT, "the body did not arrive in time"))?;
        let bytes = collected.map_err(|error| {
            let message = format!("cannot read the body, which may have {} MiB: {error}", MAX_JSON >> 20);
            Error::new(StatusCode::PAYLOAD_TOO_LARGE, message)
        })?;
        match bytes.to_bytes() {
            bytes if bytes.is_empty() => Ok(Value::Null),
            bytes => serde_json::from_slice(&bytes).map_err(|error| Error::invalid(format!("invalid JSON: {error}"))),
        }
    }

    /// Refuses before work that the controller would refuse afterwards, or that it never sees.
    pub(crate) fn require(&self, needed: Access, action: &str) -> Result<()> {
        let remedy = match self.api.options.task {
            _ if self.caller.access >= needed => return Ok(()),
            Some(_) => format!("this container may not {action}; that takes `x-docker-api: {needed}` in its service"),
            None => format!("a viewer may not {action}; that takes an operator or admin"),
        };
        Err(Error::new(StatusCode::FORBIDDEN, remedy))
    }

    /// The containers that the caller's lists include.
    pub(crate) fn containers(&self) -> impl Iterator<Item = Container> {
        let scope = self.snapshot.scope(self.api.options.task.as_ref());
        self.snapshot.containers().filter(move |container| scope.is_none() || container.node() == scope.as_ref())
    }

    /// The node that stands for "the Docker host". All containers are created there, so that their bind mounts, volumes
    /// and published ports mean what the client expects.
    pub(crate) fn node(&self) -> Result<NodeId> {
        let (options, snapshot) = (&self.api.options, &self.snapshot);
        let of_caller = || snapshot.task(options.task.as_ref()?)?.1.task.node.clone();
        let default = || default_node(snapshot.nodes.values().map(Arc::as_ref));
        options.node.clone().or_else(of_caller).or_else(default).ok_or_else(|| Error::unavailable("no node has joined"))
    }

    /// The image on the node for new containers or, if that does not have it, on any other.
    pub(crate) async fn image(&self, reference: &str) -> Result<(wire::ImageDetails, Value)> {
        match self.api.images.details(reference, self.node()?.into()).await {
            Err(_) => self.api.images.details(reference, String::new()).await,
            found => found,
        }
    }

    /// The registry login in the header `X-Registry-Auth`, if it has one.
    pub(crate) fn registry_login(&self) -> Option<wire::RegistryLogin> {
        login(&self.encoded_header("x-registry-auth")?)
    }

    /// The logins in the header `X-Registry-Config`, by registry.
    pub(crate) fn registry_logins(&self) -> BTreeMap<String, wire::RegistryLogin> {
        let config = self.encoded_header("x-registry-config").unwrap_or_default();
        let entries = config.as_object().into_iter().flatten();
        entries.filter_map(|(registry, auth)| Some((registry.clone(), login(auth)?))).collect_map()
    }

    /// JSON in either alphabet of base64.
    fn encoded_header(&self, name: &str) -> Option<Value> {
        let encoded = self.headers.get(name)?.to_str().ok()?.trim_end_matches('=').replace('+', "-").replace('/', "_");
        serde_json::from_slice(&URL_SAFE_NO_PAD.decode(encoded).ok()?).ok()
    }
}

/// The filter `until` of a prune. Of several times the earliest applies, which deletes least.
pub(crate) fn until(filters: &Filters) -> Result<Option<Timestamp>> {
    Ok(filters.values("until").iter().map(|text| time(text)).collect::<Result<Vec<_>>>()?.into_iter().min())
}

pub(crate) fn login(auth: &Value) -> Option<wire::RegistryLogin> {
    let text = |key: &str| {
        let field = auth.as_object()?.iter().find(|(name, _)| name.eq_ignore_ascii_case(key));
        field?.1.as_str().map(str::to_owned)
    };
    let [user, password, identity_token] =
        ["username", "password", "identitytoken"].map(|key| text(key).unwrap_or_default());
    (!user.is_empty() || !identity_token.is_empty()).then_some(wire::RegistryLogin { user, password, identity_token })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_is_seconds_a_date_or_a_duration_before_now() {
        assert_eq!(time("12.5"), Ok(Timestamp(12_500_000)));
        assert_eq!(time("2020-01-01T10:00:00").unwrap().0 - time("2020-01-01").unwrap().0, 36_000_000_000);
        assert_eq!(time("12.000000999"), Ok(Timestamp(12_000_000)));
        assert_eq!(time("1970-01-01T01:01:00+01:00"), Ok(Timestamp(60_000_000)));
        assert!(time("24h").unwrap() < time("1h").unwrap());
        assert_eq!(time("yesterday").unwrap_err().status, 400);
        assert_eq!(
            until(&Filters::parse(r#"{"until": ["9", "3"]}"#, &["until"]).unwrap()),
            Ok(Some(Timestamp(3_000_000)))
        );
    }
}
