//! Sandboxes: the processes of `trunkline run`, known by name. Whoever started the process keeps it;
//! the engine attaches it, remembers it, and takes its endpoints away when it ends.

use crate::caller::Caller;
use crate::context::Context;
use crate::events::Notice;
use crate::intent::{Intent, Subject};
use crate::locks::Lock;
use crate::managers::set::Managers;
use crate::ops::attach::Workload;
use crate::ops::attach::pipeline::attach;
use crate::ops::endpoint::detach::detach;
use crate::ops::endpoint::links::has_its_link;
use crate::ops::endpoint::permission::{check_named, check_sandbox_owner};
use crate::ops::endpoint::target::{locate, locate_process, locate_registered};
use crate::ops::view::objects::get_sandbox;
use crate::registry::phase::Phase;
use crate::schema::access::{commit_to, merged_record};
use crate::system::{entropy, now};
use crate::{Error, ObjectKind, reference, schema};
use model::request::{ExitReport, SandboxRequest};
use model::view::SandboxView;
use model::{ErrorCode, Name, NameKind, NamespaceId, Sandbox, SandboxId, SandboxStatus};
use store::Txn;

/// Forgets a sandbox, with whatever endpoints it has.
pub(super) fn withdraw_sandbox(cx: &Context, managers: &Managers, sandbox: &Sandbox) -> Result<(), Error> {
    let endpoints: Vec<_> =
        cx.registry.lock().endpoints.of_sandbox(&sandbox.id).into_iter().map(|e| e.id.clone()).collect();
    for id in endpoints {
        let _guard = cx.locks.endpoint(&id);
        detach(cx, managers, &id)?;
    }
    commit_to(&*cx.local, "remove sandbox", &sandbox.name, schema::delete_sandbox(sandbox))?;
    let mut registry = cx.registry.lock();
    registry.sandboxes.remove(&sandbox.id);
    drop(registry);
    cx.intents.forget_exit(&sandbox.id);
    cx.intents.settle(Subject::Sandbox(sandbox.id.clone()))
}

/// Knows a process by name and attaches it; on an error nothing is kept.
pub(crate) fn create_sandbox(
    cx: &Context,
    managers: &Managers,
    caller: Caller,
    request: &SandboxRequest,
) -> Result<SandboxView, Error> {
    let id = SandboxId::from_entropy(entropy()?);
    let _guard = cx.locks.take([Lock::Sandbox(id.clone())]);
    let sandbox = reserve_sandbox(cx, caller, id, request)?;
    let made = carry_out_start(cx, managers, request, &sandbox);
    if let Err(error) = made {
        if let Err(undo) = withdraw_sandbox(cx, managers, &sandbox) {
            tracing::error!(sandbox = %sandbox.name, error = %undo, "failed to roll back sandbox creation");
        }
        return Err(error);
    }
    cx.registry.lock().sandboxes.enter(&sandbox.id, Phase::Ready);
    cx.events.emit(Notice::SandboxStart, sandbox.id.as_str(), sandbox.name.as_str(), &[]);
    get_sandbox(cx, managers, sandbox.id.as_str())
}

