//! `trunkline address ls`: every IP address that Trunkline has assigned or reserved, with its owner.

use std::collections::BTreeMap;
use std::net::IpAddr;

use api::call;
use model::{HostId, Timestamp};
use serde::Serialize;
use topology::{Purpose, Topology};

use crate::error::Error;
use crate::output;
use crate::output::filter::Filtered;
use crate::output::listing::{Listing, Row};
use crate::output::{filter, list};
use crate::session::Session;

#[derive(Debug, clap::Subcommand)]
pub(crate) enum Command {
    /// List the IP addresses in use on all hosts, with their owners
    ///
    /// Besides the addresses of containers, the list has host access addresses, gateways, auxiliary addresses,
    /// floating IPs with their current holders, and the addresses of the DNS server. It also shows which host keeps an
    /// address for a container that is starting, is stopped, or has finished after one short run, which addresses it
    /// is releasing, and which it remembers for a removed container.
    #[command(visible_alias = "list")]
    Ls(Args),
}

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    listing: Listing,
    /// Show only this IP address or subnet (short for `--filter ip=IP`)
    #[arg(value_name = "IP")]
    ip: Option<String>,
}

/// An IP address and its owner.
#[derive(Debug, Serialize)]
pub(crate) struct Address {
    address: String,
    #[serde(skip)]
    ip: IpAddr,
    network: String,
    /// `container`, `starting`, `stopped`, `finished`, `releasing`, `removed`, `host-access`, `gateway`, `auxiliary`,
    /// `floating` or `dns`.
    kind: &'static str,
    /// Name of the container or the auxiliary address.
    name: Option<String>,
    host: Option<String>,
}

impl Filtered for Address {
    const KEYS: &'static [&'static str] = &["ip", "network", "kind", "name", "host"];

    fn matches(&self, key: &str, value: &str) -> bool {
        match key {
            "ip" => filter::overlaps(value, [self.ip]),
            "network" => self.network == value,
            "kind" => self.kind == value,
            "name" => self.name.as_ref().is_some_and(|name| name.contains(value)),
            _ => self.host.as_deref() == Some(value),
        }
    }
}

impl Row for Address {
    const HEADERS: &'static [&'static str] = &["ADDRESS", "NETWORK", "KIND", "HOST", "NAME"];

    fn cells(&self, _: Timestamp) -> Vec<String> {
        vec![self.address.clone(), self.network.clone(), self.kind.into(), list(&self.host), list(&self.name)]
    }

    fn key(&self) -> &str {
        &self.address
    }
}

/// Lists the addresses by network, in ascending order.
fn addresses(topology: &Topology) -> Vec<Address> {
    let hosts: BTreeMap<_, _> = topology.hosts.iter().map(|host| (&host.id, &host.name)).collect();
    let networks: BTreeMap<_, _> = topology.networks.iter().map(|network| (&network.id, &network.name)).collect();
    let host_name = |id: &HostId| hosts.get(id).map(ToString::to_string);

    let mut all = Vec::new();
    for network in &topology.networks {
        for reserved in network.subnets.iter().flat_map(|subnet| &subnet.reserved) {
            all.push(Address {
                address: reserved.address.to_string(),
                ip: reserved.address,
                network: network.name.clone(),
                kind: kind_name(&reserved.purpose),
                name: reserved.name.clone(),
                host: reserved.host.as_ref().and_then(host_name),
            });
        }
    }

    for endpoint in &topology.endpoints {
        for address in &endpoint.addresses {
            all.push(Address {
                address: address.addr().to_string(),
                ip: address.addr(),
                network: networks.get(&endpoint.network).map(ToString::to_string).unwrap_or_default(),
                kind: "container",
                name: Some(endpoint.name.clone()),
                host: host_name(&endpoint.host),
            });
        }
    }

    all.sort_by(|a, b| (&a.network, a.ip).cmp(&(&b.network, b.ip)));
    all
}

fn kind_name(purpose: &Purpose) -> &'static str {
    match purpose {
        Purpose::Gateway => "gateway",
        Purpose::Auxiliary => "auxiliary",
        Purpose::Floating => "floating",
        Purpose::HostAccess => "host-access",
        Purpose::Dns => "dns",
        Purpose::Starting => "starting",
        Purpose::Stopped => "stopped",
        Purpose::Finished => "finished",
        Purpose::Releasing => "releasing",
        Purpose::Removed => "removed",
        Purpose::Unknown => "unknown",
    }
}

pub(crate) fn dispatch(command: &Command, session: &Session) -> Result<u8, Error> {
    let Command::Ls(args) = command;
    let mut listing = args.listing.clone();
    if let Some(ip) = &args.ip {
        listing.filter.push(format!("ip={ip}"));
    }

    let topology = session.daemon()?.send(&call::topology())?;
    listing.print(&addresses(&topology))?;
    if topology.partial || (topology.redacted && topology.clustered) {
        output::warn("not all hosts were queried, so some of their addresses may be missing");
    }
    Ok(0)
}
