//! Networks that come with a request: made by the first, and the same for all that follow. One that a CNI configuration
//! made gives way to a later text of it, or to another configuration on its parent, once nothing is attached to it: its
//! own next request brings it back.

use crate::context::Context;
use crate::locks::Lock;
use crate::managers::set::Managers;
use crate::ops::network::create::create_network;
use crate::ops::network::first_use::note_defined_here;
use crate::ops::network::inspect::with_real_parent;
use crate::ops::network::remove::remove_network;
use crate::registry::{Registry, runtime_networks};
use crate::{Error, reference};
use model::{ErrorCode, LinkName, Network, NetworkId, NetworkSpec, Parent, Resolved, Runtime, Subnet};
use std::net::IpAddr;
use std::time::Duration;

/// How often a network that is being made or removed by somebody else is looked for, and the pause in between.
const TRIES: u32 = 200;
const PAUSE: Duration = Duration::from_millis(10);

/// Makes the network of this definition, unless it is there and as defined.
pub(crate) fn ensure_network(
    cx: &Context,
    managers: &Managers,
    reference: &str,
    spec: &NetworkSpec,
) -> Result<(), Error> {
    if reference != spec.name {
        return Err(Error::Invalid(
            ErrorCode::InvalidArgument,
            format!(
                "the request is for network {reference}, but its definition is named {}; hint: use the same name \
                 in both places",
                spec.name
            ),
        ));
    }
    let spec = &with_real_parent(cx, spec)?;
    let resolved = spec.resolve()?;
    if let Ok(Some(network)) = as_defined(cx, &resolved) {
        return note_defined_here(cx, &network, &resolved);
    }
    // Many may come at once: one makes it.
    let _guard = cx.locks.take([Lock::Definition(spec.name.clone())]);
    for _ in 0..TRIES {
        match as_defined(cx, &resolved) {
            Ok(Some(network)) => return note_defined_here(cx, &network, &resolved),
            Err(Error::DefinedOtherwise { .. }) if replace(cx, managers, |n| n.name == resolved.name) => {}
            outcome => drop(outcome?),
        }
        match create_network(cx, managers, spec) {
            Err(Error::Plan(refused)) if makes_room(cx, managers, &refused) => {}
            // Made meanwhile, by another host or by somebody's hand.
            Err(Error::Conflict(..)) if knows(cx, &spec.name) => std::thread::sleep(PAUSE),
            made => return made.map(drop),
        }
    }
    Err(Error::Conflict(ErrorCode::Busy, format!("network {} is being created or removed; hint: try again", spec.name)))
}

/// The first such network that may give way.
fn idle_definition(cx: &Context, wanted: impl Fn(&Network) -> bool) -> Option<NetworkId> {
    let idle: Vec<Network> = {
        let registry = cx.registry.lock();
        registry.ready_networks().filter(|n| wanted(n) && gives_way(&registry, n)).cloned().collect()
    };
    // Another host may have endpoints on it.
    let is_idle = |n: &&Network| cx.records.watch_network(n).is_ok() && gives_way(&cx.registry.lock(), n);
    idle.iter().find(is_idle).map(|n| n.id.clone())
}

pub(crate) fn may_give_way(cx: &Context, wanted: impl Fn(&Network) -> bool) -> bool {
    idle_definition(cx, wanted).is_some()
}

/// Whether a parent that is taken can be had, for only a network that may give way is on it.
pub(crate) fn may_make_room(cx: &Context, refused: &plan::Error) -> bool {
    matches!(refused, plan::Error::ParentTaken { parent, .. }
        if may_give_way(cx, |n| n.parent.as_ref() == Some(parent)))
}

fn makes_room(cx: &Context, managers: &Managers, refused: &plan::Error) -> bool {
    matches!(refused, plan::Error::ParentTaken { parent, .. }
        if replace(cx, managers, |n| n.parent.as_ref() == Some(parent)))
}

/// Removes the first such network that may give way; whether it is gone.
fn replace(cx: &Context, managers: &Managers, wanted: impl Fn(&Network) -> bool) -> bool {
    let Some(id) = idle_definition(cx, wanted) else { return false };
    let removed = remove_network(cx, managers, id.as_str());
    removed
        .inspect_err(|error| {
            tracing::info!(
                %error,
                "failed to replace an unused network with its new definition"
            )
        })
        .is_ok()
}

fn knows(cx: &Context, name: &str) -> bool {
    cx.registry.lock().networks.named(name).is_some()
}

