//! `trunkline cluster`, which creates and manages a cluster whose store Trunkline runs.

mod encryption;
mod recovery;
mod status;
mod token;
mod wait;

use api::call;
use model::cluster::{ClusterMode, InitRequest, JoinRequest, LeaveRequest, TokenRequest};
use token::TokenOutput;

use crate::error::Error;
use crate::output::progress::with_progress;
use crate::output::{clock, prompt};
use crate::session::Session;
use crate::{output, session};

#[derive(Debug, clap::Subcommand)]
pub(crate) enum Command {
    /// Create a cluster on this host
    ///
    /// This creates the cluster's certificates, starts its store, and prints the command that adds another host.
    /// Existing networks and running containers carry over. etcd must be installed. Running it again is harmless.
    Init(InitArgs),
    /// Add this host to a cluster
    ///
    /// Existing networks and running containers carry over, unless their names or subnets conflict with the
    /// cluster's. Equal DHCP networks, such as those from `trunkline setup`, are merged. The second host keeps a copy
    /// of the store, and the third makes it survive the loss of any one host.
    Join(JoinArgs),
    /// Show the hosts, their roles and the failures that the cluster survives
    Status(status::Args),
    /// Create a token with which one host can join, or list and revoke tokens
    ///
    /// Run this on a voter or learner.
    Token(token::Args),
    /// Change the cluster's settings
    ///
    /// This also works with your own etcd or Consul.
    Update(encryption::UpdateArgs),
    /// Replace this host's key for encrypted overlays
    ///
    /// Encrypted traffic pauses briefly, until the other hosts have read the new WireGuard key from the store. Keys are
    /// also replaced automatically, after a reboot and every 30 days.
    RotateKey(encryption::RotateArgs),
    /// Take this host out of the cluster
    ///
    /// The host becomes standalone. It keeps its containers, and the networks that it uses or created.
    Leave(LeaveArgs),
    /// Remove other hosts and release their IP addresses
    ///
    /// In a managed cluster, run this on a voter or learner. It also revokes the hosts' access and reassigns their
    /// roles. Removing a member pauses the store for a few seconds. With your own etcd or Consul, stop the hosts'
    /// daemons first.
    #[command(visible_alias = "rm")]
    Remove(RemoveArgs),
    /// Save the store and the cluster's keys to a file
    ///
    /// Anyone who can read the file can join the cluster. Run this on a voter or learner.
    Backup(recovery::BackupArgs),
    /// Rebuild the store on this host after its quorum is lost
    ///
    /// This host becomes the only voter, using its own copy of the store or a backup. The other hosts follow it
    /// without losing their containers. The other voters must be off, or addresses can be assigned twice.
    Recover(recovery::RecoverArgs),
}

#[derive(Debug, clap::Args)]
pub(crate) struct AddressArgs {
    /// IP address that other hosts use to reach this host, or the interface that has this address. Behind one-to-one
    /// NAT, this is the public address [default: detected]
    #[arg(long, value_name = "INTERFACE|IP")]
    advertise: Option<String>,
}

#[derive(Debug, clap::Args)]
pub(crate) struct InitArgs {
    #[command(flatten)]
    address: AddressArgs,
    /// Lifetime of host certificates, which are renewed when half of it has passed [default: 365d]
    #[arg(long, value_name = "DURATION", value_parser = clock::seconds)]
    cert_expiry: Option<u64>,
    /// Encrypt new overlays unless they are created with `-o encrypted=false` [default: true]
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    encrypted: Option<bool>,
    #[command(flatten)]
    output: TokenOutput,
}

#[derive(Debug, clap::Args)]
pub(crate) struct JoinArgs {
    #[command(flatten)]
    address: AddressArgs,
    /// Token from `trunkline cluster init` or `trunkline cluster token` [default: read from standard input]
    #[arg(value_name = "TOKEN")]
    token: Option<String>,
}

#[derive(Debug, clap::Args)]
pub(crate) struct LeaveArgs {
    /// Leave even if the cluster is unreachable or would lose its store
    #[arg(short, long)]
    force: bool,
}

