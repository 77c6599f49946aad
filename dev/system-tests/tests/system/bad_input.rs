//! Tests that invalid input produces a specific error and exit code, and changes no state.

use std::fs;
use std::io::{Read, Write};
use std::os::unix::net::UnixStream;
use std::path::Path;

use serde_json::Value;
use store::{Redb, Store};
use testkit::{Host, Port, Switch};

use crate::fixtures::host::{TestHost, ip, mask_link_state};

/// Captures the daemon, kernel and file system state. See `stored` for the store contents.
fn snapshot(fixture: &TestHost) -> Vec<String> {
    let listings = ["network ls", "endpoint ls", "ps -a", "check", "parent ls"];
    let mut observed: Vec<String> = listings.iter().map(|l| fixture.ok(&format!("{l} --format json"))).collect();
    let mut status = fixture.json("status --format json");
    // Drop the store's connection time, which changes when the daemon restarts.
    status["store_state"] = status["store_state"]["state"].take();
    observed.push(status.to_string());
    observed.push(fixture.ok("network inspect taken mcv"));
    observed.push(mask_link_state(&ip(fixture.host, "-d link")));
    observed.push(mask_link_state(&ip(fixture.host, "address")));
    let mut files = Vec::new();
    list_files(&fixture.daemon.run_dir(), &mut files);
    // The copy of the store is replaced in the background.
    files.retain(|file| !file.contains("/store-copy."));
    files.sort();
    observed.push(files.join("\n"));
    // Count pending intents instead of listing their files, which remain after completion.
    observed.push(format!("{} intents", fixture.daemon.intents().unwrap()));
    observed
}

fn list_files(directory: &Path, files: &mut Vec<String>) {
    for entry in fs::read_dir(directory).unwrap().flatten() {
        let kind = entry.file_type().unwrap();
        if kind.is_dir() {
            list_files(&entry.path(), files);
        } else if !directory.ends_with("intents") {
            files.push(entry.path().display().to_string());
        }
    }
}

/// Returns all keys and values in the store. The daemon must be stopped.
fn stored(fixture: &TestHost) -> Vec<(String, Vec<u8>)> {
    let store = Redb::open(fixture.daemon.state_dir().join("trunkline.redb")).unwrap();
    let (entries, _) = store.list("").unwrap();
    entries.into_iter().map(|entry| (entry.key, entry.value.to_vec())).collect()
}

/// Returns a host with two usable parents (`eth0`, `eth1`), a bridge port (`port`) and a macvlan interface.
fn host(switch: &Switch) -> Host {
    let host = Host::new("host").unwrap();
    for link in ["eth0", "eth1", "port"] {
        host.plug(switch, link, &Port::Plain).unwrap();
    }
    ip(&host, "link property add dev eth1 altname enp0s3");
    ip(&host, "link add br0 type bridge");
    ip(&host, "link set port master br0");
    ip(&host, "link add link br0 name vlan-less type macvlan mode bridge");
    host
}

/// Runs `send_invalid` and asserts that no state changed, even after a daemon restart.
fn assert_state_unchanged(send_invalid: impl Fn(&TestHost, &Host)) {
    let switch = Switch::plain().unwrap();
    let host = host(&switch);
    let mut fixture = TestHost::start(&host);
    fixture.create("-o parent=eth0 --subnet 192.168.1.0/24 --gateway 192.168.1.1 --aux-address nas=192.168.1.9 mcv");
    fixture.create("-o parent=eth1 -o macvlan_mode=passthru --subnet 10.7.0.0/24 taken");
    let sandbox = fixture.attach("mcv", "--ip 192.168.1.20 --mac-address 02:00:00:00:00:20");
    fixture.daemon.stop().unwrap();
    let before_in_store = stored(&fixture);
    fixture.daemon.launch().unwrap();
    let before = snapshot(&fixture);
    send_invalid(&fixture, &sandbox);
    assert_eq!(snapshot(&fixture), before);
    fixture.daemon.stop().unwrap();
    assert_eq!(stored(&fixture), before_in_store);
    fixture.daemon.launch().unwrap();
    assert_eq!(snapshot(&fixture), before);
}

