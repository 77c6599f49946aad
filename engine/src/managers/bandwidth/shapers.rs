//! Decides where an endpoint's limits are enforced, and brings the kernel to that state.
//!
//! A qdisc cannot see the packets of another namespace, and only the sandbox contains both links of an overlay
//! endpoint. The sum is therefore limited there. Each link is also limited at its bridge port, which the container can
//! neither change nor bypass.

use kernel::Netns;
use model::{Endpoint, Network};
use plan::shaping::{Change, Shaper, TokenBucket, owner};
use plan::{LinkInfo, LinkPlan, ObservedKind};

use crate::Error;
use crate::context::Context;
use crate::interfaces::sandbox::SandboxLinks;
use crate::interfaces::{guards, namespaces};
use crate::managers::bandwidth::{BandwidthManager, has_limits, limits};

impl BandwidthManager {
    /// Returns the shapers of an endpoint in each namespace. Those without links or limits remove what is left there.
    pub(super) fn desired_shapers(
        &self,
        cx: &Context,
        network: &Network,
        endpoint: &Endpoint,
        links: &SandboxLinks,
    ) -> Result<Vec<(Netns, Shaper)>, kernel::Error> {
        let outside = |port: Option<LinkInfo>| Shaper::for_port(network, endpoint, port.as_ref());
        if let Some([uplink, port]) = guards::guard_links(cx, network, endpoint) {
            let guard = guards::guard_netns(cx, &endpoint.id)?;
            let uplink = find_port(cx, &guard, Some(uplink))?;
            let port = find_port(cx, &guard, Some(port))?;
            let shapers = Shaper::for_guard(network, endpoint, [uplink.as_ref(), port.as_ref()]);
            return Ok(shapers.map(|shaper| (guard.clone(), shaper)).into());
        }

        let mut shapers = vec![(links.netns.clone(), sandbox_shaper(network, endpoint, links))];
        let Some(segment) = self.overlay.segment_of(network) else { return Ok(shapers) };
        let port = find_port(cx, &segment.netns(), plan::overlay::port(network, endpoint, segment.mtu))?;
        shapers.push((segment.netns(), outside(port)));

        let own_plan = if endpoint.egress.is_empty() { None } else { plan::overlay::egress_port(endpoint) };
        let own_port = find_port(cx, &Netns::Host, own_plan)?;
        let host = if let Some(docker_egress) = &links.docker_egress {
            let mut shaper = Shaper { has_other_owners: true, ..outside(Some(docker_egress.port.clone())) };
            shaper.links.extend(own_port.map(|port| port.index));
            shaper
        } else if !endpoint.egress.is_empty() {
            outside(own_port)
        } else {
            Shaper { released: peers(&links.others), ..unlimited(endpoint) }
        };
        shapers.push((Netns::Host, host));
        Ok(shapers)
    }

    /// Creates, changes or removes an endpoint's limits. The caller holds the endpoint's lock.
    pub(super) fn converge_shapers(
        &self,
        cx: &Context,
        network: &Network,
        endpoint: &Endpoint,
        links: &SandboxLinks,
    ) -> Result<(), Error> {
        self.shaped.lock().insert(endpoint.id.clone());
        let failed = Error::kernel("limit the bandwidth of container", endpoint.display_name());
        let shapers = self.desired_shapers(cx, network, endpoint, links).map_err(&failed)?;
        apply(cx, &shapers).map_err(&failed)?;

        if !has_limits(network, endpoint) {
            self.shaped.lock().remove(&endpoint.id);
        }
        Ok(())
    }

    /// Returns the namespaces in which the kernel's state differs from an endpoint's limits.
    pub(super) fn drifted_shapers(
        &self,
        cx: &Context,
        network: &Network,
        endpoint: &Endpoint,
        links: &SandboxLinks,
    ) -> Result<Vec<Netns>, kernel::Error> {
        let mut namespaces = Vec::new();
        for (netns, shaper) in self.desired_shapers(cx, network, endpoint, links)? {
            let changes = delta(cx, &netns, &shaper)?;
            if !changes.is_empty() {
                namespaces.push(netns);
            }
        }
        Ok(namespaces)
    }

