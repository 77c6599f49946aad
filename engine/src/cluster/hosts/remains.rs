//! Verifies the removal of a host.

use std::net::IpAddr;

use model::HostId;

use crate::cluster::hosts::eviction;
use crate::context::Context;
use crate::integrity::scan;
use crate::managers::set::Managers;
use crate::schema::gossip_record;
use crate::{Error, schema};

/// Returns the kinds of traffic that this host still accepts from the removed host `id`.
pub(crate) fn remaining_access(cx: &Context, managers: &Managers, id: &HostId) -> Result<Vec<&'static str>, Error> {
    let key = cx.store.get(schema::GOSSIP_KEY).map_err(cx.records.failed("read", "the gossip key"))?;
    let is_peer = managers.wireguard.has_configured_peer(cx, id)?;

    let registry = cx.registry.lock();
    let is_known = registry.hosts.contains_key(id);
    let access = [
        (
            "gossip",
            !cx.config.is_managed
                && registry.sync.gossip_key() != key.and_then(|key| gossip_record::read_key(&key.value)),
        ),
        ("queries", is_known),
        ("VXLAN", is_known || registry.remote.networks_of(id).next().is_some()),
        ("WireGuard", is_peer),
    ];
    Ok(access.into_iter().filter_map(|(kind, remains)| remains.then_some(kind)).collect())
}

/// Returns a warning for each record that a removed host at `address` may have left under another identity.
pub(crate) fn suspect_records(cx: &Context, address: Option<IpAddr>) -> Result<Vec<String>, Error> {
    let mut warnings = Vec::new();
    for id in eviction::record_owners(&*cx.store)? {
        let problem = match cx.registry.lock().hosts.get(&id).map(|known| &known.host) {
            None => "an unknown host still has records".into(),
            // Hosts behind NAT often have the same private address.
            Some(host) if Some(host.vtep) == address && host.nat.is_none() && id != cx.this_host.id => {
                format!("host {} has the removed host's address", host.name)
            }
            Some(_) => continue,
        };
        warnings.push(format!("{problem}; hint: unless you expect this, run `trunkline cluster remove --force {id}`"));
    }

    let invalid = scan::invalid_record_findings(cx)?;
    warnings.extend(invalid.iter().map(|finding| format!("{}: {}", finding.name, finding.message())));
    Ok(warnings)
}

/// Returns a warning for each network that the client `id` created.
pub(crate) fn networks_of_client(cx: &Context, id: &HostId) -> Vec<String> {
    let registry = cx.registry.lock();
    let mut warnings = Vec::new();
    for network in registry.networks.ready_by_name().filter(|network| network.client.as_ref() == Some(id)) {
        let name = &network.name;
        warnings.push(format!(
            "the removed host created network {name}; hint: unless you need it, run \
             `trunkline network rm --force {name}`"
        ));
    }
    warnings
}
