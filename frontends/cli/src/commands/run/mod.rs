//! `trunkline run`: runs a command in a new network namespace.
//!
//! The CLI spawns the process, so that it survives a daemon restart:
//!
//! 1. [`launch`] re-executes this binary. The child creates its namespaces ([`setup`]) and waits.
//! 2. [`supervise`] has the daemon attach the namespace, starts the command and waits for it to exit.
//! 3. [`report`] sends the exit code to the daemon while the namespace is held open, so endpoints detach cleanly.
//!
//! With `--detach`, a background monitor process performs these steps ([`detach`]).

mod detach;
pub(crate) mod idle;
mod job;
pub(crate) mod launch;
pub(crate) mod lookup;
mod report;
pub(crate) mod resolv_conf;
pub(crate) mod setup;
pub(crate) mod signals;
mod supervise;
mod terminal;
mod user;

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use job::{Job, Setup, User};
use model::request::{EndpointSpec, SandboxRequest};

use crate::args::endpoint_args;
use crate::args::endpoint_args::EndpointArgs;
use crate::error::Error;
use crate::session::Session;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Keep standard input open even when detached
    #[arg(short, long)]
    interactive: bool,
    /// Allocate a pseudo-terminal when detached (a foreground command uses your terminal)
    #[arg(short, long)]
    tty: bool,
    /// Run in the background and print the container ID
    #[arg(short, long)]
    detach: bool,
    /// Remove the container when the command exits
    #[arg(long)]
    rm: bool,
    /// Network to connect to. Repeat to add more interfaces (eth0, eth1 and so on). Address, alias and port flags apply
    /// to the first network
    #[arg(long, visible_alias = "net", value_name = "NETWORK", add = crate::args::complete::networks())]
    network: Vec<String>,
    #[command(flatten)]
    endpoint: EndpointArgs,
    /// Container name (generated if omitted)
    #[arg(long)]
    name: Option<String>,
    /// Additional DNS name (requires a network with DNS)
    #[arg(long, value_name = "NAME")]
    network_alias: Vec<String>,
    /// DNS server to list in the container's `/etc/resolv.conf`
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
    /// Not supported; the command uses the host's file system
    #[arg(short, long, hide = true)]
    volume: Vec<String>,
    /// Command to run, followed by its arguments
    #[arg(required = true, trailing_var_arg = true, value_name = "COMMAND")]
    command: Vec<OsString>,
}

impl Args {
    /// Returns the command and its arguments as strings, replacing invalid UTF-8.
    pub(crate) fn argv(&self) -> Vec<String> {
        self.command.iter().map(|word| word.to_string_lossy().into_owned()).collect()
    }

    /// Builds the requested endpoints. As in Docker, `--network none` adds no endpoint.
    fn endpoints(&self) -> Result<Vec<EndpointSpec>, Error> {
        if self.network.iter().any(|network| network == "host") {
            let expected = "host networking is not supported; hint: run the command without `trunkline run`".into();
            return Err(Error::Value { what: "--network", text: "host".into(), expected });
        }

        let mut networks = self.network.iter().filter(|network| *network != "none");
        let Some(first) = networks.next() else {
            if let Some((what, text)) = self.endpoint.any_flag() {
                let expected = "no network specified; hint: add --network NAME".into();
                return Err(Error::Value { what, text, expected });
            }
            return Ok(Vec::new());
        };

        let first = EndpointSpec { aliases: self.network_alias.clone(), ..self.endpoint.spec(first)? };
        let options = first.options.clone();
        let mut endpoints = vec![first];
        for network in networks {
            endpoints.push(EndpointSpec { network: network.clone(), options: options.clone(), ..Default::default() });
        }
        Ok(endpoints)
    }

    /// Rejects Docker's `--volume` flag with an explanation.
    fn reject_volumes(&self) -> Result<(), Error> {
        let Some(text) = self.volume.first().cloned() else { return Ok(()) };
        let expected = "volumes are not supported; hint: omit the flag; the command uses the host's file system".into();
        Err(Error::Value { what: "--volume", text, expected })
    }

    fn job(&self, session: &Session) -> Result<Job, Error> {
        let name = endpoint_args::non_empty(self.name.as_ref()).unwrap_or_default();
        let run_dir = session.run_dir()?;
        let log = self.detach.then(|| log_path(&run_dir, &name));

        let user = self.user.as_deref().map(user::resolve).transpose()?;
        let mut environment = user.as_ref().map(User::environment).unwrap_or_default();
        // Apply `--env` last so that it overrides the login variables.
        environment.extend(job::environment(&self.env)?);

        Ok(Job {
            socket: session.socket().into(),
            request: SandboxRequest {
                name,
                pid: 0,
                endpoints: self.endpoints()?,
                command: self.argv(),
                log,
                remove: self.rm,
            },
            setup: Setup {
                // A command that runs as another user must not share root's session or terminal.
                session: self.detach || user.is_some(),
                terminal: if self.detach { self.tty } else { user.is_some() && terminal::current().is_some() },
                user,
                directory: self.workdir.clone(),
            },
            dns: self.dns.clone(),
            run_dir,
            environment,
            open_input: self.interactive,
        })
    }
}

/// Returns the directory that holds the logs of detached commands.
pub(crate) fn log_dir(run_dir: &Path) -> PathBuf {
    run_dir.join("log")
}

fn log_path(run_dir: &Path, name: &str) -> PathBuf {
    let stem = if name.is_empty() { "run" } else { name };
    // Include the PID, because an exited sandbox with the same name may still have a log.
    log_dir(run_dir).join(format!("{}.{}.log", stem.replace('/', "_"), std::process::id()))
}

/// Runs the command and returns the exit code for this process.
pub(crate) fn run(args: &Args, session: &Session) -> Result<u8, Error> {
    args.reject_volumes()?;
    let job = args.job(session)?;
    // Report a missing command before creating any resources.
    if let Some(program) = args.command.first() {
        lookup::check(program, &job)?;
    }

    if args.detach { detach::start(&job, &args.command) } else { supervise::foreground(&job, &args.command) }
}

/// Runs the sandbox or monitor entry point if the first argument selects one. Returns `None` for normal invocations.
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
