//! Records the calls and the container files of Docker 29 on the network of `trunkline setup`, and replays them.
//!
//! Debian has an older Docker, which does not name the container that asks for an address. The replay keeps the path of
//! Docker 29 tested there. To make a new recording, run these tests with Docker 29 and `UPDATE_RECORDING=1`.

use std::collections::BTreeMap;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::Shutdown;
use std::os::unix::fs::symlink;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::{env, fs, thread};

use serde_json::{Value, json};
use testkit::{DhcpServer, Dockerd, Host, TestDaemon, until};

use super::Plugins;
use crate::fixtures::docker::{DockerHost, lan};

/// One JSON object per line: a call's `plugin`, `method` and `body`, or a container's `config` and `hostconfig` files.
const RECORDING: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/recordings/docker-29.jsonl");
const RESERVED: &str = "02:00:00:00:00:77,192.168.1.77";
const SERVICE: &str = "--network lan --stop-timeout 0 --label com.docker.compose.oneoff=False";

type Entries = Arc<Mutex<Vec<Value>>>;

/// Starts a router that assigns its lowest free address, so that the replay gets the addresses of the recording.
fn start_router(host: &Host, router: &Host) -> DhcpServer {
    host.add_address("eth0", "192.168.1.10/24").unwrap();
    host.add_route("0.0.0.0/0", "192.168.1.254").unwrap();
    let flags = ["--no-ping", "--dhcp-sequential-ip", &format!("--dhcp-host={RESERVED}")];
    DhcpServer::dnsmasq(router, "192.168.1.100,192.168.1.199,1h", &flags).unwrap()
}

/// Runs `trunkline setup` where it cannot find Podman, whose files all test hosts share.
fn set_up(daemon: &TestDaemon<'_>) {
    let output = daemon.cli_command(["setup"]).env("PATH", "/nonexistent").output().unwrap();
    assert!(output.status.success(), "{output:?}");
}

fn read_recording() -> Vec<Value> {
    fs::read_to_string(RECORDING).unwrap().lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

/// Copies one of the relay's connections to the daemon at `socket`, and adds the calls to `entries`.
fn tap(relay: UnixStream, socket: &Path, entries: &Entries) -> io::Result<()> {
    let mut daemon = UnixStream::connect(socket)?;
    let mut responses = daemon.try_clone()?;
    let mut to_relay = relay.try_clone()?;
    thread::spawn(move || io::copy(&mut responses, &mut to_relay));

    let mut requests = BufReader::new(relay);
    loop {
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            if requests.read_line(&mut head)? == 0 {
                return daemon.shutdown(Shutdown::Both);
            }
        }
        let length = head.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
        let mut body = vec![0; length.unwrap_or(0)];
        requests.read_exact(&mut body)?;

        let path = head.strip_prefix("POST /docker/").and_then(|rest| rest.split(' ').next());
        if let Some((plugin, method)) = path.and_then(|path| path.split_once('/')) {
            let body: Value = serde_json::from_slice(&body).unwrap_or_default();
            entries.lock().unwrap().push(json!({ "plugin": plugin, "method": method, "body": body }));
        }
        daemon.write_all(&[head.as_bytes(), &body].concat())?;
    }
}

/// Adds the files of the container `name` to `entries`.
fn save_files(node: &DockerHost<'_>, entries: &Entries, name: &str) {
    let directory = format!(
        "{}/containers/{}",
        node.docker("info --format {{.DockerRootDir}}"),
        node.docker(&format!("inspect --format {{{{.Id}}}} {name}"))
    );
    let [config, hostconfig]: [Value; 2] = ["config.v2.json", "hostconfig.json"].map(|file| {
        serde_json::from_str(&node.host.run("cat", [format!("{directory}/{file}")]).unwrap().stdout).unwrap()
    });
    entries.lock().unwrap().push(json!({ "config": config, "hostconfig": hostconfig }));
}

/// Does what Compose does to start, restart and update a service. Any version of Docker makes the same calls for it.
fn run_service(node: &DockerHost<'_>, entries: &Entries) {
    for _ in 0..2 {
        node.docker(&format!("create {SERVICE} --name media-web-1 --hostname web -p 80:8096 busybox sleep 3600"));
        for _ in 0..2 {
            save_files(node, entries, "media-web-1");
            node.docker("start media-web-1");
            node.docker("stop media-web-1");
        }
        node.docker("rm media-web-1");
    }
}

