//! Describes a successful lookup, and warns if an application may end up elsewhere than the user expects.

use std::net::IpAddr;

use model::view::EndpointView;
use model::{Family, Resolver, Runtime};

use super::{Lookup, Resolution};
use crate::observer::DnsResponse;
use crate::report::{Cause, Step, StepKind, step};

impl Lookup<'_> {
    /// Adds the other family to the `addresses` that `server` has for the fully qualified `name`, if it is among
    /// `families`. getaddrinfo(3) sends both queries in any case, and waits for both.
    pub(super) fn complete_answer(
        &self,
        server: IpAddr,
        name: &str,
        mut addresses: Vec<IpAddr>,
        families: &[Family],
    ) -> Resolution {
        let first = addresses[0];
        let other = if first.is_ipv4() { Family::Ipv6 } else { Family::Ipv4 };
        let response = self.query(self.site, server, name, other);
        if let Some(DnsResponse::Addresses(more)) = &response
            && families.contains(&other)
        {
            addresses.extend(more);
        }

        let summary = format!("{name} is {} according to {server}", step::list(&addresses));
        let mut step = Step::ok(StepKind::Dns, self.cx.place(self.site), summary);
        if let Some(warning) = self.search_domain(server, name, first, &step) {
            step = warning;
        } else if let Some(DnsResponse::Silent(_)) = response {
            step = unanswered(name, other, &step);
        }
        Resolution::Found(addresses, step)
    }

    /// Warns about a search domain that was added to a dotted name or to a container's, or that answers for every name.
    fn search_domain(&self, server: IpAddr, name: &str, address: IpAddr, step: &Step) -> Option<Step> {
        let given = self.name;
        let domain = name.strip_prefix(given)?.strip_prefix('.')?;
        let label = given.split('.').next()?;
        if self.cx.inventory.owner(address, self.source).is_some_and(|owner| owner.has_name(label)) {
            return None;
        }

        let family = Family::of(address);
        let unused = format!("x{:x}.{domain}", self.cx.observer.random());
        let control = self.query(self.site, server, &unused, family);
        let is_wildcard = matches!(control, Some(DnsResponse::Addresses(found)) if found.contains(&address));
        // These domains are how a container finds the others, including at addresses that only their runtime knows.
        let is_for_containers = [Resolver::SEARCH_DOMAIN, Resolver::PODMAN_DOMAIN].contains(&domain);
        let hides_container = !is_for_containers && self.is_container_name();
        if !is_wildcard && label == given && !hides_container {
            return None;
        }

        let summary = format!("The search domain {domain} turns {given} into {name}");
        let mut warning = Step { summary, ..step.clone() }.warn(Cause::DnsSearchDomain).note(&step.summary);
        if is_wildcard {
            warning = warning.note(format!("A wildcard record gives that address to every name in {domain}"));
        }
        if let Some(absolute) = self.query(self.site, server, given, family) {
            warning = warning.note(format!("The result for {given} itself is: {absolute}"));
        }
        if hides_container {
            let source = &self.source.name;
            let ours = Resolver::SEARCH_DOMAIN;
            return Some(warning.with_fix(format!(
                "Recreate {source} with --dns-search {ours} before any other search domain (dns_search in Compose)"
            )));
        }
        Some(warning.with_fix("If that is not intended, end the name with a dot, or remove the search domain"))
    }

    /// Returns whether the source is a container of Docker or Podman that could get the name from Trunkline's server.
    fn is_container_name(&self) -> bool {
        let has_flag = |own: &&EndpointView| matches!(own.runtime(), Some(Runtime::Docker | Runtime::Podman));
        let named = self.cx.inventory.all_named(self.name, self.source).unwrap_or_default();
        let mut own = self.source.endpoints.iter().copied().filter(has_flag);
        own.any(|own| !own.name_servers.is_empty() && named.iter().any(|end| end.is_on(&own.network_id)))
    }
}

/// Warns that the query for `family` gets no response.
fn unanswered(name: &str, family: Family, step: &Step) -> Step {
    let record = if family == Family::Ipv6 { "AAAA" } else { "A" };
    let summary = format!("The {record} query for {name} gets no response, so most lookups stall or fail");
    let warning = Step { summary, ..step.clone() }.warn(Cause::DnsServerFailed).note(&step.summary);
    warning.with_fix(format!("Find the DNS server or firewall that drops {record} queries"))
}
