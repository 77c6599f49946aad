//! Reports the running containers that `podman network reload` has detached, and has not attached again.
//!
//! Podman does not undo a reload that fails halfway, and goes on listing the network and the addresses. The daemon does
//! not attach such a container by itself, because the container has lost Podman's own networks too.
//!
//! The records are files in the runtime directory, so they survive a restart of the daemon, but not a reboot.

use std::path::PathBuf;
use std::{fs, io};

use model::view::Finding;
use model::{Endpoint, FindingCode, Owner, Runtime, SandboxProcess};
use serde::{Deserialize, Serialize};

use crate::context::Context;
use crate::endpoints::{evicted, target};
use crate::{findings, schema};

/// The most records for the containers of one user without privileges, who can invent any number of containers.
const MAX_PER_USER: usize = 64;

#[derive(Serialize, Deserialize)]
struct Reload {
    endpoint: Endpoint,
    /// Podman's process, if the daemon can see it.
    process: Option<SandboxProcess>,
}

impl Reload {
    fn is_in_progress(&self) -> bool {
        self.process.is_some_and(|process| target::start_time(process.pid).ok() == Some(Some(process.started)))
    }
}

/// Records that the process `pid` is about to detach `endpoint` in order to attach it again.
pub(crate) fn begin(cx: &Context, endpoint: &Endpoint, pid: u32) {
    let Some(path) = endpoint.owner.as_ref().and_then(|owner| path(cx, owner)) else { return };
    let has_same_user = |other: &&Reload| other.endpoint.container.namespace == endpoint.container.namespace;
    if endpoint.container.rootless && records(cx).iter().filter(has_same_user).count() >= MAX_PER_USER {
        return;
    }

    let process = target::start_time(pid).ok().flatten().map(|started| SandboxProcess { pid, started });
    if let Err(error) = save(cx, path, &Reload { endpoint: endpoint.clone(), process }) {
        tracing::warn!(endpoint = %endpoint.display_name(), %error, "failed to record a network reload");
    }
}

/// Forgets the reload of `owner`, which has been attached again, or has been stopped or disconnected on purpose.
pub(crate) fn end(cx: &Context, owner: &Owner) {
    if let Some(path) = path(cx, owner) {
        // Most containers have no record.
        let _ = fs::remove_file(path);
    }
}

/// Returns whether a reload has detached `owner`, and has yet to attach it.
pub(crate) fn has_detached(cx: &Context, owner: &Owner) -> bool {
    path(cx, owner).is_some_and(|path| path.exists())
}

pub(crate) fn check(cx: &Context) -> Vec<Finding> {
    let mut found = Vec::new();
    for Reload { endpoint, .. } in records(cx).iter().filter(|reload| !reload.is_in_progress()) {
        let Some(network) = evicted::lost_network(cx, endpoint) else { continue };

        // The name can be that of a pod, which this command does not accept.
        let container = endpoint.container.short_id().unwrap_or("--all");
        let reload = endpoint.container.instruction(&format!("podman network reload {container}"));
        let problem = format!(
            "the container is running without its interface on network {network}, because Podman failed to reload \
             its networks; hint: {reload}, and restart the container if that fails too"
        );
        found.push(findings::endpoint_finding(FindingCode::ContainerNetworkLost, endpoint, problem));
    }
    found.sort_by(|a, b| a.name.cmp(&b.name));
    found
}

/// Deletes the records that are no longer reported.
pub(crate) fn sweep(cx: &Context) {
    for reload in records(cx) {
        if !reload.is_in_progress()
            && evicted::lost_network(cx, &reload.endpoint).is_none()
            && let Some(owner) = &reload.endpoint.owner
        {
            end(cx, owner);
        }
    }
}

fn directory(cx: &Context) -> PathBuf {
    cx.intents.path().join("reloads")
}

/// Returns the file for `owner`, if that is a Podman container.
fn path(cx: &Context, owner: &Owner) -> Option<PathBuf> {
    let name = format!("{}-{}", owner.container, owner.ifname);
    (owner.runtime == Runtime::Podman && !name.contains('/')).then(|| directory(cx).join(name))
}

/// Writes a record in place. A reader skips an incomplete one, whose reload is in progress anyway.
fn save(cx: &Context, path: PathBuf, reload: &Reload) -> io::Result<()> {
    fs::create_dir_all(directory(cx))?;
    fs::write(path, schema::json(reload))
}

fn records(cx: &Context) -> Vec<Reload> {
    let files = fs::read_dir(directory(cx)).into_iter().flatten().flatten();
    files.filter_map(|file| serde_json::from_slice(&fs::read(file.path()).ok()?).ok()).collect()
}
