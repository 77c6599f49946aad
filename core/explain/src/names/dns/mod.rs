//! Resolves a name as the source would, and finds out which server is at fault if that fails.

mod answer;
mod blame;
mod empty;

use std::net::IpAddr;
use std::ops::Range;

pub(crate) use empty::is_mistyped;
use model::dns::{LAN_IPV4, LAN_IPV6};
use model::view::EndpointView;
use model::{Family, HostId, Runtime};

use crate::context::RequestContext;
use crate::inventory::{PathEnd, Site};
use crate::lookup::{known, lan};
use crate::observer::{Action, Answer, DnsResponse, ResolverConfig};
use crate::report::{Cause, Step, StepKind, step};

/// The address of Docker's embedded resolver in each container.
const DOCKER_RESOLVER: IpAddr = model::dns::DOCKER_RESOLVER.ip();
/// The number of servers that the C library uses (resolv.conf(5)).
const MAX_SERVERS: usize = 3;
/// The number of search domains that are tried.
const MAX_SEARCH_DOMAINS: usize = 6;
/// The third octets of the link-local addresses that Trunkline's DNS server can have.
const OUR_THIRD_OCTETS: Range<u8> = 53..118;

pub(crate) enum Resolution {
    /// The name has these addresses, of which there is at least one.
    Found(Vec<IpAddr>, Step),
    Failed(Step),
    /// A server did not respond, so the path to it must be tested.
    Silent(IpAddr, Step),
    /// Like `Silent`, for aardvark-dns, without which no name resolves.
    SilentOnBridge(IpAddr, Step),
    /// Like `Silent`, for a query that this host forwards.
    SilentForHost(HostId, IpAddr, Step),
}

struct Lookup<'a> {
    cx: &'a RequestContext<'a>,
    source: &'a PathEnd<'a>,
    site: &'a Site,
    name: &'a str,
    config: ResolverConfig,
}

/// Resolves `name`, trying `families` in order. Returns `None` if the source cannot be inspected.
pub(crate) fn resolve(
    cx: &RequestContext<'_>,
    source: &PathEnd<'_>,
    name: &str,
    families: &[Family],
) -> Option<Resolution> {
    let host = cx.this_host();
    let lookup = match source.site {
        Some(_) => Lookup::new(cx, source, name)?,
        None => Lookup { cx, source, site: &host, name, config: lan_config(cx)? },
    };
    if let Some(found) = lookup.in_hosts_file(families) {
        return Some(found);
    }
    if let Some(resolution) = lookup.blame_aardvark() {
        return Some(resolution);
    }

    let mut failures = Vec::new();
    for &server in lookup.config.servers.iter().take(MAX_SERVERS) {
        match lookup.search(server, families)? {
            Ok(resolution) => return Some(lookup.after_failures(resolution, &failures)),
            Err(response) => failures.push((server, response)),
        }
    }

    if let Some((server, response)) = failures.first() {
        return Some(lookup.blame(*server, response));
    }
    let step = lookup.fail(Cause::DnsServerFailed, format!("{} has no DNS server", source.name));
    let fix = "Add a nameserver line to its /etc/resolv.conf, or enable DNS on the network with `-o dns=true`";
    Some(Resolution::Failed(step.with_fix(fix)))
}

/// Looks up a container's name if the source can be expected to know it. A Podman container can, because Podman's own
/// networks have names. So can any source with a DNS server, unless it has neither a runtime nor a network with DNS.
pub(crate) fn resolve_container(
    cx: &RequestContext<'_>,
    source: &PathEnd<'_>,
    name: &str,
    families: &[Family],
) -> Option<Resolution> {
    if source.endpoints.iter().any(|endpoint| is_podmans(endpoint)) {
        return resolve(cx, source, name, families);
    }

    let lookup = Lookup::new(cx, source, name)?;
    if let Some(found) = lookup.in_hosts_file(families) {
        return Some(found);
    }

    let &server = lookup.config.servers.first()?;
    let expects_names = |endpoint: &&EndpointView| endpoint.runtime().is_some() || !endpoint.name_servers.is_empty();
    if server != DOCKER_RESOLVER && !lookup.is_ours(server) && !source.endpoints.iter().any(expects_names) {
        return None;
    }

    match lookup.search(server, families)? {
        Ok(resolution) => Some(resolution),
        Err(response) => {
            let summary = format!("DNS server {server} fails to resolve {name}: {response}");
            Some(Resolution::Failed(lookup.fail(Cause::DnsServerFailed, summary)))
        }
    }
}

