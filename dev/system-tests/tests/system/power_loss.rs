//! Simulates power loss while containers and networks are being created and removed.
//!
//! `cargo xtask test --extended` reboots the test VM with the same state directory until the test completes.

use std::collections::BTreeSet;
use std::fs::{self, File, OpenOptions};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use std::thread::{scope, sleep};
use std::time::Duration;

use serde_json::json;
use testkit::{Host, TestDaemon, until};

use crate::fixtures::host::TestHost;

/// Number of power failures to simulate.
const POWER_FAILURES: u32 = 10;

/// Names and `network create` flags of the networks that exist throughout the test.
const NETWORKS: [(&str, &str); 4] = [
    ("vlan", "-d macvlan -o parent=eth0.31 --subnet 10.7.1.0/24"),
    ("access", "-d macvlan -o parent=eth0.32 -o host_access=true --subnet 10.7.2.0/24"),
    ("qinq", "-d ipvlan -o parent=eth0.100.10 --subnet 10.7.3.0/24"),
    ("inside", "-d ipvlan -o ipvlan_mode=l3 --subnet 10.7.4.0/24"),
];

/// Returns the directory that survives reboots, and panics outside the test VM.
///
/// The path comes from the kernel command line because an environment variable could be set on a real machine.
fn directory() -> PathBuf {
    let parameters = fs::read_to_string("/proc/cmdline").unwrap();
    let path = parameters.split_whitespace().find_map(|parameter| parameter.strip_prefix("trunkline.power_loss="));
    path.expect("refusing to reboot a machine that is not the test VM; use `cargo xtask test --extended`").into()
}

/// Appends `text` to a file and syncs it to disk.
fn append_synced(path: &Path, text: &str) {
    let mut file = OpenOptions::new().create(true).append(true).open(path).unwrap();
    file.write_all(text.as_bytes()).unwrap();
    file.sync_all().unwrap();
}

fn lines(path: &Path) -> Vec<String> {
    fs::read_to_string(path).unwrap_or_default().lines().map(str::to_owned).collect()
}

/// Reboots immediately without syncing or unmounting file systems (Documentation/admin-guide/sysrq.rst).
fn cut_power() -> ! {
    File::options().write(true).open("/proc/sysrq-trigger").unwrap().write_all(b"b").unwrap();
    loop {
        sleep(Duration::from_secs(1));
    }
}

/// Asserts that all acknowledged networks survived the power loss and that no endpoints or addresses leaked.
fn assert_recovered(fixture: &TestHost<'_>, directory: &Path) {
    until!(fixture.json("endpoint ls --format json").as_array().is_some_and(Vec::is_empty));
    for (name, _) in NETWORKS {
        assert_eq!(fixture.inspect(name)["health"]["state"], "ready", "{name}");
    }
    let ids: BTreeSet<String> = fixture.ok("network ls --format json -q").lines().map(str::to_owned).collect();
    let known = fixture.json("network ls --format json");
    let names: BTreeSet<&str> = known.as_array().unwrap().iter().filter_map(|n| n["name"].as_str()).collect();
    assert_eq!(ids.len(), names.len());
    for name in lines(&directory.join("made")) {
        assert!(names.contains(name.as_str()), "network {name} was acknowledged but lost");
    }
    // Remove all temporary networks, including any whose creation was not acknowledged.
    for name in names.iter().filter(|name| name.starts_with("net-")) {
        fixture.remove(name);
    }
    fs::remove_file(directory.join("made"))
        .or_else(|e| if e.kind() == std::io::ErrorKind::NotFound { Ok(()) } else { Err(e) })
        .unwrap();
    for process in fixture.ok("ps -aq").lines() {
        fixture.ok(&format!("rm -f {process}"));
    }
    until!(fixture.cli("check").success());
    assert_eq!(in_use(fixture), lines(&directory.join("in_use")));
}

fn in_use(fixture: &TestHost<'_>) -> Vec<String> {
    NETWORKS.map(|(name, _)| fixture.inspect(name)["subnets"][0]["ips_in_use"].to_string()).into()
}

/// Calls the CNI plugin as a runtime does.
fn cni(daemon: &TestDaemon<'_>, verb: &str, network: &str, container: &str, sandbox: &Host) {
    let program = testkit::cni_program().unwrap();
    let mut command: Command = daemon.host().command::<&str>(&program.display().to_string(), []);
    command.env("CNI_COMMAND", verb).env("CNI_CONTAINERID", container).env("CNI_NETNS", sandbox.path());
    command.env("CNI_IFNAME", "eth0").stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());
    let mut child = command.spawn().unwrap();
    let config = json!({ "cniVersion": "1.1.0", "name": network, "type": "trunkline-cni", "network": network,
        "socket": daemon.socket() });
    child.stdin.take().unwrap().write_all(config.to_string().as_bytes()).unwrap();
    assert!(child.wait().unwrap().success(), "{verb} {container}");
}

/// Creates and removes containers and networks concurrently, then cuts the power.
fn churn(fixture: &TestHost<'_>, boot: u32, done: &AtomicU32) {
    scope(|scope| {
        for (network, _) in NETWORKS {
            scope.spawn(move || {
                for n in 0..u32::MAX {
                    let sandbox = Host::new("sandbox").unwrap();
                    let name = format!("{network}-{boot}-{n}");
                    cni(&fixture.daemon, "ADD", network, &name, &sandbox);
                    fixture.ok(&format!("run -d --name {name} --net {network} sleep 1000"));
                    done.fetch_add(2, Ordering::SeqCst);
                    cni(&fixture.daemon, "DEL", network, &name, &sandbox);
                    // Leave every other sandbox running.
                    if n % 2 == 0 {
                        fixture.ok(&format!("rm -f {name}"));
                    }
                }
            });
        }
        scope.spawn(move || {
            for n in 0..u32::MAX {
                let name = format!("net-{boot}-{n}");
                fixture.create(&format!(
                    "-d macvlan -o parent=eth0.{} --subnet 10.8.{}.0/24 {name}",
                    200 + n % 50,
                    n % 250
                ));
                append_synced(&directory().join("made"), &format!("{name}\n"));
                done.fetch_add(1, Ordering::SeqCst);
            }
        });
        // Cut the power later on each boot, with some jitter.
        let enough = 3 + boot * 5;
        until!(done.load(Ordering::SeqCst) >= enough);
        sleep(Duration::from_micros(u64::from(std::process::id() % 97) * 500));
        cut_power();
    });
}

#[test]
fn acknowledged_state_survives_power_loss() {
    let directory = directory();
    let boot = u32::try_from(lines(&directory.join("boots")).len()).unwrap() + 1;
    append_synced(&directory.join("boots"), "boot\n");
    let host = Host::new("host").unwrap();
    let other = Host::new("other").unwrap();
    host.wire("eth0", &other, "eth0").unwrap();
    let daemon = TestDaemon::start_on(&host, &directory.join("state")).unwrap();
    let fixture = TestHost { daemon, host: &host };
    if boot == 1 {
        for (name, args) in NETWORKS {
            fixture.ok(&format!("network create {args} {name}"));
        }
        append_synced(&directory.join("in_use"), &in_use(&fixture).join("\n"));
    } else {
        assert_recovered(&fixture, &directory);
    }
    if boot <= POWER_FAILURES {
        churn(&fixture, boot, &AtomicU32::new(0));
    }
    for (name, _) in NETWORKS {
        fixture.remove(name);
    }
    assert_eq!(host.links().unwrap(), ["lo", "eth0"]);
    println!("the power was cut {} times", boot - 1);
}
