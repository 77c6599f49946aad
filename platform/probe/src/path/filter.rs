//! Classic BPF programs that select a probe's packets in the kernel, so that other traffic is never copied.
//!
//! See Documentation/networking/filter.rst. The programs may accept too much, because `decode` checks again.

use kernel::sys::Instruction;

// Opcodes from linux/bpf_common.h. `X` is the offset of the current header.
const LOAD_WORD: u16 = 0x20;
const LOAD_WORD_AT_X: u16 = 0x40;
const LOAD_HALF_AT_X: u16 = 0x48;
const LOAD_BYTE_AT_X: u16 = 0x50;
const LOAD_SAVED: u16 = 0x60;
const SAVE: u16 = 0x02;
const SET_X: u16 = 0x01;
const ADD: u16 = 0x04;
const ADD_X: u16 = 0x0c;
const AND: u16 = 0x54;
const SHIFT_LEFT: u16 = 0x64;
const A_TO_X: u16 = 0x07;
const X_TO_A: u16 = 0x87;
const JUMP: u16 = 0x05;
const JUMP_IF_EQUAL: u16 = 0x15;
const RETURN: u16 = 0x06;

/// The offsets at which a program reads a packet's EtherType and its interface's type (`SKF_AD_*`).
const PROTOCOL: u32 = 0xffff_f000;
const HARDWARE_TYPE: u32 = 0xffff_f000 + 28;

/// The number of bytes to copy, which covers an ICMPv6 error inside VXLAN.
pub(crate) const SNAP_LENGTH: u32 = 256;

/// The packets that a tap receives.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Select {
    /// Packets with this port or echo identifier, and ICMP errors.
    Probe(u16),
    /// ARP and neighbor discovery.
    Neighbors,
    /// WireGuard packets.
    Encrypted,
}

/// Works like [`program`], but copies whole packets.
pub(crate) fn untruncated(select: Select) -> Vec<Instruction> {
    let mut instructions = program(select);
    for (code, _, _, length) in &mut instructions {
        if *code == RETURN && *length == SNAP_LENGTH {
            *length = u16::MAX.into();
        }
    }
    instructions
}

#[derive(Default)]
struct Program(Vec<Instruction>);

impl Program {
    fn op(&mut self, code: u16, k: u32) -> &mut Self {
        self.0.push((code, 0, 0, k));
        self
    }

    /// Emits a test whether the accumulator is one of `values`, followed by the code for either result.
    fn branch(
        &mut self,
        values: &[u32],
        then: impl FnOnce(&mut Self) -> &mut Self,
        otherwise: impl FnOnce(&mut Self) -> &mut Self,
    ) -> &mut Self {
        for (index, value) in values.iter().enumerate() {
            self.0.push((JUMP_IF_EQUAL, (values.len() - index) as u8, 0, *value));
        }

        let to_otherwise = self.0.len();
        then(self.op(JUMP, 0));
        let to_end = self.0.len();
        otherwise(self.op(JUMP, 0));

        self.0[to_otherwise] = (JUMP, 0, 0, (to_end - to_otherwise) as u32);
        self.0[to_end] = (JUMP, 0, 0, (self.0.len() - to_end - 1) as u32);
        self
    }

    fn when(&mut self, values: &[u32], then: impl FnOnce(&mut Self) -> &mut Self) -> &mut Self {
        self.branch(values, then, |program| program)
    }

    fn accept(&mut self, values: &[u32]) -> &mut Self {
        self.when(values, |program| program.op(RETURN, SNAP_LENGTH))
    }

    /// Loads the field at `offset`, and then skips `length` bytes.
    fn load_and_skip(&mut self, load: u16, offset: u32, length: u32) -> &mut Self {
        self.op(load, offset).op(SAVE, 0).op(X_TO_A, 0).op(ADD, length).op(A_TO_X, 0).op(LOAD_SAVED, 0)
    }

    /// Skips an Ethernet header with up to two VLAN tags, and loads the EtherType.
    fn skip_ethernet(&mut self) -> &mut Self {
        self.load_and_skip(LOAD_HALF_AT_X, 12, 14);
        for _ in 0..2 {
            self.when(&[0x8100, 0x88a8], |vlan| vlan.load_and_skip(LOAD_HALF_AT_X, 2, 4));
        }
        self
    }

    /// Skips an IPv4 header, and loads its protocol.
    fn skip_ipv4(&mut self) -> &mut Self {
        self.op(LOAD_BYTE_AT_X, 9).op(SAVE, 0);
        self.op(LOAD_BYTE_AT_X, 0).op(AND, 0xf).op(SHIFT_LEFT, 2).op(ADD_X, 0).op(A_TO_X, 0);
        self.op(LOAD_SAVED, 0)
    }

    /// Skips an IPv6 header, and loads the type of the next header. Rejects packets with any other EtherType.
    fn skip_ipv6(&mut self) -> &mut Self {
        self.branch(&[0x86dd], |ipv6| ipv6.load_and_skip(LOAD_BYTE_AT_X, 6, 40), |other| other.op(RETURN, 0))
    }

    /// Examines the network header at `X`, whose EtherType is in the accumulator.
    fn network(&mut self, select: Select, is_inner: bool) -> &mut Self {
        if select == Select::Neighbors {
            self.accept(&[0x0806, plan::floating::TUNNELED_ARP.into()]);
        }

        self.branch(&[0x0800], Self::skip_ipv4, Self::skip_ipv6);
        self.op(SAVE, 1);
        self.transport(select);

        if !is_inner && select != Select::Encrypted {
            // Recognize VXLAN by its flags (RFC 7348 section 5), because the port is configurable.
            self.op(LOAD_SAVED, 1).when(&[17], |udp| {
                udp.op(LOAD_WORD_AT_X, 8);
                udp.when(&[8 << 24], |vxlan| vxlan.load_and_skip(LOAD_HALF_AT_X, 28, 30).network(select, true))
            });
        }
        self
    }

    /// Examines the transport header at `X`, whose protocol is in the accumulator and in scratch slot 1.
    fn transport(&mut self, select: Select) -> &mut Self {
        match select {
            Select::Probe(mark) => {
                let mark = [u32::from(mark)];
                self.when(&[1, 58], |icmp| {
                    icmp.op(LOAD_BYTE_AT_X, 0).accept(&[1, 2, 3, 11]);
                    icmp.op(LOAD_HALF_AT_X, 4).accept(&mark)
                });
                self.op(LOAD_SAVED, 1).when(&[6, 17], |ports| {
                    ports.op(LOAD_HALF_AT_X, 0).accept(&mark);
                    ports.op(LOAD_HALF_AT_X, 2).accept(&mark)
                })
            }
            Select::Neighbors => self.when(&[58], |icmp| icmp.op(LOAD_BYTE_AT_X, 0).accept(&[135, 136])),
            // A message starts with its type and three zero bytes.
            Select::Encrypted => self.when(&[17], |udp| udp.op(LOAD_WORD_AT_X, 8).accept(&[1 << 24, 2 << 24, 4 << 24])),
        }
    }
}

pub(crate) fn program(select: Select) -> Vec<Instruction> {
    let mut program = Program::default();
    let has_ethernet_header = [libc::ARPHRD_ETHER.into(), libc::ARPHRD_LOOPBACK.into()];
    program.op(SET_X, 0).op(LOAD_WORD, HARDWARE_TYPE);
    program.branch(&has_ethernet_header, Program::skip_ethernet, |other| other.op(LOAD_WORD, PROTOCOL));
    program.network(select, false);
    program.op(RETURN, 0);
    program.0
}