/// Starts containers at the same time, twice. Only Docker 29 can tell them apart, and give one a MAC address.
fn run_concurrently(node: &DockerHost<'_>, entries: &Entries) {
    let (mac, _) = RESERVED.split_once(',').unwrap();
    let flags = [("reserved", format!("--mac-address {mac}")), ("static", "--ip 192.168.1.53".into())];
    let containers = [&flags[..], &["one", "two", "three"].map(|name| (name, String::new()))].concat();
    for (name, flags) in &containers {
        node.docker(&format!("create {SERVICE} {flags} --name {name} busybox sleep 3600"));
    }

    for _ in 0..2 {
        for (name, _) in &containers {
            save_files(node, entries, name);
        }
        let starts: Vec<_> = containers.iter().map(|(name, _)| node.dockerd.client(["start", name])).collect();
        let children: Vec<_> = starts.into_iter().map(|command| node.host.spawn(command).unwrap()).collect();
        for mut child in children {
            assert!(child.wait().unwrap().success());
        }
        node.docker("stop reserved static one two three");
    }
}

/// Returns the calls that start and stop containers. Versions differ in how often they ask for `EndpointOperInfo`.
fn container_calls(entries: &[Value]) -> Vec<&str> {
    let from_first_container = entries.iter().skip_while(|entry| entry.get("config").is_none());
    let methods = from_first_container.filter_map(|entry| entry["method"].as_str());
    methods.filter(|method| !method.ends_with("EndpointOperInfo")).collect()
}

#[test]
fn docker_makes_the_recorded_calls() {
    let (host, router) = lan();
    let _server = start_router(&host, &router);
    let daemon = TestDaemon::start(&host).unwrap();
    let socket = daemon.socket();
    for suffix in ["heartbeat", "relay"] {
        symlink(socket.with_extension(format!("sock.{suffix}")), socket.with_extension(format!("tap.{suffix}")))
            .unwrap();
    }
    let listener = UnixListener::bind(socket.with_extension("tap")).unwrap();
    let mut relay = daemon.cli_command(["docker-relay", "--socket"]);
    relay.arg(socket.with_extension("tap")).arg("--state-dir").arg(daemon.state_dir());
    let mut relay = host.spawn(relay).unwrap();

    let entries = Entries::default();
    let shared = Arc::clone(&entries);
    thread::spawn(move || {
        for connection in listener.incoming().flatten() {
            let entries = Arc::clone(&shared);
            let socket = socket.clone();
            thread::spawn(move || tap(connection, &socket, &entries));
        }
    });

    // Starting Docker can replace this host's libraries, which would break a program that is still loading them.
    until!(host.output("test", ["-S", "/run/docker/plugins/trunkline-macvlan.sock"]).unwrap().success());
    let dockerd = Dockerd::start_with(&host, &["--host", "unix:///run/docker.sock"]).unwrap();
    let node = DockerHost { host: &host, daemon, dockerd };
    let _dns = testkit::DnsServer::start(&node.daemon, &[]).unwrap();
    set_up(&node.daemon);
    // The test container of `setup` is gone before its files can be saved, so its calls could not be replayed.
    let is_creation = |entry: &Value| entry["method"] == "NetworkDriver.CreateNetwork";
    let created = entries.lock().unwrap().iter().position(is_creation).unwrap();
    entries.lock().unwrap().truncate(created + 1);

    run_service(&node, &entries);
    let is_update = env::var_os("UPDATE_RECORDING").is_some();
    if is_update || node.dockerd.version().unwrap() >= 29 {
        run_concurrently(&node, &entries);
    }

    relay.kill().unwrap();
    relay.wait().unwrap();

    let entries = entries.lock().unwrap();
    if is_update {
        fs::write(RECORDING, entries.iter().map(|entry| format!("{entry}\n")).collect::<String>()).unwrap();
    }
    let recording = read_recording();
    let serial = 4 * 6;
    assert_eq!(container_calls(&entries)[..serial], container_calls(&recording)[..serial]);
}

