//! Fuzzes engine startup with truncated intent files and corrupt store records.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use ::engine::{Engine, EngineConfig, Error};
use ::kernel::fake::FakeKernel;
use serde_json::Value;
use store::{Redb, Store, Txn};
use tempfile::TempDir;

use super::temp_dir;
use crate::message::check_message;

thread_local! {
    static TEMP_DIR: Option<TempDir> = temp_dir();
}

/// Starts an engine with the input as an intent file.
pub(super) fn intent(input: &[u8]) {
    let opened = with_run_dir(|run_dir| {
        let intents = run_dir.join("intents");
        let file = intents.join("network-1.json");
        let written = fs::create_dir_all(&intents).and_then(|()| fs::write(&file, input));
        assert!(written.is_ok(), "{written:?}");
        start(run_dir, &[])
    });
    // An unreadable intent must not prevent startup.
    assert!(opened.is_ok(), "{opened:?}");
}

/// Starts an engine on a store filled from the input, which is a JSON object of keys and values.
pub(super) fn records(input: &[u8]) {
    let Ok(entries) = serde_json::from_slice::<BTreeMap<String, Value>>(input) else { return };
    let entries: Vec<(String, String)> = entries.into_iter().map(|(key, value)| (key, value.to_string())).collect();
    // Startup is allowed to fail on corrupt records.
    let _ = with_run_dir(|run_dir| start(run_dir, &entries));
}

fn with_run_dir<T>(body: impl FnOnce(&Path) -> T) -> T {
    TEMP_DIR.with(|directory| {
        let path = directory.as_ref().map(TempDir::path).unwrap_or(Path::new(""));
        assert!(path.is_dir(), "failed to create a temporary directory");
        // Remove any intents left by the previous input.
        for file in fs::read_dir(path.join("intents")).into_iter().flatten().flatten() {
            let _ = fs::remove_file(file.path());
        }
        body(path)
    })
}

/// Starts an engine on `entries`, lists its objects, and runs a check and garbage collection.
fn start(run_dir: &Path, entries: &[(String, String)]) -> Result<(), Error> {
    let kernel = Arc::new(FakeKernel::new());
    // The engine looks up the host namespace by this path.
    kernel.add_namespace(Path::new("/proc/thread-self/ns/net"));
    kernel.add_physical("eth0");
    let store = Redb::in_memory();
    assert!(store.is_ok(), "{store:?}");
    let Ok(store) = store else { return Ok(()) };
    for (key, value) in entries {
        // Skip keys that the store rejects, because they cannot occur in a real store.
        let _ = store.commit(Txn::new().put(key.clone(), value.clone()));
    }
    let config = EngineConfig { audit_interval: Duration::from_hours(1), ..EngineConfig::new(run_dir) };
    let engine = Engine::open(config, kernel.clone(), Arc::new(store))?;
    let _ = (engine.networks(), engine.endpoints(), engine.sandboxes(), engine.status());
    let diagnosis = engine.diagnosis();
    for result in [diagnosis.audit_records(), diagnosis.audit_host(), engine.gc(true), engine.gc(false)] {
        if let Err(error) = result {
            check_message(error);
        }
    }
    // Drop the engine without stopping it, to avoid waiting for the watcher thread's next tick.
    Ok(())
}
