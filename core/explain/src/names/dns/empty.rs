//! Names the server that has no address for a name, which can be behind a forwarder.

use std::net::IpAddr;

use model::Family;

use super::{DOCKER_RESOLVER, Lookup, MAX_SERVERS};
use crate::context::RequestContext;
use crate::inventory::Site;
use crate::lookup::{containers, lan};
use crate::observer::{DnsResponse, Route};
use crate::report::{Cause, Step};

/// Returns whether `name` is outside the domains that Trunkline and Docker answer for. No top-level domain starts with a
/// digit, so such a name is a mistyped address.
fn is_forwarded(cx: &RequestContext<'_>, name: &str) -> bool {
    let Some((_, domain)) = name.trim_end_matches('.').rsplit_once('.') else { return false };
    let is_network = cx.inventory.networks.iter().any(|network| network.name == domain);
    !is_network && !matches!(domain, "internal" | "local") && !domain.starts_with(char::is_numeric)
}

/// Returns whether a `name` that selects no container was meant to, given the `failure` of its lookup.
pub(crate) fn is_mistyped(cx: &RequestContext<'_>, name: &str, failure: &Step) -> bool {
    // If a runtime is silent, only a response of the DNS server shows that it has no such container.
    let has_response = matches!(failure.cause, Some(Cause::DnsNameNotFound | Cause::DnsUpstreamFailed));
    let is_certain = cx.unknown_runtime().is_none_or(|runtime| has_response && !runtime.is_slow());

    let (label, network) = name.split_once('.').unwrap_or((name, ""));
    let is_container = !model::lookup::Lookup::new(label, None).all(cx.inventory.endpoints()).is_empty();
    let has_wrong_network = !matches!(network, "" | "internal") && !network.contains('.');
    let has_form = if is_container { has_wrong_network } else { !is_forwarded(cx, name) };
    is_certain && has_form && network != "local" && !cx.is_from_lan
}

impl Lookup<'_> {
    /// Reports that `server` has no address. `exists` is whether its answer was empty instead of NXDOMAIN.
    pub(super) fn not_found(&self, server: IpAddr, exists: bool, families: &[Family]) -> Step {
        let name = self.name;
        let is_forwarder = server == DOCKER_RESOLVER
            || self.is_ours(server)
            || server.is_loopback()
            || self.bridge_servers().contains(&server);
        let upstream = if is_forwarder && is_forwarded(self.cx, name) { self.empty_upstream(families) } else { None };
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
        if self.source.is_container() && !is_forwarded(self.cx, name) {
            return self.advise(server, step);
        }
        match lan::url_of_namesake(self.cx, name).filter(|_| self.cx.url.is_some()) {
            Some(url) => step.with_fix(format!("Open {url} instead, or {record}")),
            None => step.with_fix(format!("To use this name, {record}")),
        }
    }

    /// Reports that `server` forwards nothing, if all of the source's networks are internal.
    pub(super) fn not_forwarded(&self, server: IpAddr) -> Option<Step> {
        let cx = self.cx;
        let networks =
            Vec::from_iter(self.source.endpoints.iter().filter_map(|it| cx.inventory.network(&it.network_id)));
        // The records lack the runtime's own bridges, but one that is not internal gives the container a gateway.
        let has_gateway = matches!(cx.default_route(self.site, false), Some(Route::Via { gateway: Some(_), .. }));
        // In Docker 20.10, an internal one does too.
        let is_internal = || containers::details(cx, self.source).is_some_and(|found| found.container.is_internal);
        let has_bridge = has_gateway && networks.iter().all(|it| it.settings.via.is_empty()) && !is_internal();
        let is_routed = |(own, _): &(IpAddr, bool)| cx.route_to(self.site, *own) != Some(Route::Missing);
        let has_forwarder = self.config.has_own_forwarders && self.config.forwarders.iter().any(is_routed);
        if has_bridge || has_forwarder || networks.iter().any(|network| !network.internal) {
            return None;
        }

        let source = &self.source.name;
        let summary = format!("{source} is only on internal networks, so it resolves only their containers' names");
        let step = self.fail(Cause::DnsNameNotFound, summary);
        let fix = format!("Check the spelling of the name, or connect {source} to a network that is not internal");
        Some(if is_forwarded(cx, self.name) { step.with_fix(fix) } else { self.advise(server, step) })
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