/// Returns whether Podman has connected a container to the network through `endpoint`.
fn is_podmans(endpoint: &EndpointView) -> bool {
    endpoint.exposed.is_none() && endpoint.runtime() == Some(Runtime::Podman)
}

/// Returns whether `server` is in the resolv.conf of `host`.
pub(crate) fn host_uses(cx: &RequestContext<'_>, host: &HostId, server: IpAddr) -> bool {
    config(cx, &Site::host(host), "").is_some_and(|config| config.servers.contains(&server))
}

/// Returns the settings that devices on the LAN get from DHCP, or else those of this host.
fn lan_config(cx: &RequestContext<'_>) -> Option<ResolverConfig> {
    let leases = lan::endpoints(cx).flat_map(|endpoint| &endpoint.lease).filter(|lease| !lease.dns.is_empty());
    let host = cx.this_host();
    let (servers, search) = match leases.max_by_key(|lease| lease.since) {
        Some(lease) => (lease.dns.iter().map(|server| IpAddr::V4(*server)).collect(), lease.search.clone()),
        None => (host_servers(cx, &host)?, config(cx, &host, "")?.search),
    };
    Some(ResolverConfig { servers, search, ndots: 1, ..ResolverConfig::default() })
}

/// Returns the servers that answer a host's queries.
fn host_servers(cx: &RequestContext<'_>, host: &Site) -> Option<Vec<IpAddr>> {
    let config = config(cx, host, "")?;
    Some(if config.behind_stub.is_empty() { config.servers } else { config.behind_stub })
}

fn config(cx: &RequestContext<'_>, site: &Site, name: &str) -> Option<ResolverConfig> {
    let Answer::Resolver(config) = cx.act(site, Action::Resolver(name.into()))? else { return None };
    Some(config)
}

impl<'a> Lookup<'a> {
    fn new(cx: &'a RequestContext<'a>, source: &'a PathEnd<'a>, name: &'a str) -> Option<Self> {
        let site = source.site.as_ref()?;
        let config = config(cx, site, name)?;
        Some(Self { cx, source, site, name, config })
    }

    fn in_hosts_file(&self, families: &[Family]) -> Option<Resolution> {
        let mut addresses = Vec::new();
        for &family in families {
            addresses.extend(self.config.hosts.iter().copied().filter(|address| Family::of(*address) == family));
        }
        addresses.dedup();
        if addresses.is_empty() {
            return None;
        }

        let summary = format!("{} is {} according to /etc/hosts", self.name, step::list(&addresses));
        Some(Resolution::Found(addresses, Step::ok(StepKind::Dns, self.cx.place(self.site), summary)))
    }

    fn fail(&self, cause: Cause, summary: String) -> Step {
        Step::failed(StepKind::Dns, cause, self.cx.place(self.site), summary)
    }

    fn query(&self, site: &Site, server: IpAddr, name: &str, family: Family) -> Option<DnsResponse> {
        // Unlike a device, the host may be unable to reach a server in one of its containers.
        let owner = self.cx.inventory.owner(server, self.source).and_then(|owner| owner.site);
        let site = owner.as_ref().filter(|_| self.source.site.is_none()).unwrap_or(site);
        let Answer::Dns(response) = self.cx.act(site, Action::Dns { server, name: name.into(), family })? else {
            return None;
        };
        Some(response)
    }

    /// Returns the names to try, in the order of resolv.conf(5).
    fn candidates(&self) -> Vec<String> {
        if self.name.ends_with('.') {
            return vec![self.name.into()];
        }

        let domains =
            self.config.search.iter().map(|domain| domain.trim_matches('.')).filter(|domain| !domain.is_empty());
        let mut names: Vec<String> =
            domains.take(MAX_SEARCH_DOMAINS).map(|domain| format!("{}.{domain}", self.name)).collect();
        let position = if self.name.matches('.').count() >= self.config.ndots { 0 } else { names.len() };
        names.insert(position, self.name.into());
        names
    }