#[test]
fn invalid_network_commands_change_nothing() {
    const PARENT: &str = "-o parent=eth0";
    let long = "n".repeat(256);
    let cases: Vec<(String, Vec<&str>)> = [
        // Invalid names.
        ("-o parent=eth0 bad/name", vec!["network name \"bad/name\""]),
        ("-o parent=eth0 .hidden", vec!["network name \".hidden\""]),
        ("-o parent=eth0 --subnet 10.1.0.0/24 mcv", vec!["[network_exists]", "mcv"]),
        // Invalid subnets and addresses.
        ("-o parent=eth0 --subnet 10.1.0.0/33 n", vec!["invalid subnet \"10.1.0.0/33\"", "expected"]),
        ("-o parent=eth0 --subnet lan n", vec!["invalid subnet \"lan\"", "192.168.1.0/24"]),
        ("-o parent=eth0 --subnet 10.1.0.1/24 n", vec!["[invalid_subnet]", "10.1.0.1/24", "10.1.0.0/24"]),
        (
            "-o parent=eth0 --subnet 10.1.0.0/24 --gateway 10.2.0.1 n",
            vec!["[invalid_subnet]", "gateway 10.2.0.1", "-o onlink=true"],
        ),
        ("-o parent=eth0 --subnet 10.1.0.0/24 --gateway gw n", vec!["invalid gateway \"gw\""]),
        ("-o parent=eth0 --subnet 10.1.0.0/24 --ip-range 10.0.0.0/8 n", vec!["[invalid_subnet]", "range 10.0.0.0/8"]),
        ("-o parent=eth0 --subnet 10.1.0.0/24 --aux-address a=10.2.0.1 n", vec!["aux-address 10.2.0.1"]),
        ("-o parent=eth0 --subnet 10.1.0.0/24 --aux-address a n", vec!["aux-address"]),
        ("-o parent=eth0 --subnet 10.1.0.0/24 --subnet 10.1.0.0/25 n", vec!["10.1.0.0/24 and 10.1.0.0/25"]),
        ("-o parent=eth0 --subnet 10.1.0.0/24 --gateway 10.1.0.1 --gateway 10.1.0.2 n", vec!["10.1.0.1, 10.1.0.2"]),
        ("-d overlay --subnet 192.168.1.0/24 n", vec!["192.168.1.0/24 of network mcv", "[subnet_overlap]"]),
        ("-d overlay --subnet 192.168.0.0/16 n", vec!["192.168.1.0/24 of network mcv", "[subnet_overlap]"]),
        // Invalid drivers and options.
        ("-d bridge n", vec!["unknown driver \"bridge\"", "macvlan, ipvlan or overlay"]),
        ("-o parent=eth0 -o macvlan_mod=bridge n", vec!["\"macvlan_mod\"", "did you mean macvlan_mode?"]),
        ("-o parnet=eth0 n", vec!["\"parnet\"", "did you mean parent?"]),
        ("-o parent=eth0 -o zzz=1 n", vec!["[unknown_option]", "\"zzz\"", "macvlan"]),
        ("-o parent=eth0 -o macvlan_mode=brigde n", vec!["\"brigde\"", "macvlan_mode"]),
        ("-o parent=eth0 -o mtu=large n", vec!["\"large\"", "mtu", "68"]),
        ("-o parent=eth0 -o mtu=9000 n", vec!["[invalid_option]", "9000", "1500", "eth0"]),
        ("-o parent=eth0.50 -o mtu=9000 n", vec!["[invalid_option]", "9000", "1500", "eth0"]),
        ("-o mtu=9000 n", vec!["[invalid_option]", "9000", "1500"]),
        ("-o parent=eth0 -o mtu=1000 --subnet fd00:9::/64 n", vec!["[invalid_option]", "1280"]),
        ("-o parent=eth0 -o vlan=5000 n", vec!["[invalid_option]", "4094", "5000"]),
        ("-o vlan=50 n", vec!["[invalid_option]", "-o parent="]),
        ("-o parent=eth0 -o advertise_addr_nmsgs=9 n", vec!["advertise_addr_nmsgs", "0 to 3"]),
        ("-o parent=eth0 -o =1 n", vec!["KEY=VALUE"]),
        // Invalid parents.
        ("-o parent=lo n", vec!["[invalid_parent]", "loopback"]),
        ("-o parent=port n", vec!["[invalid_parent]", "interface port", "br0"]),
        ("-o parent=vlan-less n", vec!["[invalid_parent]", "vlan-less", "type macvlan"]),
        ("-o parent=eth1 --subnet 10.1.0.0/24 n", vec!["[parent_in_use]", "eth1", "network taken"]),
        (
            "-o parent=eth0 -o macvlan_mode=passthru --subnet 10.1.0.0/24 n",
            vec!["[parent_in_use]", "eth0", "network mcv"],
        ),
        ("-d ipvlan -o parent=eth0 --subnet 10.1.0.0/24 n", vec!["[parent_in_use]", "eth0", "network mcv"]),
        // `enp0s3` is an alternative name of `eth1`.
        ("-o parent=enp0s3 --subnet 10.1.0.0/24 n", vec!["[parent_in_use]", "eth1", "network taken"]),
        ("-o parent=eth7 n", vec!["[parent_not_found]", "eth7"]),
        ("-o parent=eth/7 n", vec!["[invalid_argument]", "\"eth/7\""]),
        ("-o parent=eth0.abc n", vec!["eth0.abc"]),
    ]
    .into_iter()
    .map(|(line, parts)| (line.to_owned(), parts))
    .chain([(format!("{PARENT} {long}"), vec!["network name"])])
    .collect();
    assert_state_unchanged(|fixture, _| {
        for (line, parts) in &cases {
            fixture.assert_fails(&format!("network create {line}"), parts);
            // A dry run reports the same error.
            fixture.assert_fails(&format!("network create --dry-run {line}"), parts);
        }
        fixture.assert_args_fail(&["network", "create", "-o", "parent=eth0", ""], &["network name \"\""]);
        fixture.assert_fails("network rm nothing", &["[network_not_found]", "nothing"]);
        fixture.assert_fails("network rm mcv", &["[network_in_use]\nhint: ", "mcv"]);
        fixture.assert_fails("network ls --filter color=red", &["invalid filter \"color=red\"", "valid keys"]);
        // Multiple failures print one error each, plus a summary.
        let output = fixture.cli("network rm nothing mcv");
        assert_eq!(output.code(), Some(1));
        assert_eq!(output.messages().len(), 3, "{output}");
        // `inspect` still prints the networks that exist.
        let output = fixture.cli("network inspect mcv nothing");
        assert_eq!(output.code(), Some(1), "{output}");
        assert!(serde_json::from_str::<Value>(&output.stdout).unwrap()[0]["name"] == "mcv", "{output}");
    });
}

