//! Keeps etcd running and the certificate valid, and finds the store again when it has moved.

use std::time::{Duration, Instant};

use model::view::StoreState;

use crate::agent::requests::Port;
use crate::agent::{Reporter, Shared};
use crate::control::{ClusterUpdate, Request, client};
use crate::error::Result;
use crate::node::{Node, Restart};
use crate::trust::authority;
use crate::trust::authority::{Identity, SigningRequest};
use crate::{backup, health, removal, system, tokens, upgrade};

const TICK: Duration = Duration::from_millis(500);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// The number of clients that a member asks for updates, in addition to the other members.
const CLIENTS_ASKED: usize = 4;

/// A task that runs at most once per interval.
struct Task {
    name: &'static str,
    interval: Duration,
    due: Instant,
    reporter: Reporter,
}

impl Task {
    fn new(name: &'static str, interval: Duration) -> Self {
        Self { name, interval, due: Instant::now(), reporter: Reporter::default() }
    }

    fn run(&mut self, work: impl FnOnce() -> Result<()>) {
        if Instant::now() >= self.due {
            self.reporter.check(self.name, work());
            self.due = Instant::now() + self.interval;
        }
    }
}

pub(super) fn run(shared: &Shared, mut port: Port) {
    let node = &*shared.node;
    let mut listen = Task::new("open the cluster port", Duration::from_secs(1));
    let mut etcd = Task::new("run etcd", Duration::ZERO);
    let mut renewal = Task::new("renew the certificate", Duration::from_secs(5));
    let mut search = Task::new("find the store", Duration::from_secs(5));
    let mut snapshot = Task::new("take a snapshot", Duration::from_secs(60));
    let mut pruning = Task::new("delete expired tokens", Duration::from_hours(24));
    let mut purge = Task::new("complete the removal of a host", Duration::from_secs(2));
    let mut rebuild = Task::new("request a new copy of the store", Duration::from_secs(2));
    let mut version = Task::new("record the version of etcd", Duration::from_secs(5));
    let mut generation = node.state().directory.generation;

    while shared.pause(TICK) {
        listen.run(|| port.maintain());
        etcd.run(|| {
            // etcd must run even if the translation cannot be recorded.
            let followed = follow_translation(node);
            let synced = node.sync_etcd(Restart::Staggered);
            followed.and(synced)
        });

        let state = node.state();
        let health = node.store.health();
        if state.host.revoked || node.is_detached() {
            continue;
        }

        if generation != state.directory.generation {
            generation = state.directory.generation;
            // The recovered store holds back allocations until this host has connected.
            renewal.due = Instant::now();
        }
        renewal.run(|| renew(node));

        if !health.reachable {
            search.run(|| {
                locate(node);
                Ok(())
            });
            continue;
        }

        version.run(|| upgrade::record_version(node));
        rebuild.run(|| health::request_rebuild(node));
        if state.must_purge {
            purge.run(|| purge_removed_hosts(node));
        } else if state.authority.is_some() {
            snapshot.run(|| backup::snapshot_if_due(node));
            pruning.run(|| tokens::prune(node));
        }
    }
}

/// Deletes the records that removed hosts still have, once the engine has finished any recovery.
fn purge_removed_hosts(node: &Node) -> Result<()> {
    // A recovering engine writes back the hosts that it has cached, which can include removed ones.
    if !matches!(node.engine()?.store_state(), StoreState::Reachable { .. }) {
        return Ok(());
    }

    removal::release_remaining(node)?;
    engine::announce_removal(&*node.store)?;
    node.update(|state| state.must_purge = false)
}

/// Records where NAT forwards this host's advertised address, because DHCP can change the private one.
fn follow_translation(node: &Node) -> Result<()> {
    let (advertised, local) = node.addresses()?;
    let translated = (advertised != local).then_some(local);

    // A member stays at the address in the directory, whatever the host advertises now.
    let state = node.state();
    if state.translated == translated || state.own_member().is_some_and(|member| member.address != advertised) {
        return Ok(());
    }
    node.update(|state| state.translated = translated)
}

/// Replaces the host's key and certificate once half of the certificate's lifetime has passed, and after a
/// recovery.
pub(crate) fn renew(node: &Node) -> Result<()> {
    let state = node.state();
    let lifetime = state.directory.cert_lifetime;
    let is_due = state.identity.needs_renewal(lifetime)
        || state.etcd_identity.as_ref().is_some_and(|identity| identity.needs_renewal(lifetime));
    if !is_due && state.has_store_certificate() {
        return Ok(());
    }

    let key = authority::generate_key()?;
    let request = SigningRequest::new(&key)?;
    let certificate = match &state.authority {
        Some(authority) => state.directory.certify(authority, &state.host, &request)?,
        None => client::first_response(&state.other_members(), |member| {
            node.member(member)?.call(&Request::Renew(request.clone()), REQUEST_TIMEOUT)
        })?,
    };

    node.update(|state| state.identity = Identity { certificate, key })?;
    tracing::info!("renewed this host's certificate");
    Ok(())
}

/// Asks other hosts whether the store has moved or this host was removed. The responses are signed.
pub(crate) fn locate(node: &Node) {
    let state = node.state();
    let mut hosts: Vec<_> = state.other_members().into_iter().map(|member| (member.id, member.address)).collect();
    let mut clients: Vec<_> = state
        .hosts()
        .filter(|host| host.serial != state.host.serial && state.directory.member(host.serial).is_none())
        .map(|host| (host.id.clone(), host.address))
        .collect();
    let first = system::now() as usize % clients.len().max(1);
    clients.rotate_left(first);
    hosts.extend(clients.into_iter().take(CLIENTS_ASKED));

    let responses = system::in_parallel(&hosts, |(id, address)| {
        node.remote(id, *address)?.call::<ClusterUpdate>(&Request::Locate, REQUEST_TIMEOUT)
    });
    for update in responses.into_iter().flatten() {
        if let Err(error) = node.apply_update(update) {
            tracing::debug!(%error, "ignoring a response from another host");
        }
    }

    if let Err(error) = node.state().require_access() {
        tracing::error!("{error}");
    }
}
