//! `cargo xtask bpf`: compiles the port filter. The object is committed, so that building Trunkline needs no clang.

use std::fs;
use std::path::{Path, PathBuf};

use crate::error::Error;
use crate::scratch::ScratchDir;
use crate::setup::packages;
use crate::{cargo, process};

/// Debian 12, Debian 13 and Ubuntu 24.04 all have this version. Another one would generate other instructions.
const CLANG: &str = "clang-19";
pub(crate) const PACKAGES: packages::List = &[(CLANG, CLANG)];

const OBJECT: &str = "ports.o";

/// `-g` adds the type information with which the loader finds the kernel's fields. The flags after it keep the system's
/// headers, the compiler's build and the path of the clone out of the object.
const FLAGS: &str = "--target=bpfel -mcpu=v2 -std=gnu23 -O2 -Wall -Wextra -Werror \
                     -g -nostdinc -fno-ident -fdebug-compilation-dir=.";

fn directory() -> PathBuf {
    cargo::root().join("platform/kernel/bpf")
}

/// Replaces the committed object.
pub(crate) fn build() -> Result<(), Error> {
    compile(&directory().join(OBJECT))
}

/// Fails unless the committed object is what the source compiles to.
pub(crate) fn check() -> Result<(), Error> {
    let temporary = ScratchDir::new()?;
    let rebuilt = temporary.path().join(OBJECT);
    compile(&rebuilt)?;

    let committed = directory().join(OBJECT);
    if read(&rebuilt)? == read(&committed)? {
        return Ok(());
    }
    let violation = format!("{} does not match its source; run `cargo xtask bpf`", committed.display());
    Err(Error::Rules { violations: vec![violation] })
}

fn compile(output: &Path) -> Result<(), Error> {
    packages::install(&[PACKAGES])?;
    let mut command = process::command(CLANG);
    process::run(command.current_dir(directory()).args(FLAGS.split(' ')).args(["-c", "ports.c", "-o"]).arg(output))
}

fn read(path: &Path) -> Result<Vec<u8>, Error> {
    fs::read(path).map_err(Error::file("read", path))
}
