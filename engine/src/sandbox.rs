//! Sandboxes: the processes of `trunkline run`, known by name. Whoever started the process keeps it;
//! the engine attaches it, remembers it, and takes its endpoints away when it ends.

use crate::parts::events::Notice;
use crate::parts::intent::{Intent, Subject};
use crate::parts::locks::Lock;
use crate::place::place;
use crate::state::phase::Phase;
use crate::system::{entropy, now};
use crate::{Caller, Engine, Error, ObjectKind, records, reference};
use model::request::{ExitReport, SandboxRequest};
use model::view::SandboxView;
use model::{Endpoint, ErrorCode, Name, NameKind, NamespaceId, Sandbox, SandboxId, SandboxStatus};
use store::Txn;

impl Engine {
    /// The run directory. Below it `trunkline run` keeps the output of detached commands.
    pub fn run_dir(&self) -> &std::path::Path {
        self.intents.path()
    }

    /// Knows a process by name and attaches it; on an error nothing is kept.
    ///
    /// # Errors
    /// The name is taken, the process is not the caller's or has ended, or this host's own store cannot be written.
    pub fn create_sandbox(&self, caller: Caller, request: &SandboxRequest) -> Result<SandboxView, Error> {
        let id = SandboxId::from_entropy(entropy()?);
        let _mine = self.locks.take([Lock::Sandbox(id.clone())]);
        let sandbox = self.reserve_sandbox(caller, id, request)?;
        let made = self.carry_out_start(request, &sandbox);
        if let Err(error) = made {
            if let Err(undo) = self.withdraw_sandbox(&sandbox) {
                tracing::error!(sandbox = %sandbox.name, error = %undo, "failed to roll back sandbox creation");
            }
            return Err(error);
        }
        self.state().sandboxes.enter(&sandbox.id, Phase::Ready);
        self.emit(Notice::SandboxStart, sandbox.id.as_str(), sandbox.name.as_str(), &[]);
        self.sandbox(sandbox.id.as_str())
    }

    fn reserve_sandbox(&self, caller: Caller, id: SandboxId, request: &SandboxRequest) -> Result<Sandbox, Error> {
        if request.log.is_some() && !caller.is_root() {
            // `logs` reads the file as root, and `rm` removes it.
            return Err(Error::Forbidden(
                "only processes started by root can have a log file; hint: omit the `log` field".into(),
            ));
        }
        let wanted = if request.name.is_empty() { format!("sb-{}", id.short()) } else { request.name.clone() };
        let name = Name::new(NameKind::Sandbox, &wanted)?;
        reference::refuse_id_as_name("sandbox", &name)?;
        let found = self.locate(&model::request::Target::Pid(request.pid))?;
        self.check_named(caller, &found)?;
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
        let mut state = self.state();
        if let Some(other) = state.sandboxes.values().find(|s| s.name == sandbox.name) {
            let (name, id) = (&other.name, other.id.short());
            let force = if other.status == SandboxStatus::Running { "-f " } else { "" };
            return Err(Error::Conflict(
                ErrorCode::SandboxExists,
                format!(
                    "sandbox name {name} is already in use by {id}; hint: remove it with `trunkline rm {force}{name}`"
                ),
            ));
        }
        state.sandboxes.insert(sandbox.clone(), Phase::Creating);
        Ok(sandbox)
    }

    fn carry_out_start(&self, request: &SandboxRequest, sandbox: &Sandbox) -> Result<(), Error> {
        self.intents.write(&Intent::sandbox(sandbox))?;
        let pending = self.local.submit(records::put_sandbox(sandbox));
        let attached = request.endpoints.iter().try_for_each(|spec| {
            let mut at = self.locate_registered(sandbox)?;
            at.sandbox = Some(sandbox.id.clone());
            self.attach(&spec.network, spec, at).map(drop)
        });
        let recorded = pending.wait().map_err(Error::store("record sandbox", &sandbox.name));
        attached?;
        recorded?;
        self.intents.settle(Subject::Sandbox(sandbox.id.clone()))
    }

    /// Notes that a sandbox's command ended, and takes its endpoints away.
    ///
    /// # Errors
    /// There is no such sandbox, it is another user's, or this host's own store cannot be written.
    pub fn sandbox_exited(&self, caller: Caller, reference: &str, report: &ExitReport) -> Result<SandboxView, Error> {
        let sandbox = self.state().sandbox(reference)?.clone();
        self.check_sandbox_owner(caller, &sandbox)?;
        let mut view = self.sandbox(sandbox.id.as_str())?;
        view.status = self.end_sandbox(&sandbox, Some(report.code))?;
        Ok(view)
    }

    /// Looks whether a sandbox's process is still there; if not, it has ended.
    pub(crate) fn check_sandbox(&self, sandbox: &Sandbox) -> Result<(), Error> {
        match self.locate_process(sandbox.process.pid) {
            Ok(at) if at.process == Some(sandbox.process) && at.namespace == sandbox.namespace => return Ok(()),
            Ok(_) | Err(Error::NotFound { .. }) => {}
            // That is no end.
            Err(error) => return Err(error),
        }
        self.end_sandbox(sandbox, self.intents.exit_code(&sandbox.id)).map(drop)
    }

