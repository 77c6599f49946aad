//! Reports the hosts that run, but cannot talk to each other because a certificate has expired or a clock is wrong.
//!
//! Such a host loses its lease, and its etcd seems to be down. Without these findings, the advice would be to remove a
//! healthy host, or to recover a healthy store.

use std::net::{IpAddr, SocketAddr, TcpStream};
use std::time::Duration;

use model::view::{Finding, HostState, HostView};
use model::{ErrorCode, FindingCode, Subject};

use crate::control::Request;
use crate::error::Error;
use crate::node::Node;
use crate::state::State;
use crate::trust::authority::Details;
use crate::{CLUSTER_PORT, system};

/// How long an absent host has to accept a connection. Most are switched off, and must not delay `status`.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(300);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
/// The most absent clients that are contacted.
const MAX_CLIENTS: usize = 16;

/// Reports this host's certificate if it is not valid by this host's own clock. Does not use the network.
pub(crate) fn of_this_host(state: &State) -> Option<Finding> {
    let Details { not_before, not_after, .. } = Details::from_pem(&state.identity.certificate).ok()?;
    let now = system::now();
    let name = &state.host.name;
    let time = system::timestamp(now);

    let message = if now > not_after {
        format!(
            "this host's certificate expired at {}, so the other hosts reject it; hint: if the time is not {time}, \
             correct this host's clock. Otherwise run `trunkline cluster leave --force` here, then `trunkline cluster \
             remove --force {name}` on a voter, and join again with a new token",
            system::timestamp(not_after)
        )
    } else if now < not_before {
        format!(
            "this host's clock shows {time}, which is before its certificate was issued, so it rejects the other \
             hosts; hint: correct the clock"
        )
    } else {
        return None;
    };
    Some(Finding::new(FindingCode::CertificateInvalid, Subject::Host, name, message))
}

/// Describes the host `name`, if a request to it failed with `error` only because one side rejected a certificate.
pub(crate) fn of_peer(name: &str, error: &Error) -> Option<Finding> {
    if error.code != ErrorCode::ClockSkew {
        return None;
    }

    let message = format!(
        "host is running, but {}; hint: check the clocks of both hosts, and run `trunkline check` on {name}",
        error.cause()
    );
    Some(Finding::new(FindingCode::CertificateInvalid, Subject::Host, name, message))
}

/// Contacts the clients that have lost their connection to the store, and reports those that a certificate keeps out.
pub(crate) fn of_absent_clients(node: &Node, state: &State) -> Vec<Finding> {
    let Ok(engine) = node.engine() else { return Vec::new() };
    let mut absent = engine.cached_hosts();
    absent.retain(|host| {
        let is_member = state.directory.members.iter().any(|member| member.id == host.id);
        !host.this && !is_member && host.status != HostState::Alive
    });
    absent.truncate(MAX_CLIENTS);

    system::in_parallel(&absent, |host| contact(node, host)).into_iter().flatten().collect()
}

fn contact(node: &Node, host: &HostView) -> Option<Finding> {
    let address: IpAddr = host.vtep?;
    TcpStream::connect_timeout(&SocketAddr::new(address, CLUSTER_PORT), CONNECT_TIMEOUT).ok()?;
    let response = node.remote(&host.id, address).ok()?.call::<serde_json::Value>(&Request::Diagnose, REQUEST_TIMEOUT);
    of_peer(&host.name, &response.err()?)
}
