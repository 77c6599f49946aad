//! Tests delegation to third-party IPAM plugins.

use std::fs;
use std::os::unix::fs::symlink;

use serde_json::{Value, json};
use tempfile::TempDir;

use crate::cni::fixture::{CniFixture, Container, Lan, Outcome, address, with};

/// A `CNI_PATH` with three IPAM plugins: host-local as `real`, Trunkline's own plugin as `nested`, and `scripted`.
struct Plugins(TempDir);

impl Plugins {
    fn new() -> Self {
        let directory = TempDir::new().unwrap();
        let path = |name: &str| directory.path().join(name);
        symlink("/usr/lib/cni/host-local", path("real")).unwrap();
        symlink(testkit::cni_program().unwrap(), path("nested")).unwrap();
        // The script logs each command, and then prints and exits as its configuration says.
        let script = r#"#!/bin/sh
            echo "$CNI_COMMAND" >>"${0%/*}/log"
            reply=$(jq -c ".ipam.$CNI_COMMAND // empty")
            echo "$reply"
            case $reply in *code*) exit 1 ;; esac"#;
        fs::write(path("source"), script).unwrap();
        // A file that this process wrote could still be open in a concurrently forked child, which causes ETXTBSY.
        assert!(testkit::command("install").args([path("source"), path("scripted")]).status().unwrap().success());
        Self(directory)
    }

    fn call(&self, fixture: &CniFixture<'_>, verb: &str, container: &Container, config: &Value) -> Outcome {
        let netns = container.host.path();
        let search = format!("/nonexistent:{}", self.0.path().display());
        let variables = [
            ("CNI_CONTAINERID", &*container.id),
            ("CNI_NETNS", netns.to_str().unwrap()),
            ("CNI_IFNAME", "eth0"),
            ("CNI_PATH", &search),
        ];
        fixture.call_with(verb, &variables, config)
    }

    /// Returns and clears the commands that `scripted` has received.
    fn take_log(&self) -> String {
        let path = self.0.path().join("log");
        let log = fs::read_to_string(&path).unwrap_or_default();
        fs::write(path, "").unwrap();
        log.split_whitespace().collect::<Vec<_>>().join(" ")
    }
}

fn config(fixture: &CniFixture<'_>, version: &str, ipam: &Value) -> Value {
    fixture.complete(json!({ "cniVersion": version, "name": "n", "master": "p0", "ipam": ipam }))
}

#[test]
fn real_plugin_assigns_and_releases_addresses() {
    let lan = Lan::new();
    let plugins = Plugins::new();
    let fixture = CniFixture::with_daemon(&lan.host);
    let ipam = json!({ "type": "real", "dataDir": plugins.0.path(), "subnet": "10.20.0.0/24",
        "rangeStart": "10.20.0.77", "rangeEnd": "10.20.0.77", "routes": [{ "dst": "0.0.0.0/0" }] });
    let [a, b] = ["a", "b"].map(Container::new);
    for version in ["0.2.0", "0.4.0", "1.0.0"] {
        let config = config(&fixture, version, &ipam);
        plugins.call(&fixture, "ADD", &a, &config).result();
        assert_eq!(a.addresses(), ["10.20.0.77/24"]);
        assert!(a.ip("route").contains("default via 10.20.0.1"));
        assert!(a.ping("10.20.0.1"));
        // A repeated ADD must not release the address of the existing interface.
        assert_eq!(plugins.call(&fixture, "ADD", &a, &config).error().0, 100);
        let (_, text) = plugins.call(&fixture, "ADD", &b, &config).error();
        assert!(text.contains("[ipam_plugin_failed]"), "{text}");
        assert!(text.contains("no IP addresses available"), "{text}");
        plugins.call(&fixture, "DEL", &a, &config).assert_ok();
    }
    assert_eq!(fixture.trunkline("endpoint ls -q"), "");
}

