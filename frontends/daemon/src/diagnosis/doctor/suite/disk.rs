//! Reports the problems of the embedded store's file and disk.

use std::path::Path;

use engine::Outcome;
use model::view::Finding;
use model::{FindingCode, Subject};

use super::Test;
use crate::diagnosis::doctor::context::{RunContext, Scope};

/// A disk is nearly full if it has less than this many bytes free, and also less than a tenth of its size.
const MIN_FREE_BYTES: u64 = 512 << 20;

pub(super) const TEST: Test = Test::audit("disk", Scope::Check, run);

fn run(cx: &RunContext<'_>, _: &str) -> Outcome {
    let Some(managed) = &cx.app.managed else { return Outcome::NotApplicable };
    let store = &managed.config.local;
    Outcome::Audited(recovery(store).into_iter().chain(disk_space(store)).collect())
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