fn reserve_sandbox(cx: &Context, caller: Caller, id: SandboxId, request: &SandboxRequest) -> Result<Sandbox, Error> {
    if request.log.is_some() && !caller.is_root() {
        // `logs` reads the file as root, and `rm` removes it.
        return Err(Error::Forbidden(
            "only processes started by root can have a log file; hint: omit the `log` field".into(),
        ));
    }
    let wanted = if request.name.is_empty() { format!("sb-{}", id.short()) } else { request.name.clone() };
    let name = Name::new(NameKind::Sandbox, &wanted)?;
    reference::refuse_id_as_name("sandbox", &name)?;
    let found = locate(cx, &model::request::Target::Pid(request.pid))?;
    check_named(cx, caller, &found)?;
    let gone = || Error::NotFound {
        object: ObjectKind::Process,
        name: request.pid.to_string(),
        hint: "; hint: check that it is still running",
    };
    let sandbox = Sandbox {
        id,
        name,
        uid: caller.uid,
        process: found.process.ok_or_else(gone)?,
        namespace: found.namespace,
        command: request.command.clone(),
        log: request.log.clone(),
        remove: request.remove,
        status: SandboxStatus::Running,
        created: now(),
    };
    let mut registry = cx.registry.lock();
    if let Some(other) = registry.sandboxes.values().find(|s| s.name == sandbox.name) {
        let (name, id) = (&other.name, other.id.short());
        let force = if other.status == SandboxStatus::Running { "-f " } else { "" };
        return Err(Error::Conflict(
            ErrorCode::SandboxExists,
            format!("sandbox name {name} is already in use by {id}; hint: remove it with `trunkline rm {force}{name}`"),
        ));
    }
    registry.sandboxes.insert(sandbox.clone(), Phase::Creating);
    Ok(sandbox)
}

fn carry_out_start(
    cx: &Context,
    managers: &Managers,
    request: &SandboxRequest,
    sandbox: &Sandbox,
) -> Result<(), Error> {
    cx.intents.write(&Intent::sandbox(sandbox))?;
    let pending = cx.local.submit(schema::put_sandbox(sandbox));
    let attached = request.endpoints.iter().try_for_each(|spec| {
        let mut at = locate_registered(cx, sandbox)?;
        at.sandbox = Some(sandbox.id.clone());
        attach(cx, managers, &spec.network, &Workload::direct(spec, at)?).map(drop)
    });
    let recorded = pending.wait().map_err(Error::store("record sandbox", &sandbox.name));
    attached?;
    recorded?;
    cx.intents.settle(Subject::Sandbox(sandbox.id.clone()))
}

/// Notes that a sandbox's command ended, and takes its endpoints away.
pub(crate) fn sandbox_exited(
    cx: &Context,
    managers: &Managers,
    caller: Caller,
    reference: &str,
    report: &ExitReport,
) -> Result<SandboxView, Error> {
    let sandbox = cx.registry.lock().sandbox(reference)?.clone();
    check_sandbox_owner(caller, &sandbox)?;
    let mut view = get_sandbox(cx, managers, sandbox.id.as_str())?;
    view.status = end_sandbox(cx, managers, &sandbox, Some(report.code))?;
    Ok(view)
}

/// Looks whether a sandbox's process is still there; if not, it has ended.
pub(super) fn check_sandbox(cx: &Context, managers: &Managers, sandbox: &Sandbox) -> Result<(), Error> {
    match locate_process(cx, sandbox.process.pid) {
        Ok(at) if at.process == Some(sandbox.process) && at.namespace == sandbox.namespace => return Ok(()),
        Ok(_) | Err(Error::NotFound { .. }) => {}
        // That is no end.
        Err(error) => return Err(error),
    }
    end_sandbox(cx, managers, sandbox, cx.intents.exit_code(&sandbox.id)).map(drop)
}

fn end_sandbox(
    cx: &Context,
    managers: &Managers,
    sandbox: &Sandbox,
    code: Option<i32>,
) -> Result<SandboxStatus, Error> {
    let _guard = cx.locks.take([Lock::Sandbox(sandbox.id.clone())]);
    // Not in the `match` itself, whose arms would run under the state's lock.
    let known = cx.registry.lock().sandboxes.get(&sandbox.id).map(|s| s.status.clone());
    match known {
        Some(SandboxStatus::Running) => {}
        // Its namespace's end was seen first; its monitor knows the code.
        Some(SandboxStatus::Exited { code: None, at }) if code.is_some() => {
            return record_end(cx, sandbox, SandboxStatus::Exited { code, at });
        }
        Some(ended) => return Ok(ended),
        None => {
            return Err(Error::NotFound { object: ObjectKind::Sandbox, name: sandbox.name.to_string(), hint: "" });
        }
    }
    let status = SandboxStatus::Exited { code, at: now() };
    let attributes: Vec<_> = code.map(|c| ("code", c.to_string())).into_iter().collect();
    cx.events.emit(Notice::SandboxExit, sandbox.id.as_str(), sandbox.name.as_str(), &attributes);
    if sandbox.remove {
        withdraw_sandbox(cx, managers, sandbox)?;
        return Ok(status);
    }
    let endpoints: Vec<_> = cx.registry.lock().endpoints.of_sandbox(&sandbox.id).iter().map(|e| e.id.clone()).collect();
    for id in endpoints {
        let _endpoint = cx.locks.endpoint(&id);
        detach(cx, managers, &id)?;
    }
    record_end(cx, sandbox, status)
}

