//! Creates networks from definitions that are embedded in attach requests.
//!
//! The first request creates the network, and later requests must match it. An unused network that came from a CNI
//! configuration can be replaced by a new version of that configuration, or by another one that needs its parent. This
//! is safe because the next request for the old network recreates it.

use crate::context::Context;
use crate::locks::Lock;
use crate::managers::set::Managers;
use crate::ops::network::create::create_network;
use crate::ops::network::first_use::trust_local_definition;
use crate::ops::network::inspect::resolve_parent_altname;
use crate::ops::network::remove::remove_network;
use crate::registry::{Registry, runtime_networks};
use crate::{Error, reference};
use model::{
    Advertise, BroadcastQueue, ErrorCode, LinkName, MacPolicy, Network, NetworkId, NetworkSpec, Parent, Resolved,
    Runtime, Settings, Subnet,
};
use std::net::IpAddr;
use std::time::Duration;

/// The maximum number of checks for a network that is being created or removed concurrently.
const MAX_ATTEMPTS: u32 = 200;
const RETRY_DELAY: Duration = Duration::from_millis(10);

/// Creates the network that `spec` defines, unless a matching one exists. Fails if a different network has the name and
/// cannot be replaced.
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
    let spec = &resolve_parent_altname(cx, spec)?;
    let resolved = spec.resolve()?;
    if let Ok(Some(network)) = find_matching(cx, &resolved) {
        return trust_local_definition(cx, &network, &resolved);
    }
    // Serialize concurrent requests so that only one creates the network.
    let _guard = cx.locks.take([Lock::Definition(spec.name.clone())]);
    for _ in 0..MAX_ATTEMPTS {
        match find_matching(cx, &resolved) {
            Ok(Some(network)) => return trust_local_definition(cx, &network, &resolved),
            Err(Error::NetworkMismatch { .. }) if remove_replaceable(cx, managers, |n| n.name == resolved.name) => {}
            outcome => drop(outcome?),
        }
        match create_network(cx, managers, spec) {
            Err(Error::Plan(error)) if free_parent(cx, managers, &error) => {}
            // Another host or a user created the network concurrently.
            Err(Error::Conflict(..)) if network_exists(cx, &spec.name) => std::thread::sleep(RETRY_DELAY),
            created => return created.map(drop),
        }
    }
    Err(Error::Conflict(ErrorCode::Busy, format!("network {} is being created or removed; hint: try again", spec.name)))
}

/// Returns the first replaceable network that matches `predicate`.
fn find_replaceable(cx: &Context, predicate: impl Fn(&Network) -> bool) -> Option<NetworkId> {
    let idle: Vec<Network> = {
        let registry = cx.registry.lock();
        registry.ready_networks().filter(|n| predicate(n) && is_replaceable(&registry, n)).cloned().collect()
    };
    // Watch the network and check again, because another host may have endpoints on it.
    let is_idle = |n: &&Network| cx.records.watch_network(n).is_ok() && is_replaceable(&cx.registry.lock(), n);
    idle.iter().find(is_idle).map(|n| n.id.clone())
}

pub(crate) fn has_replaceable_network(cx: &Context, predicate: impl Fn(&Network) -> bool) -> bool {
    find_replaceable(cx, predicate).is_some()
}

/// Returns whether `error` is a conflict on a parent interface that a replaceable network uses.
pub(crate) fn can_free_parent(cx: &Context, error: &plan::Error) -> bool {
    matches!(error, plan::Error::ParentTaken { parent, .. }
        if has_replaceable_network(cx, |n| n.parent.as_ref() == Some(parent)))
}

fn free_parent(cx: &Context, managers: &Managers, error: &plan::Error) -> bool {
    matches!(error, plan::Error::ParentTaken { parent, .. }
        if remove_replaceable(cx, managers, |n| n.parent.as_ref() == Some(parent)))
}

