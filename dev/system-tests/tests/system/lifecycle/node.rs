//! One machine of a site, with the package, Docker and Podman.

use std::env;
use std::path::{Path, PathBuf};

use serde_json::Value;
use testkit::{Host, Machine};

/// The offset of the clock in seconds, with its sign.
pub(super) const CLOCK_FILE: &str = "/etc/clock-offset";
const FAKETIME: &str = "/usr/lib/libfaketime.so";
/// etcd does not start while this file exists.
pub(super) const STORE_HOLD_FILE: &str = "/etc/hold-store";

/// Lists the running containers as lines of a name, a PID and IPv4 addresses, without asking their runtimes.
const LIST_CONTAINERS: &str = r#"
for pid in $(busybox pidof httpd); do
    grep -q '^NSpid:.*\s1$' /proc/$pid/status && read -r name < /proc/$pid/root/tmp/index.html || continue
    echo $name $pid $(nsenter -t $pid -n ip -4 -brief address | grep -o '[0-9.]*/' | tr -d /)
done 2>/dev/null
"#;

/// Gives eth0 a new temporary IPv6 address at each boot, as SLAAC with privacy extensions does.
const PRIVACY_UNIT: &str = "[Unit]\nBefore=network-online.target\n[Service]\nType=oneshot\n\
    ExecStart=sh -c 'echo 2 > /proc/sys/net/ipv6/conf/eth0/use_tempaddr'\n\
    ExecStart=ip address replace fd00:1::HOST/64 dev eth0 mngtmpaddr\n[Install]\nWantedBy=network-online.target\n";

const DIAGNOSE: &str = "
timeout 20 trunkline check; timeout 20 trunkline cluster status; timeout 20 trunkline endpoint ls
timeout 10 docker ps -a --format '{{.Names}}: {{.Status}}'; timeout 10 podman ps -a --format '{{.Names}}: {{.Status}}'
systemctl list-jobs --no-legend
journalctl -q -o short-precise -n 150 -u trunkline -u trunkline-dns
journalctl -q -o short-precise -n 8 -u trunkline-store | cut -c -400
journalctl -q -o short-precise -n 30 -g 'error|fail' -t dockerd -t podman -t systemd \
    -t lan-quadlet -t home-quadlet -t app-quadlet | cut -c -500
";

/// A container's process.
pub(super) struct Running {
    pub(super) name: String,
    pub(super) pid: String,
    pub(super) addresses: Vec<String>,
}

pub(super) struct Node<'h> {
    pub(super) host: &'h Host,
    pub(super) machine: Machine<'h>,
}

fn package() -> PathBuf {
    env::var_os("TRUNKLINE_DEB").expect("TRUNKLINE_DEB is not set; run `cargo xtask test`").into()
}

impl<'h> Node<'h> {
    /// Creates the machine, and leaves it off.
    pub(super) fn new(host: &'h Host) -> Self {
        let shared = [package().parent().map(Path::to_owned).unwrap()];
        let node = Self { host, machine: Machine::install(host, &shared).unwrap() };
        node.machine.add_partition("/var/lib/trunkline", 400).unwrap();
        node.write(
            "/etc/systemd/system/privacy.service",
            &PRIVACY_UNIT.replace("HOST", &format!("1{}", &host.name()[1..])),
        );
        let wait = format!("while [ -e {STORE_HOLD_FILE} ]; do sleep 1; done");
        let hold = format!("ExecStart=\nExecStart=sh -c '{wait}; exec trunkline etcd'");
        node.extend_service("trunkline-store", "hold", &hold);
        node
    }

