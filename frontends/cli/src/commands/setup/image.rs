//! Builds the image of the test container, so that setup needs no download.
//!
//! Its only file is a program that sleeps. Mounting one from the host would fail under SELinux or with Docker's snap,
//! and importing Trunkline's own binary would take many seconds on an SD card.

/// The image's name. The registry part keeps a runtime from ever looking for it on the internet.
pub(super) const NAME: &str = "localhost/trunkline-setup";
/// The path of the program.
pub(super) const PROGRAM: &str = "/sleep";

/// `nanosleep` for two minutes, then `exit`, so that the container ends even if setup is killed.
const X86_64: [&[u8]; 8] = [
    &[0x6a, 0, 0x6a, 120], // push 0; push 120
    &[0x48, 0x89, 0xe7],   // mov rdi, rsp
    &[0x31, 0xf6],         // xor esi, esi
    &[0x6a, 35, 0x58],     // push SYS_nanosleep; pop rax
    &[0x0f, 0x05],         // syscall
    &[0x31, 0xff],         // xor edi, edi
    &[0x6a, 60, 0x58],     // push SYS_exit; pop rax
    &[0x0f, 0x05],         // syscall
];

/// The equivalent of [`X86_64`].
const AARCH64: [u32; 9] = [
    0xd280_0f01, // mov x1, #120
    0xa9bf_7fe1, // stp x1, xzr, [sp, #-16]!
    0x9100_03e0, // mov x0, sp
    0xd280_0001, // mov x1, #0
    0xd280_0ca8, // mov x8, #SYS_nanosleep
    0xd400_0001, // svc #0
    0xd280_0000, // mov x0, #0
    0xd280_0ba8, // mov x8, #SYS_exit
    0xd400_0001, // svc #0
];

const LOAD_ADDRESS: u64 = 0x40_0000;
const LARGEST_PAGE_BYTES: u64 = 0x1_0000;
const FILE_HEADER_BYTES: u16 = 64;
const PROGRAM_HEADER_BYTES: u16 = 56;
const TAR_BLOCK_BYTES: usize = 512;

/// Returns the root file system as a tar archive, or `None` for an architecture without a program.
pub(super) fn archive() -> Option<Vec<u8>> {
    let program = match std::env::consts::ARCH {
        "x86_64" => executable(libc::EM_X86_64, &X86_64.concat()),
        "aarch64" => executable(libc::EM_AARCH64, AARCH64.map(u32::to_le_bytes).as_flattened()),
        _ => return None,
    };
    Some(tar(PROGRAM.trim_start_matches('/'), &program))
}

/// Wraps `code` in a 64-bit little-endian executable with one segment. See elf(5).
fn executable(machine: u16, code: &[u8]) -> Vec<u8> {
    let headers = u64::from(FILE_HEADER_BYTES + PROGRAM_HEADER_BYTES);
    let size = headers + code.len() as u64;

    let mut file = b"\x7fELF\x02\x01\x01".to_vec();
    file.resize(libc::EI_NIDENT, 0);
    file.extend([libc::ET_EXEC, machine].map(u16::to_le_bytes).as_flattened());
    file.extend(libc::EV_CURRENT.to_le_bytes());
    // The entry point, the offsets of the program and section headers, and the flags.
    file.extend([LOAD_ADDRESS + headers, FILE_HEADER_BYTES.into(), 0].map(u64::to_le_bytes).as_flattened());
    file.extend(0_u32.to_le_bytes());
    // There is one program header, and no section.
    file.extend([FILE_HEADER_BYTES, PROGRAM_HEADER_BYTES, 1, 0, 0, 0].map(u16::to_le_bytes).as_flattened());

    file.extend([libc::PT_LOAD, libc::PF_R | libc::PF_X].map(u32::to_le_bytes).as_flattened());
    file.extend([0, LOAD_ADDRESS, LOAD_ADDRESS, size, size, LARGEST_PAGE_BYTES].map(u64::to_le_bytes).as_flattened());
    file.extend(code);
    file
}

/// Archives one executable file that belongs to root. See tar(5).
fn tar(name: &str, contents: &[u8]) -> Vec<u8> {
    // The name, mode, owner, group, size and time precede the checksum, which counts as spaces.
    let before = format!("{name:\0<100}{:07o}\0{:07o}\0{:07o}\0{:011o}\0{:011o}\0", 0o755, 0, 0, contents.len(), 0);
    let after = format!("0{:\0<100}ustar\0{}", "", "00");
    let checksum: u32 = before.bytes().chain([b' '; 8]).chain(after.bytes()).map(u32::from).sum();

    let mut archive = format!("{before}{checksum:06o}\0 {after}").into_bytes();
    archive.resize(TAR_BLOCK_BYTES, 0);
    archive.extend(contents);
    archive.resize(archive.len().next_multiple_of(TAR_BLOCK_BYTES) + 2 * TAR_BLOCK_BYTES, 0);
    archive
}

#[cfg(test)]
mod tests {
    use std::io::ErrorKind;
    use std::process::Command;
    use std::time::Duration;

    use kernel::child;

    use super::*;

    #[test]
    fn archive_has_a_program_that_keeps_running() {
        let root = tempfile::tempdir().unwrap();
        let unpacked =
            child::output(Command::new("tar").arg("-xC").arg(root.path()), &archive().unwrap(), child::TIMEOUT);
        assert!(unpacked.unwrap().status.success());

        let mut program = Command::new(format!("{}{PROGRAM}", root.path().display()));
        assert_eq!(
            child::output(&mut program, &[], Duration::from_millis(300)).unwrap_err().kind(),
            ErrorKind::TimedOut
        );
    }
}
