//! Lists the hosts of the cluster and reports their problems.

use crate::context::Context;
use crate::host::addresses::local_host_record;
use crate::registry::hosts::HostState;
use crate::system::now;
use model::view::{Finding, HostState as Standing, HostView};
use model::{FindingCode, HostId, Problem};
use std::time::Duration;

/// How long hosts may take to hear each other's gossip.
const TO_MEET: Duration = Duration::from_secs(15);

pub(crate) fn gossip_calls_alive(cx: &Context, host: &str) -> bool {
    cx.gossip.get().is_some_and(|gossip| gossip.is_alive(host))
}

/// Hosts whose daemon is away, and those that are registered but not heard.
pub(crate) fn check_hosts(cx: &Context) -> Vec<Finding> {
    let hosts: Vec<HostState> = cx.registry.lock().hosts().values().cloned().collect();
    // Both have had the time to meet.
    let is_settled = |h: &HostState| now().0.saturating_sub(h.host.registered.0) > TO_MEET.as_millis() as u64;
    let too_early = !cx.gossip.is_attached() || hosts.iter().any(|h| h.host.id == cx.this_host.id && !is_settled(h));
    let problem = |h: &HostState| {
        let is_ambiguous = hosts.iter().any(|other| other.host.name == h.host.name && other.host.id != h.host.id);
        let name = if is_ambiguous { h.host.id.short() } else { h.host.name.as_str() };
        match h.missing_since {
            Some(_) if h.withdrawn => {
                return Some(Problem::new(
                    FindingCode::HostUnreachable,
                    format!(
                        "host is unreachable, so traffic is not forwarded to its containers; hint: if the host is \
                         permanently gone, run `trunkline host rm {name}`"
                    ),
                ));
            }
            Some(since) if since.elapsed() > TO_MEET => {
                return Some(Problem::new(
                    FindingCode::HostDaemonUnreachable,
                    format!(
                        "daemon is unreachable, but its containers may still be running; hint: start the daemon, \
                         or run `trunkline host rm --force {name}` if the host is permanently gone"
                    ),
                ));
            }
            _ => {}
        }
        let port = h.host.gossip?.port();
        let is_silent = h.missing_since.is_none() && h.host.id != cx.this_host.id;
        (is_silent && !too_early && is_settled(h) && !gossip_calls_alive(cx, &h.host.name)).then(|| {
            Problem::new(
                FindingCode::HostHeartbeatMissing,
                format!(
                    "no heartbeat from {name}; hint: check that TCP and UDP port {port} are open, then run \
                     `trunkline check --peers`"
                ),
            )
        })
    };
    hosts.iter().filter_map(|h| Some(problem(h)?.into_finding("host", &h.host.name))).collect()
}

/// The hosts that share the store, by name.
pub(crate) fn list_hosts(cx: &Context) -> Vec<HostView> {
    let alive = |h: &HostState| h.missing_since.is_none();
    let elsewhere = cx.records.unwatched_endpoints();
    let mut views: Vec<HostView> = {
        let registry = cx.registry.lock();
        let count = |id: &HostId| match *id == cx.this_host.id {
            true => registry.endpoints.len(),
            false => registry.remote.values().chain(elsewhere.iter()).filter(|e| e.host == *id).count(),
        };
        let view = |h: &HostState| HostView {
            id: h.host.id.clone(),
            name: h.host.name.clone(),
            this: h.host.id == cx.this_host.id,
            status: match (alive(h), h.withdrawn) {
                (true, _) => Standing::Alive,
                (false, false) => Standing::Unknown,
                (false, true) => Standing::Failed,
            },
            vtep: Some(h.host.vtep),
            gossip: h.host.gossip,
            underlay_mtu: Some(h.host.underlay_mtu),
            endpoints: count(&h.host.id),
            version: h.host.version.clone(),
        };
        registry.hosts().values().map(view).collect()
    };
    if views.is_empty() {
        let host = local_host_record(cx);
        views.push(HostView {
            id: host.id,
            name: host.name,
            this: true,
            status: Standing::Alive,
            vtep: cx.this_host.vtep(),
            gossip: host.gossip,
            underlay_mtu: Some(host.underlay_mtu),
            endpoints: cx.registry.lock().endpoints.len(),
            version: host.version,
        });
    }
    views.sort_by(|a, b| a.name.cmp(&b.name));
    views
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::gossip::Gossip;
    use crate::test_host::TestHost;
    use model::{Host, Timestamp};

    /// A gossip in which nobody is heard.
    #[derive(Debug)]
    struct Silence;

    impl Gossip for Silence {
        fn user_event(&self, _: &str, _: &[u8]) {}

        fn is_alive(&self, _: &str) -> bool {
            false
        }

        fn query(&self, _: &str, _: &[u8], _: Duration) -> Option<Vec<u8>> {
            None
        }
    }

    #[test]
    fn a_host_that_is_registered_but_not_heard_is_told() {
        let here = TestHost::new();
        let known = |name: &str, registered| {
            let id = HostId::from_entropy([name.len() as u8; 32]);
            let gossip = Some("192.0.2.1:7946".parse().unwrap());
            let host = Host { id, name: name.into(), gossip, registered, ..local_host_record(&here.engine.cx) };
            HostState { host, missing_since: None, withdrawn: false }
        };
        for host in [known("b", Timestamp(0)), known("new", now())] {
            here.engine.cx.registry.lock().put_host(host);
        }
        assert_eq!(check_hosts(&here.engine.cx), []);
        here.engine.attach_gossip(Box::new(Silence));
        let told: Vec<String> = check_hosts(&here.engine.cx).into_iter().map(|found| found.name).collect();
        assert_eq!(told, ["b"]);
    }
}
