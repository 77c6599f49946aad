//! Shell completion of object names. The names come from the daemon, so there are none while it is unreachable.

use std::collections::BTreeSet;
use std::ffi::OsStr;

use api::{Client, ClientError, call};
use clap_complete::engine::{ArgValueCompleter, CompletionCandidate};
use model::SandboxStatus;

use crate::session::Session;

type Names = Result<Vec<String>, ClientError>;

/// Creates a completer that filters the names from `list` by the typed prefix.
fn completer(list: fn(&mut Client) -> Names) -> ArgValueCompleter {
    ArgValueCompleter::new(move |prefix: &OsStr| {
        let socket = std::env::var_os("TRUNKLINE_SOCKET").filter(|path| !path.is_empty());
        let Ok(mut client) = Session::new(socket.map(Into::into)).daemon() else { return Vec::new() };
        let names = list(&mut client).unwrap_or_default();

        let prefix = prefix.to_string_lossy();
        names.into_iter().filter(|name| name.starts_with(&*prefix)).map(CompletionCandidate::new).collect()
    })
}

/// Completes policy names.
pub(crate) fn policies() -> ArgValueCompleter {
    completer(|client| Ok(client.send(&call::policies())?.into_iter().map(|policy| policy.name).collect()))
}

/// Completes network names.
pub(crate) fn networks() -> ArgValueCompleter {
    completer(|client| Ok(client.send(&call::networks())?.into_iter().map(|network| network.name).collect()))
}

/// Completes the names of networks and of the containers of all runtimes.
pub(crate) fn containers_and_networks() -> ArgValueCompleter {
    completer(|client| {
        let endpoints = client.send(&call::endpoints())?.into_iter();
        let names: BTreeSet<_> = endpoints.flat_map(|endpoint| [endpoint.name, endpoint.network]).collect();
        Ok(names.into_iter().collect())
    })
}

/// Completes sandbox names.
pub(crate) fn sandboxes() -> ArgValueCompleter {
    completer(|client| Ok(client.send(&call::sandboxes())?.into_iter().map(|sandbox| sandbox.name).collect()))
}

/// Completes the names of running sandboxes.
pub(crate) fn running_sandboxes() -> ArgValueCompleter {
    completer(|client| {
        let all = client.send(&call::sandboxes())?.into_iter();
        Ok(all.filter(|sandbox| sandbox.status == SandboxStatus::Running).map(|sandbox| sandbox.name).collect())
    })
}

/// Completes host names.
pub(crate) fn hosts() -> ArgValueCompleter {
    completer(|client| Ok(client.send(&call::hosts())?.into_iter().map(|host| host.name).collect()))
}