/// Whether the network is there, which then must be as defined.
pub(crate) fn is_as_defined(cx: &Context, definition: &Resolved) -> Result<bool, Error> {
    as_defined(cx, definition).map(|network| network.is_some())
}

/// The network, if it is there.
fn as_defined(cx: &Context, definition: &Resolved) -> Result<Option<Network>, Error> {
    let known = {
        let registry = cx.registry.lock();
        let known = registry.networks.named(definition.name.as_str());
        known.filter(|n| registry.networks.is_ready(&n.id)).cloned()
    };
    let Some(network) = known else { return Ok(None) };
    let mut parent = asked_parent(definition).cloned();
    if let Some(asked) = parent.as_ref().filter(|_| network.parent != parent)
        && let Ok(Some(link)) = cx.kernel.host_link(asked)
    {
        // By another name of the link's.
        parent = link.name.parse().ok();
    }
    match difference(&network, definition, parent.as_ref()) {
        None => Ok(Some(network)),
        Some(difference) => Err(Error::DefinedOtherwise { network: network.name.to_string(), difference }),
    }
}

/// Whether a network is a CNI configuration's, and nothing is attached to it on any host.
fn gives_way(registry: &Registry, network: &Network) -> bool {
    let made = network.labels.contains_key(&runtime_networks::label(Runtime::Cni));
    made && registry.endpoints.on(&network.id).is_empty() && registry.remote.on(&network.id).is_empty()
}

/// The parent's name, as the definition has it.
fn asked_parent(definition: &Resolved) -> Option<&LinkName> {
    match &definition.parent {
        Parent::None => None,
        Parent::Named { name, .. } => Some(name),
        Parent::Vlan(step) => Some(&step.name),
    }
}

/// The first in which a network is another than defined, in words. What a definition leaves open may be anything.
/// `parent` is the defined one, by the name that it goes by.
fn difference(network: &Network, definition: &Resolved, parent: Option<&LinkName>) -> Option<String> {
    let (has, asked) = (&network.settings, &definition.settings);
    if has.driver != asked.driver {
        return Some(format!("its driver is {}, not {}", has.driver, asked.driver));
    }
    let mtu =
        |mtu: Option<u32>| mtu.map_or_else(|| "inherited from the parent interface".to_owned(), |mtu| mtu.to_string());
    if has.mtu != asked.mtu {
        return Some(format!("its MTU is {}, not {}", mtu(has.mtu), mtu(asked.mtu)));
    }
    if has.internal != asked.internal {
        return Some(format!("it is {}internal", if has.internal { "" } else { "not " }));
    }
    if has != asked {
        return Some("its options differ".into());
    }
    let own_dummy = parent.is_none() && network.has_own_dummy();
    if network.parent.as_ref() != parent && !own_dummy {
        let name = |parent: Option<&LinkName>| parent.map_or_else(|| "none".to_owned(), ToString::to_string);
        return Some(format!("its parent interface is {}, not {}", name(network.parent.as_ref()), name(parent)));
    }
    if let Some(vni) = definition.vni.filter(|vni| network.vni != Some(*vni)) {
        return Some(format!("its VNI is {}, not {vni}", reference::words(network.vni.as_ref())));
    }
    subnets_difference(network, definition)
}