#[derive(Debug, clap::Args)]
pub(crate) struct RemoveArgs {
    /// Remove a host whose containers may be running. This releases IP addresses that they may still be using
    #[arg(short, long)]
    force: bool,
    /// Host names or IDs
    #[arg(required = true, value_name = "HOST", add = crate::args::complete::hosts())]
    hosts: Vec<String>,
}

pub(crate) fn dispatch(command: &Command, session: &Session) -> Result<u8, Error> {
    match command {
        Command::Init(args) => init(args, session)?,
        Command::Join(args) => join(args, session)?,
        Command::Status(args) => status::run(args, session)?,
        Command::Token(args) => return token::run(args, session),
        Command::Update(args) => encryption::update(args, session)?,
        Command::RotateKey(args) => encryption::rotate_key(args, session)?,
        Command::Leave(args) => leave(args, session)?,
        Command::Remove(args) => return remove(args, session),
        Command::Backup(args) => recovery::backup(args, session)?,
        Command::Recover(args) => recovery::recover(args, session)?,
    }
    Ok(0)
}

fn init(args: &InitArgs, session: &Session) -> Result<(), Error> {
    let advertise = args.address.advertise.clone();
    let request = InitRequest { advertise, cert_expiry_seconds: args.cert_expiry, encrypted: args.encrypted };
    if session.daemon()?.send(&call::cluster())?.mode == ClusterMode::Managed {
        return repeat_init(&request, &args.output, session);
    }

    let view = wait::switch(session, "Starting the store", &call::init_cluster(&request))?;
    if args.encrypted.is_none() && !session.daemon()?.send(&call::encryption())?.default {
        let hint = "run `trunkline cluster update --encrypted`";
        output::warn(&format!("new overlays are not encrypted, because this host had that turned off; hint: {hint}"));
    }

    let token = session.daemon()?.send(&call::create_token(&TokenRequest::default()))?;
    let address = view.hosts.iter().find_map(|host| host.address).map(|address| address.to_string());
    args.output.print(&format!("Created a cluster on {}.\n", address.unwrap_or_default()), &token)
}

/// Lets the daemon compare `request` with the host's cluster. A token is created only for a program that expects one.
fn repeat_init(request: &InitRequest, format: &TokenOutput, session: &Session) -> Result<(), Error> {
    session.daemon()?.send(&call::init_cluster(request))?;
    if format.is_for_programs() {
        return format.print("", &session.daemon()?.send(&call::create_token(&TokenRequest::default()))?);
    }
    output::line("This host is already in a cluster, so nothing needs to be done.")?;
    output::line("To add a host, run `trunkline cluster token` on a voter or learner.")
}

fn join(args: &JoinArgs, session: &Session) -> Result<(), Error> {
    let token = match args.token.as_deref() {
        None | Some("-") => prompt::read_line("Token: ")?,
        Some(token) => token.to_owned(),
    };
    let request = JoinRequest { token, advertise: args.address.advertise.clone() };
    wait::switch(session, "Joining the cluster", &call::join_cluster(&request))?;

    let view = wait::until_converged(session)?;
    for host in view.hosts.iter().filter(|host| host.this) {
        let note = host.note.as_ref().map(|note| format!(" ({note})")).unwrap_or_default();
        output::line(&format!("Joined the cluster as a {}{note}.", host.role))?;
    }
    status::print_summary(&view)
}

fn leave(args: &LeaveArgs, session: &Session) -> Result<(), Error> {
    let request = LeaveRequest { force: args.force };
    wait::switch(session, "Leaving the cluster", &call::leave_cluster(&request))?;
    output::line("This host left the cluster and is now standalone.")
}

pub(crate) fn remove(args: &RemoveArgs, session: &Session) -> Result<u8, Error> {
    session::for_all(&args.hosts, |host| {
        let mut daemon = session.daemon()?;
        let outcome = with_progress("Removing the host", || daemon.send(&call::remove_host(host, args.force)))?;
        for warning in &outcome.warnings {
            output::warn(warning);
        }
        output::line(&format!("Removed {host}."))?;

        // Only root can read the cluster's status, and only an external store lets other users remove a host.
        match daemon.send(&call::cluster()) {
            Ok(view) if view.mode == ClusterMode::Managed => status::print_summary(&wait::until_converged(session)?),
            _ => Ok(()),
        }
    })
}
