//! The `trunkline network` subcommands.

pub(crate) mod connect;
pub(crate) mod create;
mod inspect;
mod ls;
mod migrate;
mod prune;
mod rm;
mod update;

use api::call;

use crate::error::Error;
use crate::output::listing::Listing;
use crate::session::Session;

#[derive(Debug, clap::Subcommand)]
pub(crate) enum Command {
    /// Create a network
    Create(create::Args),
    /// List networks
    #[command(visible_alias = "list")]
    Ls(Listing),
    /// Show detailed information about one or more networks
    Inspect(inspect::Args),
    /// Change the settings of a network while its containers run
    ///
    /// The change applies to every host in the cluster, and running containers follow the new gateway and MTU. A change
    /// that would strand a container is rejected. The driver, parent interface and subnets cannot be changed.
    Update(update::Args),
    /// Move a Docker macvlan or ipvlan network to Trunkline while its containers run
    ///
    /// The network keeps its name and settings. Its containers are disconnected for a few seconds, and keep their
    /// IP addresses, MAC addresses and aliases. If a step fails, they return to Docker's driver. If the command is
    /// killed, run it again to finish.
    Migrate(migrate::Args),
    /// Remove one or more networks
    #[command(visible_alias = "remove", alias = "delete")]
    Rm(rm::Args),
    /// Remove all unused networks
    ///
    /// A network is unused if it has no containers and no Docker or Podman network refers to it.
    Prune(prune::Args),
    /// Connect a container or network namespace to a network
    ///
    /// This adds an interface to the target. It updates `/etc/resolv.conf` only in a container that `trunkline run`
    /// started without `--dns`. For a Docker or Podman container, use `docker network connect` or `podman network
    /// connect` instead.
    Connect(connect::ConnectArgs),
    /// Disconnect a container or network namespace from a network
    Disconnect(connect::DisconnectArgs),
}

pub(crate) fn dispatch(command: Command, session: &Session) -> Result<u8, Error> {
    match command {
        Command::Create(args) => create::run(&args, session),
        Command::Ls(listing) => {
            let networks = session.daemon()?.send(&call::networks())?;
            listing.print(&networks)?;
            Ok(0)
        }
        Command::Inspect(args) => inspect::run(&args, session),
        Command::Update(args) => update::run(&args, session),
        Command::Migrate(args) => migrate::run(&args, session),
        Command::Rm(args) => rm::run(&args, session),
        Command::Prune(args) => prune::run(&args, session),
        Command::Connect(args) => connect::connect(&args, session),
        Command::Disconnect(args) => connect::disconnect(&args, session),
    }
}
