//! Plays the chapters that need ipvlan and 802.1Q in a virtual machine, and shows them in a demo on the host.
//!
//! Many cloud and container kernels lack those drivers. There, `cargo xtask demo` runs [`play`] in a virtual machine
//! while the demo starts. It reports to the demo's standard input, with one JSON object in each line:
//!
//! - `{"line": TEXT}` is a line of the machine's output.
//! - `{"fall_back": TEXT}` says why the chapters have to do without Docker, or are skipped.
//! - `{"success": BOOL}` ends the chapters.

use std::io::BufRead;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};
use std::{process, thread};

use serde_json::Value;
use testkit::{Dockerd, Error, Host};

use crate::docker;
use crate::player::{Player, print_line};
use crate::runtime::Runtime;

/// How long Docker may take to start and to run its first container. An emulated machine usually needs 40 seconds.
const DOCKER_TIMEOUT: Duration = Duration::from_secs(180);

/// How long the demo waits for the machine before it says so.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(8);

/// The arguments of the commands that the virtual machine runs.
#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// Use `trunkline run` instead of Docker
    #[arg(long)]
    without_docker: bool,
}

/// Starts Trunkline and Docker on `host`, plays `chapters`, and returns the exit code. This runs in the machine.
pub(super) fn play(
    args: &Args,
    host: &Host,
    chapters: impl FnOnce(&mut Player<'_>) -> Result<(), Error>,
) -> Result<u8, Error> {
    let mut player = Player::new(vec![docker::start_daemon(host, &[])?]);
    let _engines = if args.without_docker {
        player.set_runtime(Runtime::TrunklineRun);
        Vec::new()
    } else {
        start_docker_or_exit(host)
    };

    if let Err(error) = chapters(&mut player) {
        player.record_abort(&error);
    }
    if player.has_failed() {
        player.print_logs();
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

/// Tells `cargo xtask demo` to play the chapters again without Docker, and exits.
fn give_up(reason: &str) -> ! {
    eprintln!("no Docker: {reason}");
    process::exit(1)
}

/// Shows the messages from the virtual machine as they arrive on `input`, until its chapters have ended.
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
        player.expect("everything passes in the virtual machine", false);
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
