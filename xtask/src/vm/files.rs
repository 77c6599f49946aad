//! Creates a virtual machine's temporary directory and initramfs.

use std::collections::hash_map::RandomState;
use std::fs::{self, File};
use std::hash::BuildHasher;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};

use super::cpio::Archive;
use super::kernel::Kernel;
use crate::error::Error;
use crate::process;
use crate::setup::services;

/// The modules that the guest needs to mount its root, in load order.
const EARLY_MODULES: [&str; 4] = ["virtio_pci", "virtio_console", "virtiofs", "overlay"];

/// Returns 64 random bits, derived from the standard library's hash seed.
pub(super) fn random() -> u64 {
    RandomState::new().hash_one(0)
}

/// A private temporary directory. A child process removes it when its stdin closes, so cleanup happens even if this
/// process is killed.
pub(super) struct RunDir {
    path: PathBuf,
    remover: Child,
}

impl RunDir {
    pub(super) fn new() -> Result<RunDir, Error> {
        // The path goes on the kernel command line, so it must not contain whitespace.
        let temp = Some(std::env::temp_dir()).filter(|dir| !dir.to_string_lossy().contains(char::is_whitespace));
        let path = temp.unwrap_or_else(|| "/tmp".into()).join(format!("trunkline-vm-{:016x}", random()));
        fs::DirBuilder::new().mode(0o700).create(&path).map_err(Error::file("create", &path))?;
        let mut command = process::command("sh");
        command.args(["-c", r#"trap "" INT TERM HUP QUIT; read -r _; rm -rf "$1""#, "sh"]).arg(&path);
        command.current_dir("/").stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());
        let remover = command.spawn().map_err(process::start_error(&command))?;
        Ok(RunDir { path, remover })
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the path of a file in this directory.
    pub(super) fn file(&self, name: &str) -> PathBuf {
        self.path.join(name)
    }

    /// Writes a file in this directory.
    pub(super) fn write(&self, name: &str, contents: impl AsRef<[u8]>) -> Result<(), Error> {
        fs::write(self.file(name), contents).map_err(Error::file("write", self.file(name)))
    }

    /// Creates an empty file in this directory.
    pub(super) fn create(&self, name: &str) -> Result<File, Error> {
        File::create(self.file(name)).map_err(Error::file("create", self.file(name)))
    }

    /// Returns the last lines of a file in this directory, for error messages.
    pub(super) fn tail(&self, name: &str, lines: usize) -> String {
        let text = fs::read(self.file(name)).unwrap_or_default();
        let text = String::from_utf8_lossy(&text);
        let all: Vec<&str> = text.lines().collect();
        all[all.len().saturating_sub(lines)..].join("\n")
    }
}

impl Drop for RunDir {
    fn drop(&mut self) {
        drop(self.remover.stdin.take());
        // A failure only leaves a temporary directory behind.
        let _ = self.remover.wait();
    }
}

/// Builds an initramfs with BusyBox, the early modules and their dependencies, and the init script.
pub(super) fn initramfs(kernel: &Kernel) -> Result<Vec<u8>, Error> {
    let mut archive = Archive::new();
    let mut names = String::new();
    archive.directory("bin");
    archive.directory("modules");
    for module in EARLY_MODULES {
        for path in kernel.module_files(module)? {
            let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
            if !names.lines().any(|known| known == name) {
                archive.file(&format!("modules/{name}"), &read(&path)?);
                names.push_str(&name);
                names.push('\n');
            }
        }
    }
    archive.file("modules/list", names.as_bytes());
    archive.file("bin/busybox", &read(&services::busybox()?)?);
    archive.file("init", include_bytes!("init.sh"));
    Ok(archive.finish())
}

fn read(path: &Path) -> Result<Vec<u8>, Error> {
    fs::read(path).map_err(Error::file("read", path))
}
