//! Writes pcapng (draft-ietf-opsawg-pcapng), with the names of containers for Wireshark.

use std::fs::{self, OpenOptions};
use std::io::{self, BufWriter, ErrorKind, Write};
use std::net::IpAddr;
use std::os::fd::AsFd;
use std::os::unix::fs::{OpenOptionsExt, fchown};
use std::path::Path;
use std::time::Duration;

use model::capture::{CapturedInterface, CapturedPacket, MAX_SNAP_LENGTH};
use pcap_file::DataLink;
use pcap_file::pcapng::blocks::enhanced_packet::{EnhancedPacketBlock, EnhancedPacketOption};
use pcap_file::pcapng::blocks::interface_description::{InterfaceDescriptionBlock, InterfaceDescriptionOption};
use pcap_file::pcapng::blocks::interface_statistics::{InterfaceStatisticsBlock, InterfaceStatisticsOption};
use pcap_file::pcapng::blocks::name_resolution::{Ipv4Record, Ipv6Record, NameResolutionBlock, Record};
use pcap_file::pcapng::{PcapNgBlock, PcapNgWriteError, PcapNgWriter};

use super::Output;
use crate::error::Error;
use crate::output::clock;

/// The direction bits of a packet's `epb_flags` option.
const INBOUND: u32 = 1;
const OUTBOUND: u32 = 2;

pub(super) struct File {
    writer: PcapNgWriter<BufWriter<fs::File>>,
    snap_length: u32,
}

impl File {
    /// Opens `path`, or standard output if it is `-`. A `snap_length` of 0 means the maximum.
    pub(super) fn create(path: &Path, snap_length: u32) -> Result<Self, Error> {
        let file = open(path).map_err(|source| Error::File { operation: "create", path: path.into(), source })?;
        let writer = PcapNgWriter::new(BufWriter::with_capacity(1 << 16, file)).map_err(io_error)?;
        Ok(Self { writer, snap_length: if snap_length == 0 { MAX_SNAP_LENGTH } else { snap_length } })
    }

    fn write<'a>(&mut self, block: impl PcapNgBlock<'a>) -> io::Result<()> {
        self.writer.write_pcapng_block(block).map_err(io_error)?;
        Ok(())
    }
}

/// Creates a private file for the user who ran sudo, or truncates an existing one.
fn open(path: &Path) -> io::Result<fs::File> {
    if path == Path::new("-") {
        return Ok(io::stdout().as_fd().try_clone_to_owned()?.into());
    }

    match OpenOptions::new().write(true).create_new(true).mode(0o600).open(path) {
        Ok(file) => {
            let id = |variable| std::env::var(variable).ok()?.parse().ok();
            // Some file systems have no owners.
            let _ = fchown(&file, id("SUDO_UID"), id("SUDO_GID"));
            Ok(file)
        }
        // With O_CREAT, the kernel applies fs.protected_regular and fs.protected_fifos in directories such as /tmp.
        Err(error) if error.kind() == ErrorKind::AlreadyExists => {
            OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(path)
        }
        Err(error) => Err(error),
    }
}

fn io_error(error: PcapNgWriteError) -> io::Error {
    match error {
        PcapNgWriteError::Io(error) => error,
        other => io::Error::other(other.to_string()),
    }
}

impl Output for File {
    fn interface(&mut self, interface: &CapturedInterface, names: &[(IpAddr, String)]) -> io::Result<()> {
        let CapturedInterface { name, container, host, network, egress, .. } = interface;
        let role = if *egress { "egress of network" } else { "network" };
        let options = vec![
            InterfaceDescriptionOption::IfName(format!("{container}/{name}").into()),
            InterfaceDescriptionOption::IfDescription(format!("{container} on {host}, {role} {network}").into()),
        ];
        self.write(InterfaceDescriptionBlock { linktype: DataLink::ETHERNET, snaplen: self.snap_length, options })?;
        if names.is_empty() {
            return Ok(());
        }

        let records = names.iter().map(|(address, name)| match *address {
            IpAddr::V4(ip_addr) => Record::Ipv4(Ipv4Record { ip_addr, names: vec![name.into()] }),
            IpAddr::V6(ip_addr) => Record::Ipv6(Ipv6Record { ip_addr, names: vec![name.into()] }),
        });
        self.write(NameResolutionBlock { records: records.collect(), options: Vec::new() })
    }

    fn packet(&mut self, packet: &CapturedPacket) -> io::Result<()> {
        self.write(EnhancedPacketBlock {
            interface_id: packet.interface,
            timestamp: Duration::from_micros(packet.time),
            original_len: packet.length,
            data: packet.data.as_slice().into(),
            options: vec![EnhancedPacketOption::Flags(if packet.outbound { OUTBOUND } else { INBOUND })],
        })
    }

    fn flush(&mut self) -> io::Result<()> {
        self.writer.get_mut().flush()
    }

    fn finish(mut self: Box<Self>, dropped: &[u64]) -> io::Result<()> {
        let timestamp = Duration::from_millis(clock::now().0);
        for (interface_id, dropped) in (0..).zip(dropped) {
            // Wireshark shows `isb_ifdrop`, and ignores `isb_osdrop`.
            let options = vec![InterfaceStatisticsOption::IsbIfDrop(*dropped)];
            self.write(InterfaceStatisticsBlock { interface_id, timestamp, options })?;
        }
        self.flush()
    }
}
