//! Manages sandboxes, the named processes of `trunkline run`. The client starts and supervises the process. The engine
//! records it, attaches it, and detaches it when it exits.

use model::request::{ExitReport, SandboxRequest};
use model::view::SandboxView;
use model::{ErrorCode, Name, NameKind, NamespaceId, Sandbox, SandboxId, SandboxStatus};
use store::Txn;

use crate::context::Context;
use crate::context::events::EventKind;
use crate::context::locks::Lock;
use crate::endpoints::attach::{Workload, pipeline};
use crate::endpoints::permission::Caller;
use crate::endpoints::{detach, driver_links, permission, target};
use crate::managers::set::Managers;
use crate::records::intent::{Intent, Subject};
use crate::registry::phase::Phase;
use crate::registry::reference;
use crate::schema::access;
use crate::views::objects;
use crate::{Error, ObjectKind, schema, system};

/// Detaches the endpoints of a sandbox that has exited, and deletes its record.
pub(crate) fn teardown_sandbox(cx: &Context, managers: &Managers, sandbox: &Sandbox) -> Result<(), Error> {
    let is_automatic = true;
    discard(cx, managers, sandbox, is_automatic)
}

/// Removes a sandbox. Unless that `is_automatic`, the user may be about to recreate it.
fn discard(cx: &Context, managers: &Managers, sandbox: &Sandbox, is_automatic: bool) -> Result<(), Error> {
    detach_all(cx, managers, sandbox)?;
    detach::container_removed(cx, managers, sandbox.id.as_str(), is_automatic);

    access::commit_to(&*cx.local, "remove container", &sandbox.name, schema::delete_sandbox(sandbox))?;
    cx.registry.lock().sandboxes.remove(&sandbox.id);
    cx.intents.remove_exit_file(&sandbox.id);
    cx.intents.clear(Subject::Sandbox(sandbox.id.clone()))
}

fn detach_all(cx: &Context, managers: &Managers, sandbox: &Sandbox) -> Result<(), Error> {
    let endpoints: Vec<_> = cx.registry.lock().endpoints.of_sandbox(&sandbox.id).iter().map(|e| e.id.clone()).collect();
    for id in &endpoints {
        detach::lock_and_detach(cx, managers, id)?;
    }
    Ok(())
}

/// Registers a running process as a sandbox and attaches its endpoints. Rolls back on failure.
pub(crate) fn create_sandbox(
    cx: &Context,
    managers: &Managers,
    caller: Caller,
    request: &SandboxRequest,
) -> Result<SandboxView, Error> {
    let id = SandboxId::from_entropy(system::entropy()?);
    let _guard = cx.locks.take([Lock::Sandbox(id.clone())]);
    let sandbox = reserve_sandbox(cx, caller, id, request)?;

    if let Err(error) = record_and_attach(cx, managers, request, &sandbox) {
        if let Err(undo) = teardown_sandbox(cx, managers, &sandbox) {
            tracing::error!(sandbox = %sandbox.name, error = %undo, "failed to roll back sandbox creation");
        }
        return Err(error);
    }

    cx.registry.lock().sandboxes.enter(&sandbox.id, Phase::Ready);
    cx.events.emit(EventKind::SANDBOX_START, sandbox.id.as_str(), sandbox.name.as_str(), &[]);
    objects::get_sandbox(cx, managers, sandbox.id.as_str())
}

