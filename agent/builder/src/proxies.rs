//! Passes the agent's proxy settings to RUN steps. They are in neither the cache key nor the image.

use std::{collections::BTreeMap, net::IpAddr};

use reqwest::Url;
use roster_dockerfile::PROXIES;
use roster_model::spec::NetworkMode;

/// Adds each of the agent's proxy variables in upper and lower case, unless the step sets it in either.
pub(super) fn add_defaults(
    env: &mut BTreeMap<String, String>,
    network: &NetworkMode,
    agent_variable: impl Fn(&str) -> Option<String>,
) {
    for upper in PROXIES {
        let names = [upper.to_owned(), upper.to_ascii_lowercase()];
        let Some(value) = names.iter().find_map(|name| agent_variable(name)) else { continue };
        let is_usable = match network {
            NetworkMode::Host => true,
            NetworkMode::None => false,
            NetworkMode::Bridge | NetworkMode::Service(_) => upper == "NO_PROXY" || !is_loopback(&value),
        };
        if is_usable && !names.iter().any(|name| env.contains_key(name)) {
            env.extend(names.map(|name| (name, value.clone())));
        }
    }
}

fn is_loopback(proxy: &str) -> bool {
    let authority = proxy.split_once("://").map_or(proxy, |(_, rest)| rest);
    Url::parse(&format!("http://{authority}")).is_ok_and(|url| {
        let host = url.host_str().unwrap_or_default().trim_matches(['[', ']']);
        host == "localhost" || host.parse::<IpAddr>().is_ok_and(|address| address.is_loopback())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_step_gets_the_proxies_that_it_can_reach_and_does_not_set() {
        let agent = BTreeMap::from([("http_proxy", "lan:1"), ("HTTPS_PROXY", "http://[::1]:2"), ("NO_PROXY", "lan")]);
        let variables = |network: NetworkMode| {
            let mut env = BTreeMap::from([("no_proxy".to_owned(), String::new())]);
            add_defaults(&mut env, &network, |name| agent.get(name).map(|value| (*value).to_owned()));
            env.iter().map(|(name, value)| format!("{name}={value}")).collect::<Vec<_>>().join(" ")
        };
        assert_eq!(variables(NetworkMode::Bridge), "HTTP_PROXY=lan:1 http_proxy=lan:1 no_proxy=");
        assert_eq!(variables(NetworkMode::None), "no_proxy=");
        assert!(variables(NetworkMode::Host).contains("https_proxy=http://[::1]:2"));
    }
}
