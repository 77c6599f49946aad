//! Resolves the arguments of `trunkline stats` to the hosts to query and the rows to show.

use super::Args;
use super::rows::{Grouping, Targets};
use crate::error::Error;
use crate::output;
use api::call::{self, Call};
use api::{Client, ClientError};
use model::HostId;
use model::view::{EndpointView, NetworkView};
use std::collections::BTreeSet;
use traffic::Stats;

/// The shortest prefix that is taken for an ID.
const MIN_ID_PREFIX: usize = 4;

pub(super) struct Selection {
    /// The request to repeat.
    pub(super) call: Call<Stats>,
    /// The rows to show, or `None` for all.
    pub(super) targets: Option<Targets>,
}

impl Selection {
    /// Returns the selection with its first sample.
    pub(super) fn resolve(args: &Args, daemon: &mut Client) -> Result<(Self, Stats), Error> {
        let (targets, hosts) = match args.targets.first() {
            None => (None, BTreeSet::new()),
            Some(target) if args.by == Grouping::Interface => {
                let expected =
                    "--by interface takes no containers or networks; hint: use --host to select hosts".into();
                return Err(Error::Value { what: "argument", text: target.clone(), expected });
            }
            Some(_) => {
                let (targets, hosts) = find(&args.targets, args.by, &daemon.send(&call::networks())?)?;
                (Some(targets), hosts)
            }
        };
        let (call, stats) = match (args.all_hosts, args.host.as_slice()) {
            (true, _) => send(daemon, call::cluster_stats()),
            (false, []) => follow_targets(daemon, hosts),
            (false, named) => send(daemon, call::host_stats(named)),
        }?;
        Ok((Self { call, targets }, stats))
    }
}

fn send(daemon: &mut Client, call: Call<Stats>) -> Result<(Call<Stats>, Stats), ClientError> {
    daemon.send(&call).map(|stats| (call, stats))
}

/// Queries this host, and also the other `hosts` if the user may.
fn follow_targets(daemon: &mut Client, mut hosts: BTreeSet<HostId>) -> Result<(Call<Stats>, Stats), ClientError> {
    let local = send(daemon, call::stats())?;
    hosts.extend(local.1.hosts.iter().map(|host| host.id.clone()));
    if hosts.len() == local.1.hosts.len() {
        return Ok(local);
    }
    match send(daemon, call::host_stats(&hosts.iter().map(HostId::to_string).collect::<Vec<_>>())) {
        Err(error) if error.status() == Some(403) => {
            output::warn("containers on other hosts are not shown; hint: run the command with sudo");
            Ok(local)
        }
        result => result,
    }
}

/// Returns the names that `references` stand for, and the hosts of their endpoints.
fn find(references: &[String], by: Grouping, networks: &[NetworkView]) -> Result<(Targets, BTreeSet<HostId>), Error> {
    let (mut targets, mut hosts) = (Targets::default(), BTreeSet::new());
    for reference in references {
        let mut is_found = false;
        for network in networks {
            let named: Vec<_> = network.endpoints.iter().filter(|endpoint| refers_to(reference, endpoint)).collect();
            let is_network = network.name == *reference || is_id_prefix(reference, network.id.as_str());
            is_found |= is_network || !named.is_empty();
            if is_network || (by == Grouping::Network && !named.is_empty()) {
                targets.networks.insert(network.name.clone());
                hosts.extend(network.endpoints.iter().map(|endpoint| endpoint.host.clone()));
            }
            targets.containers.extend(named.iter().map(|endpoint| endpoint.name.clone()));
            hosts.extend(named.iter().map(|endpoint| endpoint.host.clone()));
        }
        if !is_found {
            return Err(Error::NoSuchTarget { name: reference.clone() });
        }
    }
    Ok((targets, hosts))
}

fn refers_to(reference: &str, endpoint: &EndpointView) -> bool {
    let container = &endpoint.container;
    endpoint.name == reference
        || container.name.as_ref().is_some_and(|name| name.as_str() == reference)
        || endpoint.aliases.iter().any(|alias| alias == reference)
        || is_id_prefix(reference, endpoint.id.as_str())
        || container.id.as_ref().is_some_and(|id| is_id_prefix(reference, id.as_str()))
}

fn is_id_prefix(reference: &str, id: &str) -> bool {
    reference.len() >= MIN_ID_PREFIX && id.starts_with(reference)
}
