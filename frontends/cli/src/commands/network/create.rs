//! `trunkline network create`.

use api::call;
use model::NetworkSpec;

use crate::args::options;
use crate::args::options::DriverOptionParser;
use crate::error::Error;
use crate::output;
use crate::session::Session;

#[derive(Debug, clap::Args)]
#[command(disable_help_flag = true)]
pub(crate) struct Args {
    /// Network driver: macvlan, ipvlan or overlay
    #[arg(short, long, default_value = "macvlan")]
    driver: String,
    /// Subnet in CIDR notation, such as `192.168.1.0/24` or `fd00:1::/64`. A network with a parent interface defaults
    /// to that interface's subnet
    #[arg(long, value_name = "CIDR", value_delimiter = ',')]
    subnet: Vec<String>,
    /// Give containers no IP address, because they configure their own
    #[arg(long)]
    no_subnet: bool,
    /// Default gateway for a subnet
    #[arg(long, value_name = "IP", value_delimiter = ',')]
    gateway: Vec<String>,
    /// Allocate IP addresses from this part of the subnet, given as a CIDR block or as `FIRST-LAST`. Repeat the flag
    /// for several ranges. On a LAN, choose ranges outside your DHCP pool
    #[arg(long, value_name = "RANGE", value_delimiter = ',')]
    ip_range: Vec<String>,
    /// Reserve an IP address so that it is never assigned to a container
    #[arg(long, value_name = "NAME=IP")]
    aux_address: Vec<String>,
    /// Enable IPv6 (implied by an IPv6 subnet)
    #[arg(long)]
    ipv6: bool,
    /// Give containers no gateway or default route. This is not a firewall: on a macvlan or ipvlan network, a container
    /// with `CAP_NET_ADMIN` can still add its own route through the LAN's router
    #[arg(long)]
    internal: bool,
    /// Set a label on the network
    #[arg(long, value_name = "KEY=VALUE")]
    label: Vec<String>,
    /// Set a network option, such as `parent=eth0`
    #[arg(short, long = "opt", value_name = "KEY=VALUE", value_parser = DriverOptionParser,
        hide_possible_values = true)]
    opt: Vec<String>,
    /// Print the equivalent iproute2 commands without creating the network
    #[arg(long)]
    dry_run: bool,
    /// Not supported; use `-o parent=INTERFACE`
    #[arg(long, hide = true)]
    parent: Option<String>,
    /// Print help with the common network options
    #[arg(short, long, action = clap::ArgAction::HelpShort)]
    help: Option<bool>,
    /// Print help with all network options
    #[arg(long, action = clap::ArgAction::HelpLong)]
    help_all: Option<bool>,
    /// Network name
    name: String,
}

impl Args {
    pub(crate) fn spec(&self) -> Result<NetworkSpec, Error> {
        let aux_addresses: Vec<String> = self.aux_address.iter().map(with_default_name).collect();
        Ok(NetworkSpec {
            name: self.name.clone(),
            driver: self.driver.clone(),
            subnets: self.subnet.clone(),
            no_subnet: self.no_subnet,
            gateways: self.gateway.clone(),
            ip_ranges: self.ip_range.clone(),
            aux_addresses: options::pairs("aux-address", &aux_addresses)?,
            ipv6: self.ipv6,
            internal: self.internal,
            labels: options::pairs("label", &self.label)?,
            options: options::pairs("option", &self.opt)?,
        })
    }
}

pub(crate) fn run(args: &Args, session: &Session) -> Result<u8, Error> {
    if let Some(parent) = &args.parent {
        let expected = format!("the parent interface is a network option; hint: use -o parent={parent}");
        return Err(Error::Value { what: "--parent", text: parent.clone(), expected });
    }

    let spec = args.spec()?;
    let mut daemon = session.daemon()?;
    if args.dry_run {
        let plan = daemon.send(&call::plan_network(&spec))?;
        for warning in &plan.warnings {
            output::warn(warning);
        }
        for command in &plan.commands {
            output::line(command)?;
        }
    } else {
        let created = daemon.send(&call::create_network(&spec))?;
        for warning in &created.warnings {
            output::warn(warning);
        }
        output::line(created.id.as_str())?;
    }
    Ok(0)
}

/// Expands an unnamed auxiliary address `IP` to `IP=IP`.
pub(super) fn with_default_name(text: &String) -> String {
    if text.contains('=') { text.clone() } else { format!("{text}={text}") }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct TestCli {
        #[command(flatten)]
        args: Args,
    }

    #[test]
    fn create_accepts_docker_flags() {
        let line = "create -d ipvlan --subnet=192.168.214.0/24 --subnet 192.168.212.0/24,fd00::/64 \
                    --gateway=192.168.214.1 --ip-range=192.168.214.128/25 --aux-address=a=192.168.214.5 \
                    --ipv6 --internal --label x=y -o ipvlan_mode=l3 --opt parent=eth0.215 db_net";
        let spec = TestCli::parse_from(line.split_whitespace()).args.spec().unwrap();
        assert_eq!(spec.name, "db_net");
        assert_eq!(spec.driver, "ipvlan");
        assert_eq!(spec.subnets, ["192.168.214.0/24", "192.168.212.0/24", "fd00::/64"]);
        assert_eq!(spec.options["parent"], "eth0.215");
        assert_eq!(spec.aux_addresses["a"], "192.168.214.5");
        assert!(spec.ipv6);
        assert!(spec.internal);
    }
}
