//! Finds the addresses at which an application in the source would contact the destination.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use model::view::EndpointView;
use model::{Family, Runtime};

use super::mdns::{self, Announcement};
use super::project;
use crate::context::RequestContext;
use crate::inventory::{Found, PathEnd, Site};
use crate::lookup::{containers, known, lan};
use crate::names::dns;
use crate::names::dns::Resolution;
use crate::observer::{Route, Space};
use crate::path::Path;
use crate::request::validate;
use crate::{Cause, Error, Protocol, Status, Step, StepKind};

/// One address of the destination.
pub(crate) struct Candidate<'a> {
    pub(crate) end: PathEnd<'a>,
    pub(crate) address: IpAddr,
    /// How the address was found. If a step has failed, the address is not the intended one.
    pub(crate) steps: Vec<Step>,
    /// The failed lookup, if the address comes from the records instead.
    pub(crate) unresolved: Option<Step>,
}

pub(crate) enum Destination<'a> {
    /// At least one address, starting with the preferred family.
    Addresses(Vec<Candidate<'a>>),
    /// The steps that explain why there is no address.
    Missing(Vec<Step>),
}

/// The search for a destination's addresses.
pub(crate) struct Search<'a, 'b> {
    pub(crate) cx: &'a RequestContext<'a>,
    pub(crate) source: &'b PathEnd<'a>,
    /// The name or address in the request.
    pub(crate) name: &'b str,
    /// The only family to use, if any.
    pub(crate) family: Option<Family>,
    /// Whether to ignore the recorded addresses of containers and hosts.
    pub(crate) only_dns: bool,
}

