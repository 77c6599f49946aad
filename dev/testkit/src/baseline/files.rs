//! The configuration files and state directories of a test host.

use std::collections::BTreeSet;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::sync::LazyLock;
use std::{env, fs, io};

use rustix::mount::{MountFlags, mount, mount_bind_recursive};

/// The directories in which the machine's own Docker, Podman, Avahi or Trunkline keep state or plugins, and their
/// modes.
const STATE_DIRECTORIES: [(&str, u32); 6] = [
    ("/dev/shm", 0o1777),
    ("/opt", 0o755),
    ("/root", 0o700),
    ("/usr/local", 0o755),
    ("/var/lib", 0o755),
    ("/var/log", 0o755),
];

/// The entries of the machine's /etc that are part of the programs in /usr. A test host gets a copy of them.
const PROGRAM_FILES: &[&str] = &[
    "chromium.d",
    "ethertypes",
    "fonts",
    "iproute2",
    "ld.so.cache",
    "os-release",
    "protocols",
    "services",
    "ssl/certs/ca-certificates.crt",
    "ssl/openssl.cnf",
];

/// The other files in /etc, with their modes.
const CONFIGURATION: &[(&str, u32, &str)] = &[
    ("containers/policy.json", 0o644, r#"{"default": [{"type": "insecureAcceptAnything"}]}"#),
    ("group", 0o644, "root:x:0:\ndaemon:x:1:\navahi:x:101:\ntcpdump:x:102:\nnogroup:x:65534:\n"),
    ("host.conf", 0o644, "multi on\n"),
    ("hosts", 0o644, "127.0.0.1 localhost\n::1 localhost ip6-localhost ip6-loopback\n"),
    ("nsswitch.conf", 0o644, "passwd: files\ngroup: files\nhosts: files dns\n"),
    ("passwd", 0o644, PASSWD),
    // This is the router of most test networks.
    ("resolv.conf", 0o644, "nameserver 192.168.1.1\n"),
    ("shadow", 0o600, "root:*:::::::\n"),
];

/// Avahi and tcpdump do not start without their accounts.
const PASSWD: &str = "\
root:x:0:0:root:/root:/bin/bash
daemon:x:1:1:daemon:/usr/sbin:/usr/sbin/nologin
avahi:x:101:101::/run/avahi-daemon:/usr/sbin/nologin
tcpdump:x:102:102::/nonexistent:/usr/sbin/nologin
nobody:x:65534:65534:nobody:/nonexistent:/usr/sbin/nologin
";

/// The paths that the tests use, which must stay visible even if the clone is in /opt or /root.
static OWN_PATHS: LazyLock<BTreeSet<PathBuf>> = LazyLock::new(own_paths);

/// Replaces /etc and the state directories in the calling thread's mount namespace, which must be private.
pub(crate) fn apply() -> io::Result<()> {
    let own_paths = &*OWN_PATHS;
    for (directory, mode) in STATE_DIRECTORIES {
        let directory = Path::new(directory);
        if directory.exists() {
            let hidden = Hidden::cover(directory, mode)?;
            hidden.reveal(own_paths)?;
        }
    }

    let etc = Path::new("/etc");
    let hidden = Hidden::cover(etc, 0o755)?;
    for directory in ["alternatives", "containers", "ssl/certs"] {
        fs::create_dir_all(etc.join(directory))?;
    }
    copy_alternatives(&hidden.path("alternatives"))?;
    for name in PROGRAM_FILES {
        copy(&hidden.path(name), &etc.join(name))?;
    }
    for (name, mode, text) in CONFIGURATION {
        fs::write(etc.join(name), text)?;
        fs::set_permissions(etc.join(name), fs::Permissions::from_mode(*mode))?;
    }
    Ok(())
}

/// Lets the host resolve its own name, as Debian's installer does. Call this after [`apply`].
pub(crate) fn set_hostname(name: &str) -> io::Result<()> {
    let hosts = fs::read_to_string("/etc/hosts")?;
    fs::write("/etc/hosts", format!("{hosts}127.0.1.1 {name}\n"))
}

/// A directory of the machine that an empty file system has replaced.
struct Hidden<'a> {
    directory: &'a Path,
    original: fs::File,
}

impl<'a> Hidden<'a> {
    fn cover(directory: &'a Path, mode: u32) -> io::Result<Self> {
        let original = fs::File::open(directory)?;
        mount("tmpfs", directory, "tmpfs", MountFlags::empty(), None)?;
        fs::set_permissions(directory, fs::Permissions::from_mode(mode))?;
        Ok(Self { directory, original })
    }

    /// Returns the path of one of the original entries.
    fn path(&self, name: impl AsRef<Path>) -> PathBuf {
        PathBuf::from(format!("/proc/self/fd/{}", self.original.as_raw_fd())).join(name)
    }

    /// Mounts the original entries that contain any of `paths` again.
    fn reveal(&self, paths: &BTreeSet<PathBuf>) -> io::Result<()> {
        let names = paths.iter().filter_map(|path| path.strip_prefix(self.directory).ok()?.iter().next());
        for name in BTreeSet::from_iter(names) {
            let source = self.path(name);
            let target = self.directory.join(name);
            if let Ok(link) = fs::read_link(&source) {
                symlink(link, target)?;
            } else if source.is_dir() {
                fs::create_dir(&target)?;
                mount_bind_recursive(source, target)?;
            } else {
                copy(&source, &target)?;
            }
        }
        Ok(())
    }
}

/// Returns the paths of the clone, the cache, the toolchain and the programs under test.
fn own_paths() -> BTreeSet<PathBuf> {
    let mut paths = vec![crate::cached(""), env::temp_dir(), env!("CARGO_MANIFEST_DIR").into()];
    paths.extend(env::current_dir());
    paths.extend(env::current_exe());
    // Only rustup sets CARGO_HOME.
    paths.extend(env::home_dir().map(|home| home.join(".cargo")));
    paths.push(env!("CARGO").into());
    for (name, value) in env::vars_os() {
        if ["CARGO", "RUSTUP_", "TRUNKLINE_"].iter().any(|prefix| name.to_string_lossy().starts_with(prefix)) {
            paths.push(value.into());
        }
    }
    // These are the only programs that the tests take from the user's search path.
    for directory in env::split_paths(&env::var_os("PATH").unwrap_or_default()) {
        paths.extend(["consul", "node"].map(|name| directory.join(name)).into_iter().filter(|path| path.exists()));
    }

    let resolved: Vec<_> = paths.iter().filter_map(|path| path.canonicalize().ok()).collect();
    paths.into_iter().chain(resolved).collect()
}

/// Copies the links through which Debian provides programs such as `awk`, and selects the default iptables.
fn copy_alternatives(source: &Path) -> io::Result<()> {
    for entry in fs::read_dir(source)? {
        let entry = entry?;
        // Most of the links are manual pages.
        if entry.path().extension().is_some_and(|extension| extension == "gz") {
            continue;
        }
        if let Ok(target) = fs::read_link(entry.path()) {
            let target = target.to_string_lossy().replace("tables-legacy", "tables-nft");
            symlink(target, Path::new("/etc/alternatives").join(entry.file_name()))?;
        }
    }
    Ok(())
}

/// Copies a file or directory if it exists, and follows symbolic links.
fn copy(source: &Path, target: &Path) -> io::Result<()> {
    if source.is_dir() {
        fs::create_dir(target)?;
        for entry in fs::read_dir(source)? {
            let name = entry?.file_name();
            copy(&source.join(&name), &target.join(&name))?;
        }
    } else if source.is_file() {
        fs::copy(source, target)?;
    }
    Ok(())
}
