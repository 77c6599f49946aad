//! `trunkline capture`. The daemons capture and filter the packets, and this process formats them.

mod file;
mod names;
mod summary;
mod tcpdump;

use std::io::{self, IsTerminal};
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use api::{ClientError, call};
use clap::builder::RangedU64ValueParser;
use model::capture::{CaptureMessage, CaptureRequest, CapturedInterface, CapturedPacket, Ending, MAX_SNAP_LENGTH};
use names::Names;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use signal_hook::consts::{SIGINT, SIGTERM};

use crate::args::complete;
use crate::error::Error;
use crate::output;
use crate::output::clock;
use crate::session::Session;

/// The longest time that a packet stays in the output buffer while further packets arrive.
const FLUSH_INTERVAL: Duration = Duration::from_millis(100);
/// The time after which a slow start is reported.
const PROGRESS_DELAY: Duration = Duration::from_secs(1);

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Name, ID or IP address of a container, or name or ID of a network
    #[arg(value_name = "CONTAINER|NETWORK", add = complete::containers_and_networks())]
    target: String,
    /// Filter in tcpdump's syntax, where container names can be used as hosts; see pcap-filter(7)
    #[arg(value_name = "FILTER")]
    expression: Vec<String>,
    /// Write the packets to this file in pcapng format, or to standard output if it is `-`
    #[arg(short, long, value_name = "FILE", conflicts_with = "Style")]
    write: Option<PathBuf>,
    /// Capture only on this host
    #[arg(long, add = complete::hosts())]
    host: Option<String>,
    /// Stop after this number of packets
    #[arg(short, long, value_name = "PACKETS", value_parser = RangedU64ValueParser::<usize>::new().range(1..))]
    count: Option<usize>,
    /// Stop after this time, such as `30s` or `5m`
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    duration: Option<u64>,
    /// Keep only the first bytes of each packet, or all of them if this is 0
    #[arg(short, long, value_name = "BYTES", default_value_t = 0)]
    #[arg(value_parser = clap::value_parser!(u32).range(..=i64::from(MAX_SNAP_LENGTH)))]
    snap_length: u32,
    #[command(flatten)]
    style: summary::Style,
}

fn duration(text: &str) -> Result<u64, &'static str> {
    let seconds = text.parse().or_else(|_| clock::seconds(text)).ok();
    seconds.filter(|seconds| *seconds > 0).ok_or("expected a duration of at least one second, such as 30s or 5m")
}

/// A format for captured packets.
trait Output {
    /// Describes the next interface. `names` has the containers on its network that were not passed before.
    fn interface(&mut self, interface: &CapturedInterface, names: &[(IpAddr, String)]) -> io::Result<()>;

    fn packet(&mut self, packet: &CapturedPacket) -> io::Result<()>;

    fn flush(&mut self) -> io::Result<()>;

    /// Completes the output. `dropped` has the number of lost packets for each interface.
    fn finish(self: Box<Self>, dropped: &[u64]) -> io::Result<()>;
}

pub(crate) fn run(args: &Args, session: &Session) -> Result<u8, Error> {
    if args.write.as_deref() == Some(Path::new("-")) && io::stdout().is_terminal() {
        let expected = "pcapng cannot be shown on a terminal; hint: add `| wireshark -k -i -`, or omit -w".into();
        return Err(Error::Value { what: "output file", text: "-".into(), expected });
    }

    let mut daemon = session.daemon()?;
    let names = Names::new(daemon.send(&call::endpoints())?);
    let request = CaptureRequest {
        target: args.target.clone(),
        host: args.host.clone(),
        filter: tcpdump::compile(&args.expression.join(" "), &names)?,
        snap_length: Some(args.snap_length).filter(|length| *length > 0),
        duration_seconds: args.duration,
        user: std::env::var("SUDO_USER").ok(),
    };

    let interrupted = catch_signals()?;
    let mut capture = Capture::new(args, names);
    let mut outcome = Ok(true);
    let received = daemon.lines(&call::capture(&request), None, |message| {
        outcome = capture.handle(message).map(|is_running| is_running && !interrupted.load(Relaxed));
        matches!(outcome, Ok(true))
    });

    // The file must be complete even if the capture has failed.
    let finished = capture.finish();
    received?;
    // If tcpdump has failed, `outcome` is only a broken pipe, which is not reported.
    finished?;
    let was_running = outcome?;
    if was_running {
        let socket = session.socket().into();
        let reason = "the daemon stopped".into();
        return Err(ClientError::ConnectionLost { socket, reason }.into());
    }
    Ok(0)
}

/// Returns a flag that the first SIGINT or SIGTERM sets. A second one terminates the process, in case it is blocked.
fn catch_signals() -> Result<Arc<AtomicBool>, Error> {
    let flag = Arc::new(AtomicBool::new(false));
    let failed = |source| Error::Process { operation: "install signal handlers".into(), source };
    for signal in [SIGINT, SIGTERM] {
        signal_hook::flag::register_conditional_shutdown(signal, 128 + signal, Arc::clone(&flag)).map_err(failed)?;
        signal_hook::flag::register(signal, Arc::clone(&flag)).map_err(failed)?;
    }
    Ok(flag)
}