#[test]
fn invalid_endpoint_commands_change_nothing() {
    assert_state_unchanged(|fixture, attached| {
        let fresh = Host::new("fresh").unwrap();
        let mut ended = testkit::command("true").spawn().unwrap();
        ended.wait().unwrap();
        let dead = ended.id().to_string();
        let daemon = fixture.daemon.pid().unwrap();
        let path = fresh.path().display().to_string();
        let own = format!("/proc/{daemon}/ns/net");
        for (target, parts) in [
            ("/etc/passwd", vec!["/etc/passwd"]),
            ("/proc/self/ns/mnt", vec!["/proc/self/ns/mnt"]),
            ("/no/such/file", vec!["/no/such/file", "No such file"]),
            (&dead, vec!["[process_not_found]", &dead]),
            ("4194304", vec!["process 4194304"]),
            (&own, vec!["[host_namespace]"]),
            ("nobody", vec!["[sandbox_not_found]", "nobody"]),
        ] {
            fixture.assert_fails(&format!("network connect mcv {target}"), &parts);
        }
        for (flags, parts) in [
            ("--ip 300.1.1.1", vec!["invalid --ip \"300.1.1.1\"", "expected"]),
            ("--ip fd00::1", vec!["invalid --ip \"fd00::1\""]),
            ("--ip6 192.168.1.30", vec!["invalid --ip6 \"192.168.1.30\""]),
            ("--ip6 fd00::1", vec!["[address_out_of_range]", "fd00::1"]),
            ("--ip 192.168.2.1", vec!["[address_out_of_range]", "192.168.2.1", "192.168.1.0/24"]),
            ("--ip 192.168.1.20", vec!["address 192.168.1.20", "[address_in_use]", "container"]),
            ("--ip 192.168.1.1", vec!["address 192.168.1.1", "[address_in_use]", "gateway"]),
            ("--ip 192.168.1.9", vec!["address 192.168.1.9", "[address_in_use]", "nas"]),
            ("--ip 192.168.1.255", vec!["address 192.168.1.255", "[address_in_use]", "broadcast"]),
            ("--mac-address 02:42", vec!["invalid MAC address \"02:42\""]),
            ("--mac-address 01:00:5e:00:00:01", vec!["invalid MAC address \"01:00:5e:00:00:01\""]),
            ("--mac-address 02:00:00:00:00:20", vec!["[mac_in_use]", "02:00:00:00:00:20"]),
            ("--ifname eth0/1", vec!["[invalid_argument]", "\"eth0/1\""]),
            ("--ifname lo", vec!["lo"]),
        ] {
            fixture.assert_fails(&format!("network connect {flags} mcv {path}"), &parts);
        }
        let own = fixture.host.mac("eth0").unwrap();
        fixture.assert_fails(&format!("network connect --mac-address {own} mcv {path}"), &["[mac_in_use]", "eth0"]);
        assert_eq!(fresh.links().unwrap(), ["lo"]);
        fixture.assert_fails(&format!("network connect nothing {path}"), &["[network_not_found]", "nothing"]);
        fixture.assert_fails(&fixture.connect_line("mcv", "", attached), &["[endpoint_exists]", "mcv"]);
        fixture.assert_fails(&format!("network disconnect mcv {path}"), &["[endpoint_not_found]", "mcv"]);
        fixture.assert_fails("network disconnect mcv nobody", &["[endpoint_not_found]", "nobody"]);
    });
}

