//! Repeatedly kills a writing process and checks that every acknowledged commit survives.
//!
//! The test re-executes its own binary as the writer, so it does not use the standard harness.
#![allow(clippy::unwrap_used, clippy::expect_used, reason = "a test, though without the harness")]

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Child, Command, ExitCode, Stdio};

use parking_lot::Mutex;
use store::{Error, Redb, Store, Txn};

const ROUNDS: usize = 20;
const CHILD: &str = "STORE_KILL_TEST_FILE";

fn main() -> ExitCode {
    if let Some(path) = std::env::var_os(CHILD) {
        return child(Path::new(&path));
    }
    let list_only = std::env::args().skip(1).any(|arg| arg == "--list");
    if list_only {
        // nextest lists the ignored tests separately.
        if !std::env::args().any(|arg| arg == "--ignored") {
            println!("acknowledged_commits_survive_sigkill: test");
        }
        return ExitCode::SUCCESS;
    }
    acknowledged_commits_survive_sigkill();
    println!("test acknowledged_commits_survive_sigkill ... ok");
    ExitCode::SUCCESS
}

/// Commits from four threads until killed, printing the key and revision of each acknowledged commit.
fn child(path: &Path) -> ExitCode {
    let store = match Redb::open(path) {
        Ok(store) => store,
        Err(error) => {
            eprintln!("{error}");
            return ExitCode::FAILURE;
        }
    };
    let (_, begin) = store.list("none").unwrap();
    let out = Mutex::new(std::io::stdout());
    std::thread::scope(|scope| {
        for thread in 0..4 {
            let store = &store;
            let out = &out;
            scope.spawn(move || {
                for i in 0..usize::MAX {
                    // Write two keys so that a partially applied transaction can be detected.
                    let a = format!("a/{begin}/{thread}/{i}");
                    let b = format!("b/{begin}/{thread}/{i}");
                    let value = vec![b'x'; i % 3000];
                    let txn = Txn::new().absent(a.as_str()).put(a.as_str(), value.clone()).put(b, value);
                    let revision = store.commit(txn).unwrap().revision;
                    let mut out = out.lock();
                    out.write_all(format!("{a} {revision}\n").as_bytes()).unwrap();
                }
            });
        }
    });
    ExitCode::SUCCESS
}

fn spawn(path: &Path, stderr: Stdio) -> Child {
    let binary = std::env::current_exe().unwrap();
    let mut command = Command::new(binary);
    command.env(CHILD, path).stdout(Stdio::piped()).stderr(stderr).spawn().unwrap()
}

fn acknowledged_commits_survive_sigkill() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("store");
    let mut acknowledged: BTreeMap<String, u64> = BTreeMap::new();
    let mut last = 0;
    for round in 0..ROUNDS {
        let mut writer = spawn(&path, Stdio::inherit());
        let mut lines = BufReader::new(writer.stdout.take().unwrap()).lines();
        // The first round kills the child during store creation. Later rounds wait for increasingly many commits.
        let before = if round == 0 { 0 } else { 1 + round * round };
        let mut record = |line: String| {
            let (key, revision) = line.split_once(' ').unwrap();
            acknowledged.insert(key.to_owned(), revision.parse().unwrap());
        };
        for _ in 0..before {
            record(lines.next().unwrap().unwrap());
        }
        if round == ROUNDS / 2 {
            assert_locked(&path);
        }
        writer.kill().unwrap();
        writer.wait().unwrap();
        // Drain the remaining acknowledgments. Each line is a single write, so none is truncated.
        lines.map_while(Result::ok).for_each(&mut record);
        last = check(&path, &acknowledged, last);
    }
    println!("{ROUNDS} kills, {} acknowledged commits, none lost", acknowledged.len());
}

fn assert_locked(path: &Path) {
    let error = Redb::open(path).unwrap_err();
    assert_eq!(error, Error::Locked { path: path.to_owned() });
    let second = spawn(path, Stdio::piped()).wait_with_output().unwrap();
    assert!(!second.status.success());
    let text = String::from_utf8(second.stderr).unwrap();
    assert!(text.contains(&format!("{}: locked by another daemon", path.display())), "{text}");
}

/// Checks that all acknowledged commits exist, that no transaction is partial, and that the revision is at least
/// `last`. Returns the current revision.
fn check(path: &Path, acknowledged: &BTreeMap<String, u64>, last: u64) -> u64 {
    let store = Redb::open(path).unwrap();
    let (entries, revision) = store.list("").unwrap();
    assert!(revision >= last);
    let stored: BTreeMap<&str, u64> = entries.iter().map(|e| (e.key.as_str(), e.revision)).collect();
    for (key, revision) in acknowledged {
        assert_eq!(stored.get(key.as_str()), Some(revision), "{key} was acknowledged but is missing");
    }
    for (key, revision) in &stored {
        let (side, rest) = key.split_once('/').unwrap();
        let twin = format!("{}/{rest}", if side == "a" { "b" } else { "a" });
        assert_eq!(stored.get(twin.as_str()), Some(revision), "{key} without {twin}");
    }
    revision
}
