//! `trunkline logs`.

use crate::error::Error;
use crate::output::Screen;
use crate::session::Session;
use api::{ClientError, call};
use model::SandboxStatus;
use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, BufRead, BufReader, IsTerminal, Seek, SeekFrom, Write};
use std::time::Duration;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Keep streaming output until the command exits
    #[arg(short, long)]
    follow: bool,
    /// Number of lines to show from the end of the log
    #[arg(short = 'n', long, value_name = "LINES")]
    tail: Option<usize>,
    /// Sandbox name or ID
    #[arg(value_name = "SANDBOX", add = crate::complete::sandboxes())]
    sandbox: String,
}

/// How often a log that is followed is looked at.
const PAUSE: Duration = Duration::from_millis(100);

pub(crate) fn run(args: &Args, session: &Session) -> Result<u8, Error> {
    let mut daemon = session.daemon()?;
    let sandbox = daemon.send(&call::sandbox(&args.sandbox))?;
    let path = sandbox.log.ok_or(Error::NoLog { name: sandbox.name })?;
    let failed = |source| Error::File { operation: "read the log", path: path.clone(), source };
    let mut log = File::open(&path).map_err(failed)?;
    if let Some(lines) = args.tail {
        let kept = skip_hole(&mut log).map_err(failed)?;
        let start = start_of_last(&mut BufReader::new(&log), lines).map_err(failed)?;
        log.seek(SeekFrom::Start(kept + start)).map_err(failed)?;
    }
    // Another user's command may have printed it. Files and pipes get its bytes as they are.
    let mut screen = io::stdout().is_terminal().then(|| Screen::new(io::stdout()));
    loop {
        // Asked first: what was printed before the end is in the log by then.
        let runs = args.follow
            && match daemon.send(&call::sandbox(sandbox.id.as_str())) {
                Ok(seen) => seen.status == SandboxStatus::Running,
                Err(ClientError::Refused { status: 404, .. }) => false,
                Err(error) => return Err(error.into()),
            };
        skip_hole(&mut log).map_err(failed)?;
        match &mut screen {
            Some(screen) => io::copy(&mut log, screen)?,
            None => io::copy(&mut log, &mut io::stdout().lock())?,
        };
        io::stdout().flush()?;
        if !runs {
            screen.map_or(Ok(()), Screen::finish)?;
            return Ok(0);
        }
        std::thread::sleep(PAUSE);
    }
}

/// Passes over what the daemon no longer keeps; where the log is read next.
fn skip_hole(log: &mut File) -> io::Result<u64> {
    let at = log.stream_position()?;
    match rustix::fs::seek(&*log, rustix::fs::SeekFrom::Data(at)) {
        // Nothing was printed since.
        Err(rustix::io::Errno::NXIO) => Ok(at),
        found => Ok(found?),
    }
}

/// Where the last lines begin.
fn start_of_last(log: &mut impl BufRead, lines: usize) -> io::Result<u64> {
    let (mut starts, mut at, mut line) = (VecDeque::new(), 0, Vec::new());
    loop {
        let length = log.read_until(b'\n', &mut line)?;
        if length == 0 {
            return Ok(starts.front().copied().unwrap_or(at));
        }
        starts.push_back(at);
        if starts.len() > lines {
            starts.pop_front();
        }
        at += length as u64;
        line.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::start_of_last;

    #[test]
    fn the_last_lines() {
        let start = |lines| start_of_last(&mut "one\ntwo\nthree".as_bytes(), lines).unwrap();
        assert_eq!([0, 1, 2, 3, 9].map(start), [13, 8, 4, 0, 0]);
    }
}
