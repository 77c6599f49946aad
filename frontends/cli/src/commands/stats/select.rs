//! Resolves the arguments of `trunkline stats` to the hosts to query and the rows to show.

use std::collections::BTreeSet;

use api::Client;
use api::call::{self, Call};
use model::HostId;
use model::lookup::Lookup;
use model::traffic::Stats;
use model::view::NetworkView;

use super::Args;
use super::rows::{Grouping, Targets};
use crate::error::Error;
use crate::output;

pub(super) struct Selection {
    /// The request to repeat.
    pub(super) call: Call<Stats>,
    /// The rows to show, or `None` for all.
    pub(super) targets: Option<Targets>,
}

impl Selection {
    /// Returns the selection with its first sample.
    pub(super) fn resolve(args: &Args, daemon: &mut Client) -> Result<(Self, Stats), Error> {
        if args.by == Grouping::Interface
            && let Some(target) = args.targets.first()
        {
            let expected = "--by interface takes no containers or networks; hint: use --host to select hosts".into();
            return Err(Error::Value { what: "argument", text: target.clone(), expected });
        }

        let is_local = !args.all_hosts && args.host.is_empty();
        let call = if is_local {
            call::stats()
        } else if args.all_hosts {
            call::cluster_stats()
        } else {
            call::host_stats(&args.host)
        };
        let stats = daemon.send(&call)?;
        if args.targets.is_empty() {
            return Ok((Self { call, targets: None }, stats));
        }

        let local = if is_local { stats.hosts.first().map(|host| &host.id) } else { None };
        let networks = daemon.send(&call::networks())?;
        let (targets, mut hosts) = find(args, local, &networks)?;
        if let Some(local) = local {
            hosts.insert(local.clone());
        }

        let targets = Some(targets);
        if is_local && hosts.len() > 1 {
            let call = call::host_stats(&hosts.iter().map(HostId::to_string).collect::<Vec<_>>());
            match daemon.send(&call) {
                Ok(stats) => return Ok((Self { call, targets }, stats)),
                Err(error) if error.status() == Some(403) => {
                    output::warn("containers on other hosts are not shown; hint: run the command with sudo");
                }
                Err(error) => return Err(error.into()),
            }
        }
        Ok((Self { call, targets }, stats))
    }
}

/// Returns the names that the targets stand for, and the hosts of their containers. A name that several containers
/// share equally, such as that of a scaled service, selects all of them.
fn find(args: &Args, local: Option<&HostId>, networks: &[NetworkView]) -> Result<(Targets, BTreeSet<HostId>), Error> {
    let mut targets = Targets::default();
    let mut hosts = BTreeSet::new();
    for reference in &args.targets {
        let lookup = Lookup::new(reference, local);
        let named = lookup.all(networks.iter().flat_map(|network| &network.endpoints));
        let mut selected = Vec::new();
        for network in networks {
            let has_container = args.by == Grouping::Network && named.iter().any(|e| e.network_id == network.id);
            if has_container || network.name == *reference || lookup.is_id(network.id.as_str()) {
                selected.push(network);
            }
        }
        if named.is_empty() && selected.is_empty() {
            return Err(Error::NoSuchTarget { name: reference.clone() });
        }

        targets.networks.extend(selected.iter().map(|network| network.name.clone()));
        targets.containers.extend(named.iter().map(|endpoint| endpoint.name.clone()));
        let endpoints = selected.iter().flat_map(|network| &network.endpoints).chain(named);
        hosts.extend(endpoints.map(|endpoint| endpoint.host.clone()));
    }
    Ok((targets, hosts))
}
