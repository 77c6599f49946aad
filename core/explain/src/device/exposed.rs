//! Follows a request for an exposed address to the port of the host that it stands for.

use std::net::{IpAddr, SocketAddr};

use model::view::EndpointView;
use model::{ExposedTarget, Forward, PortProtocol};

use crate::context::RequestContext;
use crate::inventory::{PathEnd, Site};
use crate::lookup::containers;
use crate::names::mdns::exposing;
use crate::observer::{Outcome, Route};
use crate::path::{Path, Tested, processes};
use crate::report::step;
use crate::{Cause, Error, Status, Step, StepKind, network_policy, web};

/// How long to wait for the exposed address once the old URL has responded, in milliseconds.
const WAIT_MS: u32 = 3300;

/// The exposed address that a TCP or UDP request is for.
pub(crate) struct Exposed<'a> {
    end: PathEnd<'a>,
    endpoint: &'a EndpointView,
    target: &'a ExposedTarget,
    protocol: PortProtocol,
    asked: SocketAddr,
    host: Site,
}

impl<'a> Exposed<'a> {
    /// Returns `None` for other destinations, and for a ping, which the address itself answers.
    pub(crate) fn find(path: &Path<'a>) -> Option<Self> {
        let endpoint = path.destination.endpoint()?;
        Some(Self {
            end: path.destination.clone(),
            endpoint,
            target: endpoint.exposed.as_ref()?,
            protocol: path.protocol.with_ports()?,
            asked: path.to,
            host: Site::host(&endpoint.host),
        })
    }

