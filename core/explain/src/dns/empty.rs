//! Names the server that has no address for a name, which can be behind a forwarder.

use std::net::IpAddr;

use super::{DOCKER_RESOLVER, Lookup, MAX_SERVERS};
use crate::inventory::Site;
use crate::query::DnsResponse;
use crate::{Cause, Family, Step, lan};

impl Lookup<'_> {
    /// Reports that `server` has no address. `exists` is whether its answer was empty instead of NXDOMAIN.
    pub(super) fn not_found(&self, server: IpAddr, exists: bool, families: &[Family]) -> Step {
        let name = self.name;
        let is_forwarder = server == DOCKER_RESOLVER
            || self.is_ours(server)
            || server.is_loopback()
            || self.bridge_servers().contains(&server);
        let upstream = if is_forwarder && self.is_forwarded() { self.empty_upstream(families) } else { None };
        let origin = upstream.unwrap_or(server);

        let owner = self.cx.inventory.owner(origin, self.source).filter(|owner| owner.is_container());
        let shown = owner.map_or_else(|| origin.to_string(), |owner| format!("{origin} ({})", owner.name));
        let result = if exists { "gives an empty answer" } else { "has no address" };
        let mut step = self.fail(Cause::DnsNameNotFound, format!("DNS server {shown} {result} for {name}"));
        if upstream.is_some() {
            step = step.note(format!("{server} only forwards that answer"));
        }

        if name.strip_suffix(model::mdns::SUFFIX).is_some_and(|rest| rest.contains('.')) {
            let fix = "Use a name with a single label before .local, and give it to the container as a network alias";
            return step.note("Clients do not use multicast DNS for subdomains").with_fix(fix);
        }

        let record = if exists && families.len() > 1 {
            format!("allow {name} in the DNS rebinding protection and the filters of {origin}, or add its record")
        } else {
            format!("check the spelling, and the records and filters of {origin}")
        };
        if self.source.is_container() && !self.is_forwarded() {
            return self.advise(server, step);
        }
        match lan::names::url_of_namesake(self.cx, name).filter(|_| self.cx.url.is_some()) {
            Some(url) => step.with_fix(format!("Open {url} instead, or {record}")),
            None => step.with_fix(format!("To use this name, {record}")),
        }
    }

    /// Returns whether the name is outside the domains that Trunkline and Docker answer for.
    fn is_forwarded(&self) -> bool {
        let Some((_, domain)) = self.name.trim_end_matches('.').rsplit_once('.') else { return false };
        let is_network = self.cx.inventory.networks.iter().any(|network| network.name == domain);
        !is_network && !matches!(domain, "internal" | "local")
    }

    /// Returns the first upstream server that responds, if it has no address either.
    fn empty_upstream(&self, families: &[Family]) -> Option<IpAddr> {
        let host = Site::host(&self.site.host);
        let leased = self.source.endpoints.iter().flat_map(|endpoint| &endpoint.lease).flat_map(|lease| &lease.dns);
        // A container writes its own resolv.conf, so it must not choose where the host sends packets.
        let mut sender = self.site;
        let mut servers: Vec<IpAddr> = leased.map(|server| IpAddr::V4(*server)).collect();
        if self.config.has_own_forwarders {
            servers = self.config.forwarders.iter().map(|(server, _)| *server).collect();
        } else if servers.is_empty() {
            sender = &host;
            servers = super::host_servers(self.cx, &host)?;
        }

        for server in servers.into_iter().take(MAX_SERVERS) {
            match self.query(sender, server, self.name, *families.first()?)? {
                DnsResponse::Addresses(found) if !found.is_empty() => return None,
                DnsResponse::Addresses(_) | DnsResponse::NoSuchName if !server.is_loopback() => return Some(server),
                _ => {}
            }
        }
        None
    }
}