    /// Removes what outlives an endpoint's own links: its devices, and its filters on Docker's egress interface.
    pub(super) fn remove_shapers(
        &self,
        cx: &Context,
        network: &Network,
        endpoint: &Endpoint,
    ) -> Result<(), kernel::Error> {
        let sandbox = namespaces::netns_of(&endpoint.attachment);
        let has_sandbox = sandbox != Netns::Host;
        let mut shapers = Vec::new();
        let mut remaining = Vec::new();
        if has_sandbox && endpoint.has_user_namespace() {
            // The container can make anything in the sandbox fail, which must not keep the endpoint from being removed.
            remaining = remaining_links(cx, &sandbox).unwrap_or_default();
            remaining.retain(|link| link.lower_elsewhere);
            let released = remaining.iter().map(|link| link.index).collect();
            let _ = apply_one(cx, &sandbox, &Shaper { released, ..unlimited(endpoint) });
        } else if has_sandbox {
            remaining = remaining_links(cx, &sandbox)?;
            let released = remaining.iter().map(|link| link.index).collect();
            shapers.push((sandbox, Shaper { released, ..unlimited(endpoint) }));
        }

        if network.settings.driver.is_overlay() {
            if let Some(segment) = self.overlay.segment_of(network) {
                shapers.push((segment.netns(), unlimited(endpoint)));
            }
            shapers.push((Netns::Host, Shaper { released: peers(&remaining), ..unlimited(endpoint) }));
        }
        apply(cx, &shapers)
    }
}

/// Returns the shaper that limits the sum of an endpoint's links inside its sandbox.
fn sandbox_shaper(network: &Network, endpoint: &Endpoint, links: &SandboxLinks) -> Shaper {
    let mut inner = vec![&links.link];
    for egress in links.egress.iter().chain(&links.docker_egress) {
        inner.push(&egress.inner);
    }
    let mut shaper = Shaper {
        links: inner.iter().map(|link| link.index).collect(),
        released: links.others.iter().filter(|link| !link.is_ifb()).map(|link| link.index).collect(),
        ..unlimited(endpoint)
    };
    // The bridge port alone is enough for an overlay endpoint with one link.
    if network.settings.driver.is_overlay() && inner.len() == 1 {
        return shaper;
    }

    // An update changes the limits before it raises the MTU of the links.
    let link_mtu = inner.iter().map(|link| link.mtu).max().unwrap_or_default();
    let mtu = link_mtu.max(network.settings.mtu.unwrap_or_default());
    let limits = limits(network, endpoint);
    shaper.receive = limits.ingress.map(|limit| TokenBucket::new(limit, mtu));
    shaper.transmit = limits.egress.map(|limit| TokenBucket::new(limit, mtu));
    shaper
}

/// Returns the links in a sandbox, or none if it was deleted.
fn remaining_links(cx: &Context, sandbox: &Netns) -> Result<Vec<LinkInfo>, kernel::Error> {
    match cx.kernel.observe(sandbox, None) {
        Ok(links) => Ok(links.into_iter().map(|link| link.info).collect()),
        Err(error) if error.is_namespace_gone() => Ok(Vec::new()),
        Err(error) => Err(error),
    }
}

fn unlimited(endpoint: &Endpoint) -> Shaper {
    Shaper { owner: owner(&endpoint.id).to_owned(), ..Shaper::default() }
}

/// Returns a bridge port. The lookup does not depend on anything that the container can change.
fn find_port(cx: &Context, netns: &Netns, plan: Option<LinkPlan>) -> Result<Option<LinkInfo>, kernel::Error> {
    let Some(plan) = plan else { return Ok(None) };
    let port = cx.kernel.observe_port(netns, &plan)?;
    Ok(port.map(|port| port.info))
}

/// Returns the indexes that the peers of a sandbox's `links` have, if they are on the host.
fn peers(links: &[LinkInfo]) -> Vec<u32> {
    let veths = links.iter().filter(|link| link.kind == ObservedKind::Veth && link.lower_elsewhere);
    veths.filter_map(|link| link.lower).collect()
}

fn delta(cx: &Context, netns: &Netns, shaper: &Shaper) -> Result<Vec<Change>, kernel::Error> {
    let observed = cx.kernel.observe_shaper(netns, shaper)?;
    Ok(shaper.delta(&observed))
}

/// Applies all shapers, even after a failure, so that a container cannot keep the outer ones from being applied.
fn apply(cx: &Context, shapers: &[(Netns, Shaper)]) -> Result<(), kernel::Error> {
    let mut result = Ok(());
    for (netns, shaper) in shapers {
        if let Err(error) = apply_one(cx, netns, shaper)
            && !error.is_namespace_gone()
            && result.is_ok()
        {
            result = Err(error);
        }
    }
    result
}

fn apply_one(cx: &Context, netns: &Netns, shaper: &Shaper) -> Result<(), kernel::Error> {
    let changes = delta(cx, netns, shaper)?;
    if !changes.is_empty() {
        cx.kernel.shape(netns, &changes)?;
    }
    Ok(())
}
