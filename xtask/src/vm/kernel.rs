//! Downloads and caches Debian cloud kernels. Package names change with each security update, so they are looked up.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Stdio;

use super::files;
use crate::architecture::Architecture;
use crate::error::Error;
use crate::{apt, process};

/// The Debian release that ships each kernel series, used if the host's package lists lack the series.
const RELEASES: [(&str, &str); 3] = [("5.10", "bullseye"), ("6.1", "bookworm"), ("6.12", "trixie")];

/// The suites that have the later series. Debian drops a series from them some time after the next one has arrived.
const NEW_SUITES: [&str; 2] = ["trixie-backports", "sid"];

/// The name for whichever series is the newest in [`NEW_SUITES`].
pub(super) const NEWEST: &str = "newest";

/// An unpacked kernel.
pub(super) struct Kernel {
    dir: PathBuf,
    /// The kernel release, as printed by `uname -r`.
    pub(super) release: String,
}

impl Kernel {
    /// Returns the cached kernel of a series, or downloads the newest one.
    pub(super) fn prepare(series: &str) -> Result<Kernel, Error> {
        if series.is_empty() || !series.chars().all(|c| c.is_ascii_digit() || c == '.') {
            return Err(Error::Usage(format!(
                "invalid kernel {series:?}: expected a series such as 6.12, or {NEWEST}"
            )));
        }
        let cache = apt::cache()?;
        let dir = cache.join(format!("kernel-{series}"));
        let lock = File::create(cache.join("lock")).map_err(Error::file("create", cache.join("lock")))?;
        lock.lock().map_err(Error::file("lock", cache.join("lock")))?;
        if !dir.exists() {
            let scratch = cache.join(format!("new-{:016x}", files::random()));
            fs::create_dir(&scratch).map_err(Error::file("create", &scratch))?;
            let fetched = fetch(series, &scratch)
                .and_then(|()| fs::rename(scratch.join("root"), &dir).map_err(Error::file("create", &dir)));
            let _ = fs::remove_dir_all(&scratch);
            fetched?;
        }
        let release = only_entry(&dir.join("lib/modules"))?;
        Ok(Kernel { dir, release })
    }

    /// Returns the path of the compressed kernel image.
    pub(super) fn image(&self) -> PathBuf {
        // Newer packages keep it next to the modules.
        let with_modules = self.modules().join(&self.release).join("vmlinuz");
        if with_modules.is_file() { with_modules } else { self.dir.join(format!("boot/vmlinuz-{}", self.release)) }
    }

    /// Returns the path of the unpacked `lib/modules` directory.
    pub(super) fn modules(&self) -> PathBuf {
        self.dir.join("lib/modules")
    }

    /// Returns the files to load for a module, dependencies first. The list is empty for a built-in module.
    pub(super) fn module_files(&self, module: &str) -> Result<Vec<PathBuf>, Error> {
        let mut command = process::command("modprobe");
        command.arg("-d").arg(&self.dir).args(["-S", &self.release, "-D", module]);
        let lines = process::output(&mut command)?;
        let insmod = |line: &str| line.strip_prefix("insmod ").map(|path| PathBuf::from(path.trim()));
        Ok(lines.lines().filter_map(insmod).collect())
    }
}

/// Returns the series that `name` stands for, which is `name` itself unless it is [`NEWEST`].
pub(crate) fn resolve_series(name: &str) -> Result<String, Error> {
    if name != NEWEST {
        return Ok(name.to_owned());
    }

    let mut versions = Vec::new();
    for suite in NEW_SUITES {
        let options = apt::private_lists(suite, Architecture::Amd64)?;
        let images = apt::search(&options, "^linux-image-[0-9][^ ]*-cloud-amd64$")?;
        versions.extend(images.iter().map(|package| apt::version_key(package)));
    }
    match versions.iter().max().map(Vec::as_slice) {
        Some([major, minor, ..]) => Ok(format!("{major}.{minor}")),
        _ => Err(not_offered(name, &NEW_SUITES)),
    }
}

fn not_offered(series: &str, suites: &[&str]) -> Error {
    let reason = format!("Debian does not offer it in {}", suites.join(" or "));
    Error::NoKernel { series: series.to_owned(), reason }
}

/// Downloads and unpacks the series' newest kernel into `scratch/root`.
fn fetch(series: &str, scratch: &Path) -> Result<(), Error> {
    download(series, scratch)?;
    let root = scratch.join("root");
    fs::create_dir(&root).map_err(Error::file("create", &root))?;
    unpack(scratch, &root)?;
    let release = only_entry(&root.join("lib/modules"))?;
    process::run(process::command("depmod").arg("-b").arg(&root).arg(&release))
}

