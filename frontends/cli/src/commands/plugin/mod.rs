//! `trunkline plugin`: the entry point of the Docker managed plugin, which supervises Trunkline's services.
//!
//! The plugin registers no driver. Docker only starts it before restoring containers, and the relay then creates its
//! usual sockets. `packaging/plugin` has the configuration and the root file system that this module expects.

mod mounts;

use std::fs::{self, DirBuilder, File};
use std::io::{self, Read};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt, chown};
use std::os::unix::net::{UnixListener, UnixStream};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::sleep;
use std::time::{Duration, Instant};

use model::Installation;
use rustix::process::{Pid, Signal, kill_process};
use signal_hook::consts::{SIGCHLD, SIGINT, SIGTERM};

use crate::error::Error;

const CONFIG: &str = "/etc/trunkline/trunkline.toml";
const HOST_SOCKETS: &str = "/host/run/docker/plugins";
/// Docker connects to this socket once, and disables a plugin that does not listen within ten seconds.
const READY_SOCKET: &str = "/run/docker/plugins/ready.sock";
const READY_TIMEOUT: Duration = Duration::from_secs(5);
/// The user and group ID of `trunkline-dns` in the plugin. No account on the host has it.
const DNS_ID: u32 = 65_524;

/// Runs the services until Docker stops the plugin.
pub(crate) fn run() -> Result<u8, Error> {
    let _cli = mounts::prepare().map_err(|source| Error::Process { operation: "start the plugin".into(), source })?;

    let file = Path::new(CONFIG);
    let config = file.exists().then_some(file);

    // An invalid setting makes `docker plugin enable` fail. Other failures may be temporary, so they are retried.
    let flags = ::daemon::Flags { config: config.map(Into::into), ..Default::default() };
    let settings = ::daemon::Config::load(&flags, None, |name| std::env::var(name).ok())?;

    services(config, &settings.socket)
        .and_then(supervise)
        .map_err(|source| Error::Process { operation: "run the plugin's services".into(), source })?;
    Ok(0)
}

/// Returns the commands of the relay, the daemon and the DNS server.
fn services(config: Option<&Path>, socket: &Path) -> io::Result<[Command; 3]> {
    // Docker would record each line as an error, and stops reading while it restarts.
    let log_path = Path::new(Installation::PLUGIN_LOG);
    if let Some(directory) = log_path.parent() {
        DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
    }
    let log = File::options().create(true).append(true).mode(0o600).open(log_path)?;

    let mut relay = service(&["docker-relay", "--docker-plugins", HOST_SOCKETS], &log)?;
    relay.arg("--socket").arg(socket);

    let mut daemon = service(&["daemon"], &log)?;
    if let Some(file) = config {
        daemon.env("TRUNKLINE_CONFIG", file);
    }

    let mut dns = service(&["dns"], &log)?;
    chown("/var/lib/trunkline-dns", Some(DNS_ID), Some(DNS_ID))?;
    // The daemon's settings can include the store's credentials.
    let own = std::env::vars_os().filter(|(name, _)| name.as_encoded_bytes().starts_with(b"TRUNKLINE_DNS_"));
    dns.env_clear().envs(own).uid(DNS_ID).gid(DNS_ID);
    Ok([relay, daemon, dns])
}

/// Returns a command that runs this binary and writes its output to `log`.
fn service(arguments: &[&str], log: &File) -> io::Result<Command> {
    let mut command = Command::new(std::env::current_exe()?);
    command.args(arguments).stdout(log.try_clone()?).stderr(log.try_clone()?);
    Ok(command)
}

/// Starts the services, restarts any that exits, and stops them on SIGTERM or SIGINT.
fn supervise(mut services: [Command; 3]) -> io::Result<()> {
    let is_stopping = Arc::new(AtomicBool::new(false));
    let (mut signals, sender) = UnixStream::pair()?;
    for signal in [SIGTERM, SIGINT] {
        signal_hook::flag::register(signal, Arc::clone(&is_stopping))?;
    }
    for signal in [SIGTERM, SIGINT, SIGCHLD] {
        signal_hook::low_level::pipe::register(signal, sender.try_clone()?)?;
    }

    let mut children = Vec::new();
    for service in &mut services {
        children.push(service.spawn()?);
    }

    let started = Instant::now();
    while UnixStream::connect(format!("{HOST_SOCKETS}/trunkline.sock")).is_err() && started.elapsed() < READY_TIMEOUT {
        sleep(Duration::from_millis(20));
    }
    let _ = fs::remove_file(READY_SOCKET);
    let _ready = UnixListener::bind(READY_SOCKET)?;

    while signals.read_exact(&mut [0]).is_ok() {
        if is_stopping.load(Ordering::SeqCst) {
            break;
        }
        for (child, service) in children.iter_mut().zip(&mut services) {
            if child.try_wait()?.is_some() {
                sleep(Duration::from_secs(1));
                *child = service.spawn()?;
            }
        }
    }

    for child in &mut children {
        kill_process(Pid::from_child(child), Signal::TERM)?;
        child.wait()?;
    }
    Ok(())
}
