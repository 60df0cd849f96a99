//! Controllers of different releases must choose the same subnets, so the search is compared with its definition.

use std::net::Ipv4Addr;

use proptest::{collection::vec, option, prelude::*, test_runner::RngSeed};
use roster_model::{
    id::NetworkName,
    spec::{Connection, NetworkSpec},
    subnet::{Claim, ClaimKind, Subnet},
};

use super::*;

type Subnets = BTreeMap<NetworkName, Subnet>;

const POOL: u32 = Ipv4Addr::new(10, 192, 0, 0).to_bits();

fn overlap(one: &Subnet, other: &Subnet) -> bool {
    one.overlaps(other.network(), other.prefix())
}

/// The first subnet of the pool that overlaps nothing, or else the first that only shadows a wider route.
fn first_free(taken: &Subnets, claims: &[Claim]) -> Option<Subnet> {
    let pool = (0..1_024).map(|n| Subnet::new((POOL + (n << 12)).into(), 20).expect("a subnet"));
    let mut free = pool.filter(|subnet| !taken.values().any(|other| overlap(subnet, other)));
    let untouched =
        free.clone().find(|subnet| !claims.iter().any(|claim| subnet.overlaps(claim.address, claim.prefix)));
    untouched.or_else(|| free.find(|subnet| !claims.iter().any(|claim| claim.takes_from(*subnet))))
}

/// The subnets after the networks are stored one by one; `None` if one of them is refused.
fn expected(state: &ClusterState, networks: &BTreeMap<NetworkName, NetworkSpec>, claims: &[Claim]) -> Option<Subnets> {
    let mut taken = subnets(state);
    for (name, spec) in networks {
        if state.networks.get(name).is_some_and(|before| before.spec == *spec) {
            continue;
        }
        let subnet = spec.subnet.or_else(|| first_free(&taken, claims))?;
        taken.remove(name);
        if taken.values().any(|other| overlap(&subnet, other)) || claims.iter().any(|claim| claim.takes_from(subnet)) {
            return None;
        }
        taken.insert(name.clone(), subnet);
    }
    Some(taken)
}

fn subnets(state: &ClusterState) -> Subnets {
    state.networks.iter().map(|(name, network)| (name.clone(), network.subnet)).collect()
}

fn networks(subnets: Vec<Option<Subnet>>) -> BTreeMap<NetworkName, NetworkSpec> {
    let network =
        |(n, subnet)| (format!("s_{n:04}").parse().expect("a name"), NetworkSpec { subnet, ..Default::default() });
    subnets.into_iter().enumerate().map(network).collect()
}

/// Replaces the stack's service with one on these networks. The old one has no tasks, so their subnets may change.
fn put_on(service: &str, networks: BTreeMap<NetworkName, NetworkSpec>) -> Command {
    let connection = |network| Connection { network, aliases: Default::default(), address: None, gateway_priority: 0 };
    let mut spec = web(1);
    spec.task.networks = networks.keys().cloned().map(connection).collect();
    let stack = StackSpec { networks, ..StackSpec::of_services(id("x").stack, [(id(service).name, spec)].into()) };
    Command::PutStack { stack, prune: true, base: None, record: None, found: Default::default() }
}

/// An address near the start or the end of the pool, on either side.
fn address() -> impl Strategy<Value = u32> {
    prop_oneof![4 => POOL - (2 << 12)..POOL + (24 << 12), 1 => POOL + (1_020 << 12)..POOL + (1_026 << 12)]
}

fn subnet() -> impl Strategy<Value = Subnet> {
    let masked = |(address, prefix): (u32, u8)| Subnet::new((address & (u32::MAX << (32 - prefix))).into(), prefix);
    (address(), prop_oneof![1 => 8..18_u8, 9 => 18..26_u8]).prop_map(move |parts| masked(parts).expect("a subnet"))
}

fn claim() -> impl Strategy<Value = Claim> {
    let kind = prop_oneof![Just(ClaimKind::Address), Just(ClaimKind::Route)];
    (kind, address(), 0..=32_u8).prop_map(|(kind, address, prefix)| Claim {
        what: kind,
        address: address.into(),
        prefix,
        device: "eth0".to_owned(),
    })
}

fn with_claims(claims: Vec<Claim>) -> ClusterState {
    let mut state = ClusterState::default();
    let description = NodeDescription { claims, ..NodeDescription::default() }.into();
    assert_eq!(apply(&mut state, Command::RegisterNode { node: node(), description }), Outcome::Applied);
    state
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn subnets_are_those_of_an_exhaustive_search(
        claims in vec(claim(), 0..4),
        stacks in vec(vec(option::weighted(0.2, subnet()), 1..10), 1..5),
    ) {
        let mut state = with_claims(claims.clone());
        for (number, networks) in stacks.into_iter().map(networks).enumerate() {
            let expected = expected(&state, &networks, &claims);
            let outcome = apply(&mut state, put_on(&format!("web{number}"), networks));
            prop_assert_eq!((outcome == Outcome::Applied).then(|| subnets(&state)), expected, "{:?}", outcome);
        }
    }
}

#[test]
fn subnets_under_a_wider_route_come_last_and_none_is_used_twice() {
    let route = Claim { what: ClaimKind::Route, address: POOL.into(), prefix: 11, device: "eth0".to_owned() };
    let mut state = with_claims(vec![route]);
    let last = "s_1024".parse().expect("a name");
    let too_many = put_on("web", networks(vec![None; 1_025]));
    assert_eq!(apply(&mut state, too_many), Outcome::Refused(CommandError::NoFreeSubnet(last)));
    assert_eq!(apply(&mut state, put_on("web", networks(vec![None; 1_024]))), Outcome::Applied);
    let chosen = subnets(&state).into_values().map(|subnet| (subnet.network().to_bits() - POOL) >> 12);
    assert!(chosen.eq((512..1_024).chain(0..512)));
}

#[test]
fn a_changed_subnet_pool_applies_only_to_new_networks() {
    let mut state = with_claims(Vec::new());
    assert_eq!(apply(&mut state, put_on("web", networks(vec![None]))), Outcome::Applied);
    let mut settings = state.settings.clone();
    settings.subnet_pool = "172.20.0.0/19".parse().expect("a subnet");
    assert_eq!(apply(&mut state, Command::Configure { settings }), Outcome::Applied);

    assert_eq!(apply(&mut state, put_on("web", networks(vec![None; 3]))), Outcome::Applied);
    let chosen: Vec<String> = subnets(&state).into_values().map(String::from).collect();
    assert_eq!(chosen, ["10.192.0.0/20", "172.20.0.0/20", "172.20.16.0/20"]);
    let outcome = apply(&mut state, put_on("web", networks(vec![None; 4])));
    assert!(matches!(outcome, Outcome::Refused(CommandError::NoFreeSubnet(_))), "{outcome:?}");
}
