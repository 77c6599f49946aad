//! One module for each command, and the definitions from which the parser, help, completions and man pages are
//! generated.

mod address;
mod bug_report;
mod capture;
mod check;
mod cluster;
mod daemon;
mod dns;
mod document;
mod endpoint;
mod etcd;
mod events;
mod exec;
mod explain;
mod expose;
mod gc;
pub(crate) mod help;
mod host;
mod install;
mod logs;
mod network;
mod parent;
mod peers;
mod plugin;
mod policy;
mod ps;
#[cfg(test)]
mod reference;
mod rm;
pub(crate) mod run;
mod setup;
mod stats;
mod status;
mod stop;
mod store;
mod version;
mod web;

use std::path::PathBuf;

use clap::{Parser, Subcommand};

use crate::error::Error;
use crate::session::Session;

/// Give containers their own addresses and names on your LAN, and connect them across hosts
#[derive(Debug, Parser)]
#[command(name = "trunkline", version, subcommand_required = true, arg_required_else_help = true)]
pub(crate) struct Cli {
    /// Path to the daemon's API socket. Access to this socket is equivalent to root access [default:
    /// /run/trunkline/trunkline.sock]
    #[arg(
        long,
        global = true,
        env = "TRUNKLINE_SOCKET",
        hide_env_values = true,
        value_name = "PATH",
        help_heading = "Global options"
    )]
    socket: Option<PathBuf>,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Set up this host to run containers on your LAN
    ///
    /// This command finds the LAN, and creates the network `lan` with DHCP, IPv6, host access and `.local` names. It
    /// tests the network with a temporary container, and adds it to Docker and Podman. On Wi-Fi, it uses ipvlan, which
    /// has no host access. It requires root.
    ///
    /// If a step fails, nothing is changed. It is safe to repeat, and never modifies an existing network. After `docker
    /// network prune`, it restores the network and reconnects the stopped containers.
    Setup(setup::Args),
    /// Give running services their own URLs on your LAN
    ///
    /// Each service gets an address from your router and a name such as `http://jellyfin.local`. No file is edited and
    /// no container restarts. The choice survives updates and reboots. Without arguments, this command lists the
    /// exposed services. If the network `lan` does not exist, it runs `trunkline setup` first.
    ///
    /// The new address leads to the ports that the service already has on this host, so the host's firewall applies.
    /// The labels `trunkline.name`, `trunkline.port` and `trunkline.scheme` work like the flags, and
    /// `trunkline.expose=false` opts out. Without a service, `--name` and `--port` expose any TCP port of the host.
    Expose(expose::Args),
    /// Run the daemon
    ///
    /// The daemon manages networks and IP addresses and serves the API. Containers stay connected while it is stopped.
    /// The packages run it as `trunkline.service`.
    ///
    /// Flags override environment variables, which override the configuration file. See trunkline.toml(5).
    Daemon(Box<::daemon::Flags>),
    /// Run the DNS server
    ///
    /// The server resolves container names on networks that have DNS enabled, and forwards all other queries to
    /// upstream servers. A container named `web` on the network `lan` resolves as `web`, `web.lan` and
    /// `web.lan.internal`. The packages run the server as `trunkline-dns.service`.
    Dns(::dns::Flags),
    /// Run the relay between Docker and the daemon
    ///
    /// The relay holds Docker's plugin sockets. It repeats a call that a crash of the daemon interrupted, and answers
    /// with an error if the daemon is absent or hung, so that Docker's other containers keep working. It does not read
    /// the configuration file. The packages run it as `trunkline-docker.service`.
    DockerRelay(::daemon::RelayFlags),
    /// Manage networks
    #[command(subcommand, arg_required_else_help = true)]
    Network(network::Command),
    /// Manage network policies (firewall rules for containers)
    ///
    /// A policy selects containers by name, label or network, and lists the connections that they may accept and open.
    /// Containers that no policy selects are not restricted. The file format follows Kubernetes NetworkPolicy.
    #[command(subcommand, arg_required_else_help = true)]
    Policy(policy::Command),
    /// Run a command in a new network namespace
    ///
    /// This starts a minimal container without an image: the command is a program on this host, and it uses the host's
    /// file system. It keeps running when the daemon restarts, but is not restarted after a reboot.
    Run(run::Args),
    /// List the containers that `trunkline run` started
    ///
    /// To see Docker, Podman and CNI containers as well, use `trunkline endpoint ls`.
    Ps(ps::Args),
    /// Run a command in a container that `trunkline run` started
    ///
    /// For a Docker or Podman container, use `docker exec` or `podman exec` instead.
    Exec(exec::Args),
    /// Show the output of `trunkline run --detach`
    Logs(logs::Args),
    /// Stop containers that `trunkline run` started
    Stop(stop::Args),
    /// Remove stopped containers that `trunkline run` started
    Rm(rm::Args),
    /// Show parent interfaces
    #[command(subcommand, arg_required_else_help = true)]
    Parent(parent::Command),
    /// List the containers of all runtimes, or mark them as ready
    #[command(subcommand, arg_required_else_help = true)]
    Endpoint(endpoint::Command),
    /// Show which container or host has an IP address
    #[command(subcommand, arg_required_else_help = true)]
    Address(address::Command),
    /// List an overlay network's containers on other hosts
    ///
    /// Each container in the store is compared with the kernel's neighbor table and forwarding database (FDB). The
    /// DRIFT column shows any difference.
    Peers(peers::Args),
    /// Create and manage a cluster of hosts
    ///
    /// Hosts in a cluster share their networks, IP address allocations and DNS names. Trunkline runs the store for you,
    /// as etcd with mutual TLS on up to three of the hosts. These commands require root.
    #[command(subcommand, arg_required_else_help = true)]
    Cluster(cluster::Command),
    /// Manage the hosts in a cluster
    #[command(subcommand, arg_required_else_help = true)]
    Host(host::Command),
    /// Back up, restore or migrate the store
    ///
    /// The store holds networks, container records and IP address allocations. It is either embedded (a file on this
    /// host) or shared between hosts (etcd or Consul).
    #[command(subcommand, arg_required_else_help = true)]
    Store(store::Command),
    /// Show live traffic statistics for containers and networks
    ///
    /// RX is the traffic that a container receives, and TX is the traffic that it sends. Rates are in bits per second,
    /// and totals in bytes. DROPS and ERRORS count packets in both directions, but not those that a firewall drops.
    ///
    /// Any user can see this host's statistics. Other hosts require access to the API socket.
    Stats(stats::Args),
    /// Stream events from the daemon
    Events(events::Args),
    /// Show the health of services, networks and hosts
    ///
    /// In a large table or tree, healthy entries are folded, but problems are always shown. A host that does not
    /// respond is marked as partial, and the state of its services is unknown. Set `NO_COLOR` to turn off colors.
    #[command(alias = "info")]
    Status(status::Args),
    /// Show your services and a live map in a browser
    ///
    /// The page is read-only. Without the viewer token, it shows only what any user of this host can list. With sudo,
    /// this command prints a URL that contains the token, and then runs as the user `nobody`. The packages
    /// include `trunkline-web.service`, which is disabled by default.
    Web(web::Args),
    /// Show the client and daemon versions
    Version,
    /// Collect versions, status, findings and logs for a bug report
    ///
    /// The report is Markdown, and also works while the daemon is down. It contains names and IP addresses, but no
    /// tokens, passwords or keys. Run it as root to include the logs.
    BugReport,
    /// Diagnose problems on this host or between hosts
    ///
    /// By default, this command compares the state of this host with the store, and then sends probes from running
    /// containers: to the gateway, the host, the DNS servers and other hosts. It also opens each service's URL. It
    /// reports each problem with a code, and lists what it could not test. To test one connection, use `trunkline
    /// explain`.
    Check(check::Args),
    /// Explain why a URL or a connection works or fails
    ///
    /// With a URL, this command tests what a device on the LAN needs to open it: the name, each address, the port
    /// mapping, the filters and the server.
    ///
    /// With a source and a destination, it sends a probe to each address of the latter, and follows it through every
    /// interface on both hosts. It prints the verdict, the failing step and a fix. Add `-v` to see the whole path.
    ///
    /// It accepts any container of Docker or Podman, including those that are stopped or on no Trunkline network.
    ///
    /// The probe is a TCP connection without data, an empty UDP datagram or a ping. For a URL, the server also gets
    /// a browser's request for `/`. Nothing is changed.
    ///
    /// For a broadcast or multicast address, it sends no probe. It checks the sender's route, the hosts that get a
    /// copy, the group's members and their network policies, so the result is at best inconclusive.
    Explain(explain::Args),
    /// Capture the packets of a container or a network
    ///
    /// Prints one line per packet, or writes pcapng for Wireshark with `--write`. For a network, each of its containers
    /// is captured, on all hosts. This command requires root, and other hosts must be configured with `remote_capture =
    /// true`. Filters and the one-line summaries require tcpdump on this host.
    Capture(capture::Args),
    /// Remove leftover interfaces, IP addresses and records
    ///
    /// This cleans up after containers that no longer exist and after interrupted operations.
    Gc(gc::Args),
    /// Register Trunkline with Docker, Podman or a CNI runtime
    ///
    /// The packages and `install.sh` already set up Docker and Podman. Use this command for CNI runtimes, or if you
    /// copied the binaries yourself. It is safe to run more than once and never overwrites unrelated files.
    ///
    /// If Trunkline's systemd units are installed, `--docker` enables and starts `trunkline-docker.service`. Docker is
    /// never restarted.
    Install(install::Args),
    /// Generate a shell completion script
    Completions(document::CompletionArgs),
    /// Generate the man pages
    #[command(hide = true)]
    Man(document::ManArgs),
    /// Run the Docker plugin's services
    #[command(hide = true)]
    Plugin,
    /// Run the etcd of a managed cluster
    #[command(hide = true)]
    Etcd(etcd::Args),
}