    /// Lets [`CLOCK_FILE`] set the clock of the daemon and the DNS server.
    pub(super) fn add_fake_clock(&self) {
        self.write(CLOCK_FILE, "+0");
        // Sharing its directory would stack too many overlays if the tests run in a container.
        self.on_disk(FAKETIME, &format!("cp {} $0", crate::fixtures::faketime_library().display()));
        let settings = format!(
            "Environment=LD_PRELOAD={FAKETIME} FAKETIME_TIMESTAMP_FILE={CLOCK_FILE} FAKETIME_CACHE_DURATION=1 \
             DONT_FAKE_MONOTONIC=1"
        );
        for unit in &["trunkline", "trunkline-dns"] {
            self.extend_service(unit, "clock", &settings);
        }
    }

    fn extend_service(&self, unit: &str, topic: &str, settings: &str) {
        self.write(&format!("/etc/systemd/system/{unit}.service.d/{topic}.conf"), &format!("[Service]\n{settings}\n"));
    }

    /// Writes a file atomically, even while the machine is off.
    pub(super) fn write(&self, path: &str, content: &str) {
        self.on_disk(path, &format!("mkdir -p ${{0%/*}} && cat > $0.new <<'END' && mv $0.new $0\n{content}\nEND"));
    }

    /// Runs a script outside the machine, in which `$0` is `path` on its disk.
    pub(super) fn on_disk(&self, path: &str, script: &str) {
        self.host.run("sh", ["-c", script, &self.machine.disk_path(path)]).unwrap();
    }

    /// Boots for the first time, and installs everything.
    pub(super) fn set_up(&mut self) -> Result<(), String> {
        self.set_up_with(&["docker", "podman"], "podman-restart")
    }

    /// Works like [`Self::set_up`], but gives only `runtimes` an image, and enables `unit` besides Docker.
    pub(super) fn set_up_with(&mut self, runtimes: &[&str], unit: &str) -> Result<(), String> {
        self.machine.power_on().and_then(|()| self.machine.wait_until_up()).unwrap();
        self.run(&format!("systemctl enable --now privacy docker && systemctl enable --now {unit}"))?;
        self.install_package()?;
        for runtime in runtimes {
            self.machine.import_busybox(runtime).unwrap();
        }
        Ok(())
    }

    pub(super) fn install_package(&self) -> Result<(), String> {
        self.run(&format!("dpkg -i {}", package().display())).map(drop)
    }

    /// Runs a shell command, and returns its output or a description of its failure.
    pub(super) fn run(&self, line: &str) -> Result<String, String> {
        self.machine.ok(line).map_err(|error| error.to_string())
    }

    /// Returns the JSON output of a `trunkline` command, whatever its exit code is.
    pub(super) fn json(&self, command: &str) -> Result<Value, String> {
        let line = format!("timeout 30 trunkline {command} --format json");
        let output = self.machine.output(line.split(' ')).unwrap();
        serde_json::from_str(&output.stdout).map_err(|_| format!("no answer on {}: {output}", self.host.name()))
    }

    /// Fails if the daemon or the DNS server has exited by itself, which systemd's restarts would hide.
    pub(super) fn check_no_crash(&self) -> Result<(), String> {
        let crashes =
            self.run("journalctl -q -u trunkline -u trunkline-dns -g 'code=(exited|dumped)|panicked' || true")?;
        if crashes.is_empty() { Ok(()) } else { Err(format!("a service on {} crashed: {crashes}", self.host.name())) }
    }

    pub(super) fn containers(&self) -> Result<Vec<Running>, String> {
        let parse = |line: &str| {
            let mut words = line.split(' ').map(str::to_owned);
            Running { name: words.next().unwrap(), pid: words.next().unwrap(), addresses: words.collect() }
        };
        Ok(self.run(LIST_CONTAINERS)?.lines().map(parse).collect())
    }

    pub(super) fn diagnostics(&self) -> String {
        let report = self.machine.is_on().then(|| self.run(&format!("exec 2>&1; {DIAGNOSE} true")));
        format!("=== {}\n{}\n", self.host.name(), report.map_or("off".to_owned(), |text| text.unwrap_or_else(|e| e)))
    }
}
