//! Configures and starts the distribution's `serf agent`, whose files are in `RUN_DIR/gossip`.
//!
//! The agent keeps no state. Each start gets a new RPC port and key, and learns the members from the other hosts.

use std::fs::{self, OpenOptions, Permissions};
use std::io::{self, ErrorKind, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, UdpSocket};
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt, chown, fchown};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use kernel::service::{Identity, Service};
use model::Installation;
use serde_json::json;

use super::Addresses;
use super::rpc::{Access, Client};
use crate::config::{Config, Keyring};

const IDENTITY: Identity = Identity { program: "serf", unit: "trunkline-gossip", fallback_id: 65_522 };

/// The agent's settings. `trunkline-gossip.service` names this file too.
const SETTINGS_FILE: &str = "serf.json";
const KEYRING_FILE: &str = "keyring.json";

const START_TIMEOUT: Duration = Duration::from_secs(30);
const START_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// This host's Serf agent: its files and its process.
pub(super) struct Agent {
    directory: PathBuf,
    service: Service,
    host_name: String,
}

impl Agent {
    pub(super) fn new(config: &Config) -> Self {
        let directory = config.run_dir.join("gossip");
        let service = Service::new(IDENTITY, directory.clone(), &config.run_dir);
        Self { directory, service, host_name: config.host_name.clone() }
    }

    /// Starts the agent, which must be stopped, and waits until it responds. With a `keyring`, it encrypts its traffic.
    ///
    /// # Errors
    /// Returns a message with a hint, for `check`.
    pub(super) fn start(&self, addresses: Addresses, keyring: Option<&Keyring>) -> Result<(Access, Client), String> {
        if !crate::system::process::is_on_path(IDENTITY.program) {
            let effect = "this host receives no gossip events, including warnings that its store was replaced";
            return Err(format!("serf is not installed, so {effect}; hint: {}", install_hint()));
        }
        check_port(addresses.listen)?;

        let access = self
            .configure(addresses, keyring)
            .map_err(|error| format!("failed to configure serf in {}: {error}", self.directory.display()))?;
        let mut command = Command::new(IDENTITY.program);
        command.args(["agent", "-config-file", SETTINGS_FILE]);
        self.service.start(command).map_err(|error| error.to_string())?;

        let deadline = Instant::now() + START_TIMEOUT;
        loop {
            std::thread::sleep(START_POLL_INTERVAL);
            match Client::connect(&access) {
                Ok(client) => return Ok((access, client)),
                Err(error) if Instant::now() >= deadline || !self.service.is_running() => {
                    return Err(self.describe_failure(&error));
                }
                Err(_) => {}
            }
        }
    }

    /// Describes the failure of a request to the agent.
    pub(super) fn describe_failure(&self, error: &io::Error) -> String {
        // This is how a socket reports its timeout.
        let cause = if error.kind() == ErrorKind::WouldBlock { "timed out".to_owned() } else { error.to_string() };
        format!("serf does not respond: {cause}; hint: see {}", self.service.log_location())
    }

    /// Keeps the log small, in which strangers can cause any number of lines.
    pub(super) fn limit_log(&self) {
        self.service.limit_log();
    }

    /// Stops the agent without leaving the cluster, also if an earlier daemon started it.
    pub(super) fn stop(&self) {
        let settings = self.directory.join(SETTINGS_FILE);
        if !settings.exists() {
            return;
        }
        if let Err(error) = self.service.stop() {
            tracing::warn!(%error, "failed to stop serf");
            return;
        }
        let _ = fs::remove_file(self.directory.join(KEYRING_FILE));
        let _ = fs::remove_file(settings);
    }

    fn configure(&self, addresses: Addresses, keyring: Option<&Keyring>) -> io::Result<Access> {
        let mut key = [0; 32];
        getrandom::fill(&mut key).map_err(|error| io::Error::other(error.to_string()))?;
        // Serf's usual port stays free for the user's own agent.
        let address = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?.local_addr()?;
        let access = Access { address, key: STANDARD.encode(key), account: self.service.account };

        let mut settings = json!({
            "node_name": self.host_name,
            "bind": addresses.listen,
            "advertise": addresses.advertised,
            "tags": { "trunkline": env!("CARGO_PKG_VERSION"), "vtep": addresses.vtep },
            "rpc_addr": access.address,
            "rpc_auth": access.key,
            // Otherwise, a stranger that claims this host's name can make the agent exit.
            "disable_name_resolution": true,
            "disable_coordinates": true,
            "log_level": "warn",
        });

        fs::create_dir_all(&self.directory)?;
        chown(&self.directory, None, Some(self.service.account.gid))?;
        fs::set_permissions(&self.directory, Permissions::from_mode(0o750))?;
        if let Some(keys) = keyring {
            self.write(KEYRING_FILE, &json!(keys))?;
            settings["keyring_file"] = KEYRING_FILE.into();
        }
        self.write(SETTINGS_FILE, &settings)?;
        Ok(access)
    }

    /// Writes a file that only the daemon and the agent can read.
    fn write(&self, name: &str, contents: &serde_json::Value) -> io::Result<()> {
        let path = self.directory.join(name);
        let mut file = OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(path)?;
        fchown(&file, None, Some(self.service.account.gid))?;
        file.set_permissions(Permissions::from_mode(0o640))?;
        file.write_all(contents.to_string().as_bytes())
    }
}

fn install_hint() -> String {
    // Except in Debian, the package `serf` is Apache's HTTP library.
    let is_debian = Path::new("/usr/bin/apt-get").exists();
    if is_debian || Installation::is_inside_plugin(Path::exists) {
        return Installation::server_hint("serf", Path::exists);
    }
    "put HashiCorp's serf in the daemon's /usr/local/bin".to_owned()
}

/// Fails if the agent could not listen on `address`, which explains more than its exit would.
fn check_port(address: SocketAddr) -> Result<(), String> {
    let attempts = [("TCP", TcpListener::bind(address).err()), ("UDP", UdpSocket::bind(address).err())];
    for (protocol, error) in attempts {
        let Some(error) = error else { continue };
        let hint = "stop any process that has the port, such as serf.service, or choose another port with --bind";
        return Err(format!("failed to listen for gossip on {address} ({protocol}): {error}; hint: {hint}"));
    }
    Ok(())
}
