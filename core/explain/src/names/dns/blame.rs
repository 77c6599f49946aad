//! Finds the query that makes a lookup fail: the source's own, or one that a forwarder sends for it.

use std::net::IpAddr;

use model::view::EndpointView;
use model::{Family, Resolver};

use super::{DOCKER_RESOLVER, Lookup, MAX_SERVERS, Resolution, is_podmans};
use crate::diagnose::published::PODMAN_RELOAD;
use crate::inventory::Site;
use crate::observer::{Action, Answer, DnsResponse, Route};
use crate::report::step;
use crate::{Cause, Step, network_policy};

impl Lookup<'_> {
    /// Decides whether `server` is at fault itself or forwards to a server that is.
    pub(super) fn blame(&self, server: IpAddr, response: &DnsResponse) -> Resolution {
        if server != DOCKER_RESOLVER && !self.is_ours(server) && !self.bridge_servers().contains(&server) {
            return self.blame_foreign(server, response);
        }

        // Both forwarders know the source's own name without asking anyone.
        let own_name = self.source.name.rsplit('/').next().unwrap_or_default();
        let is_silent = matches!(response, DnsResponse::Silent(_))
            && (self.name.strip_suffix('.') == Some(own_name)
                || matches!(self.query(self.site, server, own_name, Family::Ipv4), Some(DnsResponse::Silent(_))));
        if is_silent {
            let fix = match server {
                DOCKER_RESOLVER => "Check that Docker and the trunkline-dns service are running".into(),
                // The server may be stopped or hung, and that host's service manager is unknown.
                _ => {
                    format!("On {}, restart the trunkline-dns service", self.cx.inventory.host_name(&self.site.host))
                }
            };
            let step = self.fail(Cause::DnsServerFailed, format!("DNS server {server} is not responding: {response}"));
            return Resolution::Silent(server, step.with_fix(fix));
        }

        if let Some(step) = self.not_forwarded(server) {
            return Resolution::Failed(step);
        }

        let symptom = format!("{server} is running, but its result for {} is: {response}", self.name);
        if let Some(resolution) = self.blame_forwarding(server, &symptom) {
            return resolution;
        }
        let summary = format!("DNS server {server} cannot resolve {} through its upstream servers", self.name);
        let fix = "Check the upstream servers in its configuration, and whether the network is internal";
        Resolution::Failed(self.fail(Cause::DnsUpstreamFailed, summary).note(symptom).with_fix(fix))
    }

    /// Reports aardvark-dns if it does not respond. Trunkline's server asks it first, and then does not respond either.
    pub(super) fn blame_aardvark(&self) -> Option<Resolution> {
        let server = self.bridge_servers().into_iter().min()?;
        // aardvark-dns does not forward the names in its own domain.
        let name = format!("trunkline.{}.", Resolver::PODMAN_DOMAIN);
        let response @ DnsResponse::Silent(_) = self.query(self.site, server, &name, Family::Ipv4)? else {
            return None;
        };

        let summary = format!("Podman's DNS server, aardvark-dns, is not responding at {server}: {response}");
        let host = self.cx.inventory.host_name(&self.site.host);
        let fix = format!("On {host}, kill aardvark-dns if it hangs. To start it again, run `{PODMAN_RELOAD}`");
        Some(Resolution::SilentOnBridge(server, self.fail(Cause::DnsServerFailed, summary).with_fix(fix)))
    }

    /// Returns the source's addresses of aardvark-dns, if Trunkline's server answers for them. They are the host's
    /// addresses on Podman's own bridges.
    pub(super) fn bridge_servers(&self) -> Vec<IpAddr> {
        let endpoints = &self.source.endpoints;
        let is_redirected = |endpoint: &&EndpointView| {
            is_podmans(endpoint) && !endpoint.container.rootless && !endpoint.name_servers.is_empty()
        };
        if !endpoints.iter().any(is_redirected) {
            return Vec::new();
        }

        let host = Site::host(&self.site.host);
        let mut servers = self.config.servers.clone();
        servers.retain(|server| {
            let is_on_network = endpoints.iter().flat_map(|it| &it.addresses).any(|own| own.contains(server));
            let is_elsewhere = is_on_network || server.is_loopback() || self.is_ours(*server);
            !is_elsewhere && self.cx.route_to(&host, *server) == Some(Route::Local)
        });
        servers
    }

    /// Reports the failure of a server that is neither Trunkline's nor Docker's.
    fn blame_foreign(&self, server: IpAddr, response: &DnsResponse) -> Resolution {
        let summary = format!("DNS server {server} fails to resolve {}: {response}", self.name);
        let step = self
            .fail(Cause::DnsServerFailed, summary)
            .with_fix(format!("Check the DNS server at {server}, or configure another one"));
        if let Some(step) = self.fails_to_forward(self.site, server, response) {
            return Resolution::Failed(step);
        }
        match response {
            DnsResponse::Silent(_) => Resolution::Silent(server, step),
            DnsResponse::Rejected(_) if self.answers_others(server) => {
                let client = &self.source.name;
                let summary = format!("DNS server {server} answers other clients, but not {client}: {response}");
                let step = self.fail(Cause::ClientIgnored, summary);
                Resolution::Failed(step.with_fix(format!("Allow the address of {client} in that server's access list")))
            }
            _ => Resolution::Failed(step),
        }
    }

    /// Reports a `server` that fails with `response`, but responds for a name that it need not forward.
    fn fails_to_forward(&self, sender: &Site, server: IpAddr, response: &DnsResponse) -> Option<Step> {
        let is_alive = match response {
            DnsResponse::Rejected(code) => code == "SERVFAIL",
            _ => self.cx.act(sender, Action::DnsLiveness(server))? == Answer::Responds(true),
        };
        if !is_alive {
            return None;
        }

        let summary = format!("DNS server {server} is running, but gets no answer for {} from upstream", self.name);
        let step = self.fail(Cause::DnsUpstreamFailed, summary).note(format!("A query to {server}: {response}"));
        Some(step.with_fix(format!("Check the internet connection, and the upstream servers of {server}")))
    }

    /// Repeats the query from the server's own namespace, or else from a host that uses the same server. A container
    /// writes its own resolv.conf, so it must not choose where else a host sends names.
    fn answers_others(&self, server: IpAddr) -> bool {
        // In another namespace, that address is another server.
        if server.is_loopback() {
            return false;
        }

        let host = Site::host(&self.site.host);
        let sender = match self.cx.inventory.owner(server, self.source).and_then(|owner| owner.site) {
            Some(site) => site,
            None if super::host_uses(self.cx, &host.host, server) => host,
            None => return false,
        };
        let is_answer = |response| matches!(response, DnsResponse::Addresses(_) | DnsResponse::NoSuchName);
        sender != *self.site && self.query(&sender, server, self.name, Family::Ipv4).is_some_and(is_answer)
    }

    /// Repeats the queries of Trunkline's forwarder, and then those of Docker's, which takes over if that is down.
    fn blame_forwarding(&self, server: IpAddr, symptom: &str) -> Option<Resolution> {
        let is_docker = server == DOCKER_RESOLVER;
        let servers = super::config(self.cx, &Site::host(&self.site.host), self.name)?.servers;
        // A Docker container can have Trunkline's server as its own forwarder, which then asks the host's servers.
        let has_own =
            self.config.has_own_forwarders && (is_docker || self.source.endpoints.iter().any(|it| is_podmans(it)));
        if !has_own {
            let from_host: Vec<_> = servers.iter().map(|upstream| (*upstream, true)).collect();
            if let Some(resolution) = self.blame_upstreams(server, &from_host, symptom) {
                return Some(resolution);
            }
            if let Some(step) = network_policy::stops_forwarding(self.cx, self.source, &servers) {
                return Some(Resolution::Failed(step.note(symptom)));
            }
        }

        if is_docker && let Some((problem, hint)) = self.config.outdated_forwarders(&self.source.name, &servers) {
            let step = self.fail(Cause::DnsUpstreamFailed, problem).note(symptom);
            let host = self.cx.inventory.host_name(&self.site.host);
            return Some(Resolution::Failed(step.with_fix(format!("On {host}, {hint}"))));
        }

        // A container writes its own resolv.conf, so it must not choose where the host sends packets.
        let mut forwarders = self.config.forwarders.clone();
        forwarders.retain(|(upstream, from_host)| !from_host || servers.contains(upstream));
        if is_docker || has_own { self.blame_upstreams(server, &forwarders, symptom) } else { None }
    }

    /// Queries `upstreams`, each from the host or else from the source, and reports those before the first that works.
    fn blame_upstreams(&self, server: IpAddr, upstreams: &[(IpAddr, bool)], symptom: &str) -> Option<Resolution> {
        let host = Site::host(&self.site.host);
        let mut failed = Vec::new();
        for &(upstream, from_host) in upstreams.iter().filter(|(upstream, _)| *upstream != server).take(MAX_SERVERS) {
            let sender = if from_host { &host } else { self.site };
            let response = self.query(sender, upstream, self.name, Family::Ipv4);
            let Some(response @ (DnsResponse::Silent(_) | DnsResponse::Rejected(_))) = response else { break };
            if server == DOCKER_RESOLVER && self.is_ours(upstream) {
                return Some(self.blame(upstream, &response));
            }
            failed.push((upstream, sender, response));
        }

        let (first, sender, response) = failed.first()?;
        if let Some(step) = self.fails_to_forward(sender, *first, response) {
            return Some(Resolution::Failed(step.note(symptom)));
        }

        let servers = step::list(failed.iter().map(|(upstream, ..)| upstream));
        let setting = if self.config.has_own_forwarders && **sender == *self.site {
            format!("the DNS servers of {}", self.source.name)
        } else {
            format!("the servers in /etc/resolv.conf on {}", self.cx.name(&host))
        };
        let step = self
            .fail(Cause::DnsUpstreamFailed, format!("Queries to upstream DNS server {servers} fail"))
            .note(symptom)
            .notes(failed.iter().map(|(upstream, _, response)| format!("A direct query to {upstream}: {response}")))
            .with_fix(format!("Check that server, or change {setting}"));

        Some(match response {
            DnsResponse::Silent(_) if *sender == self.site => Resolution::Silent(*first, step),
            DnsResponse::Silent(_) => Resolution::SilentForHost(host.host.clone(), *first, step),
            _ => Resolution::Failed(step),
        })
    }
}
