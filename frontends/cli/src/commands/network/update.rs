//! `trunkline network update`.

use api::call;
use model::update::NetworkUpdate;

use crate::args::options;
use crate::args::options::DriverOptionParser;
use crate::commands::network::create;
use crate::error::Error;
use crate::output;
use crate::session::Session;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    changes: Changes,
    /// Validate and print the changes without applying them
    #[arg(long)]
    dry_run: bool,
    /// Network name or ID
    network: String,
}

#[derive(Debug, clap::Args)]
struct Changes {
    /// Replace the default gateway of a subnet
    #[arg(long, value_name = "IP", value_delimiter = ',')]
    gateway: Vec<String>,
    /// Replace the ranges of a subnet, given as CIDR blocks or as `FIRST-LAST`. To allocate from the whole subnet, give
    /// the subnet
    #[arg(long, value_name = "RANGE", value_delimiter = ',')]
    ip_range: Vec<String>,
    /// Reserve an IP address so that it is never assigned to a container
    #[arg(long, value_name = "NAME=IP")]
    aux_address: Vec<String>,
    /// Release a reserved IP address
    #[arg(long, value_name = "NAME|IP")]
    aux_address_rm: Vec<String>,
    /// Add or change a label
    #[arg(long, value_name = "KEY=VALUE", alias = "label-add")]
    label: Vec<String>,
    /// Remove a label
    #[arg(long, value_name = "KEY")]
    label_rm: Vec<String>,
    /// Set a network option, such as `mtu`, `dns` or `host_access` (see `trunkline network create --help-all`)
    #[arg(short, long = "opt", value_name = "KEY=VALUE", value_parser = DriverOptionParser,
        hide_possible_values = true)]
    opt: Vec<String>,
    /// Reset a network option to its default
    #[arg(long, value_name = "KEY")]
    opt_rm: Vec<String>,
    /// Not supported, because subnets cannot be changed
    #[arg(long, hide = true)]
    subnet: Option<String>,
}

impl Changes {
    fn update(&self) -> Result<NetworkUpdate, Error> {
        if let Some(subnet) = &self.subnet {
            let expected = "cannot change the subnets of an existing network; hint: create a new network".into();
            return Err(Error::Value { what: "--subnet", text: subnet.clone(), expected });
        }

        let aux_addresses: Vec<String> = self.aux_address.iter().map(create::with_default_name).collect();
        Ok(NetworkUpdate {
            gateways: self.gateway.clone(),
            ip_ranges: self.ip_range.clone(),
            aux_addresses: options::pairs("aux-address", &aux_addresses)?,
            remove_aux_addresses: self.aux_address_rm.clone(),
            labels: options::pairs("label", &self.label)?,
            remove_labels: self.label_rm.clone(),
            options: options::pairs("option", &self.opt)?,
            remove_options: self.opt_rm.clone(),
        })
    }
}

pub(crate) fn run(args: &Args, session: &Session) -> Result<u8, Error> {
    let update = args.changes.update()?;
    let updated = session.daemon()?.send(&call::update_network(&args.network, &update, args.dry_run))?;
    for warning in &updated.warnings {
        output::warn(warning);
    }

    if updated.changes.is_empty() {
        output::line("no changes")?;
    }
    for change in &updated.changes {
        output::line(&change.to_string())?;
    }
    Ok(0)
}
