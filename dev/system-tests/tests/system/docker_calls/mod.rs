//! Tests of the Docker plugin protocol without dockerd, including retried requests and daemon crashes.

mod advertisements;
mod recording;

use std::io::{Read, Write};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::{Duration, Instant};

use packet::{Frame, Payload};
use serde_json::{Value, json};
use testkit::{Host, TestDaemon, until};

/// Sends a plugin request and returns the HTTP status and body.
fn call(plugins: &Path, plugin: &str, method: &str, body: &Value) -> (u16, String) {
    // Encoding a large body can take longer than the server waits for the request's head.
    let body = if body.is_null() { String::new() } else { body.to_string() };
    let mut stream = UnixStream::connect(plugins.join(format!("{plugin}.sock"))).unwrap();
    // Omit `Content-Type`, as Docker does.
    let head = "Host: plugin.moby.localhost\r\nAccept: application/vnd.docker.plugins.v1.2+json\r\nConnection: close";
    write!(stream, "POST /{method} HTTP/1.1\r\n{head}\r\nContent-Length: {}\r\n\r\n{body}", body.len()).unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    let (head, body) = response.split_once("\r\n\r\n").unwrap();
    (head.split(' ').nth(1).unwrap().parse().unwrap(), body.to_owned())
}

struct Plugins<'h> {
    daemon: TestDaemon<'h>,
    directory: tempfile::TempDir,
    /// Whether to repeat each request, both before and after killing the daemon.
    inject_faults: bool,
}

const MACVLAN: &str = "trunkline-macvlan";
const IPAM: &str = "trunkline";
const EID: &str = "e1d0000000000000000000000000000000000000000000000000000000000001";
const NID: &str = "d0c0000000000000000000000000000000000000000000000000000000000001";

impl<'h> Plugins<'h> {
    fn start(host: &'h Host, inject_faults: bool) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let at = directory.path().display().to_string();
        let daemon = TestDaemon::start_with(host, &["--docker-plugins", &at]).unwrap();
        Self { daemon, directory, inject_faults }
    }

    fn call_once(&self, plugin: &str, method: &str, body: &Value) -> Value {
        let (status, text) = call(self.directory.path(), plugin, method, body);
        assert_eq!(status, 200, "{method} {body}: {text}");
        serde_json::from_str(&text).unwrap()
    }

    /// Sends a request, asserts success and returns the response.
    fn call(&mut self, plugin: &str, method: &str, body: Value) -> Value {
        let first = self.call_once(plugin, method, &body);
        assert!(first.get("Err").is_none(), "{method} {body}: {first}");
        assert!(first.get("Error").is_none(), "{method} {body}: {first}");
        if self.inject_faults {
            assert_eq!(self.call_once(plugin, method, &body), first, "{method} {body}");
            self.daemon.kill9().unwrap();
            self.daemon.launch().unwrap();
            assert_eq!(self.call_once(plugin, method, &body), first, "{method} {body} after a kill");
        }
        first
    }

    /// Sends a request, asserts failure and returns the error message.
    fn expect_error(&self, plugin: &str, method: &str, body: &Value) -> String {
        let response = self.call_once(plugin, method, body);
        let field = if plugin == IPAM { "Error" } else { "Err" };
        assert_eq!(response.as_object().unwrap().len(), 1, "{response}");
        response[field].as_str().unwrap().to_owned()
    }

    fn json(&self, line: &str) -> Value {
        serde_json::from_str(&self.daemon.ok(line.split(' ').chain(["--format", "json"])).unwrap()).unwrap()
    }
}

