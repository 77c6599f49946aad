//! Reads from etcd's log why it exited.
//!
//! Only etcd's own last words count as a verdict on its data. Anything unknown is reported, and never repaired.

use crate::etcd::log::{BAD_SETTING, START};
use crate::etcd::settings::SKIPPED_VERSION;

/// The beginnings of the lines with which Go's runtime and etcd's logger end the process.
const FATAL: [&str; 5] =
    ["panic: ", "fatal error: ", "unexpected fault address", r#"{"level":"panic""#, r#"{"level":"fatal""#];
const NO_SPACE: [&str; 2] = ["no space left on device", "disk quota exceeded"];
/// Errors of bbolt, and of etcd's packages `wal`, `snap` and `raft`, about the contents of their files.
const DAMAGED: [&str; 14] = [
    "freepages: failed to get all reachable pages",
    "invalid database",
    "checksum error",
    "file size too small",
    "failed to find database snapshot file",
    "crc mismatch",
    "wal: max entry size limit exceeded",
    "wal: file not found",
    "wal: snapshot not found",
    "wal: snapshot mismatch",
    "wal: slice bounds out of range",
    "proto: ",
    "cannot use none as id",
    "is out of range [",
];
/// The leader knows that this member once had more of the log, as after the rollback of a disk.
const OUTDATED: [&str; 2] = ["Was the raft log corrupted, truncated, or lost?", "has already been bootstrapped"];
/// Errors about data that another version of etcd wrote. The first is etcd-io/etcd#19557.
const INCOMPATIBLE: [&str; 8] = [
    "too many learner members",
    "invalid downgrade",
    "cannot be downgraded",
    "detected disallowed",
    "cannot detect storage schema version",
    "cannot create migration plan",
    r#"version "3."#,
    SKIPPED_VERSION,
];
const MAX_MESSAGE_CHARS: usize = 160;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Cause {
    NoSpace,
    Damaged,
    Outdated,
    Incompatible,
    Other,
}

/// The reason that etcd gave for exiting.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Crash {
    pub(crate) cause: Cause,
    pub(crate) message: String,
}

impl Crash {
    /// Finds the crash of the last run in `log`, or of the run before it, because etcd may have been restarted.
    pub(crate) fn find(log: &str) -> Option<Self> {
        let lines: Vec<&str> = log.lines().collect();
        lines.rsplit(|line| line.contains(START)).filter(|run| !run.is_empty()).take(2).find_map(Self::of_run)
    }

    fn of_run(run: &[&str]) -> Option<Self> {
        let at = run.iter().position(|line| is_fatal(line))?;
        let message = match serde_json::from_str::<serde_json::Value>(run[at]) {
            Ok(entry) => ["msg", "error"].iter().filter_map(|key| entry[key].as_str()).collect::<Vec<_>>().join(": "),
            Err(_) => run[at].to_owned(),
        };
        let says = |phrases: &[&str]| phrases.iter().any(|phrase| message.contains(phrase));

        // bbolt trusts its pages, so damage also shows as a failed assertion or a bad memory access in its code.
        let stack = run[at..].split(|line| line.starts_with("goroutine ")).nth(1).unwrap_or_default();
        let is_bad_page = says(&["panic: assertion failed", "panic: invalid", "panic: runtime error", "fault address"])
            && stack.iter().find(|frame| frame.starts_with("go.etcd.io/")).is_some_and(|top| top.contains("/bbolt"));

        let cause = if says(&NO_SPACE) {
            Cause::NoSpace
        } else if says(&OUTDATED) {
            Cause::Outdated
        } else if says(&INCOMPATIBLE) {
            Cause::Incompatible
        } else if says(&DAMAGED) || is_bad_page {
            Cause::Damaged
        } else {
            Cause::Other
        };
        Some(Self { cause, message: message.chars().filter(|c| !c.is_control()).take(MAX_MESSAGE_CHARS).collect() })
    }
}

fn is_fatal(line: &str) -> bool {
    FATAL.iter().any(|start| line.starts_with(start)) || line.contains(BAD_SETTING)
}

#[cfg(test)]
mod tests {
    use super::Cause::*;
    use super::*;

    /// The lines are from etcd 3.4 to 3.6. `|` separates them, and `START` begins a run.
    #[test]
    fn only_a_fatal_error_about_the_data_is_a_verdict() {
        let fatal = |error: &str| format!(r#"{{"level":"fatal","msg":"discovery failed","error":"{error}"}}"#);
        let in_bbolt = "goroutine 1 [running]:|runtime.throw()|go.etcd.io/bbolt.(*Tx).checkBucket.func1()";
        let damaged = fatal("walpb: crc mismatch");
        for (log, expected) in [
            (damaged.clone(), Some(Damaged)),
            (format!("{damaged}|START|START|starting"), Some(Damaged)),
            (format!("{damaged}|START|killed|START|killed"), None),
            (format!("{damaged}|START|{}", fatal("write 0.tmp: no space left on device")), Some(NoSpace)),
            (fatal("listen tcp 10.0.0.1:7949: bind: cannot assign requested address"), Some(Other)),
            (fatal("membership: too many learner members in cluster"), Some(Incompatible)),
            (fatal(r#"version \"3.7.0\" is not supported"#), Some(Incompatible)),
            (format!(r#"{{"level":"warn","msg":"{BAD_SETTING}","error":"{SKIPPED_VERSION}"}}"#), Some(Incompatible)),
            (format!(r#"{{"level":"warn","msg":"{BAD_SETTING}","error":"invalid value"}}"#), Some(Other)),
            (format!("unrecognized environment variable ETCD_MAX_LEARNERS={SKIPPED_VERSION}"), None),
            (fatal("open data/member/snap/db: permission denied"), Some(Other)),
            (r#"{"level":"warn","msg":"rejected connection","server-name":"crc mismatch"}"#.into(), None),
            (format!("unexpected fault address 0x7f19cc005000|fatal error: fault|{in_bbolt}"), Some(Damaged)),
            (format!("panic: assertion failed: Page expected to be: 5|{in_bbolt}"), Some(Damaged)),
            (format!("fatal error: runtime: out of memory|{in_bbolt}"), Some(Other)),
            (format!("panic: runtime error|goroutine 9 [running]:|go.etcd.io/etcd/raft.f()|{in_bbolt}"), Some(Other)),
            (format!("panic: tocommit(9) is out of range [lastIndex(4)]. {}", OUTDATED[0]), Some(Outdated)),
        ] {
            let text = format!("START|{log}").replace("START", START).replace('|', "\n");
            assert_eq!(Crash::find(&text).map(|crash| crash.cause), expected, "{log}");
        }
    }
}
