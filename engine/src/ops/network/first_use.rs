//! The first use of a network of the shared store on this host. Whoever can write to the store has chosen all that its
//! record says, and may have put it in the place of another one of the same name. So it is refused here what would
//! take something from the host itself, unless root made the network on this host: a link, an address that the host
//! sends to, the card by which it is reached.

use crate::Error;
use crate::context::Context;
use crate::host::addresses::look_at_own_addresses;
use crate::managers::probe::addresses::probe_next_anew;
use crate::managers::set::Managers;
use crate::ops::network::parent::ensure_parent;
use crate::schema::access::commit_to;
use crate::schema::origin::{is_passthru, made_here_key, note_made_here, takes_from_host};
use ipnet::IpNet;
use kernel::Netns;
use model::{ErrorCode, LinkName, Network, Resolved};
use plan::LinkInfo;
use std::collections::BTreeSet;
use store::Txn;

/// Makes a network ready for an endpoint here: checks it before its first use, and makes its parent.
pub(crate) fn begin_use(cx: &Context, managers: &Managers, network: &Network) -> Result<(), Error> {
    if !cx.records.provisions_on_first_use() || network.parent.is_none() {
        return Ok(());
    }
    if !cx.registry.lock().endpoints.on(&network.id).is_empty() {
        return ensure_parent(cx, network);
    }
    check_marks(cx, managers, network)?;
    let claims_of_others = takes_from_host(network) && !is_made_here(cx, network)?;
    if claims_of_others && is_passthru(network) {
        check_spare(cx, network)?;
    }
    if claims_of_others && network.settings.host_access {
        check_subnets(cx, network)?;
    }
    ensure_parent(cx, network)?;
    if claims_of_others && network.settings.host_access {
        // The host sends to the network's addresses by another link from now on: none may be a neighbour's.
        look_at_own_addresses(cx)?;
        // Whatever the record says, because a stranger may have written it.
        let mut probing = network.clone();
        probing.settings.probe = true;
        probe_next_anew(&managers.probe, cx, &probing);
    }
    Ok(())
}

/// A configuration on this host defines a network as it is: that is as good as making it here. Not where it leaves
/// the subnets open to which the host is to have access.
pub(super) fn note_defined_here(cx: &Context, network: &Network, definition: &Resolved) -> Result<(), Error> {
    let open = network.settings.host_access && (definition.default_ipv4 || definition.default_ipv6);
    if !cx.records.provisions_on_first_use() || !takes_from_host(network) || open || is_made_here(cx, network)? {
        return Ok(());
    }
    commit_to(&*cx.local, "record the origin of network", &network.name, note_made_here(Txn::new(), network))
}

/// Whether root made the network on this host.
fn is_made_here(cx: &Context, network: &Network) -> Result<bool, Error> {
    let key = made_here_key(&network.id);
    Ok(cx.local.get(&key).map_err(Error::store("read", &key))?.is_some())
}

/// No link of the host but the network's own may have one of its marks. Links are found by them, changed and
/// removed.
fn check_marks(cx: &Context, managers: &Managers, network: &Network) -> Result<(), Error> {
    let seen = cx.kernel.observe(&Netns::Host, Some(&plan::host_tags(&network.id)));
    let seen = seen.map_err(Error::kernel("list the interfaces of network", &network.name))?;
    let registry = cx.registry.lock();
    let is_own = |link: &&LinkInfo| {
        if link.has_tag(plan::host_access_tag(&network.id)) {
            return link.name == plan::host_access_name(network) && managers.host_access.has_record(&network.id);
        }
        // A parent that is provisioned here already keeps its mark.
        let mut chain = network.parent.as_ref().and_then(|parent| registry.parents().get(parent));
        while let Some(record) = chain.filter(|record| record.name.as_str() != link.name) {
            chain = record.lower().and_then(|lower| registry.parents().get(lower));
        }
        chain.is_some()
    };
    match seen.iter().map(|link| &link.info).find(|link| !is_own(link)) {
        None => Ok(()),
        Some(link) => Err(Error::Conflict(
            ErrorCode::InterfaceConflict,
            format!(
                "network {}: host interface {} is in interface group {}, which identifies this network's \
                 interfaces; hint: run `ip link set {} group 0`, or recreate the network",
                network.name, link.name, link.group, link.name
            ),
        )),
    }
}

/// passthru takes a link for one container: the host must not need it.
fn check_spare(cx: &Context, network: &Network) -> Result<(), Error> {
    let Some(parent) = &network.parent else { return Ok(()) };
    let failed = || Error::kernel("inspect parent interface", parent);
    let links = cx.kernel.host_links().map_err(failed())?;
    let mut concerned: BTreeSet<u32> =
        links.iter().filter(|link| link.name == parent.as_str()).map(|link| link.index).collect();
    // What lies on the parent, and the bridge or bond that it is a port of.
    loop {
        let is_on = |link: &LinkInfo| !link.lower_elsewhere && link.lower.is_some_and(|l| concerned.contains(&l));
        let above = links.iter().filter(|link| is_on(link)).map(|link| link.index);
        let masters = links.iter().filter(|link| concerned.contains(&link.index)).filter_map(|link| link.master);
        let more: Vec<u32> = above.chain(masters).filter(|index| !concerned.contains(index)).collect();
        if more.is_empty() {
            break;
        }
        concerned.extend(more);
    }
    let addresses = cx.kernel.host_addresses(None).map_err(failed())?;
    let own = addresses.iter().find(|own| concerned.contains(&own.link) && !plan::is_link_local(&own.address));
    let Some(own) = own.map(|own| own.address) else { return Ok(()) };
    Err(Error::Conflict(
        ErrorCode::ParentInUse,
        format!(
            "passthru network {} was created on another host and would take over {parent}, which has this host's \
             address {own}; hint: use a parent interface without IP addresses, or recreate the network from this \
             host",
            network.name
        ),
    ))
}

/// With `host_access` the host sends to the network's addresses by a link of the network's: it must be on that LAN.
fn check_subnets(cx: &Context, network: &Network) -> Result<(), Error> {
    let on_lan = match &network.parent {
        Some(parent) => prefixes_on(cx, parent)?,
        None => Vec::new(),
    };
    let allowed = |subnet: &IpNet| on_lan.iter().chain(&cx.this_host.host_access).any(|prefix| prefix.contains(subnet));
    let Some(subnet) = network.subnets.iter().map(|s| s.prefix).find(|prefix| !allowed(prefix)) else {
        return Ok(());
    };
    let parent = network.parent.as_ref().map_or("the parent interface", LinkName::as_str);
    Err(Error::Conflict(
        ErrorCode::PermissionDenied,
        format!(
            "network {} was created on another host, and its host_access option would route this host's traffic \
             for {subnet} to containers; hint: to allow this, assign an address in {subnet} to {parent}, or start \
             the daemon with --host-access {subnet}",
            network.name
        ),
    ))
}

/// The prefixes that the host reaches by this link without a router.
fn prefixes_on(cx: &Context, parent: &LinkName) -> Result<Vec<IpNet>, Error> {
    let failed = || Error::kernel("inspect parent interface", parent);
    let Some(link) = cx.kernel.host_link(parent).map_err(failed())? else { return Ok(Vec::new()) };
    let addresses = cx.kernel.host_addresses(Some(link.index)).map_err(failed())?;
    Ok(addresses.into_iter().map(|seen| seen.address.trunc()).collect())
}
