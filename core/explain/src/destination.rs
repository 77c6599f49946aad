//! Finds the addresses at which an application in the source would contact the destination.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use model::Runtime;
use model::view::EndpointView;

use crate::case::Case;
use crate::dns::{self, Resolution};
use crate::inventory::{Side, Site};
use crate::lan::names::{self, Announcement};
use crate::observation::{Route, Space};
use crate::path::Path;
use crate::{Cause, Error, Family, Protocol, Status, Step, StepKind, containers, lan};

/// One address of the destination.
pub(crate) struct Candidate<'a> {
    pub(crate) side: Side<'a>,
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
    pub(crate) case: &'a Case<'a>,
    pub(crate) source: &'b Side<'a>,
    /// The name or address in the request.
    pub(crate) name: &'b str,
    /// The only family to use, if any.
    pub(crate) family: Option<Family>,
    /// Whether to ignore the recorded addresses of containers and hosts.
    pub(crate) only_dns: bool,
}

impl<'a> Search<'a, '_> {
    pub(crate) fn run(&self) -> Result<Destination<'a>, Error> {
        let Self { case, source, name, .. } = *self;
        let literal = if case.is_from_lan && name == "localhost" { "127.0.0.1" } else { name };
        if let Ok(address) = literal.parse::<IpAddr>() {
            if self.only_dns {
                return Err(Error::Invalid(format!("cannot resolve {address}: it is an address, not a name")));
            }
            let address = address.to_canonical();
            validate(address, self.family)?;
            let side = find_owner(case, address, source);
            return Ok(Destination::Addresses(vec![Candidate { side, address, steps: Vec::new(), unresolved: None }]));
        }

        let is_network = case.inventory.networks.iter().any(|network| network.name == "local");
        if let Some(label) = names::label(name).filter(|_| !is_network || case.url.is_some()) {
            return self.by_multicast(&label);
        }
        if self.is_browser() {
            return self.by_dns(&[]);
        }

        let mut named = match case.inventory.all_named(name, source) {
            // DNS decides what an ambiguous name means.
            Err(_) if self.only_dns => Vec::new(),
            named => named?,
        };
        if source.is_container() {
            // Exposing a container does not change how others find it.
            named.retain(|side| side.endpoint().is_none_or(|endpoint| endpoint.exposed.is_none()));
        }
        // A URL opens only if its name resolves.
        if !self.only_dns && case.url.is_none() && !named.is_empty() {
            return self.by_records(&named);
        }
        self.by_dns(&named)
    }

    /// Resolves `LABEL.local`. A container asks its DNS server, which asks the LAN in turn.
    fn by_multicast(&self, label: &str) -> Result<Destination<'a>, Error> {
        let Self { case, source, name, .. } = *self;
        if source.is_container() {
            let own = self.by_dns(&[])?;
            let Destination::Missing(steps) = &own else { return Ok(own) };
            return Ok(match names::resolve(case, label) {
                Announcement::Broken(step) => Destination::Missing(vec![step]),
                Announcement::Unknown(step) if steps.iter().any(|it| it.cause == Some(Cause::DnsNameNotFound)) => {
                    Destination::Missing(vec![step])
                }
                Announcement::Found(addresses, step)
                    if !lan::networks(case).any(|it| it.settings.mdns && source.is_on(&it.id)) =>
                {
                    Destination::Missing(vec![names::not_received(source, &addresses, step)])
                }
                _ => own,
            });
        }

        let (mut addresses, mut step) = match names::resolve(case, label) {
            Announcement::Found(addresses, step) => (addresses, step),
            Announcement::Broken(step) => return Ok(Destination::Missing(vec![step])),
            Announcement::Unknown(missing) => match dns::resolve(case, source, name, &self.families()) {
                Some(Resolution::Found(addresses, step)) => return self.resolved(&addresses, &step, &[]),
                _ => return Ok(Destination::Missing(vec![missing])),
            },
        };
        if let Some(host) = &source.site {
            step = names::on_host(case, host, name, &addresses, step);
            if step.status == Status::Failed {
                return Ok(Destination::Missing(vec![step]));
            }
        }
        if source.name.parse().is_ok_and(|own| !lan::is_in_subnets(case, own)) {
            // The router may have a reflector.
            step = names::not_received(source, &addresses, step).with_status(Status::Warning);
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
        self.case.is_from_lan || (self.case.url.is_some() && !self.source.is_container())
    }

    fn families(&self) -> Vec<Family> {
        match self.family {
            Some(family) => vec![family],
            None if self.source.lacks_ipv4() => vec![Family::Ipv6, Family::Ipv4],
            None => vec![Family::Ipv4, Family::Ipv6],
        }
    }

    /// Finds the addresses of the `named` containers or host. The source's own resolver takes precedence.
    fn by_records(&self, named: &[Side<'a>]) -> Result<Destination<'a>, Error> {
        let Self { case, source, name, .. } = *self;
        let mut resolution = None;
        if named.iter().any(|side| is_in_dns(side, name)) {
            resolution = dns::resolve_container(case, source, name, &self.families());
        }

        let step = match resolution {
            None => return self.recorded(named, &[]),
            Some(Resolution::Found(addresses, step)) => {
                let resolved = self.resolved(&addresses, &step, named)?;
                // DNS does not know which of the source's networks the request has selected.
                if !source.pinned || !resolved.is_intended() {
                    return Ok(resolved);
                }
                step
            }
            Some(Resolution::Failed(step) | Resolution::Silent(_, step) | Resolution::SilentForHost(.., step)) => {
                let mut destination = self.recorded(named, &[])?;
                if let Destination::Addresses(candidates) = &mut destination {
                    for candidate in candidates {
                        candidate.unresolved = Some(step.clone());
                    }
                }
                return Ok(destination);
            }
        };
        self.recorded(named, &[step])
    }

    /// Returns an address of each of `sides` in each family. A host has no name in DNS, so one address is enough.
    fn recorded(&self, sides: &[Side<'a>], steps: &[Step]) -> Result<Destination<'a>, Error> {
        let families = self.families();
        let mut candidates = Vec::new();
        for &family in &families {
            for side in sides {
                let is_host = side.site.as_ref().is_some_and(|site| site.space == Space::Host);
                if (!is_host || candidates.is_empty())
                    && let Some(address) = address_of(self.case, side, self.source, family)
                {
                    candidates.push(Candidate { side: side.clone(), address, steps: steps.to_vec(), unresolved: None });
                }
            }
        }

        if candidates.is_empty() {
            return Err(Error::Invalid(format!("{} has no {} address", self.name, families[0])));
        }
        Ok(Destination::Addresses(candidates))
    }

    /// Resolves the name as the source would. `named` has the containers or the host with that name, if any.
    fn by_dns(&self, named: &[Side<'a>]) -> Result<Destination<'a>, Error> {
        let Self { case, source, name, .. } = *self;
        let Some(resolution) = dns::resolve(case, source, name, &self.families()) else {
            return Ok(Destination::Missing(Vec::new()));
        };
        if !matches!(resolution, Resolution::Found(..))
            && named.is_empty()
            && let Some(destination) = self.by_runtime()?
        {
            return Ok(destination);
        }

        Ok(Destination::Missing(match resolution {
            Resolution::Found(addresses, step) => return self.resolved(&addresses, &step, named),
            Resolution::Failed(step) => vec![step],
            Resolution::Silent(server, step) if source.site.is_none() => match lan::former_owner(case, server) {
                Some(stopped) => vec![stopped.note(step.summary)],
                None => vec![step],
            },
            Resolution::Silent(server, step) => unreachable_server(case, source, server, step),
            Resolution::SilentForHost(host, server, step) => {
                unreachable_server(case, &case.inventory.host(&host), server, step)
            }
        }))
    }

    /// Finds the owners of the `addresses` that DNS has returned, which should be among the `named` containers.
    fn resolved(&self, addresses: &[IpAddr], step: &Step, named: &[Side<'a>]) -> Result<Destination<'a>, Error> {
        let wrong = Step { status: Status::Failed, cause: Some(Cause::DnsWrongAddress), ..step.clone() };
        if addresses.first().is_some_and(IpAddr::is_unspecified) {
            let fix = "Allow the name in the DNS filter or hosts file that blocks it with this address";
            return Ok(Destination::Missing(vec![wrong.with_fix(fix)]));
        }

        let expected = named.first().and_then(Side::endpoint);
        let mut candidates = Vec::new();
        for &address in addresses.iter().filter(|address| validate(**address, None).is_ok()) {
            let owner = find_owner(self.case, address, self.source);
            let is_intended = owner.has_name(self.name) || named.iter().any(|side| side.site == owner.site);
            let step = match expected {
                Some(endpoint) if !is_intended => {
                    let id = endpoint.id.short();
                    let own = crate::step::list(endpoint.ips());
                    wrong.clone().note(format!("Container {} has {own}, not {address}", endpoint.name)).with_fix(
                        format!("Correct or remove that entry. To test the container anyway, use its ID, {id}"),
                    )
                }
                _ => step.clone(),
            };
            let side = if owner.site.is_some() { owner } else { Side::outside(self.name) };
            candidates.push(Candidate { side, address, steps: vec![step], unresolved: None });
        }

        if candidates.is_empty() {
            return Err(Error::Invalid(format!("cannot test {}: it has only link-local IPv6 addresses", self.name)));
        }
        Ok(Destination::Addresses(candidates))
    }

    /// Asks the runtimes about a name that does not resolve. Returns `None` if they cannot explain that.
    fn by_runtime(&self) -> Result<Option<Destination<'a>>, Error> {
        let Self { case, source, name, .. } = *self;
        let host = source.site.as_ref().map_or(&case.inventory.this, |site| &site.host);
        let all = containers::search(case, host, name);
        let Some(first) = all.first() else { return Ok(None) };
        if let Some(step) = first.obstacle(case) {
            return Ok(Some(Destination::Missing(vec![step])));
        }

        if self.is_browser() {
            return Ok(None);
        }

        // An application in a container would use the name, but neither a host nor an ID involves DNS.
        if self.only_dns || case.url.is_some() || (source.is_container() && first.container.has_name(name)) {
            return Ok(first.out_of_reach(case, source, name).map(|step| Destination::Missing(vec![step])));
        }
        let running = all.iter().filter(|found| found.is_running());
        let sides: Vec<Side<'a>> = running.map(|found| found.side(case)).collect();
        self.recorded(&sides, &[]).map(Some)
    }
}

impl Candidate<'_> {
    pub(crate) fn is_intended(&self) -> bool {
        self.steps.iter().all(|step| step.status != Status::Failed)
    }
}

impl Destination<'_> {
    fn is_intended(&self) -> bool {
        matches!(self, Self::Addresses(candidates) if candidates.iter().all(Candidate::is_intended))
    }
}

/// Returns whether DNS should know `side` as `name`. A pod's name depends on the source's namespace.
fn is_in_dns(side: &Side<'_>, name: &str) -> bool {
    let Some(endpoint) = side.endpoint() else { return false };
    let container = &endpoint.container;
    let is_hostname = container.hostname.as_ref().is_some_and(|hostname| hostname.as_str() == name)
        || (endpoint.runtime() == Some(Runtime::Docker) && container.short_id() == Some(name));
    container.namespace.is_none()
        && (is_hostname || endpoint.aliases.iter().chain([&side.name]).any(|known| name.starts_with(known)))
}

pub(crate) fn validate(address: IpAddr, family: Option<Family>) -> Result<(), Error> {
    let problem = if address.is_unspecified() {
        "it is not a unicast address".to_owned()
    } else if matches!(address, IpAddr::V6(v6) if v6.is_unicast_link_local()) {
        "link-local IPv6 addresses are not supported".to_owned()
    } else if let Some(family) = family
        && family != Family::of(address)
    {
        format!("it is not an {family} address")
    } else {
        return Ok(());
    };
    Err(Error::Invalid(format!("cannot test {address}: {problem}")))
}

/// Returns whatever has `address` from the point of view of `peer`.
pub(crate) fn find_owner<'a>(case: &Case<'a>, address: IpAddr, peer: &Side<'a>) -> Side<'a> {
    let inventory = case.inventory;
    if address.is_loopback() {
        return peer.clone();
    }
    if let Some(owner) = inventory.owner(address, peer) {
        return owner;
    }

    let host = peer.site.as_ref().map_or(&inventory.this, |site| &site.host);
    let route = case.route_to(&Site::host(host), address);
    if route == Some(Route::Local) {
        return inventory.host(host);
    }

    // Only a container's own host knows the addresses that Docker gave it.
    if matches!(route, Some(Route::Via { gateway: None, .. }))
        && let Some(container) = containers::locate(case, host, address)
    {
        return container;
    }
    Side::outside(address)
}

/// Looks for a fault on the path to a DNS server that does not respond.
fn unreachable_server<'a>(case: &'a Case<'a>, source: &Side<'a>, server: IpAddr, step: Step) -> Vec<Step> {
    let is_private_server = source.site.as_ref().is_none_or(|site| !dns::host_uses(case, &site.host, server));
    let destination = Side { is_private_server, ..find_owner(case, server, source) };
    let to = SocketAddr::new(server, plan::dns::PORT);
    let mut steps = Path { source: source.clone(), destination, protocol: Protocol::Udp, from: None, to, entry: None }
        .test(case)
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

/// Returns the address under which `peer` would contact a container or host.
fn address_of(case: &Case<'_>, side: &Side<'_>, peer: &Side<'_>, family: Family) -> Option<IpAddr> {
    let address = |endpoint: &EndpointView| endpoint.ips().find(|own| Family::of(*own) == family);
    if !side.endpoints.is_empty() {
        let candidates = if side.pinned { &side.endpoints[..1] } else { &side.endpoints[..] };
        let best = candidates.iter().filter(|endpoint| address(endpoint).is_some()).min_by_key(|endpoint| {
            let network = &endpoint.network_id;
            let is_selected = peer.pinned && peer.endpoint().is_some_and(|own| own.network_id == *network);
            (!is_selected, !peer.is_on(network), case.inventory.is_overlay(network))
        })?;
        return address(best);
    }

    let site = side.site.as_ref()?;
    if site.space != Space::Host {
        return side.runtime.as_ref()?.container.addresses.iter().copied().find(|own| Family::of(*own) == family);
    }

    let networks = peer.endpoints.iter().filter_map(|endpoint| case.inventory.network(&endpoint.network_id));
    let host_access = networks.flat_map(|network| case.inventory.host_addresses(&site.host, network).iter().copied());
    let mut known = host_access.chain(case.inventory.vtep(&site.host));
    if let Some(address) = known.find(|own| Family::of(*own) == family) {
        return Some(address);
    }
    if let Some(Route::Via { source: Some(primary), .. }) = case.default_route(site, family == Family::Ipv6) {
        return Some(primary);
    }

    let loopback: IpAddr = if family == Family::Ipv4 { Ipv4Addr::LOCALHOST.into() } else { Ipv6Addr::LOCALHOST.into() };
    (peer.site == side.site).then_some(loopback)
}
