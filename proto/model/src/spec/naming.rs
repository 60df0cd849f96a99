//! Validation of networks and DNS names, shared by `rctl` and the controller.

use std::net::Ipv4Addr;

use super::{NetworkSpec, rules::RuleError};
use crate::subnet::Subnet;

/// From the minimum that IPv4 needs (RFC 791) to the maximum packet size.
const MTUS: std::ops::RangeInclusive<u32> = 576..=65_535;

/// Validates a DNS name. `_` is allowed, because service names may contain it.
pub fn host_name(name: &str) -> Result<(), RuleError> {
    let is_label = |label: &str| {
        (1..=63).contains(&label.len())
            && !label.starts_with('-')
            && !label.ends_with('-')
            && label.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '-' | '_'))
    };
    if name.len() <= 253 && name.split('.').all(is_label) {
        return Ok(());
    }
    let shown: String = name.chars().take(60).collect();
    let help = "use letters, digits, `-` and `_`, up to 63 between two dots";
    Err(RuleError::new(format_args!("{shown:?} is not a valid DNS name"), help))
}

/// Validates a resolv.conf(5) option, which must be a single word.
pub fn dns_option(option: &str) -> Result<(), RuleError> {
    if (1..=64).contains(&option.len()) && option.chars().all(|c| c.is_ascii_graphic() && c != '#' && c != ';') {
        return Ok(());
    }
    Err(RuleError::new(format_args!("{option:?} is not an option of resolv.conf"), "write one like `ndots:2`"))
}

impl NetworkSpec {
    /// Returns all errors, each with the key at which to report it.
    pub fn problems(&self) -> Vec<(&'static str, RuleError)> {
        let mut found = Vec::new();
        let mut inside = |key, what: &str, address: Ipv4Addr| match self.subnet {
            Some(subnet) if subnet.contains(address) => {}
            Some(subnet) => {
                let what = format!("the {what} {address} lies outside the subnet {subnet}");
                found.push((key, RuleError::new(what, "choose one within it")));
            }
            None => {
                let what = format!("the {what} {address} needs a subnet");
                found.push((key, RuleError::new(what, "also set `subnet`")));
            }
        };
        if let Some(gateway) = self.gateway {
            inside("gateway", "gateway", gateway);
        }
        for address in self.reserved.values() {
            inside("aux_addresses", "address", *address);
        }
        if let Some(range) = self.ip_range {
            inside("ip_range", "range", range.network());
            let is_wider = |subnet: Subnet| range.prefix() < subnet.prefix();
            if let Some(subnet) = self.subnet.filter(|subnet| is_wider(*subnet)) {
                let what = format!("the range {range} is wider than the subnet {subnet}");
                found.push(("ip_range", RuleError::new(what, "choose one within it")));
            }
        }
        if let Some(mtu) = self.mtu.filter(|mtu| !MTUS.contains(mtu)) {
            let help = format!("use {} to {}", MTUS.start(), MTUS.end());
            found.push(("driver_opts", RuleError::new(format_args!("the MTU {mtu} is out of range"), help)));
        }
        found
    }
}