impl Cli {
    /// Returns the function that maps this command's errors to exit codes.
    pub(crate) fn exit_code_mapper(&self) -> fn(&Error) -> u8 {
        match self.command {
            Command::Run(_) | Command::Exec(_) => Error::run_exit_code,
            Command::Explain(_) => explain::exit_code,
            _ => Error::code,
        }
    }
}

/// Runs the selected command and returns its exit code.
pub(crate) fn dispatch(cli: Cli) -> Result<u8, Error> {
    // By shell convention, an empty environment variable counts as unset.
    let socket = cli.socket.filter(|socket| !socket.as_os_str().is_empty());
    let session = Session::new(socket.clone());

    match cli.command {
        Command::Setup(args) => setup::run(&args, &session),
        Command::Expose(args) => expose::run(&args, &session),
        Command::Daemon(args) => daemon::run(&args, socket.as_deref()),
        Command::Dns(args) => dns::run(&args),
        Command::DockerRelay(flags) => daemon::run_relay(&flags, session.socket()),
        Command::Network(command) => network::dispatch(command, &session),
        Command::Policy(command) => policy::dispatch(&command, &session),
        Command::Run(args) => run::run(&args, &session),
        Command::Ps(args) => ps::run(&args, &session),
        Command::Exec(args) => exec::run(&args, &session),
        Command::Logs(args) => logs::run(&args, &session),
        Command::Stop(args) => stop::run(&args, &session),
        Command::Rm(args) => rm::run(&args, &session),
        Command::Parent(command) => parent::dispatch(&command, &session),
        Command::Endpoint(command) => endpoint::dispatch(&command, &session),
        Command::Peers(args) => peers::run(&args, &session),
        Command::Cluster(command) => cluster::dispatch(&command, &session),
        Command::Host(command) => host::dispatch(&command, &session),
        Command::Store(command) => store::dispatch(&command, &session),
        Command::Stats(args) => stats::run(&args, &session),
        Command::Address(command) => address::dispatch(&command, &session),
        Command::Events(args) => events::run(&args, &session),
        Command::Status(args) => status::run(&args, &session),
        Command::Web(args) => web::run(&args, &session),
        Command::Version => version::run(&session),
        Command::BugReport => bug_report::run(&session),
        Command::Check(args) => check::run(&args, &session),
        Command::Explain(args) => explain::run(&args, &session),
        Command::Capture(args) => capture::run(&args, &session),
        Command::Gc(args) => gc::run(&args, &session),
        Command::Install(args) => install::run(&args),
        Command::Completions(args) => document::completions(&args),
        Command::Man(args) => document::man(&args),
        Command::Plugin => plugin::run(),
        Command::Etcd(args) => etcd::run(&args),
    }
}

#[cfg(test)]
mod tests;
