//! Property tests that compare the allocator with a naive reference model under random operations.

#![allow(clippy::unwrap_used, clippy::panic)]

mod fixture;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use fixture::*;
use ipnet::IpNet;
use model::AddressRange;
use proptest::prelude::*;
use trunkline_ipam::{Claim, Family, PoolSpec};

const NETWORKS: [&str; 4] = ["a", "b", "c", "d"];

/// Returns a test network's pools. Three networks share an IPv4 subnet, and two share an IPv6 subnet.
fn specs(network: &str) -> Vec<PoolSpec> {
    const V4: &str = "10.0.0.0/27";
    const V6: &str = "2001:db8::/123";
    match network {
        "a" => vec![
            reserving(ranged(V4, "10.0.0.0/28"), Some("10.0.0.1"), &[("x", "10.0.0.20")]),
            ranged(V6, "2001:db8::/125"),
        ],
        "b" => vec![
            PoolSpec { ranges: ["10.0.0.18/31", "10.0.0.5-10.0.0.13"].map(|r| r.parse().unwrap()).into(), ..spec(V4) },
            reserving(spec("10.0.1.0/30"), Some("10.0.1.2"), &[]),
        ],
        "c" => vec![
            reserving(spec(V6), Some("2001:db8::2"), &[]),
            reserving(spec(V4), Some("10.0.0.1"), &[("y", "10.0.0.9")]),
        ],
        _ => vec![spec("10.0.2.0/31"), spec("10.0.3.7/32"), spec("2001:db8:1::/127")],
    }
}

#[derive(Debug, Clone)]
enum Op {
    Add(usize),
    Remove(usize),
    Dynamic(usize, bool),
    DynamicIn(usize, usize),
    Claim(usize, IpAddr),
    Replay(usize, IpAddr),
    Release(usize, IpAddr),
    /// Releases the network's nth claim, if it has any claims.
    ReleaseNth(usize, usize),
}

fn address() -> impl Strategy<Value = IpAddr> {
    let within = |subnet: &'static str, size: u128| (0..size).prop_map(move |i| nth(&net(subnet), i));
    prop_oneof![
        6 => within("10.0.0.0/27", 34),
        1 => within("10.0.1.0/30", 5),
        1 => within("10.0.2.0/31", 3),
        1 => within("10.0.3.7/32", 2),
        3 => within("2001:db8::/123", 34),
        1 => within("2001:db8:1::/127", 3),
    ]
}

fn op() -> impl Strategy<Value = Op> {
    let n = 0..NETWORKS.len();
    prop_oneof![
        3 => n.clone().prop_map(Op::Add),
        1 => n.clone().prop_map(Op::Remove),
        12 => (n.clone(), any::<bool>()).prop_map(|(n, v6)| Op::Dynamic(n, v6)),
        3 => (n.clone(), 0..4usize).prop_map(|(n, i)| Op::DynamicIn(n, i)),
        4 => (n.clone(), address()).prop_map(|(n, a)| Op::Claim(n, a)),
        2 => (n.clone(), address()).prop_map(|(n, a)| Op::Replay(n, a)),
        2 => (n.clone(), address()).prop_map(|(n, a)| Op::Release(n, a)),
        8 => (n, any::<usize>()).prop_map(|(n, i)| Op::ReleaseNth(n, i)),
    ]
}

/// Returns the address at offset `i` from the start of `net`. The result may be outside `net`.
fn nth(net: &IpNet, i: u128) -> IpAddr {
    match net {
        IpNet::V4(n) => IpAddr::V4((u32::from(n.network()) + u32::try_from(i).unwrap()).into()),
        IpNet::V6(n) => IpAddr::V6((u128::from(n.network()) + i).into()),
    }
}

/// Returns the dynamic addresses of `spec`, in order of preference.
fn addresses(spec: &PoolSpec) -> Vec<IpAddr> {
    let of = |range: AddressRange| {
        let first = IpNet::from(range.first());
        (0..).map(move |i| nth(&first, i)).take_while(move |address| range.contains(address))
    };
    spec.dynamic().into_iter().flat_map(of).collect()
}

fn implicit_reservations(subnet: &IpNet) -> Vec<IpAddr> {
    if subnet.max_prefix_len() - subnet.prefix_len() < 2 {
        return vec![];
    }
    match subnet {
        IpNet::V4(_) => vec![subnet.network(), subnet.broadcast()],
        IpNet::V6(_) => vec![subnet.network()],
    }
}

fn explicit_reservations(spec: &PoolSpec) -> Vec<IpAddr> {
    spec.gateway.into_iter().chain(spec.aux.values().copied()).collect()
}

#[derive(Debug, Default)]
struct Model {
    networks: BTreeMap<&'static str, Vec<PoolSpec>>,
    claims: BTreeMap<IpAddr, &'static str>,
    /// All addresses that have ever been used in the current subnets.
    used: BTreeSet<IpAddr>,
    /// Released addresses, oldest first.
    freed: Vec<IpAddr>,
}