/// Creates and removes a pool, a network and an endpoint, using the same calls as Docker.
fn run_lifecycle(plugins: &mut Plugins<'_>, host: &Host, sandbox: &Host) {
    let pool = json!({ "AddressSpace": "trunkline", "Pool": "10.1.0.0/24", "SubPool": "", "Options": {}, "V6": false });
    let pool = plugins.call(IPAM, "IpamDriver.RequestPool", pool);
    assert_eq!((&pool["Pool"], &pool["PoolID"]), (&json!("10.1.0.0/24"), &json!("trunkline/10.1.0.0/24")));
    let gateway = json!({ "PoolID": pool["PoolID"], "Address": "10.1.0.254",
        "Options": { "RequestAddressType": "com.docker.network.gateway" } });
    let gateway = plugins.call(IPAM, "IpamDriver.RequestAddress", gateway);
    assert_eq!(gateway["Address"], "10.1.0.254/24");
    let network = json!({ "NetworkID": NID, "IPv6Data": [],
        "Options": { "com.docker.network.enable_ipv6": false, "com.docker.network.generic": { "parent": "eth0" } },
        "IPv4Data": [{ "AddressSpace": "trunkline", "Pool": "10.1.0.0/24", "Gateway": "10.1.0.254/24" }] });
    plugins.call(MACVLAN, "NetworkDriver.CreateNetwork", network);
    let address = json!({ "PoolID": pool["PoolID"], "Address": "10.1.0.7",
        "Options": { "com.docker.network.endpoint.name": "web" } });
    assert_eq!(plugins.call(IPAM, "IpamDriver.RequestAddress", address.clone())["Address"], "10.1.0.7/24");
    let endpoint = json!({ "NetworkID": NID, "EndpointID": EID, "Options": {},
        "Interface": { "Address": "10.1.0.7/24", "AddressIPv6": "", "MacAddress": "" } });
    let endpoint = plugins.call(MACVLAN, "NetworkDriver.CreateEndpoint", endpoint);
    assert_eq!(endpoint["Interface"], json!({ "MacAddress": "02:42:0a:01:00:07" }), "supplied fields must be omitted");
    let mut rival = address.clone();
    rival["Options"]["com.docker.network.endpoint.name"] = "rival".into();
    assert!(plugins.expect_error(IPAM, "IpamDriver.RequestAddress", &rival).contains("[address_in_use]"));
    let socket = plugins.daemon.run_dir().join("public.sock").display().to_string();
    let names = host.run("curl", ["-s", "--unix-socket", &socket, "http://daemon/v1/names"]).unwrap().stdout;
    assert_eq!(serde_json::from_str::<Value>(&names).unwrap()[0]["aliases"], json!(["web"]));
    let both = json!({ "NetworkID": NID, "EndpointID": EID });
    assert_eq!(plugins.call(MACVLAN, "NetworkDriver.EndpointOperInfo", both.clone()), json!({ "Value": {} }));
    let join = json!({ "NetworkID": NID, "EndpointID": EID, "SandboxKey": sandbox.path(), "Options": {} });
    let join = plugins.call(MACVLAN, "NetworkDriver.Join", join);
    assert_eq!((&join["Gateway"], &join["DisableGatewayService"]), (&json!("10.1.0.254"), &json!(false)));
    let link = join["InterfaceName"]["SrcName"].as_str().unwrap().to_owned();
    assert_eq!(join["InterfaceName"]["DstPrefix"], "eth");
    // Move the interface into the sandbox, as Docker would.
    let take = format!("ip link set {link} netns /proc/self/fd/9 9<{}", sandbox.path().display());
    host.run("sh", ["-c", &take]).unwrap();
    for _ in 0..100 {
        if plugins.json("endpoint ls")[0]["path"] == json!(sandbox.path()) {
            break;
        }
        std::thread::sleep(Duration::from_millis(100));
    }
    assert_eq!(plugins.json("endpoint ls")[0]["path"], json!(sandbox.path()), "{}", plugins.daemon.log());
    let wire = host.capture("eth0").unwrap();
    for line in
        [format!("link set {link} name eth0"), "address add 10.1.0.7/24 dev eth0".into(), "link set eth0 up".into()]
    {
        sandbox.run("ip", line.split(' ')).unwrap();
    }
    assert_eq!(plugins.json("endpoint ls")[0]["link"], "eth0");
    // On a busy host, Docker can be this late too. The LAN must still learn where the address is now.
    let is_announcement = |frame: &Frame| matches!(frame.payload, Payload::Arp(arp) if arp.sender == arp.target);
    until!(wire.count(is_announcement) > 0);
    // Docker manages the interface's addresses, so the daemon reports changes to them but does not revert them.
    sandbox.run("ip", ["address", "del", "10.1.0.7/24", "dev", "eth0"]).unwrap();
    sandbox.run("ip", ["address", "add", "10.1.0.99/24", "dev", "eth0"]).unwrap();
    let check = plugins.daemon.cli(["check"]).unwrap();
    assert!(check.stdout.contains("address 10.1.0.7/24 of eth0 is missing"), "{check}");
    plugins.daemon.restart().unwrap();
    let shown = sandbox.run("ip", ["address", "show", "eth0"]).unwrap().stdout;
    assert!(shown.contains("10.1.0.99/24"), "{shown}");
    assert!(!shown.contains("10.1.0.7/24"), "{shown}");

    plugins.call(MACVLAN, "NetworkDriver.Leave", both.clone());
    plugins.call(MACVLAN, "NetworkDriver.DeleteEndpoint", both);
    assert!(!sandbox.has_link("eth0").unwrap(), "the interface is still in the sandbox");
    // The address is kept for the stopped container until its network is removed.
    plugins.call(IPAM, "IpamDriver.ReleaseAddress", address);
    let claims = plugins.daemon.ok(["store", "export"]).unwrap();
    assert!(claims.contains("claim/10.1.0.0_24/10.1.0.7/"), "{claims}");
    assert_eq!(plugins.json("address ls 10.1.0.7")[0]["address"], "10.1.0.7");
    plugins.call(MACVLAN, "NetworkDriver.DeleteNetwork", json!({ "NetworkID": NID }));
    let claims = plugins.daemon.ok(["store", "export"]).unwrap();
    assert!(!claims.contains("claim/10.1.0.0_24/10.1.0.7/"), "{claims}");
    plugins.call(IPAM, "IpamDriver.ReleaseAddress", json!({ "PoolID": pool["PoolID"], "Address": "10.1.0.254" }));
    plugins.call(IPAM, "IpamDriver.ReleasePool", json!({ "PoolID": pool["PoolID"] }));
    for listing in ["check", "network ls", "endpoint ls"] {
        assert_eq!(plugins.json(listing), json!([]), "{listing}");
    }
}

