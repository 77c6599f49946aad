//! A host with grants, and users who talk to its rootless socket directly.

use std::fs::{self, Permissions};
use std::io::{BufRead, BufReader};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};

use api::call::{self, Call};
use api::{Client, ClientError};
use model::request::{ConnectRequest, DisconnectRequest, EndpointSpec, Target};
use model::view::EndpointView;
use model::{Container, Owner, Runtime};
use rustix::process::Uid;
use serde::de::DeserializeOwned;
use testkit::{Host, Output, Sandbox, Switch, TestDaemon};

pub(crate) const ALICE: u32 = 4242;
pub(super) const BOB: u32 = 4243;
/// A user without a grant.
pub(super) const EVE: u32 = 4244;

pub(super) const ROUTER: &str = "192.168.56.1";
pub(super) const HOST: &str = "192.168.56.11";

const GRANTS: &str = r#"rootless = [
    { network = "lan", users = ["4242", "4243"], max_endpoints = 2 },
    { network = "app", users = ["4242"] },
]"#;

/// Mounts the shell's network namespace where only its own mount namespace has it, as Podman does.
const HOLD: &str = "mount -t tmpfs tmpfs /mnt; touch /mnt/net; mount --bind /proc/self/ns/net /mnt/net; echo; exec cat";

pub(crate) struct Lab<'h> {
    pub(super) host: &'h Host,
    pub(super) router: &'h Host,
    pub(super) daemon: TestDaemon<'h>,
    pub(super) config: &'h Path,
}

impl Lab<'_> {
    /// Starts a daemon that has the macvlan network `lan`, and calls `test`.
    pub(crate) fn run(test: impl FnOnce(&mut Lab<'_>)) {
        let switch = Switch::plain().unwrap();
        let config = tempfile::NamedTempFile::new().unwrap();
        let host = &Host::joined("host", &switch, &format!("{HOST}/24")).unwrap();
        let router = &Host::joined("router", &switch, &format!("{ROUTER}/24")).unwrap();
        host.add_route("0.0.0.0/0", ROUTER).unwrap();
        fs::write(&config, GRANTS).unwrap();
        let daemon = TestDaemon::start_with(host, &["--config", config.path().to_str().unwrap()]).unwrap();
        fs::set_permissions(daemon.run_dir().parent().unwrap(), Permissions::from_mode(0o711)).unwrap();
        let mut lab = Lab { host, router, daemon, config: config.path() };
        lab.trunkline(
            "network create -o parent=eth0 --subnet 192.168.56.0/24 --gateway 192.168.56.1 \
             --ip-range 192.168.56.128/25 --subnet fd00:56::/64 lan",
        );
        test(&mut lab);
    }

    pub(crate) fn trunkline(&self, line: &str) -> String {
        self.daemon.ok(line.split_whitespace()).unwrap()
    }

    pub(super) fn socket(&self) -> PathBuf {
        self.daemon.run_dir().join(api::ROOTLESS_SOCKET)
    }

    /// Starts a process of `uid` in new user, mount and network namespaces.
    pub(crate) fn user(&self, uid: u32) -> User {
        let line = format!("--reuid={uid} --regid={uid} --clear-groups unshare -Urnm sh -ec");
        let mut command = self.host.command("setpriv", line.split(' ').chain([HOLD]));
        let mut process = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        assert_eq!(BufReader::new(process.stdout.take().unwrap()).read_line(&mut String::new()).unwrap(), 1);
        User { uid, process, socket: self.socket() }
    }
}

/// A user's network namespace, which ends when this is dropped.
pub(crate) struct User {
    uid: u32,
    process: Child,
    socket: PathBuf,
}

impl User {
    pub(super) fn pid(&self) -> u32 {
        self.process.id()
    }

    pub(super) fn target(&self) -> Target {
        Target::Path(model::rootless::user_path(self.pid(), Path::new("/mnt/net")))
    }

    pub(super) fn netns(&self) -> Sandbox {
        Sandbox::open(format!("/proc/{}/ns/net", self.pid()).as_ref()).unwrap()
    }

    /// Runs a shell command with only the user's privileges.
    pub(super) fn shell(&self, host: &Host, line: &str) -> Output {
        host.output("nsenter", ["-t", &self.pid().to_string(), "-U", "-n", "-m", "sh", "-ec", line]).unwrap()
    }

    /// Runs `work` on a thread that has the user's ID.
    pub(super) fn act<T: Send>(&self, work: impl FnOnce(&Path) -> T + Send) -> T {
        let uid = Uid::from_raw(self.uid);
        let socket = &self.socket;
        let run = || {
            rustix::thread::set_thread_uid(uid).unwrap();
            work(socket)
        };
        std::thread::scope(|scope| scope.spawn(run).join().unwrap())
    }

    pub(super) fn send<T: DeserializeOwned>(&self, call: &Call<T>) -> Result<T, ClientError> {
        self.act(Client::connect)?.send(call)
    }

    /// Sends Podman's request for the container `name`, after `change` has edited it.
    pub(crate) fn connect(
        &self,
        network: &str,
        name: &str,
        change: impl FnOnce(&mut ConnectRequest),
    ) -> Result<EndpointView, ClientError> {
        let endpoint = EndpointSpec {
            owner: Some(owner(name)),
            aliases: vec![name.into()],
            container: Container { name: Container::field(name), ..Container::default() },
            ..EndpointSpec::default()
        };
        let mut request = ConnectRequest { target: self.target(), endpoint, define: None };
        change(&mut request);
        self.send(&call::connect(network, &request))
    }

    pub(super) fn disconnect(&self, network: &str, target: Target) -> Result<EndpointView, ClientError> {
        self.send(&call::disconnect(network, &DisconnectRequest::from(target)))
    }
}

impl Drop for User {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

pub(super) fn owner(name: &str) -> Owner {
    Owner { runtime: Runtime::Podman, container: name.into(), ifname: "eth0".into() }
}
