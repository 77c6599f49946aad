//! Keeps etcd's repeated warnings out of the journal.
//!
//! While a member is switched off, the leader warns about every message that it cannot send, several times a second.
//! Neither etcd nor systemd can help: a higher log level also hides the slow writes that `check` reports, journald's
//! rate limit drops the errors with the warnings, and `LogFilterPatterns=` needs systemd 253.

use std::collections::BTreeMap;
use std::io::{self, BufRead, Write};
use std::time::{Duration, Instant};

use crate::etcd::log::{Entry, SLOW_SYNC};

/// How many warnings with the same message pass in one [`PERIOD`].
const BURST: u32 = 3;
const PERIOD: Duration = Duration::from_secs(600);
/// The number of messages that are told apart. Any further ones share one count.
const MAX_MESSAGES: usize = 256;

/// Copies etcd's log from `input` to `output`, without the warnings that it has just repeated, until `input` ends.
///
/// # Errors
/// Fails if `input` cannot be read. Errors on `output` are ignored, because etcd would block if nothing read its log.
pub fn filter_store_log(input: impl BufRead, mut output: impl Write) -> io::Result<()> {
    let mut filter = Filter::default();
    for line in input.split(b'\n') {
        if let Some(mut line) = filter.apply(line?, Instant::now()) {
            line.push(b'\n');
            let _ = output.write_all(&line);
        }
    }
    Ok(())
}

#[derive(Default)]
struct Filter {
    /// When the current period of each message began, and how often the message has occurred since.
    seen: BTreeMap<String, (Instant, u32)>,
}

impl Filter {
    /// Returns what to write for `line`, if anything.
    fn apply(&mut self, line: Vec<u8>, now: Instant) -> Option<Vec<u8>> {
        // Errors and Go's stack traces always pass.
        let Ok(Entry { level, msg }) = serde_json::from_slice(&line) else { return Some(line) };
        if level != "warn" || msg == SLOW_SYNC {
            return Some(line);
        }

        // Raft's messages contain terms and indexes.
        let mut message = msg.replace(|c: char| c.is_ascii_digit(), "");
        if self.seen.len() >= MAX_MESSAGES && !self.seen.contains_key(&message) {
            self.seen.retain(|_, (began, _)| now.duration_since(*began) < PERIOD);
            if self.seen.len() >= MAX_MESSAGES {
                message.clear();
            }
        }

        let (began, count) = self.seen.entry(message).or_insert((now, 0));
        let mut omitted = 0;
        if now.duration_since(*began) >= PERIOD {
            omitted = count.saturating_sub(BURST);
            *began = now;
            *count = 0;
        }
        *count = count.saturating_add(1);

        if *count > BURST {
            return None;
        }
        Some(with_omitted(line, omitted))
    }
}

/// Adds the number of warnings that were left out before this one to its JSON object.
fn with_omitted(mut line: Vec<u8>, omitted: u32) -> Vec<u8> {
    if omitted > 0 && line.pop_if(|last| *last == b'}').is_some() {
        line.extend(format!(",\"omitted-repetitions\":{omitted}}}").bytes());
    }
    line
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(level: &str, message: &str) -> Vec<u8> {
        format!(r#"{{"level":"{level}","msg":"{message}"}}"#).into_bytes()
    }

    #[test]
    fn only_repeated_warnings_are_omitted() {
        let mut filter = Filter::default();
        let start = Instant::now();
        let mut passed = |line: &dyn Fn(u32) -> Vec<u8>| (0..100).filter_map(|n| filter.apply(line(n), start)).count();

        assert_eq!(passed(&|_| entry("warn", "dropped internal Raft message")), 3);
        assert_eq!(passed(&|term| entry("warn", &format!("stepped down at term {term}"))), 3);
        assert_eq!(passed(&|_| entry("warn", SLOW_SYNC)), 100);
        assert_eq!(passed(&|_| entry("error", "dropped internal Raft message")), 100);
        assert_eq!(passed(&|_| b"goroutine 1 [running]:".to_vec()), 100);

        let later = filter.apply(entry("warn", "dropped internal Raft message"), start + PERIOD).unwrap();
        let later: serde_json::Value = serde_json::from_slice(&later).unwrap();
        assert_eq!(later["omitted-repetitions"], 97);
    }
}
