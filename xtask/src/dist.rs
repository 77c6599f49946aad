//! `cargo xtask dist`: builds the shipped binaries. They are linked statically, so they run on any distribution.

use std::fs;
use std::path::{Path, PathBuf};

use crate::error::Error;
use crate::setup::packages;
use crate::{cargo, process, progress};

/// A shipped binary.
pub(crate) struct Program {
    pub(crate) name: &'static str,
    package: &'static str,
    profile: &'static str,
    /// Whether to link without libc where that is supported, which halves the startup time.
    freestanding: bool,
}

const CNI: Program =
    Program { name: "trunkline-cni", package: "trunkline-cni-shim", profile: "plugin", freestanding: true };

/// The daemon with its CLI, and the plugins that container runtimes execute for every call.
pub(crate) const PROGRAMS: [Program; 3] = [
    Program { name: "trunkline", package: "trunkline", profile: "dist", freestanding: false },
    CNI,
    Program { name: "trunkline-netavark", package: "trunkline-netavark", profile: "plugin", freestanding: false },
];

/// The option to reuse existing binaries.
#[derive(clap::Args)]
pub(crate) struct Prebuilt {
    /// Use the binaries in this directory instead of building them
    #[arg(long, alias = "programs", env = "TRUNKLINE_BIN_DIR", value_name = "DIR")]
    bin_dir: Option<PathBuf>,
}

impl Prebuilt {
    /// Returns the directory that the user specified, or else the result of `build`.
    pub(crate) fn or_build(&self, build: impl FnOnce() -> Result<PathBuf, Error>) -> Result<PathBuf, Error> {
        match &self.bin_dir {
            Some(directory) => directory.canonicalize().map_err(Error::file("open", directory)),
            None => packages::install(&[packages::BUILD]).and_then(|()| build()),
        }
    }
}

/// Builds all shipped binaries and returns the directory that contains them.
pub(crate) fn build() -> Result<PathBuf, Error> {
    let target = cargo::metadata()?.target_directory;
    let directory = target.join("dist");
    fs::create_dir_all(&directory).map_err(Error::file("create", &directory))?;
    for program in &PROGRAMS {
        let built = progress::phase(&format!("Building {}", program.name), || compile(program, &target))?;
        let shipped = directory.join(program.name);
        // A running binary cannot be overwritten (ETXTBSY), but it can be replaced.
        let _ = fs::remove_file(&shipped);
        fs::copy(&built, &shipped).map_err(Error::file("write", &shipped))?;
    }
    Ok(directory)
}

/// Builds only the CNI plugin and returns its path.
pub(crate) fn cni() -> Result<PathBuf, Error> {
    compile(&CNI, &cargo::metadata()?.target_directory)
}

fn compile(program: &Program, target: &Path) -> Result<PathBuf, Error> {
    let triple = cargo::rustc("host")?;
    let mut command = cargo::command();
    // An explicit target keeps the flags away from build scripts and macros. Building one package at a time keeps the
    // daemon's features out of the plugins.
    command.args(["build", "--locked", "--profile", program.profile, "--target", &triple]);
    command.args(["--package", program.package, "--bin", program.name]);
    if program.freestanding && supports_freestanding(&triple) {
        command.arg("--no-default-features");
    } else {
        command.arg("--config").arg(format!("target.{triple}.rustflags=['-Ctarget-feature=+crt-static']"));
    }
    process::run(&mut command)?;
    let built = target.join(&triple).join(program.profile).join(program.name);
    let bytes = fs::read(&built).map_err(Error::file("read", &built))?;
    if !is_static(&bytes) {
        let violation = format!("{} is not statically linked\nhint: unset RUSTFLAGS", built.display());
        return Err(Error::Rules { violations: vec![violation] });
    }
    Ok(built)
}

/// Returns whether the CNI plugin has an entry point without libc for this target.
pub(crate) fn supports_freestanding(triple: &str) -> bool {
    ["x86_64-", "aarch64-"].iter().any(|architecture| triple.starts_with(architecture)) && triple.contains("-linux-")
}

/// Returns whether `program` is a 64-bit ELF file without a dynamic loader (PT_INTERP).
pub(crate) fn is_static(program: &[u8]) -> bool {
    const INTERPRETER: u32 = 3;
    let number = |at: usize, length: usize| {
        let bytes = program.get(at..at + length)?;
        Some(bytes.iter().rev().fold(0usize, |n, byte| n << 8 | usize::from(*byte)))
    };
    let headers = || Some((number(32, 8)?, number(54, 2)?, number(56, 2)?));
    let Some((start, size, count)) = headers().filter(|_| program.starts_with(b"\x7fELF\x02\x01")) else {
        return false;
    };
    (0..count).all(|n| number(start + n * size, 4).is_some_and(|kind| kind != INTERPRETER as usize))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Builds an ELF header followed by one program header of type `kind`.
    fn elf(kind: u8) -> Vec<u8> {
        let mut bytes = vec![0; 64 + 56];
        bytes[..6].copy_from_slice(b"\x7fELF\x02\x01");
        bytes[32] = 64;
        bytes[54] = 56;
        bytes[56] = 1;
        bytes[64] = kind;
        bytes
    }

    #[test]
    fn is_static_rejects_dynamic_and_invalid_binaries() {
        assert!(is_static(&elf(1)));
        assert!(!is_static(&elf(3)));
        assert!(!is_static(&elf(1)[..100][..60]), "truncated header");
        assert!(!is_static(b"#!/bin/sh"));
        // The test binary itself is dynamically linked.
        let own = std::env::current_exe().unwrap();
        assert!(!is_static(&fs::read(own).unwrap()));
    }
}
