//! Plays the chapter about the trunk in a virtual machine, and shows it in the tour.
//!
//! Many cloud and container kernels lack ipvlan or 802.1Q. There, `cargo xtask demo` runs [`run_alone`] in a virtual
//! machine while the tour starts. It reports to the tour's standard input, with one JSON object in each line:
//!
//! - `{"line": TEXT}` is a line of the machine's output.
//! - `{"fall_back": TEXT}` says why the chapter has to do without Docker, or is skipped.
//! - `{"success": BOOL}` ends the chapter.

use std::io::BufRead;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};
use std::{process, thread};

use serde_json::Value;
use testkit::{Dockerd, Error, Host, Lan};

use super::runtime::Runtime;
use super::trunk;
use crate::docker;
use crate::player::{Player, print_line};

/// How long Docker may take to start and to run its first container. An emulated machine usually needs 40 seconds.
const DOCKER_TIMEOUT: Duration = Duration::from_secs(180);

/// How long the tour waits for the machine before it says so.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);

/// Plays only this chapter's commands, and returns the exit code. This is what the virtual machine runs.
pub(crate) fn run_alone(is_without_docker: bool) -> Result<u8, Error> {
    let lan = Lan::new()?;
    let mut player = Player::new(vec![docker::start_daemon(&lan.host1, &[])?]);
    let (runtime, _engines) = if is_without_docker {
        (Runtime::TrunklineRun, Vec::new())
    } else {
        (Runtime::Docker, start_docker_or_exit(&lan.host1))
    };

    if let Err(error) = trunk::connect_vlans(&mut player, runtime, &lan) {
        player.record_abort(&error);
    }
    Ok(u8::from(player.has_failed()))
}

/// Starts Docker, and checks that it can run a container. Ends this process if that fails or takes too long.
fn start_docker_or_exit(host: &Host) -> Vec<Dockerd<'_>> {
    // Nothing can interrupt the start of Docker, so another thread has to end the process.
    let (_starting, watchdog) = mpsc::channel::<()>();
    thread::spawn(move || {
        if watchdog.recv_timeout(DOCKER_TIMEOUT) == Err(RecvTimeoutError::Timeout) {
            give_up(&format!("it took more than {} seconds", DOCKER_TIMEOUT.as_secs()));
        }
    });

    let start = || {
        let engines = docker::start(&[host])?;
        for engine in &engines {
            engine.docker_ok(["run", "--rm", "--network", "none", Dockerd::IMAGE, "true"])?;
        }
        Ok(engines)
    };
    start().unwrap_or_else(|error: Error| give_up(&docker::describe_failure(&error)))
}

/// Tells `cargo xtask demo` to play the chapter again without Docker, and exits.
fn give_up(reason: &str) -> ! {
    eprintln!("no Docker: {reason}");
    process::exit(1)
}

/// Shows the messages from the virtual machine as they arrive on `input`, until the chapter has ended.
pub(super) fn replay(player: &mut Player<'_>, input: impl BufRead + Send + 'static) {
    let (sender, messages) = mpsc::channel();
    thread::spawn(move || {
        for line in input.lines().map_while(Result::ok) {
            let _ = sender.send(serde_json::from_str::<Value>(&line).unwrap_or_default());
        }
    });

    let started = Instant::now();
    let has_passed = loop {
        let message = match messages.recv_timeout(PROGRESS_INTERVAL) {
            Ok(message) => message,
            Err(RecvTimeoutError::Disconnected) => break false,
            Err(RecvTimeoutError::Timeout) => {
                print_line(format_args!("(waiting for the virtual machine, {} s so far)", started.elapsed().as_secs()));
                continue;
            }
        };
        if let Some(line) = message["line"].as_str() {
            player.replay(line);
        } else if let Some(explanation) = message["fall_back"].as_str() {
            player.fall_back(explanation);
        } else {
            break message["success"] == true;
        }
    };
    if !has_passed {
        player.expect("the chapter passes in the virtual machine", false);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn replayed(messages: &'static str) -> Player<'static> {
        let mut player = Player::new(Vec::new());
        replay(&mut player, messages.as_bytes());
        player
    }

    #[test]
    fn chapter_without_docker_passes_but_counts_as_a_fallback() {
        let player = replayed("{\"fall_back\": \"no Docker\"}\n{\"line\": \"    ok: ping\"}\n{\"success\": true}\n");
        assert_eq!(player.transcript(), ["no Docker", "    ok: ping"]);
        assert!(player.has_fallen_back());
        assert!(!player.has_failed());
    }

    #[test]
    fn chapter_fails_unless_the_machine_reports_success() {
        assert!(replayed("{\"success\": false}\n").has_failed());
        assert!(replayed("{\"line\": \"    ok: ping\"}\n").has_failed());
    }
}
