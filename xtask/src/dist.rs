//! `cargo xtask dist`: builds the shipped binaries. They are linked statically, so they run on any distribution.

use std::fs;
use std::path::PathBuf;

use crate::architecture::Architecture;
use crate::error::Error;
use crate::setup::packages;
use crate::{apt, cargo, process, progress, web};

/// The shipped binaries: the daemon with its CLI, and the plugins for Podman and CNI.
pub(crate) const BINARIES: [&str; 3] = ["trunkline", "trunkline-netavark", "trunkline-cni"];

/// The cargo arguments that select the shipped packages.
pub(crate) const PACKAGES: [&str; 3] =
    ["--package=trunkline", "--package=trunkline-netavark", "--package=trunkline-cni-shim"];

/// How much time to spend on optimization.
#[derive(Clone, Copy)]
pub(crate) enum Profile {
    /// For a user who waits for the build.
    Install,
    /// For published artifacts and benchmarks, with link-time optimization.
    Release,
}

impl Profile {
    /// Returns the name of the profile in `Cargo.toml`.
    fn name(self) -> &'static str {
        match self {
            Self::Install => "quick",
            Self::Release => "dist",
        }
    }
}

/// The option to reuse existing binaries.
#[derive(clap::Args, Default)]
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

    /// Returns the subdirectory for another architecture if the user specified a directory, or else builds it.
    pub(crate) fn or_cross_build(&self, architecture: Architecture) -> Result<PathBuf, Error> {
        match self.bin_dir.as_ref().map(|directory| directory.join(architecture.name())) {
            Some(directory) => directory.canonicalize().map_err(Error::file("open", directory)),
            None => cross_build(architecture),
        }
    }

    /// Returns the directory of the web page. Builds the page unless the user's directory contains it.
    pub(crate) fn page(&self) -> Result<PathBuf, Error> {
        let given = self.bin_dir.as_ref().and_then(|directory| directory.join("web").canonicalize().ok());
        given.map_or_else(web::build, Ok)
    }
}

/// Builds the shipped binaries and the web page, and prints their directory.
pub(crate) fn run() -> Result<(), Error> {
    // A missing Node.js should fail before the long compilation.
    web::install_tools()?;
    let directory = build(Profile::Install)?;
    web::build_into(&directory)?;
    println!("{}", directory.display());
    Ok(())
}

/// Builds all shipped binaries for this machine and returns the directory that contains them.
pub(crate) fn build(profile: Profile) -> Result<PathBuf, Error> {
    build_for(&cargo::rustc("host")?, profile, cargo::metadata()?.target_directory.join("dist"))
}

/// Installs the compilers for another architecture, and builds all shipped binaries with them.
fn cross_build(architecture: Architecture) -> Result<PathBuf, Error> {
    let triple = architecture.triple();
    if process::find(&cross_compiler(&triple)).is_none() {
        let compiler = format!("gcc-{}-linux-gnu", architecture.machine().replace('_', "-"));
        apt::install(&[&compiler, &format!("libc6-dev-{}-cross", architecture.name())])?;
    }
    let library = process::output(process::command("rustc").args(["--print=target-libdir", "--target", &triple]))?;
    if !fs::exists(library.trim()).unwrap_or(false) {
        process::run(process::command("rustup").args(["target", "add", &triple]))?;
    }
    build_for(
        &triple,
        Profile::Release,
        cargo::metadata()?.target_directory.join(format!("dist-{}", architecture.name())),
    )
}

/// Returns the name of Debian's C compiler for another target.
fn cross_compiler(triple: &str) -> String {
    format!("{}-gcc", triple.replace("-unknown", ""))
}

fn build_for(triple: &str, profile: Profile, directory: PathBuf) -> Result<PathBuf, Error> {
    fs::create_dir_all(&directory).map_err(Error::file("create", &directory))?;
    let output = progress::phase(&format!("Building for {triple}"), || compile(triple, profile.name()))?;
    for name in BINARIES {
        let built = output.join(name);
        if !is_static(&fs::read(&built).map_err(Error::file("read", &built))?) {
            let violation = format!("{} is not statically linked\nhint: unset RUSTFLAGS", built.display());
            return Err(Error::Rules { violations: vec![violation] });
        }
        let shipped = directory.join(name);
        // A running binary cannot be overwritten (ETXTBSY), but it can be replaced.
        let _ = fs::remove_file(&shipped);
        fs::copy(&built, &shipped).map_err(Error::file("write", &shipped))?;
    }
    Ok(directory)
}

/// Runs `cargo build` and returns its output directory.
fn compile(triple: &str, profile: &str) -> Result<PathBuf, Error> {
    let mut command = cargo::command();
    // An explicit target keeps the flags away from build scripts and macros.
    command.args(["build", "--locked", "--bins", "--profile", profile, "--target", triple]).args(PACKAGES);
    if triple != cargo::rustc("host")? {
        command.arg("--config").arg(format!("target.{triple}.linker='{}'", cross_compiler(triple)));
    }
    command.arg("--config").arg(format!("target.{triple}.rustflags=['-Ctarget-feature=+crt-static']"));
    process::run(&mut command)?;
    Ok(cargo::metadata()?.target_directory.join(triple).join(profile))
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
