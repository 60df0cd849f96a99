//! Probes and hooks.

use std::time::Duration;

use roster_model::spec::{HealthTest, Healthcheck, Hook, HttpProbe, NetworkProbe, ProbeProtocol};

use super::{ConvertError, micros, optional, port};
use crate::wire::{
    self,
    network_probe::{Grpc, Http, Protocol, Tcp},
};

impl From<Healthcheck> for wire::Healthcheck {
    fn from(check: Healthcheck) -> Self {
        use wire::healthcheck::{Disabled, Inherit, Test};
        let (test, network) = match check.test {
            HealthTest::Inherit => (Test::Inherit(Inherit {}), None),
            HealthTest::Disabled => (Test::Disabled(Disabled {}), None),
            HealthTest::Command(values) => (Test::Command(wire::StringList { values }), None),
            HealthTest::Shell(line) => (Test::Shell(line), None),
            HealthTest::Network(probe) => (Test::Inherit(Inherit {}), Some(probe.into())),
        };
        Self {
            test: Some(test),
            network,
            interval: check.interval.map(micros),
            timeout: check.timeout.map(micros),
            retries: check.retries,
            start_period: check.start_period.map(micros),
            start_interval: check.start_interval.map(micros),
        }
    }
}

impl TryFrom<wire::Healthcheck> for Healthcheck {
    type Error = ConvertError;
    fn try_from(check: wire::Healthcheck) -> Result<Self, ConvertError> {
        use wire::healthcheck::Test;
        Ok(Self {
            test: match (optional("network", check.network)?, check.test) {
                (Some(probe), _) => HealthTest::Network(probe),
                (None, None) => return Err(ConvertError::missing("test")),
                (None, Some(Test::Inherit(_))) => HealthTest::Inherit,
                (None, Some(Test::Disabled(_))) => HealthTest::Disabled,
                (None, Some(Test::Command(list))) => HealthTest::Command(list.values),
                (None, Some(Test::Shell(line))) => HealthTest::Shell(line),
            },
            interval: check.interval.map(Duration::from_micros),
            timeout: check.timeout.map(Duration::from_micros),
            retries: check.retries,
            start_period: check.start_period.map(Duration::from_micros),
            start_interval: check.start_interval.map(Duration::from_micros),
        })
    }
}

impl From<NetworkProbe> for wire::NetworkProbe {
    fn from(probe: NetworkProbe) -> Self {
        let protocol = match probe.protocol {
            ProbeProtocol::Tcp => Protocol::Tcp(Tcp {}),
            ProbeProtocol::Http(HttpProbe { path, tls, headers, statuses }) => {
                Protocol::Http(Http { path, tls, headers, statuses: statuses.into_iter().map(u32::from).collect() })
            }
            ProbeProtocol::Grpc { service } => Protocol::Grpc(Grpc { service }),
        };
        Self { port: probe.port.into(), protocol: Some(protocol) }
    }
}

impl TryFrom<wire::NetworkProbe> for NetworkProbe {
    type Error = ConvertError;
    fn try_from(probe: wire::NetworkProbe) -> Result<Self, ConvertError> {
        let protocol = match probe.protocol.ok_or_else(|| ConvertError::missing("protocol"))? {
            Protocol::Tcp(_) => ProbeProtocol::Tcp,
            Protocol::Http(Http { path, tls, headers, statuses }) => {
                // Validation refuses the saturated value like any other that is not a status.
                let statuses = statuses.into_iter().map(|status| u16::try_from(status).unwrap_or(u16::MAX)).collect();
                ProbeProtocol::Http(HttpProbe { path, tls, headers, statuses })
            }
            Protocol::Grpc(Grpc { service }) => ProbeProtocol::Grpc { service },
        };
        Ok(Self { port: port("port", probe.port)?, protocol })
    }
}

impl From<Hook> for wire::Hook {
    fn from(Hook { command, user, privileged, working_dir, environment }: Hook) -> Self {
        Self { command, user, privileged, working_dir, environment }
    }
}

impl From<wire::Hook> for Hook {
    fn from(wire::Hook { command, user, privileged, working_dir, environment }: wire::Hook) -> Self {
        Self { command, user, privileged, working_dir, environment }
    }
}
