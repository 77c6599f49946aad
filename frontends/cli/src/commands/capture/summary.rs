//! Prints one line per packet, as tcpdump decodes it, with the container's interface and the names of containers.

use std::collections::BTreeMap;
use std::io::{self, BufRead, BufReader, Write};
use std::net::IpAddr;
use std::process::{Child, ChildStdin, ChildStdout, Stdio};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use model::capture::{CapturedInterface, CapturedPacket, MAX_SNAP_LENGTH};
use pcap_file::pcap::{PcapHeader, PcapPacket, PcapWriteError, PcapWriter};

use super::{Output, tcpdump};
use crate::error::Error;
use crate::output;

#[derive(Debug, clap::Args)]
pub(super) struct Style {
    /// Show IP addresses instead of container names
    #[arg(short, long)]
    numeric: bool,
    /// Show Ethernet headers
    #[arg(short, long)]
    ethernet: bool,
    /// Decode more fields; repeat for even more
    #[arg(short, long, action = clap::ArgAction::Count)]
    verbose: u8,
    /// Show the contents of packets as text
    #[arg(short = 'A', long)]
    ascii: bool,
    /// Show the contents of packets in hexadecimal and as text
    #[arg(short = 'X', long, conflicts_with = "ascii")]
    hex: bool,
}

/// The information that tcpdump does not have, in the order of its input.
enum Annotation {
    Interface { label: String, names: Vec<(IpAddr, String)> },
    Packet { interface: u32, outbound: bool },
}

pub(super) struct Summary {
    tcpdump: Child,
    input: PcapWriter<ChildStdin>,
    annotations: Sender<Annotation>,
    printer: JoinHandle<io::Result<()>>,
    is_numeric: bool,
}

impl Summary {
    pub(super) fn start(style: &Style) -> Result<Self, Error> {
        let mut command = tcpdump::command();
        command.args(["--number", "-l", "-n", "-r", "-"]);
        for _ in 0..style.verbose {
            command.arg("-v");
        }
        if style.ethernet {
            command.arg("-e");
        }
        if style.ascii {
            command.arg("-A");
        }
        if style.hex {
            command.arg("-X");
        }

        let mut tcpdump = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().map_err(tcpdump::failed)?;
        let broken_pipe = || tcpdump::failed(io::ErrorKind::BrokenPipe.into());
        let stdin = tcpdump.stdin.take().ok_or_else(broken_pipe)?;
        let stdout = tcpdump.stdout.take().ok_or_else(broken_pipe)?;

        let header = PcapHeader { snaplen: MAX_SNAP_LENGTH, ..PcapHeader::default() };
        let input = PcapWriter::with_header(stdin, header).map_err(io_error)?;
        let (annotations, received) = channel();
        let printer = thread::Builder::new().spawn(move || print(stdout, &received)).map_err(tcpdump::failed)?;
        Ok(Self { tcpdump, input, annotations, printer, is_numeric: style.numeric })
    }
}

fn io_error(error: PcapWriteError) -> io::Error {
    match error {
        PcapWriteError::Io(error) | PcapWriteError::FieldWriteFailed(_, error) => error,
        other => io::Error::other(other.to_string()),
    }
}

impl Output for Summary {
    fn interface(&mut self, interface: &CapturedInterface, names: &[(IpAddr, String)]) -> io::Result<()> {
        let label = format!("{}/{}", interface.container, interface.name);
        let names = if self.is_numeric { Vec::new() } else { names.to_vec() };
        self.annotations.send(Annotation::Interface { label, names }).map_err(|_| io::ErrorKind::BrokenPipe.into())
    }

    fn packet(&mut self, packet: &CapturedPacket) -> io::Result<()> {
        // If the printer has exited, tcpdump exits too and the next write fails.
        let _ = self.annotations.send(Annotation::Packet { interface: packet.interface, outbound: packet.outbound });

        let record = PcapPacket::new(Duration::from_micros(packet.time), packet.length, packet.data.as_slice())
            .map_err(|error| io_error(error.into()))?;
        self.input.write_packet(&record).map_err(io_error)?;
        Ok(())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }

