//! Clamps the TCP MSS of the containers that leave an overlay through Docker's bridge.
//!
//! Most paths work without the clamp, so a failure rejects no container. `check` reports it, and audits retry.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use ipnet::IpNet;
use kernel::{KernelEvent, Netns};
use model::{Endpoint, EndpointId, Network};
use parking_lot::Mutex;
use plan::nft::{Element, mss_clamp};

use crate::context::Context;
use crate::interfaces::sandbox::{EgressLink, SandboxLinks};
use crate::interfaces::{namespaces, sandbox};
use crate::managers::{Manager, Repair, SandboxNeed};
use crate::nftables::Owner;
use crate::{Error, persist};

/// Owns the table, which exists while a Docker container is on an overlay with egress.
#[derive(Default)]
pub(crate) struct MssClampManager {
    /// Held while the table is updated, and taken before the registry lock.
    clamped: Mutex<Clamped>,
}

#[derive(Default)]
struct Clamped {
    /// Each endpoint's link to Docker's bridge, if it has one.
    links: BTreeMap<EndpointId, Option<EgressLink>>,
    /// The endpoints that use each address. All overlays of a container share one link.
    users: BTreeMap<IpAddr, BTreeSet<EndpointId>>,
}

impl Clamped {
    /// Adds an endpoint, and returns the elements that it needs.
    fn insert(&mut self, id: &EndpointId, link: Option<EgressLink>) -> Vec<Element> {
        let mut needed = Vec::new();
        for address in link.iter().flat_map(addresses) {
            self.users.entry(address).or_default().insert(id.clone());
            needed.push(mss_clamp::element(address));
        }

        self.links.insert(id.clone(), link);
        needed
    }

    /// Removes an endpoint, and returns the elements that no other endpoint needs.
    fn remove(&mut self, id: &EndpointId) -> Vec<Element> {
        let Some(Some(link)) = self.links.remove(id) else { return Vec::new() };

        let mut unused = Vec::new();
        for address in addresses(&link) {
            let users = self.users.entry(address).or_default();
            users.remove(id);
            if users.is_empty() {
                self.users.remove(&address);
                unused.push(mss_clamp::element(address));
            }
        }
        unused
    }

    fn set_link(&mut self, cx: &Context, id: &EndpointId, link: Option<EgressLink>) {
        let is_first = self.links.is_empty();
        let unused = self.remove(id);
        let needed = self.insert(id, link);
        if is_first { self.declare(cx) } else { self.update(cx, unused, needed) }
    }

    fn update(&self, cx: &Context, remove: Vec<Element>, add: Vec<Element>) {
        match cx.nftables.update(&Owner::Host, mss_clamp::NAME, remove, add) {
            Some(result) => log_failure(result),
            None => self.declare(cx),
        }
    }

    fn declare(&self, cx: &Context) {
        let mut table = mss_clamp::table(self.users.keys().copied());
        table.is_needed = !self.links.is_empty();
        log_failure(cx.nftables.set(&Owner::Host, &Netns::Host, table));
    }
}

impl Manager for MssClampManager {
    /// Reads all links first, so that a restart removes no element of a running container.
    fn recover(&self, cx: &Context) -> Result<(), Error> {
        let mut clamped = self.clamped.lock();
        let handoffs: Vec<EndpointId> = cx.registry.lock().runtimes.handoffs.keys().cloned().collect();
        for id in handoffs {
            if let Some((network, endpoint, _)) = persist::find_handoff(cx, &id)
                && plan::overlay::has_egress(&network)
                && let Ok(Some(links)) = sandbox::observe_sandbox(cx, &endpoint)
            {
                clamped.insert(&id, links.docker_egress);
            }
        }

        clamped.declare(cx);
        Ok(())
    }

    /// Loads the table early, because the container starts right after Docker has created its link.
    fn setup(&self, cx: &Context, network: &Network, endpoint: &Endpoint) -> Result<(), Error> {
        if plan::overlay::has_egress(network) && namespaces::netns_of(&endpoint.attachment) == Netns::Host {
            self.clamped.lock().set_link(cx, &endpoint.id, None);
        }
        Ok(())
    }

    fn sandbox_need(&self, cx: &Context, network: &Network, endpoint: &Endpoint) -> SandboxNeed {
        let is_needed = plan::overlay::has_egress(network) && persist::handoff_stage(cx, &endpoint.id).is_some();
        if is_needed { SandboxNeed::Configure } else { SandboxNeed::None }
    }

    fn configure_sandbox(
        &self,
        cx: &Context,
        _network: &Network,
        endpoint: &Endpoint,
        links: &SandboxLinks,
    ) -> Result<(), Error> {
        self.clamped.lock().set_link(cx, &endpoint.id, links.docker_egress.clone());
        Ok(())
    }

    fn teardown(&self, cx: &Context, _network: &Network, endpoint: &Endpoint) -> Result<(), Error> {
        let mut clamped = self.clamped.lock();
        if !clamped.links.contains_key(&endpoint.id) {
            return Ok(());
        }

        let unused = clamped.remove(&endpoint.id);
        if clamped.links.is_empty() {
            clamped.declare(cx);
        } else {
            clamped.update(cx, unused, Vec::new());
        }
        Ok(())
    }

    /// Docker removes the link when a container gets another gateway, and can then give its addresses to any container.
    fn on_kernel_event(&self, cx: &Context, event: &KernelEvent) -> Vec<Repair> {
        let KernelEvent::LinkGone { index, .. } = event else { return Vec::new() };

        let mut clamped = self.clamped.lock();
        let on_port = clamped.links.iter().filter(|(_, link)| link.as_ref().is_some_and(|it| it.port.index == *index));
        let unlinked: Vec<EndpointId> = on_port.map(|(id, _)| id.clone()).collect();
        for id in unlinked {
            clamped.set_link(cx, &id, None);
        }
        Vec::new()
    }
}

fn addresses(link: &EgressLink) -> impl Iterator<Item = IpAddr> {
    link.addresses.iter().filter(|address| !plan::is_link_local(address)).map(IpNet::addr)
}

fn log_failure<T>(result: Result<T, kernel::Error>) {
    if let Err(error) = result {
        tracing::debug!(%error, "failed to clamp the TCP MSS on Docker's bridge; will retry");
    }
}
