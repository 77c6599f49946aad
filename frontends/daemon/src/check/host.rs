//! Reports the problems of the embedded store's file, and the Docker networks that have no record.

use std::path::Path;
use std::time::Duration;

use model::view::Finding;
use model::{FindingCode, Subject};

use crate::app::App;
use crate::docker;

/// A disk is nearly full if it has less than this many bytes free, and also less than a tenth of its size.
const MIN_FREE_BYTES: u64 = 512 << 20;
/// How long Docker may still list a network that it has asked the plugin to remove.
const REMOVAL_DELAY: Duration = Duration::from_millis(500);

/// Returns the findings that are not already among the `known` ones.
pub(super) fn findings(app: &App, known: &[Finding]) -> Vec<Finding> {
    let Some(managed) = &app.managed else { return Vec::new() };
    let config = &managed.config;

    let mut found = Vec::new();
    if let Some(socket) = &config.docker_socket {
        found.extend(unknown_docker_networks(app, socket));
    }
    found.extend(recovery(&config.local));
    if known.iter().all(|finding| finding.code != FindingCode::StoreDiskFull) {
        found.extend(disk_space(&config.local));
    }
    found
}

fn recovery(store: &Path) -> Option<Finding> {
    let files: Vec<String> = store::damaged_files(store).iter().map(|path| path.display().to_string()).collect();
    if files.is_empty() {
        return None;
    }

    let problem = format!(
        "the store was damaged or missing, so the daemon recovered what its automatic snapshots had; hint: check the \
         disk for errors, then clear this warning with `rm {}`",
        files.join(" ")
    );
    Some(Finding::new(FindingCode::StoreRecovered, Subject::Store, store.display().to_string(), problem))
}

fn disk_space(store: &Path) -> Option<Finding> {
    let disk = rustix::fs::statvfs(store).ok()?;
    let free = disk.f_bavail.saturating_mul(disk.f_frsize);
    let size = disk.f_blocks.saturating_mul(disk.f_frsize);
    if free >= MIN_FREE_BYTES.min(size / 10) {
        return None;
    }

    let problem = format!(
        "the disk is nearly full ({} of {} MiB free), so changes and snapshots may fail; hint: free some space",
        free >> 20,
        size >> 20
    );
    Some(Finding::new(FindingCode::StoreDiskLow, Subject::Store, store.display().to_string(), problem))
}

fn unknown_docker_networks(app: &App, socket: &Path) -> Vec<Finding> {
    let list = || {
        let mut networks = docker::plugin_networks(socket);
        networks.retain(|id, _| app.engine.lacks_runtime_network(id));
        networks
    };
    let suspects = list();
    if suspects.is_empty() {
        return Vec::new();
    }
    std::thread::sleep(REMOVAL_DELAY);

    let mut found = Vec::new();
    for (id, name) in list() {
        if suspects.contains_key(&id) {
            let problem = format!(
                "Docker has this network, but the store does not, so its containers cannot start; hint: remove its \
                 containers, run `docker network rm {name}`, and create them again (with Compose, take the project \
                 down and up)"
            );
            found.push(Finding::new(FindingCode::UnknownDockerNetwork, Subject::Network, name, problem));
        }
    }
    found
}