fn reserve_sandbox(cx: &Context, caller: Caller, id: SandboxId, request: &SandboxRequest) -> Result<Sandbox, Error> {
    if request.log.is_some() && !caller.is_root() {
        // `trunkline logs` and `trunkline rm` read and delete this file as root, so only root may choose its path.
        return Err(Error::Forbidden(
            "only processes started by root can have a log file; hint: omit the `log` field".into(),
        ));
    }

    let requested = if request.name.is_empty() { format!("sb-{}", id.short()) } else { request.name.clone() };
    let name = Name::new(NameKind::Sandbox, &requested)?;
    reference::reject_id_as_name("container", &name)?;

    let found = target::locate(cx, &model::request::Target::Pid(request.pid))?;
    permission::authorize_target(cx, caller, &found)?;
    let sandbox = Sandbox {
        id,
        name,
        uid: caller.uid,
        process: found.process.ok_or_else(|| target::process_gone(request.pid))?,
        namespace: found.namespace,
        command: request.command.clone(),
        log: request.log.clone(),
        remove: request.remove,
        status: SandboxStatus::Running,
        created: cx.config.clock.now(),
    };

    let mut registry = cx.registry.lock();
    if let Some(other) = registry.sandboxes.values().find(|s| s.name == sandbox.name) {
        let name = &other.name;
        let id = other.id.short();
        let remove = if other.status == SandboxStatus::Running { "trunkline rm -f" } else { "trunkline rm" };
        return Err(Error::Conflict(
            ErrorCode::SandboxExists,
            format!("container name {name} is already in use by {id}; hint: remove it with `{remove} {name}`"),
        ));
    }
    registry.sandboxes.insert(sandbox.clone(), Phase::Creating);
    Ok(sandbox)
}

fn record_and_attach(
    cx: &Context,
    managers: &Managers,
    request: &SandboxRequest,
    sandbox: &Sandbox,
) -> Result<(), Error> {
    cx.intents.write(&Intent::sandbox(sandbox))?;
    let pending = cx.local.submit(schema::put_sandbox(sandbox));
    let attached = attach_all(cx, managers, request, sandbox);
    let recorded = pending.wait().map_err(Error::store("record container", &sandbox.name));

    attached?;
    recorded?;
    cx.intents.clear(Subject::Sandbox(sandbox.id.clone()))
}

fn attach_all(cx: &Context, managers: &Managers, request: &SandboxRequest, sandbox: &Sandbox) -> Result<(), Error> {
    for spec in &request.endpoints {
        let mut attachment = target::locate_registered(cx, sandbox)?;
        attachment.sandbox = Some(sandbox.id.clone());
        let workload = Workload::direct(cx, spec, attachment)?;
        pipeline::attach(cx, managers, &spec.network, &workload)?;
    }
    Ok(())
}

/// Records that a sandbox's command exited and detaches its endpoints.
pub(crate) fn sandbox_exited(
    cx: &Context,
    managers: &Managers,
    caller: Caller,
    reference: &str,
    report: &ExitReport,
) -> Result<SandboxView, Error> {
    let sandbox = cx.registry.lock().sandbox(reference)?.clone();
    permission::check_sandbox_owner(caller, &sandbox)?;
    let mut view = objects::get_sandbox(cx, managers, sandbox.id.as_str())?;
    view.status = handle_exit(cx, managers, &sandbox, Some(report.code))?;
    Ok(view)
}

/// Marks a sandbox as exited if its process no longer exists.
pub(crate) fn check_sandbox(cx: &Context, managers: &Managers, sandbox: &Sandbox) -> Result<(), Error> {
    match target::locate_process(cx, sandbox.process.pid) {
        Ok(at) if at.process == Some(sandbox.process) && at.namespace == sandbox.namespace => return Ok(()),
        Ok(_) | Err(Error::NotFound { .. }) => {}
        // A failed lookup does not prove that the process exited.
        Err(error) => return Err(error),
    }

    handle_exit(cx, managers, sandbox, cx.intents.exit_code(&sandbox.id))?;
    Ok(())
}

fn handle_exit(
    cx: &Context,
    managers: &Managers,
    sandbox: &Sandbox,
    code: Option<i32>,
) -> Result<SandboxStatus, Error> {
    let _guard = cx.locks.take([Lock::Sandbox(sandbox.id.clone())]);
    // Bind the status first, so that the registry lock is released before the match arms run.
    let known = cx.registry.lock().sandboxes.get(&sandbox.id).map(|s| s.status.clone());
    match known {
        Some(SandboxStatus::Running) => {}
        // The exit was detected before the monitor process reported the exit code. Add the code now.
        Some(SandboxStatus::Exited { code: None, at }) if code.is_some() => {
            return record_exit(cx, sandbox, SandboxStatus::Exited { code, at });
        }
        Some(exited) => return Ok(exited),
        None => {
            return Err(Error::NotFound { object: ObjectKind::Sandbox, name: sandbox.name.to_string(), hint: "" });
        }
    }

    let status = SandboxStatus::Exited { code, at: cx.config.clock.now() };
    let attributes = match code {
        Some(code) => vec![("code", code.to_string())],
        None => Vec::new(),
    };
    cx.events.emit(EventKind::SANDBOX_EXIT, sandbox.id.as_str(), sandbox.name.as_str(), &attributes);

    if sandbox.remove {
        teardown_sandbox(cx, managers, sandbox)?;
        return Ok(status);
    }
    detach_all(cx, managers, sandbox)?;
    record_exit(cx, sandbox, status)
}

