//! Stages the contents of a package.

use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};

use super::Packing;
use crate::error::Error;
use crate::{cargo, process};

/// The staging directory that becomes the package's root.
pub(crate) struct Tree {
    root: PathBuf,
}

impl Tree {
    /// Creates an empty staging directory, replacing any existing one.
    pub(crate) fn new(root: PathBuf) -> Result<Self, Error> {
        let _ = fs::remove_dir_all(&root);
        fs::create_dir_all(&root).map_err(Error::file("create", &root))?;
        let tree = Self { root };
        tree.mode(&tree.root, 0o755)?;
        Ok(tree)
    }

    pub(crate) fn root(&self) -> &Path {
        &self.root
    }

    pub(crate) fn remove(self) -> Result<(), Error> {
        fs::remove_dir_all(&self.root).map_err(Error::file("remove", &self.root))
    }

    /// Returns the staging path for `path` and creates its parent directories.
    fn destination(&self, path: &str) -> Result<PathBuf, Error> {
        let destination = self.root.join(path);
        let mut missing: Vec<&Path> =
            destination.ancestors().skip(1).take_while(|directory| !directory.exists()).collect();
        while let Some(directory) = missing.pop() {
            fs::create_dir(directory).map_err(Error::file("create", directory))?;
            // Set the mode explicitly so that it does not depend on the umask.
            self.mode(directory, 0o755)?;
        }
        Ok(destination)
    }

    fn mode(&self, path: &Path, mode: u32) -> Result<(), Error> {
        fs::set_permissions(path, fs::Permissions::from_mode(mode)).map_err(Error::file("set the mode of", path))
    }

    pub(crate) fn copy(&self, source: &Path, path: &str, mode: u32) -> Result<PathBuf, Error> {
        let destination = self.destination(path)?;
        fs::copy(source, &destination).map_err(Error::file("copy", source))?;
        self.mode(&destination, mode)?;
        Ok(destination)
    }

    /// Copies a directory of non-executable files recursively.
    pub(crate) fn copy_directory(&self, source: &Path, path: &str) -> Result<(), Error> {
        for entry in super::files(source)? {
            let target = format!("{path}/{}", super::name(&entry));
            if entry.is_dir() {
                self.copy_directory(&entry, &target)?;
            } else {
                self.copy(&entry, &target, 0o644)?;
            }
        }
        Ok(())
    }

    pub(crate) fn write(&self, path: &str, text: &str, mode: u32) -> Result<PathBuf, Error> {
        let destination = self.destination(path)?;
        fs::write(&destination, text).map_err(Error::file("write", &destination))?;
        self.mode(&destination, mode)?;
        Ok(destination)
    }

    pub(super) fn link(&self, target: &str, path: &str) -> Result<(), Error> {
        let destination = self.destination(path)?;
        symlink(target, &destination).map_err(Error::file("create", &destination))
    }

    /// Generates the man pages and installs each one, compressed, in the directory for its section.
    pub(super) fn manual(&self, program: &Path) -> Result<(), Error> {
        let staging = self.root.join("man-pages");
        fs::create_dir(&staging).map_err(Error::file("create", &staging))?;
        process::output(process::command(program).arg("man").arg(&staging))?;
        for page in super::files(&staging)? {
            let section = page.extension().unwrap_or_default().to_string_lossy();
            compress(&self.copy(&page, &format!("usr/share/man/man{section}/{}", super::name(&page)), 0o644)?)?;
        }
        fs::remove_dir_all(&staging).map_err(Error::file("remove", &staging))
    }

    /// Writes a minimal Debian changelog and installs the project's changelog as NEWS.md.
    pub(super) fn changelog(&self, version: &str, changed: &str) -> Result<(), Error> {
        let date = process::output(process::command("date").args(["-u", "-R", "-d", &format!("@{changed}")]))?;
        let text = format!(
            "trunkline ({version}) unstable; urgency=medium\n\n  * See NEWS.md.gz for release notes.\n\n -- \
             {MAINTAINER}  {}\n",
            date.trim()
        );
        let path = "usr/share/doc/trunkline/changelog";
        compress(&self.write(path, &text, 0o644)?)?;
        let release_notes = self.copy(&cargo::root().join("CHANGELOG.md"), "usr/share/doc/trunkline/NEWS.md", 0o644)?;
        compress(&release_notes)
    }

    /// Writes the control file, maintainer scripts and checksums to `DEBIAN/`.
    pub(super) fn control(&self, version: &str, architecture: &str, packing: Packing) -> Result<(), Error> {
        let installed = process::output(process::command("du").args(["-sk", "--apparent-size"]).arg(&self.root))?;
        let kibibytes = installed.split_whitespace().next().unwrap_or("0");
        let homepage = super::homepage().map(|url| format!("Homepage: {url}\n")).unwrap_or_default();
        // apt installs recommended packages, and Debian's etcd starts a server without authentication.
        let control = format!(
            "Package: trunkline\nVersion: {version}\nArchitecture: {architecture}\nMaintainer: {MAINTAINER}\n\
             Installed-Size: {kibibytes}\nPre-Depends: init-system-helpers (>= 1.54~)\n\
             Depends: nftables\nRecommends: tcpdump\n\
             Suggests: etcd-server (>= 3.4), serf, docker.io, podman, containerd, iptables\n\
             Section: net\nPriority: optional\n\
             {homepage}{DESCRIPTION}"
        );
        self.write("DEBIAN/control", &control, 0o644)?;
        self.write("DEBIAN/conffiles", "/etc/trunkline/trunkline.toml\n", 0o644)?;
        self.copy(&cargo::root().join("packaging/preinst"), "DEBIAN/preinst", 0o755)?;
        self.copy(&cargo::root().join("packaging/debian/triggers"), "DEBIAN/triggers", 0o644)?;
        for script in ["postinst", "prerm", "postrm"] {
            self.copy(&cargo::root().join("packaging/debian").join(script), &format!("DEBIAN/{script}"), 0o755)?;
        }
        if packing == Packing::Release {
            let sums = "find . -path ./DEBIAN -prune -o -type f -print0 | sort -z | xargs -0 md5sum | sed 's, \\./, ,'";
            let sums = process::output(process::command("sh").args(["-c", sums]).current_dir(&self.root))?;
            self.write("DEBIAN/md5sums", &sums, 0o644)?;
        }
        Ok(())
    }
}

/// dpkg requires an email address and the project has none yet, so this uses a reserved domain (RFC 2606).
pub(crate) const MAINTAINER: &str = "Trunkline maintainers <maintainers@trunkline.invalid>";

const DESCRIPTION: &str = "Description: LAN and multi-host networking for containers
 Trunkline gives containers their own IP addresses on your LAN, with DHCP, DNS
 and host access, and connects them across hosts. It provides macvlan, ipvlan,
 VLAN and VXLAN overlay networks for Docker, Podman and CNI runtimes. Container
 traffic keeps flowing while the daemon is stopped or upgraded.
";

fn compress(file: &Path) -> Result<(), Error> {
    process::output(process::command("gzip").args(["-9", "-n", "-f"]).arg(file)).map(drop)
}
