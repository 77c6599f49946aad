//! Implements [`Manager`] for floating IPs.

use model::view::{EndpointView, Finding};
use model::{Endpoint, FindingCode, Network, Subject};

use crate::Error;
use crate::context::Context;
use crate::managers::Manager;
use crate::managers::floating::{FloatingManager, held_by};

impl Manager for FloatingManager {
    fn check_network(&self, cx: &Context, network: &Network, endpoints: &[Endpoint]) -> Result<Vec<Finding>, Error> {
        if network.settings.floating_ips.is_empty() {
            return Ok(Vec::new());
        }

        let mut held = Vec::new();
        for endpoint in endpoints {
            held.push((endpoint, held_by(cx, network, endpoint)));
        }

        let mut findings = Vec::from_iter(check_kernel(cx, network, endpoints));
        for address in &network.settings.floating_ips {
            let holders = held.iter().filter(|(_, own)| own.contains(address));
            let names: Vec<String> = holders.map(|(endpoint, _)| endpoint.display_name()).collect();
            if names.len() > 1 {
                let problem = format!(
                    "floating IP {address} is held by {}; hint: check that they receive each other's VRRP \
                     advertisements",
                    names.join(" and ")
                );
                findings.push(Finding::new(FindingCode::FloatingIpConflict, Subject::Network, &network.name, problem));
            }
        }
        Ok(findings)
    }

    fn describe_endpoint(&self, view: &mut EndpointView) {
        view.floating_ips = self.held.lock().get(&view.id).cloned().unwrap_or_default();
    }
}

/// Reports that ARP and neighbor discovery for floating IPs cannot pass between `endpoints` and other hosts.
fn check_kernel(cx: &Context, network: &Network, endpoints: &[Endpoint]) -> Option<Finding> {
    if endpoints.is_empty() || !network.settings.driver.has_stored_peers() || cx.kernel.can_rewrite_packets() {
        return None;
    }
    if cx.registry.lock().remote.on(&network.id).is_empty() {
        return None;
    }

    let problem = "floating IPs do not work between this host and others, because the kernel does not let nftables \
                   rewrite packets in a user namespace, such as an unprivileged LXC container; hint: use a privileged \
                   container or a virtual machine";
    Some(Finding::new(FindingCode::FloatingIpUnsupported, Subject::Network, &network.name, problem))
}