impl Model {
    fn subnet_specs(&self) -> impl Iterator<Item = &PoolSpec> {
        self.networks.values().flatten()
    }

    /// Returns all reserved or claimed addresses.
    fn in_use(&self) -> BTreeSet<IpAddr> {
        let mut all: BTreeSet<IpAddr> = self.claims.keys().copied().collect();
        for spec in self.subnet_specs() {
            all.extend(implicit_reservations(&spec.subnet));
            all.extend(explicit_reservations(spec));
        }
        all
    }

    /// Updates the usage history after a change. `order` lists the newly released addresses.
    fn update_history(&mut self, order: &[IpAddr]) {
        let in_use = self.in_use();
        self.used.extend(&in_use);
        let subnets: Vec<IpNet> = self.subnet_specs().map(|s| s.subnet).collect();
        let in_subnet = |a: &IpAddr| subnets.iter().any(|s| s.contains(a));
        self.freed.extend(order);
        self.freed.retain(|a| in_subnet(a) && !in_use.contains(a));
        self.used.retain(in_subnet);
    }

    fn add(&mut self, network: &'static str) -> bool {
        let specs = specs(network);
        let taken = |a: IpAddr| self.claims.contains_key(&a);
        if self.networks.contains_key(network) || specs.iter().flat_map(explicit_reservations).any(taken) {
            return false;
        }
        self.networks.insert(network, specs);
        self.update_history(&[]);
        true
    }

    fn remove(&mut self, network: &'static str) -> bool {
        if self.claims.values().any(|n| *n == network) {
            return false;
        }
        let Some(specs) = self.networks.remove(network) else { return false };
        let order: Vec<IpAddr> = specs.iter().flat_map(explicit_reservations).collect();
        self.update_history(&order);
        true
    }

    fn dynamic(&self, network: &str, filter: impl Fn(&IpNet) -> bool) -> Option<Claim> {
        let specs = self.networks.get(network)?;
        specs.iter().filter(|s| filter(&s.subnet)).find_map(|spec| {
            let range = addresses(spec);
            let unused = range.iter().copied().find(|a| !self.used.contains(a));
            let address = unused.or(self.freed.iter().copied().find(|a| range.contains(a)))?;
            Some(Claim { address, subnet: spec.subnet })
        })
    }

    fn explicit(&self, network: &str, address: IpAddr) -> Option<Claim> {
        let specs = self.networks.get(network)?;
        let subnet = specs.iter().map(|s| s.subnet).find(|s| s.contains(&address))?;
        (!self.in_use().contains(&address)).then_some(Claim { address, subnet })
    }

    fn take(&mut self, network: &'static str, claim: Option<Claim>) -> Option<Claim> {
        let claim = claim?;
        assert_eq!(self.claims.insert(claim.address, network), None, "address allocated twice");
        self.update_history(&[]);
        Some(claim)
    }

    fn release(&mut self, network: &str, address: IpAddr) -> bool {
        if self.claims.get(&address) != Some(&network) {
            return false;
        }
        self.claims.remove(&address);
        self.update_history(&[address]);
        true
    }

    fn claims_of(&self, network: &str) -> Vec<IpAddr> {
        self.claims.iter().filter(|(_, n)| **n == network).map(|(a, _)| *a).collect()
    }
}

/// Applies `op` to the allocator and the model, and asserts that they agree. Returns whether `op` succeeded.
fn step(space: &mut Space, model: &mut Model, op: &Op) -> bool {
    let name = |n: &usize| NETWORKS[*n];
    match op {
        Op::Add(n) => {
            let added = space.add_network(name(n), &specs(name(n))).is_ok();
            assert_eq!(added, model.add(name(n)));
            added
        }
        Op::Remove(n) => {
            let removed = space.remove_network(&name(n)).is_ok();
            assert_eq!(removed, model.remove(name(n)));
            removed
        }
        Op::Dynamic(n, v6) => {
            let family = if *v6 { Family::Ipv6 } else { Family::Ipv4 };
            let expected = model.dynamic(name(n), |s| Family::of_net(s) == family);
            let expected = model.take(name(n), expected);
            let got = space.claim_dynamic(&name(n), family).ok();
            assert_eq!(got, expected);
            got.is_some()
        }
        Op::DynamicIn(n, i) => {
            let Some(subnet) = specs(name(n)).get(*i).map(|s| s.subnet) else { return true };
            let expected = model.dynamic(name(n), |s| *s == subnet);
            let expected = model.take(name(n), expected);
            let got = space.claim_dynamic_in(&name(n), &subnet).ok();
            assert_eq!(got, expected);
            got.is_some()
        }
        Op::Claim(n, address) => {
            let expected = model.explicit(name(n), *address);
            let expected = model.take(name(n), expected);
            let got = space.claim(&name(n), *address).ok();
            assert_eq!(got, expected);
            got.is_some()
        }
        Op::Replay(n, address) => {
            let again = model.claims.get(address) == Some(&name(n));
            let expected = model.explicit(name(n), *address);
            let expected = model.take(name(n), expected);
            let before = again.then(|| space.clone());
            let got = space.replay(&name(n), *address).ok();
            assert_eq!(got.is_some(), expected.is_some() || again);
            if let Some(before) = before {
                assert_eq!(*space, before, "replay must be idempotent");
            }
            got.is_some()
        }
        Op::Release(n, address) => {
            let released = space.release(&name(n), *address).is_ok();
            assert_eq!(released, model.release(name(n), *address));
            released
        }
        Op::ReleaseNth(n, i) => {
            let claims = model.claims_of(name(n));
            let Some(address) = claims.get(i % claims.len().max(1)) else { return true };
            step(space, model, &Op::Release(*n, *address))
        }
    }
}

