//! Kernel operations on interfaces that several features need.

use crate::Error;
use crate::context::Context;
use crate::place::place;
use kernel::{Announcement, LinkRef, Netns};
use model::{Endpoint, EndpointId, ErrorCode, MacAddr, Network};
use plan::{LinkInfo, LinkPlan, LinkTag, Op};
use std::time::Duration;

/// macvlan refuses to come up beside a link with its MAC on the same parent, and ipvlan to take an address
/// that another link of the port has (EADDRINUSE: drivers/net/macvlan.c `macvlan_open`, ipvlan
/// `ipvlan_addr4_validator_event`): a namespace that is closing holds its links for some 20 ms.
pub(crate) const ADDRESS_IN_USE: i32 = 98;
/// EEXIST.
pub(crate) const EXISTS: i32 = 17;

/// The name of an endpoint's link while it waits for its engine.
pub(crate) fn waiting_name(endpoint: &EndpointId) -> String {
    format!("tl{}", endpoint.short())
}

/// Carries operations on a link out, but for routes to where another link leads already: that one leads on.
pub(crate) fn apply_beside(
    cx: &Context,
    at: &Netns,
    tag: LinkTag,
    mut ops: Vec<Op>,
) -> Result<Option<LinkRef>, kernel::Error> {
    loop {
        match cx.kernel.apply(at, tag, &ops) {
            Err(error) if error.errno() == Some(EXISTS) => match error.step() {
                // What stands before it is done.
                Some(step) if matches!(ops.get(step), Some(Op::AddRoute(_))) => drop(ops.drain(..=step)),
                _ => return Err(error),
            },
            made => return made,
        }
    }
}

/// Refuses a MAC address that a network's parent has, or another link of this host's on it: the kernel would not
/// bring an endpoint's link up beside that (drivers/net/macvlan.c, `macvlan_addr_busy`).
pub(crate) fn refuse_mac_of_host(cx: &Context, network: &Network, mac: MacAddr) -> Result<(), Error> {
    let Some(parent) = network.parent.as_ref().filter(|_| network.settings.driver.traits().has_own_mac) else {
        return Ok(());
    };
    let links = cx.kernel.host_links().map_err(Error::kernel("list", "host interfaces"))?;
    let Some(below) = links.iter().find(|link| link.name == parent.as_str()).map(|link| link.index) else {
        return Ok(());
    };
    let is_on_it = |link: &LinkInfo| link.index == below || (link.lower == Some(below) && !link.lower_elsewhere);
    // Links of ours are as their records say, or about to go.
    let is_ours = |link: &LinkInfo| link.alias.as_deref().is_some_and(|alias| alias.starts_with("trunkline "));
    match links.iter().find(|link| link.mac == Some(mac) && is_on_it(link) && !is_ours(link)) {
        None => Ok(()),
        Some(link) => Err(Error::Conflict(
            ErrorCode::MacInUse,
            format!(
                "network {}: MAC address {mac} is already used by host interface {}; hint: choose another MAC \
                 address, or omit it",
                network.name, link.name
            ),
        )),
    }
}

/// Creates or updates the interface that `desired` describes, in the namespace `at`.
pub(crate) fn converge_link(cx: &Context, at: &Netns, desired: &LinkPlan) -> Result<(), kernel::Error> {
    let observed = cx.kernel.observe(at, Some(&[desired.link.tag]))?;
    let ops = plan::delta(desired, observed.first());
    if ops.is_empty() { Ok(()) } else { cx.kernel.apply(at, desired.link.tag, &ops).map(drop) }
}

/// After a link was made: hears of its namespace's end, and lets neighbours forget an older MAC.
pub(crate) fn watch_and_announce(cx: &Context, network: &Network, endpoint: &Endpoint, link: &LinkRef) {
    watch_sandbox_of(cx, endpoint);
    announce(cx, network, endpoint, link);
}

pub(crate) fn watch_sandbox_of(cx: &Context, endpoint: &Endpoint) {
    let Netns::Sandbox(sandbox) = place(&endpoint.attachment) else { return };
    if let Err(error) = cx.kernel.watch_sandbox(&sandbox) {
        tracing::warn!(
            endpoint = %endpoint.name, %error,
            "failed to watch the network namespace; falling back to periodic checks"
        );
    }
}

pub(crate) fn announce(cx: &Context, network: &Network, endpoint: &Endpoint, link: &LinkRef) {
    let Netns::Sandbox(sandbox) = place(&endpoint.attachment) else { return };
    let advertise = network.settings.advertise;
    // Routed links answer no ARP: nobody remembers a MAC for them.
    let silent = network.settings.driver.is_routed();
    if let (Some(mac), false, 1..) = (link.mac, silent, advertise.count) {
        cx.kernel.announce(Announcement {
            sandbox,
            link: link.name.clone(),
            index: link.index,
            mac,
            addresses: endpoint.ep_iface.addresses().map(|a| a.addr()).collect(),
            count: advertise.count,
            interval: Duration::from_millis(advertise.interval_ms.into()),
        });
    }
}

pub(crate) fn remove_host_link(cx: &Context, tag: LinkTag, name: &str) -> Result<(), Error> {
    cx.kernel.apply(&Netns::Host, tag, &[Op::DelLink]).map(drop).map_err(Error::kernel("remove interface", name))
}
