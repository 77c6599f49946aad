//! Validates a network from the shared store before this host first uses it.
//!
//! Anyone who can write to the store can forge or replace a network record. Unless root created the network on this
//! host, it must not take over the host's links, redirect the host's traffic, or claim a NIC that the host needs.

use kernel::Netns;
use model::{ErrorCode, Network, Resolved};
use plan::LinkInfo;
use store::Txn;

use crate::Error;
use crate::context::Context;
use crate::managers::host_access::{consent, link};
use crate::managers::set::Managers;
use crate::networks::parent;
use crate::registry::Registry;
use crate::schema::{access, origin};

/// Prepares a cluster network for a local endpoint: validates it on first use, and creates its parent if necessary.
pub(crate) fn prepare_network(cx: &Context, managers: &Managers, network: &Network) -> Result<(), Error> {
    if !cx.records.provisions_on_first_use() || network.parent.is_none() {
        return Ok(());
    }
    if cx.registry.lock().endpoints.count_on(&network.id) > 0 {
        return parent::ensure_parent(cx, network);
    }

    check_tags(cx, network)?;
    let is_untrusted = origin::affects_host_networking(network) && !consent::is_created_locally(cx, network)?;
    if is_untrusted && origin::is_passthru(network) {
        check_parent_unused(cx, network)?;
    }
    let needs_subnet_checks = is_untrusted && network.settings.host_access && !network.settings.driver.is_overlay();
    if needs_subnet_checks {
        consent::check_subnets(cx, network)?;
    }

    parent::ensure_parent(cx, network)?;
    if needs_subnet_checks {
        consent::probe_untrusted(&managers.probe, cx, network)?;
    }
    Ok(())
}

/// Marks a network as trusted because a local configuration matches it. Does nothing if the configuration enables host
/// access without specifying the subnets.
pub(super) fn trust_local_definition(cx: &Context, network: &Network, definition: &Resolved) -> Result<(), Error> {
    let has_unspecified_subnets = network.settings.host_access && (definition.default_ipv4 || definition.default_ipv6);
    if !cx.records.provisions_on_first_use()
        || !origin::affects_host_networking(network)
        || has_unspecified_subnets
        || network.settings.host_access != definition.settings.host_access
        || consent::is_created_locally(cx, network)?
    {
        return Ok(());
    }

    let txn = origin::put_origin_marker(Txn::new(), network);
    access::commit_to(&*cx.local, "record the origin of network", &network.name, txn)
}

/// Fails if an unrelated host link has one of the network's tags. Links are found by tag, so that link could be
/// modified or deleted.
fn check_tags(cx: &Context, network: &Network) -> Result<(), Error> {
    let observed = cx.kernel.observe(&Netns::Host, Some(&plan::host_tags(&network.id)));
    let observed = observed.map_err(Error::kernel("list the interfaces of network", &network.name))?;

    let registry = cx.registry.lock();
    match observed.iter().map(|link| &link.info).find(|link| !is_managed(&registry, network, link)) {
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

/// Returns whether this host created `link` for `network`.
fn is_managed(registry: &Registry, network: &Network, link: &LinkInfo) -> bool {
    if link.has_tag(plan::host_access_tag(&network.id)) {
        return link::is_link_of(registry, network, link);
    }

    // Parents that this host has already provisioned are allowed to have the tag.
    registry.parent_chain(network.parent.as_ref()).any(|record| record.name.as_str() == link.name)
}

/// Fails if the host has an address that depends on the parent, because passthru mode gives the parent to one
/// container.
fn check_parent_unused(cx: &Context, network: &Network) -> Result<(), Error> {
    let Some(parent) = &network.parent else { return Ok(()) };
    let failed = Error::kernel("inspect parent interface", parent);
    let links = cx.kernel.host_links().map_err(&failed)?;
    let affected = plan::parent::dependent_links(&links, parent.as_str());

    let addresses = cx.kernel.host_addresses(None).map_err(&failed)?;
    let own = addresses.iter().find(|own| affected.contains(&own.link) && !plan::is_link_local(&own.address));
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
