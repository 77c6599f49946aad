//! Preserves the host's own settings on a VLAN subinterface.
//!
//! If Docker created the parent, it deletes it with the network, and the next driver creates an empty one. The host
//! would lose the address and the routes that an ipvlan L3 network needs there.

use std::io;
use std::net::IpAddr;
use std::process::Command;

use ipnet::IpNet;
use kernel::{HostRoute, Kernel, Rtnl};
use model::{ErrorCode, LinkName};
use serde::{Deserialize, Serialize};

use super::failure;
use crate::error::Error;

/// A parent interface that Docker may have created.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Parent {
    name: LinkName,
    /// The interface index, which changes if it is created again.
    index: u32,
    /// The arguments of the `ip` commands that set its MTU, static addresses and routes, in order.
    settings: Vec<String>,
    /// The names of the user's own macvlan and ipvlan interfaces on it.
    shims: Vec<String>,
}

impl Parent {
    /// Reads the interface `name`. Returns `None` if it is missing, or does not have the form `NIC.VLAN`.
    pub(super) fn read(name: &str) -> Result<Option<Self>, Error> {
        if !name.contains('.') {
            return Ok(None);
        }
        Self::inspect(name.parse()?)
            .map_err(|error| failure(ErrorCode::IoError, format!("failed to inspect interface {name}: {error}")))
    }

    fn inspect(name: LinkName) -> Result<Option<Self>, kernel::Error> {
        let kernel = Rtnl::open()?;
        let Some(link) = kernel.host_link(&name)? else { return Ok(None) };
        let mut settings = vec![format!("link set dev {name} mtu {}", link.mtu)];

        // Settings from DHCP or router advertisements must not become permanent.
        let mut addresses = kernel.host_addresses(Some(link.index))?;
        addresses.retain(|own| !own.leased && !is_ipv6_link_local(own.address));
        for own in &addresses {
            settings.push(format!("address add {} dev {name}", own.address));
        }

        let mut routes = kernel.host_routes(Some(link.index))?;
        // The kernel accepts a next hop only once it has a route to it.
        routes.sort_by_key(|found| found.route.via.is_some());
        for found in &routes {
            let destination = found.route.destination;
            let is_static = addresses.iter().any(|own| own.address.addr().is_ipv6() == destination.addr().is_ipv6());
            if is_static && !is_ipv6_link_local(destination) {
                settings.push(route_setting(found, &name));
            }
        }

        let uppers = kernel.host_uppers(link.index)?.into_iter().map(|upper| upper.name);
        let shims = uppers.filter(|upper| !upper.starts_with("tl")).collect();
        Ok(Some(Self { name, index: link.index, settings, shims }))
    }

    /// Puts the settings back if the interface has been replaced. Returns a warning for each thing that stays lost.
    pub(super) fn restore(&self) -> Result<Vec<String>, Error> {
        let name = &self.name;
        let mut warnings = Vec::new();
        for setting in &self.settings {
            // An address also adds the route to its subnet.
            let Some(current) = Self::read(name.as_str())? else { return Ok(warnings) };
            if current.index == self.index {
                return Ok(warnings);
            }
            if !current.settings.contains(setting)
                && let Err(error) = run_ip(setting)
            {
                warnings.push(format!("failed to restore a setting of {name}: {error}; hint: run `ip {setting}`"));
            }
        }

        for shim in &self.shims {
            warnings.push(format!(
                "interface {shim} was deleted when Docker deleted {name}; hint: create it again, or use the network \
                 option host_access instead"
            ));
        }
        Ok(warnings)
    }
}

fn route_setting(HostRoute { route, .. }: &HostRoute, interface: &LinkName) -> String {
    let mut setting = format!("route add {} dev {interface}", route.destination);
    if let Some(via) = route.via {
        setting += &format!(" via {via}");
    }
    if let Some(source) = route.source {
        setting += &format!(" src {source}");
    }
    if let Some(metric) = route.metric {
        setting += &format!(" metric {metric}");
    }
    setting
}

fn is_ipv6_link_local(prefix: IpNet) -> bool {
    matches!(prefix.addr(), IpAddr::V6(address) if address.is_unicast_link_local())
}

fn run_ip(arguments: &str) -> io::Result<()> {
    let output = kernel::child::output(Command::new("ip").args(arguments.split(' ')), &[], kernel::child::TIMEOUT)?;
    if !output.status.success() {
        return Err(io::Error::other(String::from_utf8_lossy(&output.stderr).trim()));
    }
    Ok(())
}