fn record_end(cx: &Context, sandbox: &Sandbox, status: SandboxStatus) -> Result<SandboxStatus, Error> {
    let ended = Sandbox { status: status.clone(), ..sandbox.clone() };
    let key = schema::sandbox_key(sandbox);
    let txn = Txn::new().put(key.clone(), merged_record(&*cx.local, &key, &ended));
    commit_to(&*cx.local, "record the exit of sandbox", &sandbox.name, txn)?;
    cx.registry.lock().sandboxes.set_status(&ended.id, ended.status);
    cx.intents.forget_exit(&sandbox.id);
    Ok(status)
}

/// A namespace is gone: so are the sandbox and the endpoints in it. The next namespace may have got its inode,
/// and with it its identity, before this was heard, and even its path: what is in that one stays.
pub(super) fn namespace_gone(cx: &Context, managers: &Managers, namespace: &NamespaceId) {
    let (sandboxes, endpoints) = {
        let registry = cx.registry.lock();
        let in_it = |s: &&Sandbox| s.namespace == *namespace && s.status == SandboxStatus::Running;
        let sandboxes: Vec<_> = registry.sandboxes.values().filter(in_it).cloned().collect();
        let endpoints: Vec<_> = registry.endpoints.inside(namespace).into_iter().cloned().collect();
        (sandboxes, endpoints)
    };
    for sandbox in sandboxes {
        if let Err(error) = check_sandbox(cx, managers, &sandbox) {
            tracing::error!(sandbox = %sandbox.name, %error, "failed to record the sandbox's exit; will retry");
        }
    }
    for endpoint in endpoints {
        if has_its_link(cx, &endpoint) {
            continue;
        }
        let id = &endpoint.id;
        let _guard = cx.locks.endpoint(id);
        if let Err(error) = detach(cx, managers, id) {
            tracing::error!(endpoint = id.short(), %error, "failed to release orphaned endpoint; will retry");
        }
    }
}

/// Forgets a sandbox whose command has ended.
pub(crate) fn remove_sandbox(
    cx: &Context,
    managers: &Managers,
    caller: Caller,
    reference: &str,
) -> Result<SandboxView, Error> {
    let sandbox = cx.registry.lock().sandbox(reference)?.clone();
    check_sandbox_owner(caller, &sandbox)?;
    let _guard = cx.locks.take([Lock::Sandbox(sandbox.id.clone())]);
    check_removable(cx, &sandbox)?;
    let view = get_sandbox(cx, managers, sandbox.id.as_str())?;
    withdraw_sandbox(cx, managers, &sandbox)?;
    cx.events.emit(Notice::SandboxRemove, sandbox.id.as_str(), sandbox.name.as_str(), &[]);
    Ok(view)
}

fn check_removable(cx: &Context, sandbox: &Sandbox) -> Result<(), Error> {
    match locate_process(cx, sandbox.process.pid) {
        Ok(at) if at.process == Some(sandbox.process) => {
            let name = &sandbox.name;
            Err(Error::Conflict(
                ErrorCode::SandboxRunning,
                format!(
                    "sandbox {name} is still running; hint: run `trunkline stop {name}` first, or use `trunkline \
                     rm -f {name}`"
                ),
            ))
        }
        Ok(_) | Err(Error::NotFound { .. }) => Ok(()),
        Err(error) => Err(error),
    }
}
