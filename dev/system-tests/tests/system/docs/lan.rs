//! A reader of the documentation, at a machine on a [`testkit::Lan`].

use std::env;
use std::path::{Path, PathBuf};

use testkit::{Host, Machine, Output};

use super::repository;

/// Prefixes of the environment variables that are passed to the test host so that Cargo does not rebuild xtask.
const BUILD_VARIABLES: [&str; 5] =
    ["CARGO_BUILD_", "CARGO_INCREMENTAL", "CARGO_PROFILE_", "CARGO_TARGET_", "RUSTFLAGS"];

/// A Debian machine on the LAN, with the shell state of a simulated user following the documentation.
pub(super) struct Node<'h> {
    pub(super) name: &'h str,
    pub(super) machine: Machine<'h>,
    directory: &'static Path,
    environment: Vec<String>,
}

impl<'h> Node<'h> {
    /// Boots a machine without Trunkline.
    pub(super) fn boot(host: &'h Host) -> Self {
        Self::boot_sharing(host, &[])
    }

    /// Boots a machine and installs the package.
    pub(super) fn with_package(host: &'h Host) -> Self {
        let node = Self::boot(host);
        node.install_package();
        node
    }

    /// Boots a machine without Trunkline whose programs resolve `.local` names, through systemd-resolved.
    pub(super) fn with_mdns(host: &'h Host) -> Self {
        let node = Self::boot(host);
        node.machine.enable_mdns().unwrap();
        node
    }

    /// Boots a machine that has this checkout, its build output and the Rust toolchain.
    pub(super) fn with_checkout(host: &'h Host) -> Self {
        let toolchain = Path::new(env!("CARGO")).ancestors().nth(2).unwrap().to_owned();
        assert_ne!(toolchain, Path::new("/usr"), "this test needs a standalone Rust toolchain, such as rustup's");
        let cargo_home = env::var_os("CARGO_HOME").map_or_else(|| required_path("HOME").join(".cargo"), PathBuf::from);
        let binaries = required_path("TRUNKLINE_BIN_DIR");
        let target = Path::new(env!("CARGO_TARGET_TMPDIR")).parent().unwrap();
        let mut environment = vec![
            format!("PATH={}/bin:/usr/sbin:/usr/bin", toolchain.display()),
            format!("CARGO_HOME={}", cargo_home.display()),
            format!("TRUNKLINE_BIN_DIR={}", binaries.display()),
            "CARGO_NET_OFFLINE=true".to_owned(),
            // Compressing debug binaries at the default level takes over a minute.
            "DPKG_DEB_COMPRESSOR_LEVEL=0".to_owned(),
        ];
        let variables = env::vars().map(|(name, value)| format!("{name}={value}"));
        environment.extend(variables.filter(|entry| BUILD_VARIABLES.iter().any(|prefix| entry.starts_with(prefix))));
        let mut shared = vec![repository().into(), target.into(), toolchain, cargo_home, binaries];
        // Mount parents first, so that they do not hide their subdirectories.
        shared.sort();
        Self { directory: repository(), environment, ..Self::boot_sharing(host, &shared) }
    }

    fn boot_sharing(host: &'h Host, shared: &[PathBuf]) -> Self {
        let machine = Machine::boot_sharing(host, shared).unwrap();
        machine.install_current_compose().unwrap();
        Self { name: host.name(), machine, directory: Path::new("/root"), environment: Vec::new() }
    }

    pub(super) fn install_package(&self) {
        let installed = self.machine.install_package(&required_path("TRUNKLINE_DEB"));
        installed.unwrap_or_else(|error| panic!("{error}\n{}", self.journal()));
    }

    /// Starts Docker and preloads the `busybox` image, because the LAN has no registry.
    pub(super) fn start_docker(&self) {
        self.machine.start_docker().unwrap_or_else(|error| panic!("{error}\n{}", self.journal()));
    }

    /// Runs a script as root, stopping at the first command that fails.
    pub(super) fn shell(&self, script: &str) -> Output {
        let mut args = vec!["env", "--chdir", self.directory.to_str().unwrap(), "HOME=/root"];
        args.extend(self.environment.iter().map(String::as_str));
        args.extend(["bash", "-e", "-o", "pipefail", "-c", script]);
        Output { command: script.to_owned(), ..self.machine.output(args).unwrap() }
    }

    /// Runs a script that must succeed and returns its trimmed standard output.
    pub(super) fn ok(&self, script: &str) -> String {
        let output = self.shell(script);
        assert!(output.success(), "{output}\n{}", self.journal());
        output.stdout.trim().to_owned()
    }

    /// Writes a file, and creates its directory. A relative path is resolved against the working directory.
    pub(super) fn write(&self, path: &str, content: &str) {
        let path = self.directory.join(path);
        let args = ["sh", "-c", r#"mkdir -p "${0%/*}" && printf %s "$1" > "$0""#, path.to_str().unwrap(), content];
        let output = self.machine.output(args).unwrap();
        assert!(output.success(), "{output}");
    }

    /// Returns the most recent log messages.
    pub(super) fn journal(&self) -> String {
        self.shell("journalctl --no-pager -n 40").stdout
    }
}

fn required_path(variable: &str) -> PathBuf {
    env::var_os(variable).unwrap_or_else(|| panic!("{variable} is not set; run `cargo xtask test`")).into()
}