    fn finish(self: Box<Self>, _: &[u64]) -> io::Result<()> {
        let Self { tcpdump, input, annotations, printer, .. } = *self;
        drop(input);
        drop(annotations);
        let exited = tcpdump.wait_with_output()?;
        printer.join().unwrap_or_else(|_| Err(io::Error::other("thread panicked")))?;

        let reason = String::from_utf8_lossy(&exited.stderr).lines().last().unwrap_or_default().to_owned();
        if exited.status.success() { Ok(()) } else { Err(io::Error::other(format!("tcpdump failed: {reason}"))) }
    }
}

/// Copies tcpdump's output, and replaces the number at the start of each packet with its interface and direction.
fn print(decoded: ChildStdout, annotations: &Receiver<Annotation>) -> io::Result<()> {
    let mut labels = Vec::new();
    let mut names = BTreeMap::new();
    let mut width = 0;
    let mut number = 1_u32;

    for line in BufReader::new(decoded).split(b'\n') {
        let mut line = String::from_utf8_lossy(&line?).into_owned();
        let header = line.trim_start_matches(' ').strip_prefix(&format!("{number}  "));
        if let Some((time, rest)) = header.and_then(|header| header.split_once(' ')) {
            let mut place = String::new();
            for annotation in annotations.try_iter() {
                match annotation {
                    Annotation::Interface { label, names: new } => {
                        width = label.len().max(width);
                        labels.push(label);
                        names.extend(new);
                    }
                    Annotation::Packet { interface, outbound } => {
                        let label = labels.get(interface as usize).map_or("", String::as_str);
                        let direction = if outbound { "Out" } else { "In" };
                        place = format!("{label:width$} {direction:3}");
                        break;
                    }
                }
            }
            line = format!("{time} {place} {rest}");
            number = number.wrapping_add(1);
        }

        writeln!(io::stdout(), "{}", output::sanitize(&with_names(line.trim_end_matches('\r'), &names)))?;
    }
    Ok(())
}

/// Replaces the addresses in `SOURCE > DESTINATION:`, but not those in the decoded payload.
fn with_names(line: &str, names: &BTreeMap<IpAddr, String>) -> String {
    let words: Vec<&str> = line.split(' ').collect();
    let mut replaced = Vec::new();
    for (index, &word) in words.iter().enumerate() {
        let is_source = words.get(index + 1) == Some(&">");
        let is_destination = index > 0 && words[index - 1] == ">";
        if is_destination && let Some(address) = word.strip_suffix(':') {
            replaced.push(format!("{}:", with_name(address, names)));
        } else if is_source && !is_destination {
            replaced.push(with_name(word, names));
        } else {
            replaced.push(word.to_owned());
        }
    }
    replaced.join(" ")
}

/// Replaces an address, which may have a port, with its container's name if it has one.
fn with_name(text: &str, names: &BTreeMap<IpAddr, String>) -> String {
    let name_of = |text: &str| text.parse::<IpAddr>().ok().and_then(|address| names.get(&address));
    if let Some(name) = name_of(text) {
        return name.clone();
    }

    // tcpdump appends the port with a period.
    if let Some((address, port)) = text.rsplit_once('.')
        && let Some(name) = name_of(address)
    {
        return format!("{name}.{port}");
    }
    text.to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_replace_only_the_source_and_destination() {
        let names = [("10.0.0.1", "web"), ("fd00::2", "db")].map(|(ip, name)| (ip.parse().unwrap(), name.to_owned()));
        for (line, expected) in [
            ("IP 10.0.0.1 > 10.0.0.10: ICMP", "IP web > 10.0.0.10: ICMP"),
            ("IP 10.0.0.9.53 > 10.0.0.1.4000: A 10.0.0.1 (44)", "IP 10.0.0.9.53 > web.4000: A 10.0.0.1 (44)"),
            ("IP6 fd00::2.80 > fd00::2: x", "IP6 db.80 > db: x"),
            ("> ", "> "),
        ] {
            assert_eq!(with_names(line, &names.clone().into()), expected);
        }
    }
}