fn record_exit(cx: &Context, sandbox: &Sandbox, status: SandboxStatus) -> Result<SandboxStatus, Error> {
    let exited = Sandbox { status: status.clone(), ..sandbox.clone() };
    let key = schema::sandbox_key(sandbox);
    let txn = Txn::new().put(key.clone(), access::merged_record(&*cx.local, &key, &exited));
    access::commit_to(&*cx.local, "record the exit of container", &sandbox.name, txn)?;

    cx.registry.lock().sandboxes.set_status(&exited.id, exited.status);
    cx.intents.remove_exit_file(&sandbox.id);
    Ok(status)
}

/// Cleans up the sandboxes and endpoints of a deleted namespace. Each is checked first, because a new namespace may
/// already have reused the inode and even the path.
pub(crate) fn namespace_gone(cx: &Context, managers: &Managers, namespace: &NamespaceId) {
    let (sandboxes, endpoints) = {
        let registry = cx.registry.lock();
        let sandboxes: Vec<_> = registry
            .sandboxes
            .values()
            .filter(|sandbox| sandbox.namespace == *namespace && sandbox.status == SandboxStatus::Running)
            .cloned()
            .collect();
        let endpoints: Vec<_> = registry.endpoints.inside(namespace).into_iter().cloned().collect();
        (sandboxes, endpoints)
    };

    for sandbox in sandboxes {
        if let Err(error) = check_sandbox(cx, managers, &sandbox) {
            tracing::error!(sandbox = %sandbox.name, %error, "failed to record the sandbox's exit; will retry");
        }
    }

    for endpoint in endpoints {
        if driver_links::endpoint_has_link(cx, &endpoint) {
            continue;
        }
        let id = &endpoint.id;
        let _guard = cx.locks.endpoint(id);
        if let Err(error) = detach::detach(cx, managers, id) {
            tracing::error!(endpoint = id.short(), %error, "failed to release orphaned endpoint; will retry");
        }
    }
}

/// Removes a sandbox whose command has exited.
pub(crate) fn remove_sandbox(
    cx: &Context,
    managers: &Managers,
    caller: Caller,
    reference: &str,
) -> Result<SandboxView, Error> {
    let sandbox = cx.registry.lock().sandbox(reference)?.clone();
    permission::check_sandbox_owner(caller, &sandbox)?;
    let _guard = cx.locks.take([Lock::Sandbox(sandbox.id.clone())]);
    check_removable(cx, &sandbox)?;

    let view = objects::get_sandbox(cx, managers, sandbox.id.as_str())?;
    let is_automatic = false;
    discard(cx, managers, &sandbox, is_automatic)?;
    cx.events.emit(EventKind::SANDBOX_REMOVE, sandbox.id.as_str(), sandbox.name.as_str(), &[]);
    Ok(view)
}

fn check_removable(cx: &Context, sandbox: &Sandbox) -> Result<(), Error> {
    match target::locate_process(cx, sandbox.process.pid) {
        Ok(at) if at.process == Some(sandbox.process) => {
            let name = &sandbox.name;
            Err(Error::Conflict(
                ErrorCode::SandboxRunning,
                format!(
                    "container {name} is still running; hint: run `trunkline stop {name}` first, or use `trunkline \
                     rm -f {name}`"
                ),
            ))
        }
        Ok(_) | Err(Error::NotFound { .. }) => Ok(()),
        Err(error) => Err(error),
    }
}