#[test]
fn every_command_reaches_the_plugin() {
    let lan = Lan::new();
    let plugins = Plugins::new();
    let fixture = CniFixture::with_daemon(&lan.host);
    let c = Container::new("c");
    let assigned = json!({ "ips": [{ "address": "10.20.0.77/24" }], "dns": { "nameservers": ["10.20.0.53"] } });
    // The plugin's own fields can have any name and type.
    let config = config(&fixture, "1.1.0", &json!({ "type": "scripted", "routes": 5, "ADD": assigned }));
    plugins.call(&fixture, "STATUS", &c, &config).assert_ok();
    let result = plugins.call(&fixture, "ADD", &c, &config).result();
    assert_eq!((address(&result), &result["dns"]), ("10.20.0.77/24".into(), &assigned["dns"]));
    let config = with(
        &config,
        &json!({ "prevResult": result,
        "cni.dev/valid-attachments": [{ "containerID": "c", "ifname": "eth0" }] }),
    );
    for verb in ["CHECK", "STATUS", "GC", "DEL"] {
        let failing = with(&config, &json!({ "ipam": { verb: { "code": 123, "msg": "no" } } }));
        assert_eq!(plugins.call(&fixture, verb, &c, &failing).error().0, 123, "{verb}");
        plugins.call(&fixture, verb, &c, &config).assert_ok();
    }
    assert_eq!(plugins.take_log(), "STATUS ADD CHECK CHECK STATUS STATUS GC GC DEL DEL");
    assert!(c.addresses().is_empty());
}

#[test]
fn plugin_can_assign_addresses_in_different_subnets() {
    let lan = Lan::new();
    let plugins = Plugins::new();
    let fixture = CniFixture::with_daemon(&lan.host);
    let containers = ["10.20.0.77/24", "10.21.0.77/24", "10.22.0.77/32"].map(|assigned| {
        let ipam = json!({ "type": "scripted", "ADD": { "ips": [{ "address": assigned }] } });
        let c = Container::new(&assigned[..5]);
        let config = config(&fixture, "1.0.0", &ipam);
        let result = plugins.call(&fixture, "ADD", &c, &config).result();
        assert_eq!(c.addresses(), [assigned]);
        (c, with(&config, &json!({ "prevResult": result })))
    });
    for (c, config) in &containers {
        assert_eq!(plugins.call(&fixture, "ADD", c, config).error().0, 100);
        plugins.call(&fixture, "CHECK", c, config).assert_ok();
        plugins.call(&fixture, "DEL", c, config).assert_ok();
        assert!(c.addresses().is_empty());
    }
}

#[test]
fn failed_add_is_rolled_back() {
    let lan = Lan::new();
    let plugins = Plugins::new();
    let mut fixture = CniFixture::with_daemon(&lan.host);
    let c = Container::new("c");
    let scripted = |reply: Value| json!({ "type": "scripted", "ADD": reply });
    for (ipam, code, log) in [
        (scripted(json!({ "code": 11, "msg": "busy" })), 11, "ADD DEL"),
        (scripted(Value::Null), 6, "ADD DEL"),
        (scripted(json!({ "ips": [{ "address": "nonsense" }] })), 7, "ADD DEL"),
        // The router has this address.
        (scripted(json!({ "ips": [{ "address": "10.20.0.1/24" }] })), 100, "ADD DEL"),
        (json!({ "type": "missing" }), 7, ""),
        (json!({ "type": "./scripted" }), 6, ""),
        (json!({ "type": "nested" }), 6, ""),
    ] {
        let outcome = plugins.call(&fixture, "ADD", &c, &config(&fixture, "1.0.0", &ipam));
        assert_eq!((outcome.error().0, plugins.take_log().as_str()), (code, log), "{ipam}: {outcome:?}");
        assert!(!c.host.has_link("eth0").unwrap());
    }
    // While the daemon is down, no address is allocated, and none is released for an interface that may still exist.
    let config = config(&fixture, "1.0.0", &scripted(Value::Null));
    fixture.daemon().stop().unwrap();
    for verb in ["ADD", "DEL"] {
        assert_eq!((plugins.call(&fixture, verb, &c, &config).error().0, plugins.take_log().as_str()), (11, ""));
    }
}