/// Downloads the packages of the series' newest kernel into `dir`, from this machine's release if that has them.
fn download(series: &str, dir: &Path) -> Result<(), Error> {
    if download_from(&[], series, dir)? {
        return Ok(());
    }
    // The package lists may be missing or stale. Only root can update them; other users fall back to private lists.
    if process::is_root() && apt::update(&[]).is_ok() && download_from(&[], series, dir)? {
        return Ok(());
    }

    let suites = match RELEASES.iter().find(|(known, _)| *known == series) {
        Some((_, release)) => vec![*release],
        None => NEW_SUITES.to_vec(),
    };
    for suite in &suites {
        if download_from(&apt::private_lists(suite, Architecture::Amd64)?, series, dir)? {
            return Ok(());
        }
    }
    Err(not_offered(series, &suites))
}

/// Downloads the newest available kernel of the series. Returns `false` if none is available.
fn download_from(options: &[String], series: &str, dir: &Path) -> Result<bool, Error> {
    let pattern = format!("^linux-(image|binary)-{}\\.[^ ]*-cloud-amd64(-unsigned)?$", series.replace('.', "\\."));
    let offered = apt::search(options, &pattern)?;
    let mut images: Vec<&String> = offered.iter().filter(|package| package.starts_with("linux-image-")).collect();
    images.sort_by_key(|package| std::cmp::Reverse(apt::version_key(package)));

    // Lists can name packages that the mirror no longer has, as they do after a release's security support ends.
    for image in images {
        let packages = contents_of(image, &offered);
        eprintln!("+ apt-get download {}", packages.join(" "));
        if packages.iter().all(|package| apt::download(options, package, dir).is_ok()) {
            return Ok(true);
        }
        // Half of this kernel must not be unpacked together with the next one.
        fs::remove_dir_all(dir).and_then(|()| fs::create_dir(dir)).map_err(Error::file("empty", dir))?;
    }
    Ok(false)
}

/// Returns the packages with the files of the package `image`. Since Linux 6.19, that only depends on three others.
fn contents_of(image: &str, offered: &[String]) -> Vec<String> {
    let binary = image.replacen("linux-image-", "linux-binary-", 1);
    if offered.contains(&binary) {
        let part = |prefix| image.replacen("linux-image-", prefix, 1);
        vec![part("linux-modules-"), part("linux-base-"), binary]
    } else {
        vec![image.to_owned()]
    }
}

/// Extracts the kernel image and modules from the packages in `dir`, and decompresses the modules for the guests.
fn unpack(dir: &Path, root: &Path) -> Result<(), Error> {
    let script = r#"
        set -e -o pipefail
        for package in "$1"/*.deb; do dpkg --fsys-tarfile "$package" | tar -x -C "$2"; done
        [ -d "$2/lib/modules" ] || { mkdir -p "$2/lib"; mv "$2/usr/lib/modules" "$2/lib/"; }
        rm -rf "$2/usr" "$2/etc"
        find "$2/lib/modules" -name '*.ko.xz' -print0 | xargs -0 -r -n64 xz -d
    "#;
    let mut command = process::command("bash");
    command.args(["-c", script, "unpack"]).arg(dir).arg(root).stdin(Stdio::null());
    match process::status(&mut command)? {
        status if status.success() => Ok(()),
        status => Err(Error::Failed { command: "dpkg --fsys-tarfile".to_owned(), status }),
    }
}

fn only_entry(dir: &Path) -> Result<String, Error> {
    let entry = fs::read_dir(dir).map_err(Error::file("read", dir))?.next();
    let entry = entry.unwrap_or_else(|| Err(std::io::ErrorKind::NotFound.into()));
    let entry = entry.map_err(Error::file("find a kernel in", dir))?;
    Ok(entry.file_name().to_string_lossy().into_owned())
}

#[cfg(test)]
mod tests {
    use crate::apt::version_key;

    #[test]
    fn kernel_packages_sort_by_numeric_version() {
        let older = ["linux-image-6.1.0-9-cloud-amd64", "linux-image-6.12.9+deb12-cloud-amd64-unsigned"];
        let newer = ["linux-image-6.1.0-56-cloud-amd64", "linux-image-6.12.117+deb12-cloud-amd64-unsigned"];
        for (older, newer) in older.iter().zip(newer) {
            assert!(version_key(older) < version_key(newer), "{older} {newer}");
        }
    }
}