fn host() -> (Host, Host) {
    let host = Host::new("host").unwrap();
    let other = Host::new("other").unwrap();
    host.wire("eth0", &other, "eth0").unwrap();
    (host, other)
}

#[test]
fn lifecycle_leaves_no_state() {
    let (host, _other) = host();
    let mut plugins = Plugins::start(&host, false);
    // The second round fails if the first one leaked any state.
    for _ in 0..2 {
        run_lifecycle(&mut plugins, &host, &Host::new("sandbox").unwrap());
    }
}

#[test]
fn requests_are_idempotent_across_daemon_kills() {
    let (host, _other) = host();
    let mut plugins = Plugins::start(&host, true);
    run_lifecycle(&mut plugins, &host, &Host::new("sandbox").unwrap());
}

#[test]
fn plugins_report_capabilities_and_reject_invalid_requests() {
    let (host, _other) = host();
    let plugins = Plugins::start(&host, false);
    for (plugin, implements) in [
        ("trunkline-macvlan", "NetworkDriver"),
        ("trunkline-ipvlan", "NetworkDriver"),
        ("trunkline-overlay", "NetworkDriver"),
        (IPAM, "IpamDriver"),
    ] {
        assert_eq!(plugins.call_once(plugin, "Plugin.Activate", &Value::Null), json!({ "Implements": [implements] }));
    }
    let capabilities = plugins.call_once(MACVLAN, "NetworkDriver.GetCapabilities", &Value::Null);
    assert_eq!(capabilities, json!({ "Scope": "local", "ConnectivityScope": "global", "GwAllocChecker": true }));
    for (plugin, method) in
        [(MACVLAN, "NetworkDriver.AllocateNetwork"), (MACVLAN, "IpamDriver.RequestPool"), (IPAM, "x")]
    {
        assert_eq!(call(plugins.directory.path(), plugin, method, &Value::Null).0, 404, "{method}");
    }
    let unknown = json!({ "NetworkID": NID, "EndpointID": EID, "SandboxKey": "/x" });
    for method in ["Leave", "DeleteEndpoint", "DeleteNetwork"] {
        assert_eq!(
            plugins.call_once(MACVLAN, &format!("NetworkDriver.{method}"), &unknown),
            json!({}),
            "removal must be idempotent"
        );
    }
    assert!(plugins.expect_error(MACVLAN, "NetworkDriver.Join", &unknown).contains("_not_found]"));
    assert!(plugins.expect_error(MACVLAN, "NetworkDriver.CreateEndpoint", &unknown).contains("[network_not_found]"));
    assert!(plugins.expect_error(MACVLAN, "NetworkDriver.Join", &json!("x")).contains("[invalid_request]"));
    assert!(
        plugins.expect_error(IPAM, "IpamDriver.RequestPool", &json!({ "SubPool": "10.1.0.0/25" })).contains("--subnet")
    );
    assert!(
        plugins.expect_error(IPAM, "IpamDriver.RequestPool", &json!({ "Pool": "10.1.0.0/33" })).contains("10.1.0.0/33")
    );
    assert!(
        plugins
            .expect_error(IPAM, "IpamDriver.RequestAddress", &json!({ "PoolID": "LocalDefault/10.1.0.0/24" }))
            .contains("PoolID")
    );
    // Requests without a subnet get distinct default pools, for both IPv4 and IPv6.
    let chosen = |ipv6: bool| plugins.call_once(IPAM, "IpamDriver.RequestPool", &json!({ "V6": ipv6 }))["Pool"].clone();
    let first = chosen(false);
    let second = chosen(false);
    assert!(first != second, "{first} {second}");
    assert!(chosen(true).as_str().unwrap().starts_with("fd"), "{first} {second}");
    assert_eq!(plugins.json("check"), json!([]));
}

