//! Finds the fields of `struct sk_buff` on a kernel without BTF.
//!
//! The verifier turns each access to `struct __sk_buff` into one to `struct sk_buff`, and the wanted fields are next to
//! those (include/linux/skbuff.h). The self-test shows whether that still holds for a new kernel.

use std::io;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd};

use super::Failure;
use super::syscall::bpf;

/// The variable `layout` in bpf/metadata.h: whether it is set, and then offsets in bytes.
pub(super) type Layout = [u32; 7];

/// Makes the program use the offsets that the loader has found in the kernel's BTF.
pub(super) const FROM_BTF: Layout = [0; 7];

// From linux/bpf.h.
const BPF_PROG_LOAD: libc::c_long = 5;
const BPF_OBJ_GET_INFO_BY_FD: libc::c_long = 15;
const BPF_PROG_TYPE_SCHED_CLS: u32 = 3;
const CLASS_MASK: u8 = 0x07;
const CLASS_LOAD: u8 = 0x01;

// Offsets in `struct __sk_buff`.
const PKT_TYPE: u8 = 4;
const PROTOCOL: u8 = 16;
const PRIORITY: u8 = 32;
const GSO_SIZE: u8 = 176;

/// The start of `union bpf_attr` for BPF_PROG_LOAD. The kernel takes the remaining fields as zero.
#[repr(C)]
struct LoadRequest {
    kind: u32,
    count: u32,
    instructions: u64,
    license: u64,
}

/// `union bpf_attr` for BPF_OBJ_GET_INFO_BY_FD.
#[repr(C)]
struct InfoRequest {
    descriptor: u32,
    length: u32,
    info: u64,
}

/// The start of `struct bpf_prog_info`.
#[repr(C)]
#[derive(Default)]
struct Info {
    kind: u32,
    id: u32,
    tag: [u8; 8],
    compiled_length: u32,
    translated_length: u32,
    compiled: u64,
    translated: u64,
}

/// Derives the layout from the verifier's translation of four small programs.
pub(super) fn from_verifier() -> Result<Layout, Failure> {
    let loads = [translate(PKT_TYPE)?, translate(PRIORITY)?, translate(PROTOCOL)?, translate(GSO_SIZE)?];
    // The kernel hides the translation if net.core.bpf_jit_harden is 2.
    let [&[pkt_type], &[priority], &[protocol], &[end, head, gso_size]] = loads.each_ref().map(Vec::as_slice) else {
        return Err("the kernel has no usable BTF, and its verifier does not reveal the layout of packets".into());
    };

    let is_set = 1;
    let ip_summed = pkt_type;
    let csum_start = priority.saturating_sub(4);
    let inner_transport_header = protocol.saturating_sub(6);
    let gso_type = gso_size + 20;
    Ok([is_set, ip_summed, csum_start, inner_transport_header, end, head, gso_type])
}

/// Returns the offsets of the loads with which the kernel reads a `field` of `struct __sk_buff`.
fn translate(field: u8) -> io::Result<Vec<u32>> {
    // `r0 = *(u32 *)(r1 + field)` and `exit`.
    let source: [[u8; 8]; 2] = [[0x61, 0x10, field, 0, 0, 0, 0, 0], [0x95, 0, 0, 0, 0, 0, 0, 0]];
    let instructions = source.as_ptr() as u64;
    let mut load =
        LoadRequest { kind: BPF_PROG_TYPE_SCHED_CLS, count: 2, instructions, license: c"GPL".as_ptr() as u64 };
    // SAFETY: the request points to `count` instructions and a C string, which the kernel only reads.
    let descriptor = unsafe { bpf(BPF_PROG_LOAD, &mut load) }?;
    // SAFETY: the kernel has returned a new descriptor.
    let program = unsafe { OwnedFd::from_raw_fd(descriptor) };

    let mut translated = [[0_u8; 8]; 32];
    let translated_length = size_of_val(&translated) as u32;
    let mut info = Info { translated_length, translated: translated.as_mut_ptr() as u64, ..Info::default() };
    let length = size_of::<Info>() as u32;
    let mut request = InfoRequest { descriptor: program.as_raw_fd() as u32, length, info: &raw mut info as u64 };
    // SAFETY: the kernel writes at most `length` bytes to `info`, and `translated_length` bytes to `translated`.
    unsafe { bpf(BPF_OBJ_GET_INFO_BY_FD, &mut request) }?;

    let loads = translated.iter().filter(|instruction| instruction[0] & CLASS_MASK == CLASS_LOAD);
    Ok(loads.map(|instruction| u16::from_le_bytes([instruction[2], instruction[3]]).into()).collect())
}