fn subnets_difference(network: &Network, definition: &Resolved) -> Option<String> {
    let listed = |subnets: &[Subnet]| subnets.iter().map(|s| s.prefix.to_string()).collect::<Vec<_>>().join(", ");
    // Those that it chose itself are not in its definition.
    let chosen = |s: &&Subnet| match s.is_ipv6() {
        true => definition.default_ipv6,
        false => definition.default_ipv4 || definition.learns_ipv4(),
    };
    let given = network.subnets.iter().filter(|s| !chosen(s)).count();
    let same = |s: &Subnet| network.subnets.iter().find(|has| has.prefix == s.prefix);
    if given != definition.subnets.len() || !definition.subnets.iter().all(|s| same(s).is_some()) {
        return Some(format!("its subnets are {}, not {}", listed(&network.subnets), listed(&definition.subnets)));
    }
    for asked in &definition.subnets {
        let Some(has) = same(asked) else { continue };
        if has.range != asked.range {
            let range = |s: &Subnet| s.range.map_or_else(|| s.prefix.to_string(), |r| r.to_string());
            return Some(format!("its IP range is {}, not {}", range(has), range(asked)));
        }
        if asked.gateway.is_some() && has.gateway != asked.gateway {
            let words = reference::words;
            let (has, asked) = (words(has.gateway.as_ref()), words(asked.gateway.as_ref()));
            return Some(format!("its gateway is {has}, not {asked}"));
        }
        let kept = |address: &IpAddr| has.gateway == Some(*address) || has.aux.values().any(|aux| aux == address);
        if let Some((name, address)) = asked.aux.iter().find(|(_, address)| !kept(address)) {
            return Some(format!("it does not reserve {address} ({name})"));
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::system::now;
    use crate::test_host::TestHost;

    fn definition() -> NetworkSpec {
        NetworkSpec {
            name: "n".into(),
            subnets: vec!["10.1.0.0/24".into(), "fd00:1::/64".into()],
            gateways: vec!["10.1.0.1".into()],
            ip_ranges: vec!["10.1.0.10-10.1.0.20".into()],
            options: [("parent".into(), "eth0".into())].into(),
            ..NetworkSpec::default()
        }
    }

    fn network(spec: &NetworkSpec) -> Network {
        let resolved = spec.resolve().unwrap();
        Network {
            schema: Network::SCHEMA,
            id: NetworkId::from_entropy([7; 32]),
            name: resolved.name,
            parent: Some("eth0".parse().unwrap()),
            vni: None,
            settings: resolved.settings,
            subnets: resolved.subnets,
            labels: spec.labels.clone(),
            options: spec.options.clone(),
            in_delete: false,
            host_access_addresses: Vec::new(),
            requires: Vec::new(),
            created: now(),
        }
    }

    #[test]
    fn dns_and_names_options_are_interchangeable() {
        for (created_with, defined_with) in [("names", "dns"), ("dns", "names")] {
            let host = TestHost::new();
            let record = host.network("macvlan", "n", &[("parent", "eth0"), (created_with, "true")]);
            assert_eq!(Vec::from_iter(record.options.keys()), ["names", "parent"], "older hosts reject `dns`");
            assert_eq!(Vec::from_iter(host.engine.network("n").unwrap().options.keys()), ["dns", "parent"]);
            let spec = |value: &str| NetworkSpec {
                name: "n".into(),
                subnets: vec!["10.9.0.0/24".into()],
                options: [("parent".into(), "eth0".into()), (defined_with.into(), value.into())].into(),
                ..NetworkSpec::default()
            };
            ensure_network(&host.engine.cx, &host.engine.managers, "n", &spec("true")).unwrap();
            assert!(matches!(
                ensure_network(&host.engine.cx, &host.engine.managers, "n", &spec("false")),
                Err(Error::DefinedOtherwise { .. })
            ));
        }
    }

    #[test]
    fn every_difference_is_told() {
        let there = network(&definition());
        let told = |change: &dyn Fn(&mut NetworkSpec)| {
            let mut spec = definition();
            change(&mut spec);
            let resolved = spec.resolve().unwrap();
            difference(&there, &resolved, asked_parent(&resolved)).unwrap_or_default()
        };
        assert_eq!(told(&|_| {}), "");
        assert_eq!(told(&|s| s.gateways.clear()), "", "left open");
        assert_eq!(told(&|s| s.subnets.reverse()), "");
        let option = |s: &mut NetworkSpec, key: &str, value: &str| drop(s.options.insert(key.into(), value.into()));
        assert_eq!(told(&|s| option(s, "mtu", "1400")), "its MTU is inherited from the parent interface, not 1400");
        assert_eq!(
            told(&|s| option(s, "macvlan_mode", "vepa")),
            "its driver is macvlan mode bridge, not macvlan mode vepa"
        );
        assert_eq!(told(&|s| option(s, "parent", "eth1")), "its parent interface is eth0, not eth1");
        assert_eq!(told(&|s| option(s, "dad", "true")), "its options differ");
        assert_eq!(told(&|s| s.internal = true), "it is not internal");
        assert_eq!(told(&|s| s.gateways = vec!["10.1.0.2".into()]), "its gateway is 10.1.0.1, not 10.1.0.2");
        assert_eq!(told(&|s| s.ip_ranges.clear()), "its IP range is 10.1.0.10-10.1.0.20, not 10.1.0.0/24");
        assert_eq!(told(&|s| drop(s.subnets.pop())), "its subnets are 10.1.0.0/24, fd00:1::/64, not 10.1.0.0/24");
        let aux = |s: &mut NetworkSpec| drop(s.aux_addresses.insert("r".into(), "10.1.0.9".into()));
        assert_eq!(told(&aux), "it does not reserve 10.1.0.9 (r)");
        let router = |s: &mut NetworkSpec| {
            s.gateways.clear();
            s.aux_addresses.insert("router".into(), "10.1.0.1".into());
        };
        assert_eq!(told(&router), "", "it is the gateway");
    }
}
