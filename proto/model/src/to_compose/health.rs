//! Probes and hooks.

use serde_json::json;

use super::mapping::{Entry, Mapping, object};
use crate::spec::{HealthTest, Healthcheck, Hook, HttpProbe, NetworkProbe, ProbeProtocol};

pub(super) fn put_check(out: &mut Mapping, section: &str, check: &Healthcheck) {
    let Healthcheck { test, interval, timeout, retries, start_period, start_interval } = check;
    let at = |key: &str| format!("{section}.{key}");
    match test {
        HealthTest::Inherit => {}
        HealthTest::Disabled => out.put(&at("test"), Entry::new(["NONE"], "NONE")),
        HealthTest::Command(words) => {
            out.put(&at("test"), Entry::new([&["CMD".to_owned()][..], words].concat(), Entry::command(words).text));
        }
        HealthTest::Shell(line) => out.put(&at("test"), Entry::new(["CMD-SHELL", line], line)),
        HealthTest::Network(probe) => put_network_probe(out, section, probe),
    }
    out.put(&at("interval"), *interval);
    out.put(&at("timeout"), *timeout);
    out.put(&at("retries"), *retries);
    out.put(&at("start_period"), *start_period);
    out.put(&at("start_interval"), *start_interval);
}

fn put_network_probe(out: &mut Mapping, section: &str, NetworkProbe { port, protocol }: &NetworkProbe) {
    let at = |key: &str| format!("{section}.{key}");
    let port = u32::from(*port);
    match protocol {
        ProbeProtocol::Tcp => out.put(&at("x-tcp.port"), port),
        ProbeProtocol::Http(HttpProbe { path, tls, headers, statuses }) => {
            out.put(&at("x-http.port"), port);
            out.put(&at("x-http.path"), path.as_str());
            out.put(&at("x-http.scheme"), tls.then_some("https"));
            out.put_map(&at("x-http.headers"), headers);
            out.put(&at("x-http.status"), Entry::list(statuses.iter().map(|status| Entry::new(*status, status))));
        }
        ProbeProtocol::Grpc { service } => {
            out.put(&at("x-grpc.port"), port);
            out.put(&at("x-grpc.service"), Some(service.as_str()).filter(|service| !service.is_empty()));
        }
    }
}

pub(super) fn put_hooks(out: &mut Mapping, key: &str, hooks: &[Hook]) {
    let entry = |Hook { command, user, privileged, working_dir, environment }: &Hook| {
        let json = object([
            ("command", json!(command)),
            ("user", json!(user)),
            ("privileged", json!(privileged)),
            ("working_dir", json!(working_dir)),
            ("environment", json!(environment)),
        ]);
        let is_plain = json.as_object().is_some_and(|keys| keys.len() == 1);
        let text = if is_plain { Entry::command(command).text } else { json.to_string() };
        Entry { json, text }
    };
    out.put(key, Entry::list(hooks.iter().map(entry)));
}
