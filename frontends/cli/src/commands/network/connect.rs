//! `trunkline network connect` and `disconnect`.

use std::path::Path;

use api::{Client, call};
use model::request::{ConnectRequest, DisconnectRequest, EndpointSpec, Target};
use model::view::EndpointView;

use crate::args::endpoint_args;
use crate::args::endpoint_args::EndpointArgs;
use crate::commands::run::resolv_conf;
use crate::error::Error;
use crate::output;
use crate::session::Session;

#[derive(Debug, clap::Args)]
pub(crate) struct ConnectArgs {
    #[command(flatten)]
    endpoint: EndpointArgs,
    /// Additional DNS name (requires a network with DNS)
    #[arg(long, value_name = "NAME")]
    alias: Vec<String>,
    /// Interface name inside the namespace
    #[arg(long, value_name = "NAME")]
    ifname: Option<String>,
    /// Network name or ID
    #[arg(add = crate::args::complete::networks())]
    network: String,
    /// Container name, `ip netns` name, process ID or path to a network namespace
    #[arg(add = crate::args::complete::running_sandboxes())]
    target: String,
}

#[derive(Debug, clap::Args)]
pub(crate) struct DisconnectArgs {
    /// Network name or ID
    #[arg(add = crate::args::complete::networks())]
    network: String,
    /// Container name or ID, `ip netns` name, process ID or path to a network namespace
    #[arg(add = crate::args::complete::running_sandboxes())]
    target: String,
}

/// Upper bound on Linux PIDs (`PID_MAX_LIMIT` in include/linux/threads.h).
const PID_MAX: u32 = 4 * 1024 * 1024;

/// Parses a target as a PID, a namespace path or a container. A number too large for a PID is treated as an ID, and
/// `NAMESPACE/NAME` as a pod unless it is an existing path.
fn target(text: &str) -> Target {
    if let Ok(pid) = text.parse::<u32>()
        && pid <= PID_MAX
    {
        return Target::Pid(pid);
    }
    if text.starts_with(['/', '.']) || (text.contains('/') && Path::new(text).exists()) {
        return Target::Path(std::path::absolute(text).unwrap_or_else(|_| Path::new(text).into()));
    }
    Target::Sandbox(text.to_owned())
}

/// Directory of named network namespaces (ip-netns(8)).
const NETNS: &str = "/run/netns";

/// Resolves the target `text`. An `ip netns` name yields only to a sandbox that has exactly this name.
fn resolve(daemon: &mut Client, text: &str) -> Result<Target, Error> {
    let target = target(text);
    let named = Path::new(NETNS).join(text);
    if matches!(target, Target::Sandbox(_)) && named.is_file() {
        let sandboxes = daemon.send(&call::sandboxes())?;
        if sandboxes.iter().all(|sandbox| sandbox.name != text) {
            return Ok(Target::Path(named));
        }
    }
    Ok(target)
}

pub(crate) fn connect(args: &ConnectArgs, session: &Session) -> Result<u8, Error> {
    let endpoint = EndpointSpec {
        ifname: endpoint_args::non_empty(args.ifname.as_ref()),
        aliases: args.alias.clone(),
        ..args.endpoint.spec(&args.network)?
    };

    let mut daemon = session.daemon()?;
    let target = resolve(&mut daemon, &args.target)?;
    let endpoint = daemon.send(&call::connect(&args.network, &ConnectRequest { target, endpoint, define: None }))?;
    update_resolv_conf(&endpoint, session);
    Ok(0)
}

pub(crate) fn disconnect(args: &DisconnectArgs, session: &Session) -> Result<u8, Error> {
    let mut daemon = session.daemon()?;
    let target = resolve(&mut daemon, &args.target)?;
    let endpoint = daemon.send(&call::disconnect(&args.network, &DisconnectRequest::from(target)))?;
    update_resolv_conf(&endpoint, session);
    Ok(0)
}

/// Updates the resolv.conf of the endpoint's sandbox, if `trunkline run` started it. A failure is only a warning,
/// because the endpoint has already been attached or detached.
fn update_resolv_conf(endpoint: &EndpointView, session: &Session) {
    let Some(name) = &endpoint.sandbox else { return };
    if endpoint.resolver.is_empty() {
        return;
    }

    if let Err(error) = write_resolv_conf(name, session) {
        output::warn(&error.to_string());
    }
}

fn write_resolv_conf(name: &str, session: &Session) -> Result<(), Error> {
    let sandbox = session.daemon()?.send(&call::sandbox(name))?;
    let operation = format!("update /etc/resolv.conf in container {name}");
    resolv_conf::update(&session.run_dir()?, &sandbox).map_err(|source| Error::Process { operation, source })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn target_parses_pid_sandbox_and_path() {
        assert_eq!(target("4242"), Target::Pid(4242));
        assert_eq!(target("web-1"), Target::Sandbox("web-1".into()));
        assert_eq!(target("shop/web"), Target::Sandbox("shop/web".into()));
        assert_eq!(target("123456789012"), Target::Sandbox("123456789012".into()));
        assert_eq!(target("/run/netns/blue"), Target::Path("/run/netns/blue".into()));
        assert!(matches!(target("./blue"), Target::Path(path) if path.is_absolute()));
    }
}
