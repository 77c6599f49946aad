//! Runs child programs with a deadline. Every program whose end Trunkline waits for goes through [`output`].

use std::io::{self, ErrorKind, Read, Write};
use std::os::fd::{AsFd, OwnedFd};
use std::process::{Child, Command, ExitStatus, Output, Stdio};
use std::time::{Duration, Instant};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::{Errno, ioctl_fionbio};

/// The deadline for a program that normally takes a fraction of a second, such as `nft`, on a very busy machine.
pub const TIMEOUT: Duration = Duration::from_secs(20);

/// The deadline for `systemctl` to start or stop a unit. By default, systemd allows 90 seconds for each.
pub const UNIT_TIMEOUT: Duration = Duration::from_secs(200);

/// The longest pause between two looks at a program that has closed its output, and has yet to exit.
const MAX_EXIT_INTERVAL: Duration = Duration::from_millis(50);

/// Runs `command` in the calling thread's namespaces with `input` on stdin, and collects its output.
///
/// # Errors
/// Fails if the program cannot be started. After `timeout`, kills it and fails with [`ErrorKind::TimedOut`].
pub fn output(command: &mut Command, input: &[u8], timeout: Duration) -> io::Result<Output> {
    // A program such as `systemctl` would report its exit status as that of the service.
    command.env_remove("NOTIFY_SOCKET");
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;

    let outcome = communicate(&mut child, input, Instant::now() + timeout);
    if outcome.is_err() {
        kill(child);
    }
    match outcome {
        Err(error) if error.kind() == ErrorKind::TimedOut => {
            Err(io::Error::new(ErrorKind::TimedOut, format!("did not finish within {timeout:?}")))
        }
        outcome => outcome,
    }
}

/// Kills `child`. Does not wait for it, because a process that is stuck in the kernel does not die at once.
fn kill(mut child: Child) {
    let _ = child.kill();
    // If no thread can be started, it only remains as a zombie.
    let _ = std::thread::Builder::new().name("reap".into()).spawn(move || child.wait());
}

fn communicate(child: &mut Child, mut input: &[u8], deadline: Instant) -> io::Result<Output> {
    let mut stdin = nonblocking(child.stdin.take())?;
    let mut stdout = Collector { pipe: nonblocking(child.stdout.take())?, bytes: Vec::new() };
    let mut stderr = Collector { pipe: nonblocking(child.stderr.take())?, bytes: Vec::new() };

    loop {
        if let Some(pipe) = &mut stdin {
            match pipe.write(input) {
                Ok(length) => input = &input[length..],
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                // The child has already exited; its stderr explains why.
                Err(error) if error.kind() == ErrorKind::BrokenPipe => input = &[],
                Err(error) => return Err(error),
            }
        }
        if input.is_empty() {
            stdin = None;
        }

        stdout.read()?;
        stderr.read()?;
        let mut pipes = Vec::new();
        for (pipe, event) in [(&stdin, PollFlags::OUT), (&stdout.pipe, PollFlags::IN), (&stderr.pipe, PollFlags::IN)] {
            if let Some(pipe) = pipe {
                pipes.push(PollFd::new(pipe, event));
            }
        }
        if pipes.is_empty() {
            let status = await_exit(child, deadline)?;
            return Ok(Output { status, stdout: stdout.bytes, stderr: stderr.bytes });
        }
        await_any(&mut pipes, deadline)?;
    }
}

/// One of a child's output streams.
struct Collector {
    /// `None` after the end of the stream.
    pipe: Option<std::fs::File>,
    bytes: Vec<u8>,
}

impl Collector {
    /// Reads what is available, but no more than a pipe holds, so that a program that never stops misses its deadline.
    fn read(&mut self) -> io::Result<()> {
        let Some(pipe) = &mut self.pipe else { return Ok(()) };
        let mut buffer = [0; 16 << 10];
        match pipe.read(&mut buffer) {
            Ok(0) => self.pipe = None,
            Ok(length) => self.bytes.extend_from_slice(&buffer[..length]),
            Err(error) if error.kind() == ErrorKind::WouldBlock => {}
            Err(error) => return Err(error),
        }
        Ok(())
    }
}

fn nonblocking(pipe: Option<impl Into<OwnedFd>>) -> io::Result<Option<std::fs::File>> {
    let Some(pipe) = pipe else { return Ok(None) };
    let pipe: OwnedFd = pipe.into();
    ioctl_fionbio(&pipe, true)?;
    Ok(Some(pipe.into()))
}

fn await_any(pipes: &mut [PollFd<'_>], deadline: Instant) -> io::Result<()> {
    let left = deadline.checked_duration_since(Instant::now()).ok_or(ErrorKind::TimedOut)?;
    match poll(pipes, Timespec::try_from(left).ok().as_ref()) {
        Ok(0) => Err(ErrorKind::TimedOut.into()),
        Ok(_) | Err(Errno::INTR) => Ok(()),
        Err(errno) => Err(errno.into()),
    }
}

/// Waits for a child that has closed its streams, which it normally does by exiting.
fn await_exit(child: &mut Child, deadline: Instant) -> io::Result<ExitStatus> {
    let mut interval = Duration::from_micros(50);
    loop {
        if let Some(status) = child.try_wait()? {
            return Ok(status);
        }
        if Instant::now() >= deadline {
            return Err(ErrorKind::TimedOut.into());
        }
        std::thread::sleep(interval);
        interval = MAX_EXIT_INTERVAL.min(2 * interval);
    }
}

/// Reads from the pipe of a program that keeps running, and fails with [`ErrorKind::TimedOut`] after a deadline.
#[derive(Debug)]
pub struct DeadlineReader<R> {
    pipe: R,
    deadline: Instant,
}

impl<R> DeadlineReader<R> {
    /// Allows `timeout` for all reads from `pipe` together.
    pub fn new(pipe: R, timeout: Duration) -> Self {
        Self { pipe, deadline: Instant::now() + timeout }
    }
}

impl<R: Read + AsFd> Read for DeadlineReader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        await_any(&mut [PollFd::new(&self.pipe, PollFlags::IN)], self.deadline)?;
        self.pipe.read(buffer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shell(script: &str, input: &[u8], timeout: Duration) -> io::Result<Output> {
        output(Command::new("sh").args(["-c", script]), input, timeout)
    }

    #[test]
    fn input_and_output_can_exceed_the_pipes() {
        let input = vec![b'x'; 1 << 20];
        let output = shell("tee /dev/stderr; exit 3", &input, TIMEOUT).unwrap();
        assert_eq!(output.status.code(), Some(3));
        assert!(output.stdout == input);
        assert!(output.stderr == input);
        assert!(shell("true", &input, TIMEOUT).unwrap().status.success());
    }

    #[test]
    fn program_is_killed_wherever_it_hangs() {
        let input = vec![0; 1 << 20];
        for script in ["exec sleep 3600", "exec sleep 3600 <&- >&- 2>&-", "while :; do echo; done"] {
            let error = shell(script, &input, Duration::from_millis(50)).unwrap_err();
            assert_eq!(error.kind(), ErrorKind::TimedOut, "{script}");
        }
    }
}
