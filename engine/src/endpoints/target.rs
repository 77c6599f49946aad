//! Resolves the target of a request to a network namespace or an endpoint.

use std::io;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use model::request::Target;
use model::{Attachment, EndpointId, ErrorCode, Sandbox, SandboxProcess};

use crate::context::Context;
use crate::registry::{in_use, runtime_networks};
use crate::views::lookup;
use crate::{Error, ObjectKind, request};

/// The errno for "no such process".
const ESRCH: i32 = 3;

/// Resolves `target` to a network namespace. Fails if it is the host's namespace.
pub(crate) fn locate(cx: &Context, target: &Target) -> Result<Attachment, Error> {
    let attachment = match target {
        Target::Sandbox(reference) => {
            let sandbox = lookup::find_sandbox(&cx.registry.lock(), &cx.this_host.id, reference)?.clone();
            let found = locate_registered(cx, &sandbox)?;
            if found.namespace != sandbox.namespace {
                return Err(not_running(&sandbox));
            }
            Attachment { sandbox: Some(sandbox.id), ..found }
        }
        Target::Pid(pid) => locate_process(cx, *pid)?,
        Target::Path(path) => locate_path(cx, path)?,
        Target::Owner(owner) => {
            let registry = cx.registry.lock();
            let Some(endpoint) = request::owned_by(&registry, owner).next() else {
                return Err(Error::NotFound { object: ObjectKind::Endpoint, name: owner.to_string(), hint: "" });
            };
            endpoint.attachment.clone()
        }
    };

    if attachment.namespace == cx.this_host.namespace {
        return Err(Error::HostNamespace { path: attachment.path });
    }
    Ok(attachment)
}

fn locate_path(cx: &Context, path: &Path) -> Result<Attachment, Error> {
    if !path.is_absolute() {
        return Err(Error::Invalid(
            ErrorCode::InvalidArgument,
            format!("namespace path {} must be absolute", path.display()),
        ));
    }

    let namespace = cx.kernel.namespace(path).map_err(|e| Error::NoNamespace(Box::new(e)))?;
    Ok(Attachment { path: path.to_owned(), namespace, process: None, sandbox: None })
}

/// Returns the namespace of a sandbox's process. Fails if the process has exited, even if its PID was reused.
pub(crate) fn locate_registered(cx: &Context, sandbox: &Sandbox) -> Result<Attachment, Error> {
    let found = locate_process(cx, sandbox.process.pid)?;
    if found.process != Some(sandbox.process) {
        return Err(not_running(sandbox));
    }
    Ok(found)
}

fn not_running(sandbox: &Sandbox) -> Error {
    Error::Conflict(ErrorCode::SandboxNotRunning, format!("container {} is not running", sandbox.name))
}

/// Returns the error for a process that does not exist.
pub(crate) fn process_gone(pid: u32) -> Error {
    let hint = "; hint: check that it is still running";
    Error::NotFound { object: ObjectKind::Process, name: pid.to_string(), hint }
}

pub(crate) fn locate_process(cx: &Context, pid: u32) -> Result<Attachment, Error> {
    let gone = || process_gone(pid);
    let failed =
        |error: std::io::Error| Error::Invalid(ErrorCode::IoError, format!("failed to inspect process {pid}: {error}"));
    let started = start_time(pid).map_err(failed)?.ok_or_else(gone)?;

    let path = PathBuf::from(format!("/proc/{pid}/ns/net"));
    let namespace = cx.kernel.namespace(&path).map_err(|error| match start_time(pid) {
        Ok(now) if now == Some(started) => Error::Invalid(ErrorCode::NamespaceNotFound, error.to_string()),
        // A zombie still has a directory, but no namespaces.
        Ok(_) => gone(),
        Err(error) => failed(error),
    })?;
    Ok(Attachment { path, namespace, process: Some(SandboxProcess { pid, started }), sandbox: None })
}

fn not_found(name: String) -> Error {
    Error::NotFound { object: ObjectKind::Endpoint, name, hint: "; hint: list containers with `trunkline endpoint ls`" }
}

pub(crate) fn find_endpoint(cx: &Context, network: &str, target: &Target) -> Result<EndpointId, Error> {
    if let Target::Sandbox(reference) = target {
        let known = cx.registry.lock().network(network)?.clone();
        // Load remote endpoints, so that the error can report an endpoint that is on another host.
        cx.records.watch_network(&known)?;

        let registry = cx.registry.lock();
        let network = registry.network(network)?;
        let all = registry.endpoints.on(&network.id).into_iter().chain(registry.remote.on(&network.id));
        let found = lookup::find_container(&registry, &cx.this_host.id, reference, all)?.into_iter().next();
        let id = found.ok_or_else(|| not_found(format!("{reference} on network {}", network.name)))?.id;
        return match registry.remote.get(&id).and_then(|remote| in_use::describe(&registry, network, &[remote])) {
            Some(reason) => Err(Error::Conflict(ErrorCode::EndpointRemote, reason)),
            None => Ok(id),
        };
    }

    if let Target::Owner(owner) = target {
        let registry = cx.registry.lock();
        let networks = runtime_networks::with_cni_siblings(&registry, network)?;
        let found = networks.into_iter().find_map(|n| request::owned_by(&registry, owner).find(|e| e.network == n.id));
        return found.map(|e| e.id.clone()).ok_or_else(|| not_found(format!("of {owner} on network {network}")));
    }

    let namespace = match target {
        // If the namespace was deleted, find the endpoint by its recorded path.
        Target::Path(path) => locate(cx, target).map(|a| a.namespace).or_else(|error| {
            let registry = cx.registry.lock();
            let known = registry.endpoints.values().find(|e| e.attachment.path == *path);
            known.map(|e| e.attachment.namespace.clone()).ok_or(error)
        })?,
        _ => locate(cx, target)?.namespace,
    };

    let registry = cx.registry.lock();
    let network = registry.network(network)?;
    let found = registry.endpoints.inside(&namespace).into_iter().find(|e| e.network == network.id);
    found.map(|e| e.id.clone()).ok_or_else(|| not_found(format!("of {namespace} on network {}", network.name)))
}

/// Returns the start time of a process in clock ticks since boot, or `None` if it has exited or is a zombie.
///
/// This is field 22 of `/proc/PID/stat` (proc(5)). Fields are counted from the last closing parenthesis, because the
/// command name can contain spaces and parentheses.
///
/// # Errors
/// Fails if that file cannot be read.
pub fn start_time(pid: u32) -> io::Result<Option<u64>> {
    let stat = match std::fs::read_to_string(format!("/proc/{pid}/stat")) {
        // `ESRCH` means that the process exited during the read.
        Err(error) if error.kind() == ErrorKind::NotFound || error.raw_os_error() == Some(ESRCH) => {
            return Ok(None);
        }
        stat => stat?,
    };

    let mut fields = stat.rsplit_once(')').map(|(_, fields)| fields).unwrap_or_default().split_ascii_whitespace();
    if fields.next().is_none_or(|state| matches!(state, "Z" | "X" | "x")) {
        return Ok(None);
    }
    Ok(fields.nth(18).and_then(|field| field.parse().ok()))
}
