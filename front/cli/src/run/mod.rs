//! `trunkline run`: a command in a fresh network namespace, attached by the daemon.
//!
//! The process is ours, not the daemon's, so that it outlives the daemon:
//!
//! 1. [`launch`] starts a copy of this program, which makes its namespaces ([`setup`]) and waits;
//! 2. [`supervise`] asks the daemon to attach it, lets it become the command, and waits for its end;
//! 3. [`report`] writes the exit code down and tells the daemon, while a descriptor still holds the
//!    namespace, so that the endpoints go in order.
//!
//! In the foreground that is done by the command line itself, with `--detach` by a copy of this program
//! in a session of its own ([`detach`]).

mod detach;
mod job;
pub(crate) mod launch;
pub(crate) mod lookup;
mod report;
pub(crate) mod setup;
mod signals;
mod supervise;
mod terminal;
mod user;

use crate::error::Error;
use crate::network::connect::given;
use crate::session::Session;
use job::{Job, Setup, User};
use model::PublishedPorts;
use model::request::{EndpointSpec, SandboxRequest};
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Keep standard input open even when detached
    #[arg(short, long)]
    interactive: bool,
    /// Allocate a pseudo-terminal when detached (a foreground command uses your terminal)
    #[arg(short, long)]
    tty: bool,
    /// Run in the background and print the sandbox ID
    #[arg(short, long)]
    detach: bool,
    /// Remove the sandbox when the command exits
    #[arg(long)]
    rm: bool,
    /// Network to connect to. Repeat to add more interfaces (eth0, eth1 and so on). Address, alias and port flags apply
    /// to the first network
    #[arg(long, visible_alias = "net", value_name = "NETWORK", add = crate::complete::networks())]
    network: Vec<String>,
    /// Static IPv4 address
    #[arg(long, value_name = "IP")]
    ip: Option<String>,
    /// Static IPv6 address
    #[arg(long, value_name = "IP")]
    ip6: Option<String>,
    /// Static MAC address
    #[arg(long, value_name = "MAC")]
    mac_address: Option<String>,
    /// Sandbox name (generated if omitted)
    #[arg(long)]
    name: Option<String>,
    /// Additional DNS name (requires a network with `-o dns=true`)
    #[arg(long, value_name = "NAME")]
    network_alias: Vec<String>,
    /// DNS server to list in the sandbox's `/etc/resolv.conf`
    #[arg(long, value_name = "IP")]
    dns: Vec<std::net::IpAddr>,
    /// Set an environment variable, or pass on its current value if you give only the name
    #[arg(short, long, value_name = "KEY[=VALUE]")]
    env: Vec<String>,
    /// Run as this user and group. The command inherits only `PATH`, `TERM`, the locale and variables passed with
    /// `--env`
    #[arg(short, long, value_name = "USER[:GROUP]")]
    user: Option<String>,
    /// Working directory for the command
    #[arg(short, long, value_name = "DIR")]
    workdir: Option<PathBuf>,
    /// Publish a port on this host (overlay networks only)
    #[arg(short, long, value_name = "[ADDRESS:]HOST_PORT:PORT[/udp]")]
    publish: Vec<PublishedPorts>,
    /// Not supported; the command uses the host's file system
    #[arg(short, long, hide = true)]
    volume: Vec<String>,
    /// Command to run, followed by its arguments
    #[arg(required = true, trailing_var_arg = true, value_name = "COMMAND")]
    command: Vec<OsString>,
}

impl Args {
    /// The command as text.
    pub(crate) fn words(&self) -> Vec<String> {
        self.command.iter().map(|word| word.to_string_lossy().into_owned()).collect()
    }