/// The state of a running capture.
struct Capture<'a> {
    args: &'a Args,
    names: Names,
    /// The output, which is opened only once the daemon has accepted the request.
    output: Option<Box<dyn Output>>,
    interfaces: Vec<CapturedInterface>,
    dropped: Vec<u64>,
    packets: usize,
    /// The number of hosts whose packets are missing.
    missing: usize,
    flushed: Instant,
    /// The time of the request, until the capture has started or the delay has been reported.
    waiting: Option<Instant>,
}

impl<'a> Capture<'a> {
    fn new(args: &'a Args, names: Names) -> Self {
        let now = Instant::now();
        Self {
            args,
            names,
            output: None,
            interfaces: Vec::new(),
            dropped: Vec::new(),
            packets: 0,
            missing: 0,
            flushed: now,
            waiting: Some(now),
        }
    }

    /// Returns whether the capture continues.
    fn handle(&mut self, message: CaptureMessage) -> Result<bool, Error> {
        match message {
            CaptureMessage::Interface(interface) => {
                let names = self.names.take_for(&interface);
                self.output()?.interface(&interface, &names)?;
                self.interfaces.push(interface);
                self.dropped.push(0);
            }
            CaptureMessage::Started => {
                self.waiting = None;
                self.output()?.flush()?;
                output::note(&format!("Capturing on {}", self.describe()));
            }
            CaptureMessage::Packet(packet) => {
                self.output()?.packet(&packet)?;
                self.packets += 1;
                if self.flushed.elapsed() >= FLUSH_INTERVAL {
                    self.flush()?;
                }
            }
            CaptureMessage::Dropped { interface, packets } => {
                if let Some(dropped) = self.dropped.get_mut(interface as usize) {
                    *dropped = dropped.saturating_add(packets);
                }
            }
            CaptureMessage::Warning(warning) => {
                self.missing += 1;
                output::warn(&warning);
            }
            CaptureMessage::Idle => {
                self.report_slow_start();
                self.flush()?;
            }
            CaptureMessage::End(ending) => {
                match ending {
                    Ending::Complete => {}
                    Ending::ContainerStopped => output::note("The container stopped or was disconnected"),
                    Ending::NetworkRemoved => output::note("The network was removed"),
                }
                return Ok(false);
            }
        }
        Ok(Some(self.packets) != self.args.count)
    }

    fn report_slow_start(&mut self) {
        if self.waiting.is_some_and(|since| since.elapsed() > PROGRESS_DELAY) {
            self.waiting = None;
            if io::stderr().is_terminal() {
                output::note("Waiting for all hosts to start capturing...");
            }
        }
    }

    fn output(&mut self) -> Result<&mut Box<dyn Output>, Error> {
        let output: Box<dyn Output> = if let Some(output) = self.output.take() {
            output
        } else if let Some(path) = &self.args.write {
            Box::new(file::File::create(path, self.args.snap_length)?)
        } else {
            Box::new(summary::Summary::start(&self.args.style)?)
        };
        Ok(self.output.insert(output))
    }

    /// Flushes the output, and fails if its reader has exited.
    fn flush(&mut self) -> io::Result<()> {
        self.flushed = Instant::now();
        if let Some(output) = &mut self.output {
            output.flush()?;
        }

        let uses_stdout = self.args.write.as_deref().is_none_or(|path| path == Path::new("-"));
        if !uses_stdout {
            return Ok(());
        }

        let stdout = io::stdout();
        let mut pipe = [PollFd::new(&stdout, PollFlags::empty())];
        let is_closed = poll(&mut pipe, Some(&Timespec::default())) == Ok(1);
        if is_closed { Err(io::ErrorKind::BrokenPipe.into()) } else { Ok(()) }
    }

    fn describe(&self) -> String {
        let Some(first) = self.interfaces.first() else {
            return format!("{}, which has no containers yet", self.args.target);
        };

        let mut hosts: Vec<&str> = self.interfaces.iter().map(|interface| interface.host.as_str()).collect();
        hosts.sort_unstable();
        hosts.dedup();
        let place = if hosts.len() == 1 { first.host.clone() } else { output::count(hosts.len(), "host") };

        if self.interfaces.iter().any(|interface| interface.container != first.container) {
            return format!("{} ({} on {place})", first.network, output::count(self.interfaces.len(), "container"));
        }
        let names: Vec<&str> = self.interfaces.iter().map(|interface| interface.name.as_str()).collect();
        format!("{} ({} on {place})", first.container, names.join(", "))
    }

    fn finish(self) -> Result<(), Error> {
        let Some(output) = self.output else { return Ok(()) };
        let finished = output.finish(&self.dropped);

        let dropped = self.dropped.iter().copied().fold(0, u64::saturating_add);
        let mut summary = format!("{} captured, {dropped} dropped", output::count(self.packets, "packet"));
        if self.missing > 0 {
            summary.push_str(&format!(" (incomplete: {} failed)", output::count(self.missing, "host")));
        }
        output::note(&summary);

        if dropped > 0 {
            output::warn(
                "packets arrived faster than they were read; hint: use a narrower filter or a shorter --snap-length",
            );
        }
        Ok(finished?)
    }
}
