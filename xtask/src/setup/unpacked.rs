//! Packages that are unpacked into the cache instead of being installed.

use std::fs::{self, File};
use std::path::Path;

use crate::architecture::Architecture;
use crate::error::Error;
use crate::scratch::ScratchDir;
use crate::{apt, process, progress};

/// Unpacks Consul from Debian 11, the last release that packages it.
pub(crate) fn consul() -> Result<(), Error> {
    if process::find("consul").is_some() {
        return Ok(());
    }
    unpack("consul-1.8", &["consul"], Some("bullseye"), "usr/bin").map_err(|error| Error::NoConsul(Box::new(error)))
}

/// Unpacks firewalld. Installing it would start the service and firewall this machine.
pub(crate) fn firewalld() -> Result<(), Error> {
    unpack("firewalld", &["firewalld", "python3-firewall"], None, "")
}

/// Unpacks Podman 4 from Debian 12, with the libraries that Debian 13 lacks. Podman 5 has no CNI backend.
pub(crate) fn podman_with_cni() -> Result<(), Error> {
    unpack("podman-4", &["podman", "libassuan0", "libdevmapper1.02.1", "libsubid4"], Some("bookworm"), "")
}

/// Unpacks Prometheus from Debian 12, whose package includes promtool. Installing it would start the service.
pub(crate) fn prometheus() -> Result<(), Error> {
    unpack("prometheus-2", &["prometheus"], Some("bookworm"), "usr/bin")
}

/// Unpacks packages of Debian 13 as `name` in the cache, with the dependencies that the root file system `base` lacks.
pub(super) fn closure(name: &str, target: Architecture, packages: &[&str], base: Option<&Path>) -> Result<(), Error> {
    let destination = apt::cache()?.join(name);
    if destination.exists() {
        return Ok(());
    }
    let debs = progress::phase(&format!("Downloading {name}"), || {
        apt::download_closure("trixie", target, packages, base).and_then(|debs| extract_all(debs.path()).map(|()| debs))
    })?;
    fs::rename(debs.path().join("root"), &destination).map_err(Error::file("create", &destination))
}

/// Makes `subdirectory` of the packages available as `name` in the cache. `suite` defaults to this machine's release.
fn unpack(name: &str, packages: &[&str], suite: Option<&str>, subdirectory: &str) -> Result<(), Error> {
    let cache = apt::cache()?;
    let destination = cache.join(name);
    let lock = File::create(cache.join("lock")).map_err(Error::file("create", cache.join("lock")))?;
    lock.lock().map_err(Error::file("lock", cache.join("lock")))?;
    if destination.exists() {
        return Ok(());
    }
    let scratch = ScratchDir::new_in(&cache)?;
    progress::phase(&format!("Downloading {name}"), || extract(suite, packages, scratch.path()))?;
    let extracted = scratch.path().join("root").join(subdirectory);
    fs::rename(extracted, &destination).map_err(Error::file("create", &destination))
}

fn extract(suite: Option<&str>, packages: &[&str], directory: &Path) -> Result<(), Error> {
    let options = match suite {
        Some(suite) => apt::private_lists(suite, Architecture::host()?)?,
        None => apt::update(&[]).map(|()| Vec::new())?,
    };
    for package in packages {
        apt::download(&options, package, directory)?;
    }
    extract_all(directory)
}

fn extract_all(directory: &Path) -> Result<(), Error> {
    let script = r#"for file in *.deb; do dpkg-deb -x "$file" root; done"#;
    process::output(process::command("sh").args(["-ec", script]).current_dir(directory)).map(drop)
}