/// Removes the first replaceable network that matches `predicate`. Returns whether one was removed.
fn remove_replaceable(cx: &Context, managers: &Managers, predicate: impl Fn(&Network) -> bool) -> bool {
    let Some(id) = find_replaceable(cx, predicate) else { return false };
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

fn network_exists(cx: &Context, name: &str) -> bool {
    cx.registry.lock().networks.named(name).is_some()
}

/// Returns whether the defined network exists. Fails if it exists but differs from `definition`.
pub(crate) fn matches_definition(cx: &Context, definition: &Resolved) -> Result<bool, Error> {
    find_matching(cx, definition).map(|network| network.is_some())
}

/// Returns the defined network if it exists. Fails if it differs from `definition`.
fn find_matching(cx: &Context, definition: &Resolved) -> Result<Option<Network>, Error> {
    let known = {
        let registry = cx.registry.lock();
        let known = registry.networks.named(definition.name.as_str());
        known.filter(|n| registry.networks.is_ready(&n.id)).cloned()
    };
    let Some(network) = known else { return Ok(None) };
    let mut parent = requested_parent(definition).cloned();
    if let Some(requested) = parent.as_ref().filter(|_| network.parent != parent)
        && let Ok(Some(link)) = cx.kernel.host_link(requested)
    {
        // The definition may use an alternative name of the interface.
        parent = link.name.parse().ok();
    }
    match difference(&network, definition, parent.as_ref()) {
        None => Ok(Some(network)),
        Some(difference) => Err(Error::NetworkMismatch { network: network.name.to_string(), difference }),
    }
}

/// Returns whether a network was created from a CNI configuration and has no endpoints on any host.
fn is_replaceable(registry: &Registry, network: &Network) -> bool {
    let created = network.labels.contains_key(&runtime_networks::label(Runtime::Cni));
    created && registry.endpoints.on(&network.id).is_empty() && registry.remote.on(&network.id).is_empty()
}

fn requested_parent(definition: &Resolved) -> Option<&LinkName> {
    match &definition.parent {
        Parent::None => None,
        Parent::Named { name, .. } => Some(name),
        Parent::Vlan(step) => Some(&step.name),
    }
}

/// Describes the first difference between `network` and `definition`, ignoring values that the definition leaves to be
/// chosen automatically. `parent` is the primary name of the definition's parent interface.
fn difference(network: &Network, definition: &Resolved, parent: Option<&LinkName>) -> Option<String> {
    let (actual, requested) = (&network.settings, &definition.settings);
    if actual.driver != requested.driver {
        return Some(format!("its driver is {}, not {}", actual.driver, requested.driver));
    }
    let mtu =
        |mtu: Option<u32>| mtu.map_or_else(|| "inherited from the parent interface".to_owned(), |mtu| mtu.to_string());
    if actual.mtu != requested.mtu {
        return Some(format!("its MTU is {}, not {}", mtu(actual.mtu), mtu(requested.mtu)));
    }
    if actual.internal != requested.internal {
        return Some(format!("it is {}internal", if actual.internal { "" } else { "not " }));
    }
    let mut options = option_values(actual).into_iter().zip(option_values(requested));
    if let Some(((option, actual), (_, requested))) = options.find(|(actual, requested)| actual != requested) {
        return Some(format!("its {option} option is {actual}, not {requested}"));
    }
    let own_dummy = parent.is_none() && network.has_own_dummy();
    let is_chosen_by_host = actual.default_parent && requested.default_parent;
    if network.parent.as_ref() != parent && !own_dummy && !is_chosen_by_host {
        let name = |parent: Option<&LinkName>| parent.map_or_else(|| "none".to_owned(), ToString::to_string);
        return Some(format!("its parent interface is {}, not {}", name(network.parent.as_ref()), name(parent)));
    }
    if let Some(vni) = definition.vni.filter(|vni| network.vni != Some(*vni)) {
        return Some(format!("its VNI is {}, not {vni}", reference::display_or_empty(network.vni.as_ref())));
    }
    subnets_difference(network, definition)
}

/// Returns the name and effective value of each option that [`difference`] does not compare individually.
fn option_values(settings: &Settings) -> [(&'static str, String); 15] {
    // The patterns are exhaustive so that a new setting cannot be left out of the comparison.
    let Settings {
        driver: _,
        mtu: _,
        internal: _,
        mac,
        host_access,
        advertise,
        accept_ra,
        dad,
        probe,
        dhcp,
        dhcp_client,
        names,
        routers,
        default_parent: _,
        broadcast_queue,
    } = settings;
    let Advertise { count, interval_ms } = advertise;
    let BroadcastQueue { cutoff, length } = broadcast_queue.unwrap_or_default();
    let mac = match mac {
        MacPolicy::Ipv4 => "ipv4",
        MacPolicy::Random => "random",
    };
    [
        ("mac", mac.to_owned()),
        ("host_access", host_access.to_string()),
        ("advertise_addr_nmsgs", count.to_string()),
        ("advertise_addr_ms", interval_ms.to_string()),
        ("accept_ra", accept_ra.to_string()),
        ("dad", dad.to_string()),
        ("probe", probe.to_string()),
        ("dhcp", dhcp.to_string()),
        ("dhcp_servers", format!("{:?}", dhcp_client.servers)),
        ("dhcp_routes", dhcp_client.routes.to_string()),
        ("dhcp_timeout", dhcp_client.timeout.to_string()),
        ("dns", names.to_string()),
        ("routers", routers.iter().map(ToString::to_string).collect::<Vec<_>>().join(",")),
        ("bclim", cutoff.map_or_else(|| "unset".to_owned(), |cutoff| cutoff.to_string())),
        ("bcqueuelen", length.map_or_else(|| "unset".to_owned(), |length| length.to_string())),
    ]
}

fn subnets_difference(network: &Network, definition: &Resolved) -> Option<String> {
    let listed = |subnets: &[Subnet]| subnets.iter().map(|s| s.prefix.to_string()).collect::<Vec<_>>().join(", ");
    // Automatically chosen subnets do not appear in the definition.
    let chosen = |s: &&Subnet| match s.is_ipv6() {
        true => definition.default_ipv6,
        false => definition.default_ipv4 || definition.learns_ipv4(),
    };
    let given = network.subnets.iter().filter(|s| !chosen(s)).count();
    let same = |s: &Subnet| network.subnets.iter().find(|actual| actual.prefix == s.prefix);
    if given != definition.subnets.len() || !definition.subnets.iter().all(|s| same(s).is_some()) {
        return Some(format!("its subnets are {}, not {}", listed(&network.subnets), listed(&definition.subnets)));
    }
    for requested in &definition.subnets {
        let Some(actual) = same(requested) else { continue };
        if actual.ranges != requested.ranges {
            let range = |s: &Subnet| match s.ranges.as_slice() {
                [] => s.prefix.to_string(),
                ranges => ranges.iter().map(ToString::to_string).collect::<Vec<_>>().join(" and "),
            };
            return Some(format!("its IP range is {}, not {}", range(actual), range(requested)));
        }
        if requested.gateway.is_some() && actual.gateway != requested.gateway {
            let display_or_empty = reference::display_or_empty;
            let (actual, requested) =
                (display_or_empty(actual.gateway.as_ref()), display_or_empty(requested.gateway.as_ref()));
            return Some(format!("its gateway is {actual}, not {requested}"));
        }
        let is_reserved =
            |address: &IpAddr| actual.gateway == Some(*address) || actual.aux.values().any(|aux| aux == address);
        if let Some((name, address)) = requested.aux.iter().find(|(_, address)| !is_reserved(address)) {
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
                Err(Error::NetworkMismatch { .. })
            ));
        }
    }

    #[test]
    fn difference_describes_each_mismatch() {
        let existing = network(&definition());
        let describe = |change: &dyn Fn(&mut NetworkSpec)| {
            let mut spec = definition();
            change(&mut spec);
            let resolved = spec.resolve().unwrap();
            difference(&existing, &resolved, requested_parent(&resolved)).unwrap_or_default()
        };
        assert_eq!(describe(&|_| {}), "");
        assert_eq!(describe(&|s| s.gateways.clear()), "", "an unspecified gateway matches any gateway");
        assert_eq!(describe(&|s| s.subnets.reverse()), "");
        let option = |s: &mut NetworkSpec, key: &str, value: &str| drop(s.options.insert(key.into(), value.into()));
        assert_eq!(describe(&|s| option(s, "mtu", "1400")), "its MTU is inherited from the parent interface, not 1400");
        assert_eq!(
            describe(&|s| option(s, "macvlan_mode", "vepa")),
            "its driver is macvlan mode bridge, not macvlan mode vepa"
        );
        assert_eq!(describe(&|s| option(s, "parent", "eth1")), "its parent interface is eth0, not eth1");
        assert_eq!(describe(&|s| option(s, "dad", "true")), "its dad option is false, not true");
        assert_eq!(describe(&|s| option(s, "mac", "random")), "its mac option is ipv4, not random");
        assert_eq!(describe(&|s| s.internal = true), "it is not internal");
        assert_eq!(describe(&|s| s.gateways = vec!["10.1.0.2".into()]), "its gateway is 10.1.0.1, not 10.1.0.2");
        assert_eq!(describe(&|s| s.ip_ranges.clear()), "its IP range is 10.1.0.10-10.1.0.20, not 10.1.0.0/24");
        assert_eq!(describe(&|s| drop(s.subnets.pop())), "its subnets are 10.1.0.0/24, fd00:1::/64, not 10.1.0.0/24");
        let aux = |s: &mut NetworkSpec| drop(s.aux_addresses.insert("r".into(), "10.1.0.9".into()));
        assert_eq!(describe(&aux), "it does not reserve 10.1.0.9 (r)");
        let router = |s: &mut NetworkSpec| {
            s.gateways.clear();
            s.aux_addresses.insert("router".into(), "10.1.0.1".into());
        };
        assert_eq!(describe(&router), "", "the gateway counts as reserved");
    }
}