#[test]
fn invalid_sandbox_commands_change_nothing() {
    assert_state_unchanged(|fixture, _| {
        for (line, parts) in [
            ("run --net nothing -- true", vec!["[network_not_found]", "nothing"]),
            ("run --net mcv --ip 192.168.1.20 -- true", vec!["192.168.1.20", "[address_in_use]"]),
            // The first attachment is rolled back when the second fails.
            ("run --net mcv --net nothing -- true", vec!["[network_not_found]", "nothing"]),
            ("run -d --net mcv --net nothing -- true", vec!["[network_not_found]", "nothing"]),
            ("run --ip 192.168.1.30 -- true", vec!["invalid --ip \"192.168.1.30\"", "--network"]),
            ("run --name a/b --net mcv -- true", vec!["container name \"a/b\""]),
            ("run -e =x -- true", vec!["KEY=VALUE"]),
            ("run -u nobody-there -- true", vec!["nobody-there"]),
            ("exec nobody -- true", vec!["[sandbox_not_found]", "nobody"]),
            ("logs nobody", vec!["[sandbox_not_found]", "nobody"]),
            ("stop nobody", vec!["[sandbox_not_found]", "nobody"]),
            ("rm nobody", vec!["[sandbox_not_found]", "nobody"]),
            ("events --since yesterday", vec!["\"yesterday\"", "expected"]),
        ] {
            fixture.assert_fails(line, &parts);
        }
        for line in [
            "",
            "nothing",
            "network",
            "network create",
            "network create --no-such-flag n",
            "run",
            "run --net",
            "run --dns here -- true",
            "network connect mcv",
            "stop",
            "stop -t soon web",
            "network ls --format xml",
            "status --format yaml",
            "completions tcsh",
        ] {
            let output = fixture.cli(line);
            assert!(output.code() == Some(2), "{output}");
            assert!(!output.stderr.is_empty(), "{output}");
        }
    });
}

/// Sends a raw HTTP request and returns the status code and error message.
fn request(fixture: &TestHost, method: &str, path: &str, body: &[u8]) -> (u16, String) {
    let mut stream = UnixStream::connect(fixture.daemon.socket()).unwrap();
    let head = format!(
        "{method} {path} HTTP/1.1\r\nHost: trunkline\r\nConnection: close\r\nContent-Length: {}\r\n\r\n",
        body.len()
    );
    stream.write_all(head.as_bytes()).unwrap();
    // The daemon may respond and close the connection before reading the whole body.
    let _ = stream.write_all(body);
    let mut response = Vec::new();
    let _ = stream.read_to_end(&mut response);
    let response = String::from_utf8_lossy(&response).into_owned();
    let status = response.split(' ').nth(1).unwrap_or_else(|| panic!("{response}")).parse().unwrap();
    let (_, json) = response.split_once("\r\n\r\n").unwrap();
    let body: api::ErrorBody = serde_json::from_str(json).unwrap_or_else(|_| panic!("{response}"));
    (status, body.code.annotate(&body.message()))
}