fn check(space: &Space, model: &Model) {
    let in_use = model.in_use();
    assert_eq!(space.networks().copied().collect::<Vec<_>>(), model.networks.keys().copied().collect::<Vec<_>>());
    for (&network, specs) in &model.networks {
        for spec in specs {
            let inside = |range: AddressRange| in_use.iter().filter(|a| range.contains(a)).count() as u128;
            let free = addresses(spec).iter().filter(|a| !in_use.contains(a)).count() as u128;
            let expected = (inside(spec.subnet.into()), free);
            assert_eq!(counts(space, network, &spec.subnet.to_string()), expected);
        }
        let mut claims: Vec<IpAddr> = space.claims(&network).unwrap().iter().map(|c| c.address).collect();
        claims.sort();
        assert_eq!(claims, model.claims_of(network));
    }
    for &address in &in_use {
        assert!(space.holder(address).is_some());
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 256, failure_persistence: None, ..ProptestConfig::default() })]

    /// The allocator returns the same addresses as the model, and failed operations leave it unchanged.
    #[test]
    fn allocator_matches_reference_model(ops in prop::collection::vec(op(), 1..160)) {
        let (mut space, mut model) = (Space::new(), Model::default());
        for op in &ops {
            let before = space.clone();
            if !step(&mut space, &mut model, op) {
                prop_assert_eq!(&space, &before, "{:?} failed but changed the state", op);
            }
            check(&space, &model);
        }
    }

    /// After any sequence of operations, exactly the reported number of addresses can be claimed and reclaimed.
    #[test]
    fn available_count_is_exact_after_churn(ops in prop::collection::vec(op(), 0..80)) {
        let (mut space, mut model) = (Space::new(), Model::default());
        for op in &ops {
            step(&mut space, &mut model, op);
        }
        for network in model.networks.keys().copied() {
            for spec in specs(network) {
                let text = spec.subnet.to_string();
                let available = counts(&space, network, &text).1;
                let mut allocated = Vec::new();
                while let Ok(claim) = space.claim_dynamic_in(&network, &spec.subnet) {
                    prop_assert!(addresses(&spec).contains(&claim.address));
                    allocated.push(claim.address);
                }
                prop_assert_eq!(allocated.len() as u128, available);
                prop_assert_eq!(counts(&space, network, &text).1, 0);
                for &address in &allocated {
                    space.release(&network, address).unwrap();
                }
                // Only released addresses remain, so they are allocated in release order.
                for &address in &allocated {
                    let claim = space.claim_dynamic_in(&network, &spec.subnet).unwrap();
                    prop_assert_eq!(claim.address, address);
                }
                prop_assert!(space.claim_dynamic_in(&network, &spec.subnet).is_err());
                for &address in &allocated {
                    space.release(&network, address).unwrap();
                }
            }
        }
    }

    /// A space rebuilt from its networks and claims has the same addresses in use and free, and
    /// each network's next dynamic address is the lowest that is not in use.
    #[test]
    fn replay_restores_addresses_in_use(ops in prop::collection::vec(op(), 0..80)) {
        let (mut space, mut model) = (Space::new(), Model::default());
        for op in &ops {
            step(&mut space, &mut model, op);
        }
        let mut rebuilt = Space::new();
        for network in space.networks() {
            let specs: Vec<PoolSpec> = space.specs(network).unwrap().into_iter().cloned().collect();
            rebuilt.add_network(network, &specs).unwrap();
        }
        for (&address, network) in model.claims.iter().rev() {
            rebuilt.replay(network, address).unwrap();
        }
        check(&rebuilt, &model);
        let in_use = model.in_use();
        for (&network, specs) in &model.networks {
            for spec in specs {
                let lowest = addresses(spec).into_iter().find(|a| !in_use.contains(a));
                let next = rebuilt.clone().claim_dynamic_in(&network, &spec.subnet).ok();
                prop_assert_eq!(next.map(|c| c.address), lowest);
            }
        }
    }
}
