//! Runs the shipped Nomad and Kubernetes files on real two-node clusters. These tests are part of the extended suite.

mod kubernetes;
mod node;
mod nomad;

use std::fs;
use std::path::{Path, PathBuf};

use testkit::{Host, Switch};

/// The image that the examples use.
const BUSYBOX_IMAGE: &str = "docker.io/library/busybox:1.37";

/// An address beyond the router.
const INTERNET: &str = "203.0.113.10";

/// The LAN of the examples, 192.168.1.0/24.
struct Lan {
    router: Host,
    switch: Switch,
}

impl Lan {
    fn new() -> Self {
        let switch = Switch::plain().unwrap();
        let router = Host::joined("router", &switch, "192.168.1.1/24").unwrap();
        router.add_address("lo", &format!("{INTERNET}/32")).unwrap();
        Self { router, switch }
    }

    /// Fetches a page from beyond the router.
    fn fetch_from_internet(&self, address: &str) -> String {
        let args = ["--fail", "--max-time", "5", "--interface", INTERNET, address];
        node::retry(address, || self.router.run("curl", args).map_err(|error| error.to_string())).stdout.trim().into()
    }
}

/// Returns a command that prints the page at `address` in a BusyBox container. Debian's `wget -T` crashes.
fn wget(address: &str) -> String {
    format!("sh -c 'timeout 5 wget -qO- {address}; exit $?'")
}

/// Returns the absolute path of a file in the repository.
fn shipped(path: &str) -> String {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap().with_file_name(path).display().to_string()
}

/// Returns the directory that contains `trunkline` and `trunkline-cni`.
fn binaries() -> PathBuf {
    testkit::program().unwrap().parent().unwrap().to_owned()
}

/// Creates a root file system with BusyBox in `directory`.
fn write_busybox_rootfs(directory: &Path) {
    for name in ["bin", "etc", "tmp"] {
        fs::create_dir_all(directory.join(name)).unwrap();
    }
    fs::copy("/bin/busybox", directory.join("bin/busybox")).unwrap();
    let applets = testkit::command("/bin/busybox").arg("--list").output().unwrap().stdout;
    for applet in String::from_utf8(applets).unwrap().lines().filter(|applet| *applet != "busybox") {
        std::os::unix::fs::symlink("busybox", directory.join("bin").join(applet)).unwrap();
    }
}
