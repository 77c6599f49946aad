//! Declares the source NAT for what the host forwards to its LAN containers.

use std::net::IpAddr;
use std::sync::atomic::Ordering;

use kernel::Netns;
use model::Network;
use plan::nft::InterfaceName;
use plan::nft::lan_access::{self, Path};

use crate::Error;
use crate::context::Context;
use crate::managers::host_access::{self, HostAccessManager, Source, addresses, lan_sources, link};
use crate::nftables::Owner;
use crate::registry::Registry;

impl HostAccessManager {
    /// Sets the subnets that the host reaches on `network`, each with its source address.
    ///
    /// The host itself needs no NAT, so a failure is left to `check` and the audit.
    pub(super) fn set_nat(&self, cx: &Context, network: &Network, sources: &[Source]) {
        let mut declared = self.nat.lock();
        let paths = paths(&cx.registry.lock(), network, sources);
        let previous = declared.remove(&network.id).unwrap_or_default();
        let has_changed = previous != paths;
        if !paths.is_empty() {
            declared.insert(network.id.clone(), paths);
        }

        if has_changed && self.is_nat_complete.load(Ordering::SeqCst) {
            install(cx, declared.values());
        }
    }

    /// Installs the table for the first time since startup, or removes a leftover one. Doing so before all networks
    /// have set their subnets would interrupt the others.
    pub(super) fn start_nat(&self, cx: &Context) {
        let declared = self.nat.lock();
        if self.is_nat_complete.swap(true, Ordering::SeqCst) {
            return;
        }

        if !declared.is_empty() || matches!(cx.kernel.read_table(&Netns::Host, &lan_access::table(&[])), Ok(Some(_))) {
            install(cx, declared.values());
        }
    }

    /// Updates the NAT of all networks. Failures are logged.
    pub(super) fn refresh_nat(&self, cx: &Context) {
        for network in host_access::lan_networks(cx) {
            if let Err(error) = self.refresh_network_nat(cx, &network) {
                tracing::warn!(network = %network.name, %error, "failed to update NAT for host access; will retry");
            }
        }
    }

    fn refresh_network_nat(&self, cx: &Context, network: &Network) -> Result<(), Error> {
        let _guard = addresses::lock_host_access(cx, &network.id);
        let mut sources = Vec::new();
        if link::needs_link(cx, network)
            && self.owns_link(cx, network)?
            && let Some(lan) = self.read_lan(cx, network)?
        {
            sources = lan.sources;
        }

        self.set_nat(cx, network, &sources);
        Ok(())
    }
}

fn install<'a>(cx: &Context, paths: impl Iterator<Item = &'a Vec<Path>>) {
    let paths: Vec<Path> = paths.flatten().cloned().collect();
    if let Err(error) = cx.nftables.set(&Owner::Host, &Netns::Host, lan_access::table(&paths)) {
        tracing::warn!(%error, "failed to install NAT for host access; will retry");
    }
}

fn paths(registry: &Registry, network: &Network, sources: &[Source]) -> Vec<Path> {
    let Some(link) = InterfaceName::new(&plan::host_access_name(&network.id)) else { return Vec::new() };
    let Some(parent) = &network.parent else { return Vec::new() };
    let reachable = lan_sources::reachable_addresses(registry, network);

    let mut paths = Vec::new();
    for &(subnet, source) in sources {
        let mut own: Vec<IpAddr> = reachable.iter().copied().filter(|address| subnet.contains(address)).collect();
        if !own.contains(&source) {
            own.push(source);
        }
        let mut gateways = network.subnets.iter().filter_map(|subnet| subnet.gateway);
        let is_gateway = gateways.any(|gateway| own.contains(&gateway));
        paths.push(Path {
            link: link.clone(),
            parent: InterfaceName::new(parent.as_str()),
            subnet,
            source,
            own,
            is_gateway,
        });
    }
    paths
}