    /// Asks one server for each candidate. The error is the response that makes a resolver try the next server.
    fn search(&self, server: IpAddr, families: &[Family]) -> Option<Result<Resolution, DnsResponse>> {
        let mut tried = Vec::new();
        let mut rejected = None;
        let mut exists = false;
        for name in self.candidates() {
            for family in families {
                match self.query(self.site, server, &name, *family)? {
                    DnsResponse::Addresses(found) if !found.is_empty() => {
                        return Some(Ok(self.complete_answer(server, &name, found, families)));
                    }
                    response @ DnsResponse::Silent(_) => return Some(Err(response)),
                    response @ DnsResponse::Rejected(_) => rejected = Some(response),
                    response => {
                        exists |= name == self.name && response != DnsResponse::NoSuchName;
                        tried.push(format!("{name}: {response}"));
                    }
                }
            }
        }
        if let Some(response) = rejected {
            return Some(Err(response));
        }

        tried.dedup();
        Some(Ok(Resolution::Failed(self.not_found(server, exists, families).notes(tried))))
    }

    /// Adds the fix for a name that `server` does not know.
    fn advise(&self, server: IpAddr, step: Step) -> Step {
        let label = self.name.split('.').next().unwrap_or_default();
        let inventory = self.cx.inventory;
        let named = inventory
            .endpoints()
            .filter(|endpoint| endpoint.exposed.is_none())
            .filter(|endpoint| endpoint.name == label || endpoint.aliases.iter().any(|alias| alias == label));
        let Some(endpoint) = named.max_by_key(|endpoint| self.source.is_on(&endpoint.network_id)) else {
            return known::no_such_container(self.cx, step, "Check the spelling of the name");
        };

        let network = &endpoint.network;
        let source = &self.source.name;
        if !self.source.is_on(&endpoint.network_id) {
            // Docker refuses to give a container a second interface in one subnet.
            let shares_subnet =
                |own: &&&EndpointView| endpoint.ips().any(|ip| own.addresses.iter().any(|subnet| subnet.contains(&ip)));
            let change = match self.source.endpoints.iter().filter(|own| own.exposed.is_none()).find(shares_subnet) {
                Some(own) => format!("Move {source} from network {}", own.network),
                None => format!("Connect {source}"),
            };
            return step.with_fix(format!("{change} to network {network}, which {label} is on"));
        }
        let Some(ours) = endpoint.name_servers.first() else {
            let enable = self.cx.set_option(network, "dns", "true");
            return step.with_fix(format!("Enable DNS, and then restart {source}. {enable}"));
        };

        if endpoint.host != self.site.host && known::lacks_store(self.cx, &self.site.host) {
            return known::outdated(self.cx, &self.site.host, step);
        }
        if server == DOCKER_RESOLVER && self.name == label && endpoint.container.namespace.is_none() {
            let host = self.cx.name(&Site::host(&self.site.host));
            step.defer_to_check(format!(
                "If the project or a bridge of {source} has its own {label}, start that container on a network that \
                 both are on. Otherwise, run `trunkline check` on {host}, which reports why the lookups do not reach \
                 Trunkline's DNS server"
            ))
        } else if server != DOCKER_RESOLVER && !self.is_ours(server) {
            step.with_fix(format!("Make {source} use Trunkline's DNS server, {ours}"))
        } else if let Some(namespace) = &endpoint.container.namespace {
            step.with_fix(format!("Use the name {label}.{namespace}.{network}.internal, with its namespace"))
        } else {
            step.with_fix(format!("Use the name {label} or {label}.{network}"))
        }
    }

    fn after_failures(&self, resolution: Resolution, failures: &[(IpAddr, DnsResponse)]) -> Resolution {
        let notes =
            failures.iter().map(|(server, response)| format!("DNS server {server} was tried first: {response}"));
        match resolution {
            Resolution::Found(addresses, step) if !failures.is_empty() => {
                let step = step.warn(Cause::DnsServerFailed);
                Resolution::Found(
                    addresses,
                    step.notes(notes).with_fix("Repair or remove that server, which delays every lookup"),
                )
            }
            other => other,
        }
    }

    fn is_ours(&self, server: IpAddr) -> bool {
        let is_link_local =
            matches!(server, IpAddr::V4(v4) if v4.is_link_local() && OUR_THIRD_OCTETS.contains(&v4.octets()[2]));
        let has_dns = self.source.endpoints.iter().any(|endpoint| !endpoint.name_servers.is_empty());
        let is_listed = self.source.endpoints.iter().any(|endpoint| endpoint.name_servers.contains(&server));
        is_listed || server == LAN_IPV4 || server == LAN_IPV6 || (has_dns && is_link_local)
    }
}