    fn end_sandbox(&self, sandbox: &Sandbox, code: Option<i32>) -> Result<SandboxStatus, Error> {
        let _mine = self.locks.take([Lock::Sandbox(sandbox.id.clone())]);
        // Not in the `match` itself, whose arms would run under the state's lock.
        let known = self.state().sandboxes.get(&sandbox.id).map(|s| s.status.clone());
        match known {
            Some(SandboxStatus::Running) => {}
            // Its namespace's end was seen first; its monitor knows the code.
            Some(SandboxStatus::Exited { code: None, at }) if code.is_some() => {
                return self.record_end(sandbox, SandboxStatus::Exited { code, at });
            }
            Some(ended) => return Ok(ended),
            None => {
                return Err(Error::NotFound { object: ObjectKind::Sandbox, name: sandbox.name.to_string(), hint: "" });
            }
        }
        let status = SandboxStatus::Exited { code, at: now() };
        let attributes: Vec<_> = code.map(|c| ("code", c.to_string())).into_iter().collect();
        self.emit(Notice::SandboxExit, sandbox.id.as_str(), sandbox.name.as_str(), &attributes);
        if sandbox.remove {
            self.withdraw_sandbox(sandbox)?;
            return Ok(status);
        }
        let endpoints: Vec<_> = self.state().endpoints.of_sandbox(&sandbox.id).iter().map(|e| e.id.clone()).collect();
        for id in endpoints {
            let _endpoint = self.locks.endpoint(&id);
            self.detach(&id)?;
        }
        self.record_end(sandbox, status)
    }

    fn record_end(&self, sandbox: &Sandbox, status: SandboxStatus) -> Result<SandboxStatus, Error> {
        let ended = Sandbox { status: status.clone(), ..sandbox.clone() };
        let key = records::sandbox_key(sandbox);
        let txn = Txn::new().put(key.clone(), self.own_record(&key, &ended));
        self.commit_local("record the exit of sandbox", &sandbox.name, txn)?;
        self.state().sandboxes.set_status(&ended.id, ended.status);
        self.intents.forget_exit(&sandbox.id);
        Ok(status)
    }

    /// A namespace is gone: so are the sandbox and the endpoints in it. The next namespace may have got its inode,
    /// and with it its identity, before this was heard, and even its path: what is in that one stays.
    pub(crate) fn namespace_gone(&self, namespace: &NamespaceId) {
        let (sandboxes, endpoints) = {
            let state = self.state();
            let in_it = |s: &&Sandbox| s.namespace == *namespace && s.status == SandboxStatus::Running;
            let sandboxes: Vec<_> = state.sandboxes.values().filter(in_it).cloned().collect();
            let endpoints: Vec<_> = state.endpoints.inside(namespace).into_iter().cloned().collect();
            (sandboxes, endpoints)
        };
        for sandbox in sandboxes {
            if let Err(error) = self.check_sandbox(&sandbox) {
                tracing::error!(sandbox = %sandbox.name, %error, "failed to record the sandbox's exit; will retry");
            }
        }
        for endpoint in endpoints {
            if self.has_its_link(&endpoint) {
                continue;
            }
            let id = &endpoint.id;
            let _mine = self.locks.endpoint(id);
            if let Err(error) = self.detach(id) {
                tracing::error!(endpoint = id.short(), %error, "failed to release orphaned endpoint; will retry");
            }
        }
    }

    /// Whether an endpoint's path leads to a namespace of the right identity, and that has its link or is to have it.
    pub(crate) fn has_its_link(&self, endpoint: &Endpoint) -> bool {
        // In this order, because an attach may end between the two.
        if self.state().endpoints.is_changing(&endpoint.id) {
            return true;
        }
        let tag = plan::LinkTag::of(endpoint.id.as_str());
        match self.kernel.observe(&place(&endpoint.attachment), Some(&[tag])) {
            Ok(seen) => !seen.is_empty(),
            // What can't be told is no end.
            Err(error) => !error.is_namespace_gone(),
        }
    }

    /// Forgets a sandbox whose command has ended.
    ///
    /// # Errors
    /// There is no such sandbox, it is another user's, it runs, or an endpoint of its cannot be removed.
    pub fn remove_sandbox(&self, caller: Caller, reference: &str) -> Result<SandboxView, Error> {
        let sandbox = self.state().sandbox(reference)?.clone();
        self.check_sandbox_owner(caller, &sandbox)?;
        let _mine = self.locks.take([Lock::Sandbox(sandbox.id.clone())]);
        self.check_removable(&sandbox)?;
        let view = self.sandbox(sandbox.id.as_str())?;
        self.withdraw_sandbox(&sandbox)?;
        self.emit(Notice::SandboxRemove, sandbox.id.as_str(), sandbox.name.as_str(), &[]);
        Ok(view)
    }

    fn check_removable(&self, sandbox: &Sandbox) -> Result<(), Error> {
        match self.locate_process(sandbox.process.pid) {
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
}
