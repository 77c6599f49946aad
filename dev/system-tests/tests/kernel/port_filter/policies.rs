//! Compares the program with the reference evaluator.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::Arc;

use plan::port_filter::Rules;
use policy::random::{Generator, LABEL_KEYS, LABEL_VALUES, PORTS};
use policy::{Compiled, Direction, Identity, Tables};

use super::Filter;
use super::frames::{Packet, TCP, UDP, identity};

const NAMES: [&str; 3] = ["web", "db", "cache"];
/// Neighboring addresses, and those at the ends of each family. Endpoint N has address N.
const ADDRESSES: &str = "0.0.0.0 10.0.0.1 10.0.0.2 10.0.0.3 10.0.1.1 255.255.255.255 :: fd00::1 fd00::2 \
                         ::ffff:10.0.0.1 ffff:ffff:ffff:ffff:ffff:ffff:ffff:ffff";

fn random_identity(random: &mut fastrand::Rng) -> Identity {
    let mut labels = Vec::new();
    for key in LABEL_KEYS {
        labels.extend(LABEL_VALUES.get(random.usize(..3)).map(|value| (key, *value)));
    }
    identity(NAMES[random.usize(..NAMES.len())], &labels)
}

/// Checks a request and its reply. `number` gives the container a new address, so that no flow exists yet.
fn assert_agrees(filter: &Filter, compiled: &Compiled, packet: &policy::Packet<'_>, number: u32) {
    let own: IpAddr = match packet.address {
        IpAddr::V4(_) => Ipv4Addr::from_bits(0x6400_0000 + number).into(),
        IpAddr::V6(_) => Ipv6Addr::from_bits(0xfd99 << 112 | u128::from(number)).into(),
    };
    let (client, server, reverse) = match packet.direction {
        Direction::Ingress => (packet.address, own, Direction::Egress),
        Direction::Egress => (own, packet.address, Direction::Ingress),
    };
    let request = Packet::new(packet.protocol, (client, 40000).into(), (server, packet.port).into());

    let is_allowed = policy::evaluate(compiled.policies(), compiled.subnets(), packet).is_allowed();
    assert_eq!(filter.passes(packet.direction, &request), is_allowed, "{packet:?}");
    assert!(!is_allowed || filter.passes(reverse, &request.reply()), "the reply to {packet:?}");
}

#[test]
fn program_agrees_with_the_evaluator_after_any_changes() {
    let addresses: Vec<IpAddr> = ADDRESSES.split(' ').map(|address| address.parse().unwrap()).collect();
    let ports = (PORTS[0] - 1..=PORTS[3] + 1).flat_map(|port| [(TCP, port), (UDP, port)]);
    let services: Vec<(u8, u16)> = ports.chain([(47, 0), (112, 0), (255, 0)]).collect();
    let mut filter = Filter::load();
    let mut count = 0;

    for seed in 1..=24 {
        let mut random = fastrand::Rng::with_seed(seed.into());
        let below = &mut |limit| random.usize(..limit);
        let file = Generator { below, networks: &["a", "a", "b"], names: &NAMES, addresses: &addresses }.file(4);
        println!("{file}");
        let subnets = [("a", "10.0.0.0/24"), ("b", "fd00::/127")];
        let subnets = subnets.map(|(name, subnet)| (name.into(), vec![subnet.parse().unwrap()]));
        let compiled = Arc::new(Compiled::new(policy::parse(&file).unwrap(), subnets.into()));

        let mut tables = Tables::new(Arc::clone(&compiled));
        let mut rules = Rules::new(seed);
        let mut endpoints = BTreeMap::new();
        for _ in 0..12 {
            let key = random.usize(..addresses.len());
            if endpoints.remove(&key).is_some() {
                rules.apply([tables.remove_subject(&key), tables.remove_peer(&key)].concat());
            } else {
                let identity = random_identity(&mut random);
                rules.apply(tables.set_subject(key, &identity));
                rules.apply(tables.set_peer(key, &identity, &[addresses[key]]));
                endpoints.insert(key, identity);
            }
            filter.isolate(&mut rules, &tables, key);
        }

        for (key, subject) in endpoints.iter().take(3) {
            filter.isolate(&mut rules, &tables, *key);
            for (index, &address) in addresses.iter().enumerate() {
                let peer = endpoints.get(&index);
                for direction in Direction::BOTH {
                    for &(protocol, port) in &services {
                        let packet = policy::Packet { subject, direction, address, peer, protocol, port };
                        count += 1;
                        assert_agrees(&filter, &compiled, &packet, count);
                    }
                }
            }
        }
    }
}