/// Answers the requests by which the daemon learns that Docker's network `id` is called `lan`, and no others.
fn serve_network(listener: &UnixListener, id: &Value) {
    let network = json!({ "Id": id, "Name": "lan", "Driver": "trunkline-macvlan" });
    for mut connection in listener.incoming().flatten() {
        let head: Vec<_> =
            BufReader::new(&connection).lines().map_while(Result::ok).take_while(|l| !l.is_empty()).collect();
        let (status, body) = match head.first() {
            Some(request) if request.contains("/networks/") => (200, network.to_string()),
            Some(request) if request.contains("/_ping") => (200, "OK".to_owned()),
            _ => (503, String::new()),
        };
        let _ = write!(connection, "HTTP/1.0 {status} \r\nContent-Length: {}\r\n\r\n{body}", body.len());
    }
}

/// Docker's API lists no containers during the replay, as at boot. The daemon is killed before every fifth call.
#[test]
fn containers_keep_their_leases_when_the_recording_is_replayed() {
    let (host, router) = lan();
    let server = start_router(&host, &router);
    let mut plugins = Plugins::start(&host, false);
    let _dns = testkit::DnsServer::start(&plugins.daemon, &[]).unwrap();
    set_up(&plugins.daemon);

    let recording = read_recording();
    let id = recording.iter().find_map(|entry| entry["body"].get("NetworkID")).unwrap().clone();
    let api = plugins.directory.path().join("api");
    let listener = UnixListener::bind(&api).unwrap();
    thread::spawn(move || serve_network(&listener, &id));
    host.run("ln", ["-s", api.to_str().unwrap(), "/run/docker.sock"]).unwrap();

    // The daemon finds the data directory through a file that dockerd has open. A stopped shell imitates dockerd,
    // because the `sleep` of uutils or BusyBox does not work under another name.
    let root = tempfile::tempdir().unwrap();
    let script = "cd $0; mkdir volumes; cp /bin/sh dockerd; exec ./dockerd -c 'kill -STOP $$' 3>volumes/metadata.db";
    let mut dockerd = host.spawn(host.command("sh", ["-ec", script, root.path().to_str().unwrap()])).unwrap();
    until!(root.path().join("volumes/metadata.db").exists());

    let mut identities = BTreeMap::new();
    let mut starting = (String::new(), Value::Null);
    for (number, entry) in recording.into_iter().enumerate() {
        let (Some(plugin), Some(method)) = (entry["plugin"].as_str(), entry["method"].as_str()) else {
            restore_files(root.path(), &entry);
            continue;
        };
        if number % 5 == 0 && identities.len() == 6 {
            plugins.daemon.kill9().unwrap();
            plugins.daemon.launch().unwrap();
        }

        let body = &entry["body"];
        let response = plugins.call(plugin, method, body.clone());
        if let Some(name) = body["Options"]["com.docker.network.endpoint.name"].as_str() {
            starting = (name.to_owned(), response["Address"].clone());
        } else if method.ends_with("CreateEndpoint") {
            let (name, address) = &starting;
            assert_eq!(*address, body["Interface"]["Address"], "{name}");
            let identity = (address.clone(), response["Interface"]["MacAddress"].clone());
            assert_eq!(*identities.entry(name.clone()).or_insert_with(|| identity.clone()), identity, "{name}");
        }
    }

    dockerd.kill().unwrap();
    dockerd.wait().unwrap();

    assert_eq!(identities["reserved"].0, "192.168.1.77/24");
    until!(
        ["web", "reserved", "one", "two", "three"].iter().all(|name| server.leases().contains(&format!(" {name} ")))
    );
    assert_eq!(server.leases().lines().count(), 5, "neither the static address nor the test of `setup` has a lease");
}

/// Writes a container's files to the data directory `root`, in place of those of an earlier one with its name.
fn restore_files(root: &Path, entry: &Value) {
    let name = entry["config"]["Name"].as_str().unwrap();
    let directory = root.join("containers").join(entry["config"]["ID"].as_str().unwrap());
    for other in fs::read_dir(root.join("containers")).into_iter().flatten().flatten() {
        let config: Value = serde_json::from_slice(&fs::read(other.path().join("config.v2.json")).unwrap()).unwrap();
        if config["Name"] == name {
            fs::remove_dir_all(other.path()).unwrap();
        }
    }

    fs::create_dir_all(&directory).unwrap();
    fs::write(directory.join("config.v2.json"), entry["config"].to_string()).unwrap();
    fs::write(directory.join("hostconfig.json"), entry["hostconfig"].to_string()).unwrap();
}