#[test]
fn request_that_is_too_large_is_refused_in_words() {
    let host = Host::new("host").unwrap();
    let plugins = Plugins::start(&host, false);
    let request = json!({ "NetworkID": NID, "EndpointID": EID, "Options": { "padding": "x".repeat(80 << 20) } });
    let error = plugins.expect_error(MACVLAN, "NetworkDriver.CreateEndpoint", &request);
    assert!(error.contains("exceeds the limit of 67108864 bytes"), "{error}");
}

/// Docker brings an interface up only after it has moved it, and no event in the host's namespace shows that.
#[test]
fn overlay_interface_that_comes_up_late_is_announced() {
    const OVERLAY: &str = "trunkline-overlay";
    let [host, sandbox, peer] = ["host", "sandbox", "peer"].map(|name| Host::new(name).unwrap());
    host.wire("eth0", &peer, "eth0").unwrap();
    host.add_address("eth0", "192.168.56.11/24").unwrap();
    peer.add_address("eth0", "192.168.56.12/24").unwrap();
    peer.run("ip", "link add vxlan0 up type vxlan id 42 dstport 4789".split(' ')).unwrap();
    let mut plugins = Plugins::start(&host, false);

    let options = json!({ "remote": "192.168.56.12", "vxlanid_list": "42" });
    let network = json!({ "NetworkID": NID, "IPv6Data": [],
        "Options": { "com.docker.network.internal": true, "com.docker.network.generic": options },
        "IPv4Data": [{ "AddressSpace": "LocalDefault", "Pool": "10.1.0.0/24", "Gateway": "10.1.0.1/24" }] });
    plugins.call(OVERLAY, "NetworkDriver.CreateNetwork", network);
    let endpoint =
        json!({ "NetworkID": NID, "EndpointID": EID, "Options": {}, "Interface": { "Address": "10.1.0.7/24" } });
    plugins.call(OVERLAY, "NetworkDriver.CreateEndpoint", endpoint);
    let join = json!({ "NetworkID": NID, "EndpointID": EID, "SandboxKey": sandbox.path(), "Options": {} });
    let join = plugins.call(OVERLAY, "NetworkDriver.Join", join);
    let link = join["InterfaceName"]["SrcName"].as_str().unwrap();

    let capture = peer.capture("vxlan0").unwrap();
    host.run("ip", ["link", "set", link, "netns", &sandbox.path().display().to_string()]).unwrap();
    until!(plugins.json("endpoint ls")[0]["path"] == json!(sandbox.path()));
    // The daemon waits briefly for the interface, and this must be later than that.
    std::thread::sleep(Duration::from_secs(3));
    sandbox.add_address(link, "10.1.0.7/24").unwrap();
    sandbox.set_up(link).unwrap();

    let started = Instant::now();
    until!(capture.count(|frame| matches!(frame.payload, Payload::Arp(arp) if arp.sender == arp.target)) > 0);
    assert!(started.elapsed() < Duration::from_secs(30), "only the periodic audit has sent the announcement");
}