#[test]
fn invalid_api_requests_change_nothing() {
    let large = format!(r#"{{"name":"n","labels":{{"a":"{}"}}}}"#, "x".repeat(1 << 20));
    assert_state_unchanged(|fixture, _| {
        for (method, path, body, status, part) in [
            ("POST", "/v1/networks", large.as_str(), 413, "[request_too_large]"),
            ("POST", "/v1/networks", r#"{"nam":"n"}"#, 400, "unknown field `nam`"),
            ("POST", "/v1/networks", r#"{"name":7}"#, 400, "field name: invalid type: integer `7`"),
            ("POST", "/v1/networks", r#"{"name":"n","ipv6":"yes"}"#, 400, "field ipv6: invalid type"),
            ("POST", "/v1/networks", r#"{"name":"n","subnets":["10.0.0.0/24",5]}"#, 400, "field subnets[1]"),
            ("POST", "/v1/networks", r#"{"name":"n""#, 400, "is not valid JSON"),
            ("POST", "/v1/networks", "[]", 400, "array"),
            ("POST", "/v1/networks", "", 400, "is not valid JSON"),
            ("POST", "/v1/networks?dryrun=true", r#"{"name":"n"}"#, 400, "unknown query parameter \"dryrun\""),
            ("POST", "/v1/networks", r#"{"name":"n","name":"m"}"#, 400, "duplicate field `name`"),
            ("POST", "/v1/networks/mcv/connect", r#"{"target":{"pid":"1"}}"#, 400, "field target.pid"),
            ("POST", "/v1/networks/mcv/connect", r#"{"target":{"pid":1,"path":"/x"}}"#, 400, "near field target:"),
            ("POST", "/v1/networks/mcv/connect", r#"{"target":{"path":"relative"}}"#, 400, "[invalid_argument]"),
            ("POST", "/v1/networks/mcv/connect", "{}", 400, "missing field `target`"),
            ("POST", "/v1/sandboxes", r#"{"name":"s","pid":0}"#, 404, "process 0"),
            ("POST", "/v1/sandboxes", r#"{"name":"s","pid":-1}"#, 400, "field pid"),
            ("DELETE", "/v1/networks/nothing", "", 404, "[network_not_found]"),
            ("DELETE", "/v1/networks/mcv", "", 409, "[network_in_use]"),
            ("DELETE", "/v1/networks", "", 405, "[unknown_route]"),
            ("GET", "/v1/no-such-thing", "", 404, "[unknown_route]"),
            ("GET", "/networks", "", 404, "[unknown_route]"),
            ("GET", "/v1/networks/%ff", "", 400, "[invalid_request]"),
            ("GET", "/v1/events?since=now", "", 400, "since"),
            ("POST", "/v1/gc?dry_run=perhaps", "", 400, "dry_run"),
        ] {
            let (code, error) = request(fixture, method, path, body.as_bytes());
            let shown = &body[..body.len().min(80)];
            assert!(code == status, "{method} {path} {shown}: {code} {error}");
            assert!(error.contains(part), "{method} {path} {shown}: {code} {error}");
            assert!(!error.contains('\n'), "{error}");
        }
        // Non-HTTP input must not affect later requests.
        let mut stream = UnixStream::connect(fixture.daemon.socket()).unwrap();
        stream.write_all(b"\x00\xff\r\n\r\n").unwrap();
        let _ = stream.read_to_end(&mut Vec::new());
        // A body of exactly 1 MiB is within the size limit.
        let spare = (1 << 20) - r#"{"name":"","labels":{"a":""}}"#.len();
        let exact = format!(r#"{{"name":"","labels":{{"a":"{}"}}}}"#, "x".repeat(spare));
        assert_eq!(exact.len(), 1 << 20);
        let (code, error) = request(fixture, "POST", "/v1/networks", exact.as_bytes());
        assert!(code == 400, "{code} {error}");
        assert!(error.contains("network name"), "{code} {error}");
    });
}
