//! Reads the files that the daemon's `test_recorder.rs` writes.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use serde::de::DeserializeOwned;
use serde_json::Value;
use trunkline_explain::{Inventory, Report, Request};

/// What one request saw in a system test.
pub(crate) struct Recording {
    /// The test's folder and the file's stem, such as `explain.faults.overlay_faults_are_named/fdb_missing-ov1-ov2`.
    pub(crate) name: String,
    pub(crate) request: Request,
    pub(crate) inventory: Inventory,
    /// Each call of the observer, with its result.
    pub(crate) calls: Vec<(Value, Value)>,
    /// The report that the system test got, and compared with the fault that it had injected.
    pub(crate) report: Report,
    /// Whether a test has changed it. The code may then ask for more, and gets no information instead of a failure.
    pub(crate) is_varied: bool,
}

pub(crate) fn directory() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/replays/recordings")
}

/// Returns the paths of all recordings and snapshots.
pub(crate) fn files() -> Vec<PathBuf> {
    let mut files = Vec::new();
    for folder in fs::read_dir(directory()).unwrap() {
        for file in fs::read_dir(folder.unwrap().path()).unwrap() {
            files.push(file.unwrap().path());
        }
    }
    files.sort();
    files
}

pub(crate) fn parse<T: DeserializeOwned>(value: &Value) -> T {
    T::deserialize(value).unwrap_or_else(|error| panic!("{error} in {value}; hint: run `cargo xtask record`"))
}

impl Recording {
    pub(crate) fn all() -> Vec<Self> {
        let mut all = Vec::new();
        for path in files().iter().filter(|path| path.extension().is_some_and(|it| it == "jsonl")) {
            let name = path.strip_prefix(directory()).unwrap().with_extension("");
            all.push(Self::load(name.to_str().unwrap()));
        }
        all
    }

    pub(crate) fn load(name: &str) -> Self {
        let path = directory().join(format!("{name}.jsonl"));
        let text = fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
        let lines: Vec<Value> = text.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
        let [request, inventory, calls @ .., report] = &lines[..] else { panic!("{name} is incomplete") };
        Self {
            name: name.to_owned(),
            request: parse(request),
            inventory: parse_inventory(inventory),
            calls: calls.iter().map(parse).collect(),
            report: parse(report),
            is_varied: false,
        }
    }
}

fn parse_inventory(line: &Value) -> Inventory {
    let sources: Vec<String> = parse(&line["policies"]);
    let policies = sources.iter().flat_map(|source| policy::parse_stored(source).unwrap()).collect();
    Inventory {
        this: parse(&line["this"]),
        hosts: parse(&line["hosts"]),
        failed_hosts: parse(&line["failed_hosts"]),
        nat: parse(&line["nat"]),
        networks: parse(&line["networks"]),
        policies: Arc::new(policy::Compiled::new(policies, parse(&line["policy_subnets"]))),
    }
}
