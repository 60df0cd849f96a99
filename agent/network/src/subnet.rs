//! Detects conflicts between a subnet and the host's addresses and routes. Pure.

use std::{fmt, net::Ipv4Addr};

pub use roster_model::subnet::{InvalidSubnet, Subnet};

/// An address range that a host interface already uses or routes to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Claim {
    pub(super) what: ClaimKind,
    pub(super) address: Ipv4Addr,
    pub(super) prefix: u8,
    pub(super) interface: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ClaimKind {
    Address,
    Route,
}

impl fmt::Display for Claim {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let what = match self.what {
            ClaimKind::Address => "address",
            ClaimKind::Route => "route",
        };
        write!(f, "the {what} {}/{}", self.address, self.prefix)
    }
}

/// Default routes, and the two /1 routes that VPN clients install instead, match everything and claim nothing.
const SHORTEST_CLAIMING_PREFIX: u8 = 2;

/// The first claim of an interface other than `own` that would divert the subnet's packets. The kernel uses the longest
/// prefix, so a wider claim does not, unless it belongs to an address inside the subnet.
pub(super) fn collision(subnet: Subnet, own: Option<u32>, claims: &[Claim]) -> Option<&Claim> {
    claims.iter().find(|claim| {
        let is_within = claim.what == ClaimKind::Address && subnet.contains(claim.address);
        Some(claim.interface) != own
            && subnet.overlaps(claim.address, claim.prefix)
            && (claim.prefix >= subnet.prefix() || is_within)
    })
}

/// Wider routes that contain the subnet and are partly shadowed by it. Includes the connected routes of interface
/// addresses.
pub(super) fn surroundings(subnet: Subnet, claims: &[Claim]) -> impl Iterator<Item = &Claim> {
    claims.iter().filter(move |claim| {
        claim.what == ClaimKind::Route
            && (SHORTEST_CLAIMING_PREFIX..subnet.prefix()).contains(&claim.prefix)
            && subnet.overlaps(claim.address, claim.prefix)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn subnet(text: &str) -> Subnet {
        text.parse().unwrap()
    }

    #[test]
    fn collisions_leave_out_default_routes_and_the_own_interface() {
        let claim = |address: [u8; 4], prefix, interface| Claim {
            what: ClaimKind::Route,
            address: address.into(),
            prefix,
            interface,
        };
        let it = subnet("10.42.0.0/16");
        let claims =
            [claim([0; 4], 0, 1), claim([0; 4], 1, 1), claim([10, 43, 0, 0], 16, 1), claim([10, 42, 0, 0], 16, 9)];
        assert_eq!(collision(it, Some(9), &claims), None);
        assert_eq!(collision(it, None, &claims), Some(&claims[3]));
        assert!(collision(it, None, &[claim([10, 42, 200, 1], 32, 1)]).is_some());
    }

    #[test]
    fn a_wider_route_is_around_the_subnet_and_no_collision() {
        let claim = |what, address: [u8; 4], prefix| Claim { what, address: address.into(), prefix, interface: 1 };
        let it = subnet("10.42.0.0/16");
        let vpn = claim(ClaimKind::Route, [10, 0, 0, 0], 8);
        let others = [
            claim(ClaimKind::Route, [0; 4], 0),
            claim(ClaimKind::Route, [0; 4], 1),
            claim(ClaimKind::Route, [172, 16, 0, 0], 12),
            claim(ClaimKind::Address, [10, 7, 0, 1], 8),
        ];
        let claims = [&others[..], std::slice::from_ref(&vpn)].concat();
        assert_eq!(collision(it, None, &claims), None);
        assert_eq!(surroundings(it, &claims).collect::<Vec<_>>(), [&vpn]);
        assert!(collision(it, None, &[claim(ClaimKind::Address, [10, 42, 0, 9], 8)]).is_some());
    }
}
