//! `trunkline logs`.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, BufRead, BufReader, IsTerminal, Seek, SeekFrom, Write};
use std::time::Duration;

use api::{Client, ClientError, call};
use model::SandboxStatus;

use crate::error::Error;
use crate::output::SanitizingWriter;
use crate::session::Session;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Keep streaming output until the command exits
    #[arg(short, long)]
    follow: bool,
    /// Number of lines to show from the end of the log
    #[arg(short = 'n', long, value_name = "LINES")]
    tail: Option<usize>,
    /// Container name or ID
    #[arg(value_name = "CONTAINER", add = crate::args::complete::sandboxes())]
    sandbox: String,
}

/// How often `--follow` checks for new output.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

pub(crate) fn run(args: &Args, session: &Session) -> Result<u8, Error> {
    let mut daemon = session.daemon()?;
    let sandbox = daemon.send(&call::sandbox(&args.sandbox))?;
    let path = sandbox.log.ok_or(Error::NoLog { name: sandbox.name })?;

    let failed = |source| Error::File { operation: "read the log", path: path.clone(), source };
    let mut log = File::open(&path).map_err(failed)?;
    if let Some(lines) = args.tail {
        let data_start = skip_hole(&mut log).map_err(failed)?;
        let start = tail_offset(&mut BufReader::new(&log), lines).map_err(failed)?;
        log.seek(SeekFrom::Start(data_start + start)).map_err(failed)?;
    }

    // The log is untrusted, so sanitize it for terminals. Files and pipes receive the raw bytes.
    let mut sanitizer = io::stdout().is_terminal().then(|| SanitizingWriter::new(io::stdout()));
    loop {
        // Check the status before reading, so that output written just before the exit is not missed.
        let expects_more = if args.follow { is_running(&mut daemon, sandbox.id.as_str())? } else { false };
        skip_hole(&mut log).map_err(failed)?;
        match &mut sanitizer {
            Some(sanitizer) => io::copy(&mut log, sanitizer)?,
            None => io::copy(&mut log, &mut io::stdout().lock())?,
        };
        io::stdout().flush()?;

        if !expects_more {
            if let Some(sanitizer) = sanitizer {
                sanitizer.finish()?;
            }
            return Ok(0);
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

fn is_running(daemon: &mut Client, id: &str) -> Result<bool, Error> {
    match daemon.send(&call::sandbox(id)) {
        Ok(sandbox) => Ok(sandbox.status == SandboxStatus::Running),
        Err(ClientError::Rejected { status: 404, .. }) => Ok(false),
        Err(error) => Err(error.into()),
    }
}

/// Seeks past the file hole that the daemon leaves when it trims a log, and returns the new offset.
fn skip_hole(log: &mut File) -> io::Result<u64> {
    let offset = log.stream_position()?;
    match rustix::fs::seek(&*log, rustix::fs::SeekFrom::Data(offset)) {
        // There is no data after the current offset.
        Err(rustix::io::Errno::NXIO) => Ok(offset),
        found => Ok(found?),
    }
}

/// Returns the byte offset at which the last `lines` lines start.
fn tail_offset(log: &mut impl BufRead, lines: usize) -> io::Result<u64> {
    let mut starts = VecDeque::new();
    let mut offset = 0;
    let mut line = Vec::new();
    loop {
        let length = log.read_until(b'\n', &mut line)?;
        if length == 0 {
            return Ok(starts.front().copied().unwrap_or(offset));
        }

        starts.push_back(offset);
        if starts.len() > lines {
            starts.pop_front();
        }
        offset += length as u64;
        line.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::tail_offset;

    #[test]
    fn tail_offset_finds_start_of_last_lines() {
        let start = |lines| tail_offset(&mut "one\ntwo\nthree".as_bytes(), lines).unwrap();
        assert_eq!([0, 1, 2, 3, 9].map(start), [13, 8, 4, 0, 0]);
    }
}
