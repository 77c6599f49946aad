//! Checks that a run leaves nothing behind, however it ends.

#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

use std::io::{BufRead, BufReader, Read};
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};

use rustix::process::{Pid, Signal, kill_process, kill_process_group};

/// Plays the part of `cargo xtask test`, which starts a supervisor and waits for it.
const OWNER: &str = r#""$0" supervise --owner=$$ -- sh -ec "$1"; exit $?"#;

/// Leaves an orphan in another session and two directories, prints their paths, and fails at the end of its input.
const CARELESS_TEST: &str = r#"
trap '' HUP INT TERM
(setsid sleep 60 >/dev/null 2>&1 & echo /proc/$!)
mktemp -d
mktemp -d "/dev/shm/$TRUNKLINE_LAB_RUN-XXXXXX"
read -r never || exit 7
"#;

struct Run {
    owner: Child,
    input: Option<ChildStdin>,
    output: BufReader<ChildStdout>,
    /// The orphan's directory in /proc, and the temporary directories.
    leftovers: Vec<PathBuf>,
}

impl Run {
    fn start() -> Self {
        let mut command = Command::new("env");
        command.args(["--default-signal", "sh", "-c", OWNER, env!("CARGO_BIN_EXE_xtask"), CARELESS_TEST]);
        let mut owner = command.process_group(0).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();

        let mut output = BufReader::new(owner.stdout.take().unwrap());
        let leftovers = output.by_ref().lines().take(3).map(|line| line.unwrap().into()).collect();
        let run = Self { input: owner.stdin.take(), owner, output, leftovers };
        assert_eq!(run.remaining().len(), 3);
        run
    }

    fn remaining(&self) -> Vec<&PathBuf> {
        self.leftovers.iter().filter(|path| path.exists()).collect()
    }

    /// Waits for the supervisor, which is the last to close the output, and returns the owner's exit code.
    fn assert_ends_cleanly(mut self) -> Option<i32> {
        self.output.read_to_end(&mut Vec::new()).unwrap();
        assert_eq!(self.remaining(), Vec::<&PathBuf>::new());
        self.owner.wait().unwrap().code()
    }
}

#[test]
fn finished_run_keeps_its_exit_code_and_spares_other_runs() {
    let mut first = Run::start();
    let mut second = Run::start();
    second.input = None;
    assert_eq!(second.assert_ends_cleanly(), Some(7));

    assert_eq!(first.remaining().len(), 3);
    first.input = None;
    first.assert_ends_cleanly();
}

#[test]
fn signals_to_the_process_group_end_a_run_that_ignores_them() {
    for signal in [Signal::INT, Signal::HUP, Signal::TERM] {
        let run = Run::start();
        kill_process_group(Pid::from_child(&run.owner), signal).unwrap();
        run.assert_ends_cleanly();
    }
}

#[test]
fn run_ends_with_its_owner() {
    let run = Run::start();
    kill_process(Pid::from_child(&run.owner), Signal::KILL).unwrap();
    run.assert_ends_cleanly();
}