    /// The endpoints asked for. Docker's word for none is `none`.
    fn endpoints(&self) -> Result<Vec<EndpointSpec>, Error> {
        if self.network.iter().any(|network| network == "host") {
            let expected = "host networking is not supported; hint: run the command without `trunkline run`".into();
            return Err(Error::Value { what: "--network", text: "host".into(), expected });
        }
        let networks = self.network.iter().filter(|network| *network != "none");
        let bare = |network: &String| EndpointSpec { network: network.clone(), ..EndpointSpec::default() };
        let mut endpoints: Vec<EndpointSpec> = networks.map(bare).collect();
        let flags = [("--ip", &self.ip), ("--ip6", &self.ip6), ("--mac-address", &self.mac_address)];
        match endpoints.first_mut() {
            Some(first) => {
                first.ip = given(self.ip.as_ref());
                first.ip6 = given(self.ip6.as_ref());
                first.mac_address = given(self.mac_address.as_ref());
                first.publish.clone_from(&self.publish);
                first.aliases.clone_from(&self.network_alias);
            }
            None => {
                let given_flags = flags.into_iter().find_map(|(flag, v)| given(v.as_ref()).map(|v| (flag, v)));
                if let Some((what, value)) =
                    given_flags.or_else(|| self.publish.first().map(|ports| ("--publish", ports.to_string())))
                {
                    let expected = "no network specified; hint: add --network NAME".into();
                    return Err(Error::Value { what, text: value, expected });
                }
            }
        }
        Ok(endpoints)
    }

    /// A flag that `docker run` has and that has no meaning here.
    fn refuse_volumes(&self) -> Result<(), Error> {
        let Some(text) = self.volume.first().cloned() else { return Ok(()) };
        let expected = "volumes are not supported; hint: omit the flag; the command uses the host's file system".into();
        Err(Error::Value { what: "--volume", text, expected })
    }

    fn job(&self, session: &Session) -> Result<Job, Error> {
        let name = given(self.name.as_ref()).unwrap_or_default();
        let run_dir = session.run_dir()?;
        let log = self.detach.then(|| {
            // The name alone may be that of one that ended and still has its log.
            let stem = if name.is_empty() { "run" } else { &name };
            log_dir(&run_dir).join(format!("{}.{}.log", stem.replace('/', "_"), std::process::id()))
        });
        let user = self.user.as_deref().map(user::resolve).transpose()?;
        let mut environment = user.as_ref().map(User::environment).unwrap_or_default();
        // What is asked for by name comes last, and wins.
        environment.extend(job::environment(&self.env)?);
        Ok(Job {
            socket: session.socket().into(),
            request: SandboxRequest {
                name,
                pid: 0,
                endpoints: self.endpoints()?,
                command: self.words(),
                log,
                remove: self.rm,
            },
            setup: Setup {
                // Another user's command shares no session with root's shell, nor its terminal.
                session: self.detach || user.is_some(),
                terminal: if self.detach { self.tty } else { user.is_some() && terminal::ours().is_some() },
                dns: self.dns.clone(),
                scratch: run_dir,
                user,
                directory: self.workdir.clone(),
            },
            environment,
            open_input: self.interactive,
        })
    }
}

/// Where the output of detached commands is kept.
pub(crate) fn log_dir(run_dir: &Path) -> PathBuf {
    run_dir.join("log")
}

/// Runs the command; its exit code is ours.
pub(crate) fn run(args: &Args, session: &Session) -> Result<u8, Error> {
    args.refuse_volumes()?;
    let job = args.job(session)?;
    // A command that is not there is told before anything is made for it.
    if let Some(program) = args.command.first() {
        lookup::check(program, &job)?;
    }
    if args.detach { detach::start(&job, &args.command) } else { supervise::foreground(&job, &args.command) }
}

/// If this process is one of the copies that `run` starts: does its work.
pub(crate) fn role() -> Option<ExitCode> {
    let mut arguments = std::env::args_os().skip(1);
    let role = arguments.next()?;
    if role == launch::ROLE {
        Some(setup::main(arguments))
    } else if role == detach::ROLE {
        Some(detach::main())
    } else {
        None
    }
}