    /// Tests `path` with `probe`, and then the server's response if the request has a URL.
    pub(crate) fn test(
        &self,
        cx: &'a RequestContext<'a>,
        path: &mut Path<'a>,
        probe: impl Fn(&mut Path<'a>) -> Result<Tested, Error>,
    ) -> Result<Tested, Error> {
        let (forward, old) = match self.old_socket(cx) {
            Ok(found) => found,
            Err(step) => return Ok(Tested { steps: vec![*step], verified: false }),
        };
        let inventory = cx.inventory;
        let destination = match inventory.published(&self.host.host, path.protocol, old) {
            Some((endpoint, _)) => inventory.pinned_container(endpoint),
            None => inventory.host(&self.host.host),
        };

        let local_source = path.source.site.as_ref().filter(|site| self.is_routed_by_host(cx, &path.source, site));
        let mut inner = match local_source {
            Some(_) => Path { destination, to: old, ..path.clone() },
            None => Path { destination, entry: Some(self.end.clone()), ..path.clone() },
        };
        let mut tested = probe(&mut inner)?;
        if let Some(source) = local_source {
            tested = self.compare(cx, path, source, old, tested);
            let summary = format!("Destination {} becomes {old}", self.asked);
            tested.steps.insert(0, Step::ok(StepKind::Nat, cx.place(&self.host), summary));
        }
        path.from = inner.from;

        match (tested.steps.iter_mut().find(|step| step.status == Status::Failed), &cx.url) {
            (Some(step), _) if step.cause == Some(Cause::FirewallDrop) => {
                step.evidence.push(format!("{} leads to {old}, so the rules for that port apply", self.asked));
            }
            (None, Some(url)) => {
                tested.steps.push(web::ask(cx, &self.end, (&self.host, old), forward.service_port, url));
            }
            _ => {}
        }
        Ok(tested)
    }

    /// Corrects the result for the `old` socket if a probe of the exposed one, from the same `source`, has a different
    /// outcome.
    fn compare(
        &self,
        cx: &RequestContext<'_>,
        path: &Path<'_>,
        source: &Site,
        old: SocketAddr,
        tested: Tested,
    ) -> Tested {
        let flow = cx.flow(path.protocol, path.from, self.asked);
        let opens = || cx.probe(source, flow, WAIT_MS) == Some(Outcome::Completed);
        if tested.verified && !opens() {
            let by_policy = network_policy::predict(cx, &path.source, policy::Direction::Egress, flow);
            let denial = by_policy.filter(|step| step.status == Status::Failed);
            return Tested { steps: vec![denial.unwrap_or_else(|| self.untranslated(cx, old))], verified: false };
        }

        if tested.steps.iter().any(|step| step.cause == Some(Cause::PolicyDrop)) && opens() {
            let summary = format!("The egress policy of {} closes {old}, but allows {}", path.source.name, self.asked);
            let step = Step::ok(StepKind::Firewall, cx.place(source), summary).with_status(Status::Warning);
            let step = step.defer_to_check("Run `trunkline check` to find the rule");
            return Tested { steps: vec![step], verified: true };
        }
        tested
    }

    /// Returns the host's address in the old URL, unless the host has lost it.
    fn host_address(&self, cx: &RequestContext<'_>, forward: &Forward) -> Option<IpAddr> {
        if self.host == cx.this_host()
            && let Some(old) = cx.observer.exposed_rules().and_then(|rules| rules.target(self.protocol, self.asked))
        {
            return (cx.route_to(&self.host, old.ip())? == Route::Local).then_some(old.ip());
        }

        let Route::Via { source, .. } = cx.route_to(&self.host, self.asked.ip())? else { return None };
        forward.host_address.map(IpAddr::V4).or(source)
    }

    /// Returns the host's socket to which the request leads, or the step that says why nothing can answer.
    fn old_socket(&self, cx: &RequestContext<'_>) -> Result<(Forward, SocketAddr), Box<Step>> {
        if let Some(step) = self.obstacle(cx) {
            // If the service runs under another name, starting the old container again is no fix.
            let lost = exposing::lost_url(cx, &self.endpoint.mdns_names);
            return Err(lost.unwrap_or(step).into());
        }
        let forward = self.target.forward(self.protocol, self.asked.port()).ok_or_else(|| self.closed(cx))?;

        let Some(address) = self.host_address(cx, &forward) else {
            let summary = format!("{} has no address on network {}", cx.name(&self.host), self.endpoint.network);
            let step = Step::failed(StepKind::Address, Cause::AddressMissing, cx.place(&self.host), summary);
            return Err(step.with_fix("Check the host's own connection to the LAN").into());
        };
        Ok((forward, SocketAddr::new(address, forward.host_port)))
    }

    /// Reports a container that is not running. Its address outlasts it.
    fn obstacle(&self, cx: &RequestContext<'_>) -> Option<Step> {
        let runtime = self.target.runtime?;
        let name = &self.end.name;
        let selector = crate::runtime::Selector::Id(runtime, name.clone());
        if let Some(found) = containers::on_host(cx, &self.host.host, selector).pop() {
            // A page needs more than the handshake, which a paused container still completes.
            let paused = || Some(processes::paused(cx, &found.end(cx))?.with_status(Status::Failed));
            return found.obstacle(cx).or_else(|| if cx.url.is_some() { paused() } else { None });
        }

        let listed = cx.observer.exposed()?.services.into_iter().find(|it| it.address == Some(self.asked.ip()))?;
        if listed.state != expose::view::ExposeState::Removed {
            return None;
        }
        let step = Step::failed(
            StepKind::Process,
            Cause::ContainerStopped,
            cx.place(&self.host),
            format!("{name} was removed"),
        );
        Some(step.with_fix("Create the container again, or start its project"))
    }

    /// Returns whether the host itself translates the requests of `source`, which then never pass the namespace.
    fn is_routed_by_host(&self, cx: &RequestContext<'_>, source: &PathEnd<'_>, site: &Site) -> bool {
        site.host == self.host.host && source.endpoints.iter().all(|it| cx.inventory.is_overlay(&it.network_id))
    }

    fn closed(&self, cx: &RequestContext<'_>) -> Step {
        let name = &self.end.name;
        let port = self.asked.port();
        let published = containers::details(cx, &self.end).map(|it| it.container.published).unwrap_or_default();
        let own = published.iter().find(|it| it.protocol == self.protocol && it.endpoint_ports().contains(&port));
        let reason = match own.and_then(|ports| ports.address) {
            Some(address) => format!("it is published only on {address}"),
            None => "it is not published there".to_owned(),
        };

        let is_mistyped = cx.url.as_ref().is_some_and(|url| url.port == url.scheme.default_port());
        let suffix = if self.protocol == PortProtocol::Udp { "/udp" } else { "" };
        let fix = match self.endpoint.url() {
            Some(url) if is_mistyped || self.target.runtime.is_none() => format!("Open {url} instead"),
            _ => format!("To open it, publish it as \"{port}:{port}{suffix}\", and recreate {name}"),
        };

        let open = self.target.forwards.iter().filter(|it| it.protocol == self.protocol).map(|it| it.port);
        let summary = format!("Port {port} of {name} is closed on the LAN, because {reason}");
        Step::failed(
            StepKind::Firewall,
            Cause::PortClosed,
            cx.place(self.end.site.as_ref().unwrap_or(&self.host)),
            summary,
        )
        .notes(open.clone().next().map(|_| format!("Its exposed address accepts {}", step::list(open))))
        .with_fix(fix)
    }

    fn untranslated(&self, cx: &RequestContext<'_>, old: SocketAddr) -> Step {
        let summary = format!("{old} responds, but the exposed address {} does not", self.asked);
        Step::failed(StepKind::Nat, Cause::PacketLost, cx.place(&self.host), summary)
            .note("A client's own firewall and routes see the exposed address")
            .note("In an unprivileged LXC container, the kernel may forbid the host's rules for it")
            .with_fix(format!("Connect to {old} instead"))
    }
}