impl<'a> Search<'a, '_> {
    pub(crate) fn run(&self) -> Result<Destination<'a>, Error> {
        let Self { cx, source, name, .. } = *self;
        let literal = if cx.is_from_lan && name == "localhost" { "127.0.0.1" } else { name };
        if let Ok(address) = literal.parse::<IpAddr>() {
            if self.only_dns {
                return Err(Error::Invalid(format!("cannot resolve {address}: it is an address, not a name")));
            }
            let address = address.to_canonical();
            validate(address, self.family)?;
            let end = find_owner(cx, address, source);
            return Ok(Destination::Addresses(vec![Candidate { end, address, steps: Vec::new(), unresolved: None }]));
        }

        let is_network = cx.inventory.networks.iter().any(|network| network.name == "local");
        if let Some(label) = mdns::label(name).filter(|_| !is_network || cx.url.is_some()) {
            return self.by_multicast(&label);
        }
        if self.is_browser() {
            return self.by_dns(&[]);
        }

        let mut named = match cx.inventory.all_named(name, source) {
            // DNS decides what an ambiguous name means.
            Err(_) if self.only_dns => Vec::new(),
            named => named?,
        };
        if source.is_container() {
            // Exposing a container does not change how others find it.
            named.retain(|end| end.endpoint().is_none_or(|endpoint| endpoint.exposed.is_none()));
        }
        // A URL opens only if its name resolves.
        let has_records = !self.only_dns && cx.url.is_none() && !named.is_empty();
        let destination = if has_records { self.by_records(&named)? } else { self.by_dns(&named)? };
        if !source.is_container() || name.trim_end_matches('.').contains('.') {
            return Ok(destination);
        }
        Ok(project::prefer_own_service(cx, source, name.trim_end_matches('.'), destination))
    }

    /// Resolves `LABEL.local`. A container asks its DNS server, which asks the LAN in turn.
    fn by_multicast(&self, label: &str) -> Result<Destination<'a>, Error> {
        let Self { cx, source, name, .. } = *self;
        if source.is_container() {
            let own = self.by_dns(&[])?;
            let Destination::Missing(steps) = &own else { return Ok(own) };
            return Ok(match mdns::resolve(cx, label) {
                Announcement::Broken(step) => Destination::Missing(vec![step]),
                Announcement::Unknown(step) if steps.iter().any(|it| it.cause == Some(Cause::DnsNameNotFound)) => {
                    Destination::Missing(vec![step])
                }
                Announcement::Found(addresses, step)
                    if !lan::networks(cx).any(|it| it.settings.mdns && source.is_on(&it.id)) =>
                {
                    Destination::Missing(vec![mdns::not_received(source, &addresses, step)])
                }
                _ => own,
            });
        }

        let (mut addresses, mut step) = match mdns::resolve(cx, label) {
            Announcement::Found(addresses, step) => (addresses, step),
            Announcement::Broken(step) => return Ok(Destination::Missing(vec![step])),
            Announcement::Unknown(missing) => match dns::resolve(cx, source, name, &self.families()) {
                Some(Resolution::Found(addresses, step)) => return self.resolved(&addresses, &step, &[]),
                _ => return Ok(Destination::Missing(vec![missing])),
            },
        };
        if let Some(host) = &source.site {
            step = mdns::on_host(cx, host, name, &addresses, step);
            if step.status == Status::Failed {
                return Ok(Destination::Missing(vec![step]));
            }
        }
        if source.name.parse().is_ok_and(|own| !lan::is_in_subnets(cx, own)) {
            // The router may have a reflector.
            step = mdns::not_received(source, &addresses, step).with_status(Status::Warning);
        }
        if let Some(family) = self.family {
            addresses.retain(|address| Family::of(*address) == family);
            if addresses.is_empty() {
                return Err(Error::Invalid(format!("{name} has no {family} address")));
            }
        }
        self.resolved(&addresses, &step, &[])
    }

    /// Returns whether only a lookup counts, because a browser knows nothing of the records.
    fn is_browser(&self) -> bool {
        self.cx.is_from_lan || (self.cx.url.is_some() && !self.source.is_container())
    }

    fn families(&self) -> Vec<Family> {
        match self.family {
            Some(family) => vec![family],
            None if self.source.lacks_ipv4() => vec![Family::Ipv6, Family::Ipv4],
            None => vec![Family::Ipv4, Family::Ipv6],
        }
    }

    /// Finds the addresses of the `named` containers or host. The source's own resolver takes precedence.
    fn by_records(&self, named: &[PathEnd<'a>]) -> Result<Destination<'a>, Error> {
        let Self { cx, source, name, .. } = *self;
        let mut resolution = None;
        if named.iter().any(|end| is_in_dns(end, name)) {
            resolution = dns::resolve_container(cx, source, name, &self.families());
        }

        match resolution {
            None => self.recorded(named, None),
            Some(Resolution::Found(addresses, step)) => self.resolved(&addresses, &step, named),
            // The name may mean a container on the bridge, and not one of those in the records.
            Some(Resolution::SilentOnBridge(server, step)) => {
                Ok(Destination::Missing(unreachable_aardvark(cx, source, server, step)))
            }
            Some(Resolution::Failed(step) | Resolution::Silent(_, step) | Resolution::SilentForHost(.., step)) => {
                self.recorded(named, Some(&step))
            }
        }
    }

    /// Returns an address of each of `ends` in each family. A host has no name in DNS, so one address is enough.
    fn recorded(&self, ends: &[PathEnd<'a>], failed_lookup: Option<&Step>) -> Result<Destination<'a>, Error> {
        let families = self.families();
        let mut candidates = Vec::new();
        for &family in &families {
            for end in ends {
                let is_host = end.site.as_ref().is_some_and(|site| site.space == Space::Host);
                if (!is_host || candidates.is_empty())
                    && let Some(address) = address_of(self.cx, end, self.source, family)
                {
                    let unresolved = failed_lookup.cloned();
                    candidates.push(Candidate { end: end.clone(), address, steps: Vec::new(), unresolved });
                }
            }
        }

        if candidates.is_empty() {
            return Err(Error::Invalid(format!("{} has no {} address", self.name, families[0])));
        }
        Ok(Destination::Addresses(candidates))
    }

    /// Resolves the name as the source would. `named` has the containers or the host with that name, if any.
    fn by_dns(&self, named: &[PathEnd<'a>]) -> Result<Destination<'a>, Error> {
        let Self { cx, source, name, .. } = *self;
        let Some(resolution) = dns::resolve(cx, source, name, &self.families()) else {
            return Ok(Destination::Missing(Vec::new()));
        };
        let is_unknown = !matches!(resolution, Resolution::Found(..)) && named.is_empty();
        let host = source.site.as_ref().map_or(&cx.inventory.this, |site| &site.host);
        let namesakes = if is_unknown { containers::search(cx, host, name) } else { Vec::new() };
        if let Some(destination) = self.by_runtime(&namesakes)? {
            return Ok(destination);
        }

        let mut steps = match resolution {
            Resolution::Found(addresses, step) => return self.resolved(&addresses, &step, named),
            Resolution::Failed(step) => vec![step],
            Resolution::Silent(server, step) if source.site.is_none() => {
                match mdns::missing::former_owner(cx, server) {
                    Some(stopped) => vec![stopped.note(step.summary)],
                    None => vec![step],
                }
            }
            Resolution::Silent(server, step) => unreachable_server(cx, source, server, step),
            Resolution::SilentOnBridge(server, step) => unreachable_aardvark(cx, source, server, step),
            Resolution::SilentForHost(host, server, step) => {
                unreachable_server(cx, &cx.inventory.host(&host), server, step)
            }
        };
        let last = steps.last_mut().filter(|_| is_unknown && namesakes.is_empty());
        if let Some(failure) = last.filter(|step| dns::is_mistyped(cx, name, step)) {
            known::state_absence(cx, &format!("the name {name}"), failure);
        }
        Ok(Destination::Missing(steps))
    }

    /// Finds the owners of the `addresses` that DNS has returned, which should be among the `named` containers.
    fn resolved(&self, addresses: &[IpAddr], step: &Step, named: &[PathEnd<'a>]) -> Result<Destination<'a>, Error> {
        let wrong = Step { status: Status::Failed, cause: Some(Cause::DnsWrongAddress), ..step.clone() };
        if addresses.first().is_some_and(IpAddr::is_unspecified) {
            let fix = "Allow the name in the DNS filter or hosts file that blocks it with this address";
            return Ok(Destination::Missing(vec![wrong.with_fix(fix)]));
        }

        let expected = named.first().and_then(PathEnd::endpoint);
        let mut candidates = Vec::new();
        for &address in addresses.iter().filter(|address| validate(**address, None).is_ok()) {
            let mut owner = find_owner(self.cx, address, self.source);
            if owner.site.is_none() {
                // The records lack a container's addresses on other networks, such as an overlay of Swarm.
                let mut known = named.iter().filter_map(|end| containers::details(self.cx, end));
                if let Some(found) = known.find(|found| found.container.addresses.contains(&address)) {
                    owner = found.end(self.cx);
                }
            }

            let is_intended = owner.has_name(self.name) || named.iter().any(|end| end.site == owner.site);
            let step = match expected {
                Some(endpoint) if !is_intended => {
                    let id = endpoint.id.short();
                    let own = crate::report::step::list(endpoint.ips());
                    let search_fix = step.fix.as_deref().filter(|_| step.cause == Some(Cause::DnsSearchDomain));
                    let fix = search_fix.unwrap_or("Correct or remove that entry");
                    let step = wrong.clone().note(format!("Container {} has {own}, not {address}", endpoint.name));
                    step.with_fix(format!("{fix}. To test the container anyway, use its ID, {id}"))
                }
                _ => step.clone(),
            };
            let end = if owner.site.is_some() { owner } else { PathEnd::outside(self.name) };
            candidates.push(Candidate { end, address, steps: vec![step], unresolved: None });
        }

        if candidates.is_empty() {
            return Err(Error::Invalid(format!("cannot test {}: it has only link-local IPv6 addresses", self.name)));
        }
        Ok(Destination::Addresses(candidates))
    }

    /// Examines `all` containers that have a name that does not resolve. Returns `None` if they cannot explain that.
    fn by_runtime(&self, all: &[Found]) -> Result<Option<Destination<'a>>, Error> {
        let Self { cx, source, name, .. } = *self;
        let Some(first) = all.first() else { return Ok(None) };
        if let Some(step) = first.obstacle(cx) {
            return Ok(Some(Destination::Missing(vec![step])));
        }

        if self.is_browser() {
            return Ok(None);
        }

        // An application in a container would use the name, but neither a host nor an ID involves DNS.
        if self.only_dns || cx.url.is_some() || (source.is_container() && first.container.has_name(name)) {
            return Ok(first.out_of_reach(cx, source, name).map(|step| Destination::Missing(vec![step])));
        }
        let running = all.iter().filter(|found| found.is_running());
        let ends: Vec<PathEnd<'a>> = running.map(|found| found.end(cx)).collect();
        self.recorded(&ends, None).map(Some)
    }
}

impl Candidate<'_> {
    pub(crate) fn is_intended(&self) -> bool {
        self.steps.iter().all(|step| step.status != Status::Failed)
    }
}

/// Returns whether DNS should know `end` as `name`. A pod's name depends on the source's namespace.
fn is_in_dns(end: &PathEnd<'_>, name: &str) -> bool {
    let Some(endpoint) = end.endpoint() else { return false };
    let container = &endpoint.container;
    let is_hostname = container.hostname.as_ref().is_some_and(|hostname| hostname.as_str() == name)
        || (endpoint.runtime() == Some(Runtime::Docker) && container.short_id() == Some(name));
    container.namespace.is_none()
        && (is_hostname || endpoint.aliases.iter().chain([&end.name]).any(|known| name.starts_with(known)))
}

/// Returns whatever has `address` from the point of view of `peer`.
pub(crate) fn find_owner<'a>(cx: &RequestContext<'a>, address: IpAddr, peer: &PathEnd<'a>) -> PathEnd<'a> {
    let inventory = cx.inventory;
    if address.is_loopback() {
        return peer.clone();
    }
    if let Some(owner) = inventory.owner(address, peer) {
        return owner;
    }

    let host = peer.site.as_ref().map_or(&inventory.this, |site| &site.host);
    let route = cx.route_to(&Site::host(host), address);
    if route == Some(Route::Local) {
        return inventory.host(host);
    }

    // Only a container's own host knows the addresses that Docker gave it.
    if matches!(route, Some(Route::Via { gateway: None, .. }))
        && let Some(container) = containers::locate(cx, host, address)
    {
        return container;
    }
    PathEnd::outside(address)
}

/// Looks for a fault on the path to a DNS server that does not respond.
fn unreachable_server<'a>(cx: &'a RequestContext<'a>, source: &PathEnd<'a>, server: IpAddr, step: Step) -> Vec<Step> {
    let is_private_server = source.site.as_ref().is_none_or(|site| !dns::host_uses(cx, &site.host, server));
    let destination = PathEnd { is_private_server, ..find_owner(cx, server, source) };
    let to = SocketAddr::new(server, plan::dns::PORT);
    let mut steps = Path { source: source.clone(), destination, protocol: Protocol::Udp, from: None, to, entry: None }
        .test(cx)
        .steps;

    let Some(last) = steps.last_mut().filter(|last| last.status != Status::Ok) else { return vec![step] };
    let is_server_down =
        matches!(last.cause, Some(Cause::NotListening | Cause::PacketLost | Cause::NeighborUnreachable));
    if last.status != Status::Failed || is_server_down {
        return vec![step.note(last.summary.clone())];
    }

    last.evidence.push(step.summary);
    let summary = format!("The lookup needs a query from {} to DNS server {server}", source.name);
    steps.insert(0, Step::ok(StepKind::Dns, step.place, summary));
    steps
}

/// Works like [`unreachable_server`], for aardvark-dns. The advice for a socket does not apply, because any other
/// socket on that port of the host, such as that of systemd-resolved, is not the server that the container needs.
fn unreachable_aardvark<'a>(cx: &'a RequestContext<'a>, source: &PathEnd<'a>, server: IpAddr, step: Step) -> Vec<Step> {
    let steps = unreachable_server(cx, source, server, step.clone());
    if steps.last().is_some_and(|last| last.kind == StepKind::Socket) { vec![step] } else { steps }
}

/// Returns the address under which `peer` would contact a container or host.
fn address_of(cx: &RequestContext<'_>, end: &PathEnd<'_>, peer: &PathEnd<'_>, family: Family) -> Option<IpAddr> {
    let address = |endpoint: &EndpointView| endpoint.ips().find(|own| Family::of(*own) == family);
    if !end.endpoints.is_empty() {
        let candidates = if end.pinned { &end.endpoints[..1] } else { &end.endpoints[..] };
        let best = candidates.iter().filter(|endpoint| address(endpoint).is_some()).min_by_key(|endpoint| {
            let network = &endpoint.network_id;
            let is_selected = peer.pinned && peer.endpoint().is_some_and(|own| own.network_id == *network);
            (!is_selected, !peer.is_on(network), cx.inventory.is_overlay(network))
        })?;
        return address(best);
    }

    let site = end.site.as_ref()?;
    if site.space != Space::Host {
        return end.runtime.as_ref()?.container.addresses.iter().copied().find(|own| Family::of(*own) == family);
    }

    let networks = peer.endpoints.iter().filter_map(|endpoint| cx.inventory.network(&endpoint.network_id));
    let host_access = networks.flat_map(|network| cx.inventory.host_addresses(&site.host, network).iter().copied());
    let mut known = host_access.chain(cx.inventory.vtep(&site.host));
    if let Some(address) = known.find(|own| Family::of(*own) == family) {
        return Some(address);
    }
    if let Some(Route::Via { source: Some(primary), .. }) = cx.default_route(site, family == Family::Ipv6) {
        return Some(primary);
    }

    let loopback: IpAddr = if family == Family::Ipv4 { Ipv4Addr::LOCALHOST.into() } else { Ipv6Addr::LOCALHOST.into() };
    (peer.site == end.site).then_some(loopback)
}
