//! Builds the error messages for a network or an address that endpoints still use.

use std::collections::BTreeMap;

use model::{Endpoint, HostId, Network};

use crate::registry::Registry;

/// Returns why `network` cannot be removed, or `None` if it has no endpoints.
pub(crate) fn reason(registry: &Registry, network: &Network) -> Option<String> {
    let mut all = registry.endpoints.on(&network.id);
    all.extend(registry.remote.on(&network.id));
    describe(registry, network, &all)
}

/// Lists `endpoints` by host, with hints for removing them. Returns `None` if there are none.
pub(crate) fn describe(registry: &Registry, network: &Network, endpoints: &[&Endpoint]) -> Option<String> {
    if endpoints.is_empty() {
        return None;
    }

    let mut by_host: BTreeMap<&HostId, Vec<String>> = BTreeMap::new();
    for endpoint in endpoints {
        by_host.entry(&endpoint.host).or_default().push(endpoint.display_name());
    }

    let (parts, hints): (Vec<String>, Vec<String>) =
        by_host.into_iter().map(|(host, names)| describe_host(registry, network, host, &names)).unzip();
    Some(format!("network {} has active containers {}; hint: {}", network.name, parts.join(" and "), hints.join("; ")))
}

/// Returns a description of the endpoints `names` on `host`, and a hint for removing them.
fn describe_host(registry: &Registry, network: &Network, host: &HostId, names: &[String]) -> (String, String) {
    let target = if let [only] = names { only.as_str() } else { "CONTAINER" };
    let is_named = |endpoint: &Endpoint| names.contains(&endpoint.display_name());
    let names = names.join(", ");
    if registry.this_host.as_ref().is_none_or(|(local_host, _)| local_host == host) {
        let mut hint = "disconnect them first".to_owned();
        if registry.endpoints.on(&network.id).iter().any(|endpoint| endpoint.exposed.is_some()) {
            hint.push_str(", starting with `trunkline expose --undo --all`");
        }
        return (format!("({names})"), hint);
    }

    match registry.hosts.get(host) {
        Some(known) if known.missing_since.is_none() => {
            let name = &known.host.name;
            let remote = registry.remote.on(&network.id);
            // `network disconnect` does not help with an exposed address, because that host's daemon would attach it
            // again. Suggest `--undo` instead.
            let hint = if remote.iter().any(|it| it.host == *host && it.exposed.is_some() && is_named(it)) {
                format!("disconnect them on {name}, starting with `trunkline expose --undo --all`")
            } else {
                format!("run `trunkline network disconnect {} {target}` on {name}", network.name)
            };
            (format!("on host {name} ({names})"), hint)
        }
        known => {
            let name = known.map_or(host.short(), |known| known.host.name.as_str());
            (
                format!("on unreachable host {name} ({names})"),
                format!("if {name} is permanently gone, run `trunkline cluster remove --force {name}`"),
            )
        }
    }
}

/// Returns the advice on how to take `endpoints` off their network for a while. Stopping a container does not do that
/// for its exposed address.
pub(crate) fn stop_hint(registry: &Registry, endpoints: &[&Endpoint]) -> String {
    let mut exposed: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for endpoint in endpoints.iter().filter(|endpoint| endpoint.exposed.is_some()) {
        exposed.entry(location(registry, endpoint)).or_default().push(endpoint.display_name());
    }
    if exposed.is_empty() {
        return "stop these containers first".to_owned();
    }

    let mut steps = Vec::new();
    for (place, names) in exposed {
        steps.push(format!("run `trunkline expose --undo {}`{place}", names.join(" ")));
    }
    if endpoints.iter().any(|endpoint| endpoint.exposed.is_none()) {
        steps.push("stop the other containers".to_owned());
    }
    format!("first {}; afterward, expose the services again with the same flags", steps.join(" and "))
}

/// Returns " on another host (NAME)" for a remote endpoint, and an empty string for a local one.
pub(crate) fn location(registry: &Registry, endpoint: &Endpoint) -> String {
    if registry.endpoints.contains_key(&endpoint.id) {
        return String::new();
    }

    let host = host_name(registry, &endpoint.host).unwrap_or_else(|| endpoint.host.short().into());
    format!(" on another host ({host})")
}

/// Returns a hint for freeing the addresses of an endpoint on an unreachable host, or else an empty string.
pub(crate) fn release_hint(registry: &Registry, holder: &Endpoint) -> String {
    let Some(host) = registry.hosts.get(&holder.host) else { return String::new() };
    let Some(network) = registry.networks.get(&holder.network) else { return String::new() };
    if registry.endpoints.contains_key(&holder.id) || host.missing_since.is_none() {
        return String::new();
    }

    let name = &host.host.name;
    if host.has_failed() {
        format!(
            "; hint: {name} has failed, so run `trunkline cluster remove --force {name}`, or let addresses move \
             automatically with `trunkline network update -o failover=true {}`",
            network.name
        )
    } else if network.settings.failover {
        format!("; hint: the daemon on {name} is unreachable; try again when `trunkline host ls` shows it as failed")
    } else {
        format!(
            "; hint: the daemon on {name} is unreachable; if its containers are stopped, run `trunkline cluster \
             remove --force {name}`"
        )
    }
}

pub(crate) fn host_name(registry: &Registry, host: &HostId) -> Option<String> {
    if let Some((local_host, name)) = &registry.this_host
        && local_host == host
    {
        return Some(name.clone());
    }
    registry.hosts.get(host).map(|state| state.host.name.clone())
}
