//! Looks up a container's own name, through the servers in its resolv.conf.

use engine::Outcome;
use explain::{Family, Request};
use model::FindingCode;
use model::view::EndpointView;

use super::Test;
use crate::diagnosis::doctor::confirm::{Failure, Probe};
use crate::diagnosis::doctor::container::Container;
use crate::diagnosis::doctor::context::RunContext;

/// The length of the longest label (RFC 1035 section 2.3.4).
const MAX_LABEL_BYTES: usize = 63;

pub(super) const TEST: Test = Test::of_containers("container name", run);

fn run(cx: &RunContext<'_>, id: &str) -> Outcome {
    let Some(container) = Container::open(cx, TEST.name, FindingCode::DnsLookupFailed, id) else {
        return Outcome::NotApplicable;
    };
    let Some(name) = own_name(container.endpoint) else { return Outcome::NotApplicable };
    if !container.network.settings.dns {
        return Outcome::NotApplicable;
    }
    let Some(server) = container.resolver().servers.into_iter().find(|server| container.is_forwarder(*server)) else {
        return Outcome::Skipped("the container does not use Trunkline's DNS server".into());
    };

    let sender = container.sender();
    let family = container.endpoint.ips().next().map_or(Family::Ipv4, Family::of);
    let resolves = || sender.resolves(server, name, family);
    if resolves() {
        return Outcome::Passed;
    }

    let source = sender.name();
    let hint = format!("run `trunkline explain --dns {source} {name}`");
    container.confirm(&Failure {
        probe: Probe::LocalLookup,
        message: format!("{source} cannot resolve its own name through {server}; hint: {hint}"),
        target: server,
        // The final dot bypasses the hosts file, in which runtimes list the container's own name.
        request: Request { dns: true, ..sender.request(format!("{name}.")) },
        retry: &resolves,
    })
}

fn own_name(endpoint: &EndpointView) -> Option<&str> {
    if endpoint.identity_unknown {
        return None;
    }

    let name = endpoint.name.rsplit('/').next()?;
    let is_registered = endpoint.owner.is_none() || endpoint.aliases.iter().any(|alias| alias == name);
    (is_registered && name.len() <= MAX_LABEL_BYTES && !name.contains('.')).then_some(name)
}
