//! Runs the Compose projects of 20 popular applications on one host, with BusyBox as every image, and exposes them.

use std::collections::BTreeMap;

use model::{PortProtocol, PublishedPorts};
use serde_json::{Value, json};
use testkit::{Lan, until_eq};

use super::lan::Node;
use super::read;

/// A port on which every container listens, and that none publishes.
const PRIVATE_PORT: u16 = 4321;

/// Prints what each container sees of its network: its routes, its DNS settings, and where its neighbors' names lead.
const SNAPSHOT: &str = r#"
docker inspect $(docker ps -aq | sort)
for id in $(docker ps -aq | sort); do
    nsenter -n -m -t $(docker inspect -f '{{.State.Pid}}' $id) /bin/sh -c '
        ip route; ip route get 192.168.1.20; cat /etc/resolv.conf /etc/hosts
        for name in db redis app; do nslookup -type=a $name. | grep ^Address; done; true'
done
"#;

struct Service {
    project: String,
    name: String,
    definition: Value,
    tcp: Vec<PublishedPorts>,
    /// The URL, and the port to which it leads.
    expected: Option<(String, String)>,
}

fn parse(line: &str) -> Service {
    let (given, expected) = line.split_once(" -> ").unwrap_or((line, ""));
    let mut words = given.split(' ');
    let (project, name) = words.next().unwrap().split_once('/').unwrap();

    let mut definition = json!({ "image": "busybox", "stop_signal": "SIGKILL" });
    let mut mappings = Vec::new();
    for word in words {
        match word.split_once('=') {
            Some(("name", name)) => definition["container_name"] = json!(name),
            Some(("network", name)) => definition["networks"] = json!([name]),
            Some((_, owner)) => definition["network_mode"] = json!(format!("service:{owner}")),
            None => mappings.push(word),
        }
    }
    let mut tcp: Vec<PublishedPorts> = mappings.iter().map(|text| text.parse().unwrap()).collect();
    tcp.retain(|ports| ports.protocol == PortProtocol::Tcp);

    // Each port serves a page that identifies it.
    let mut script = String::new();
    for port in tcp.iter().map(|ports| ports.endpoint).chain([PRIVATE_PORT]) {
        script += &format!("mkdir /{port}; echo {project}:{port} > /{port}/index.html; httpd -h /{port} -p {port}; ");
    }
    definition["command"] = json!(["sh", "-c", script + "exec sleep 3600"]);
    definition["ports"] = json!(mappings);

    let expected = expected.split_once(' ').map(|(url, port)| (url.to_owned(), port.to_owned()));
    Service { project: project.into(), name: name.into(), definition, tcp, expected }
}

fn start_projects(host: &Node<'_>, services: &[Service]) {
    let mut projects: BTreeMap<&str, Value> = BTreeMap::new();
    for Service { project, name, definition, .. } in services {
        let file = projects.entry(project).or_default();
        file["services"][name] = definition.clone();
        if let Some(network) = definition["networks"][0].as_str() {
            file["networks"][network] = json!({});
        }
    }

    assert_eq!(projects.len(), 20);
    for (project, file) in projects {
        host.write("compose.yaml", &file.to_string());
        host.ok(&format!("docker compose -p {project} up -d"));
    }
}

#[test]
fn unedited_projects_get_their_urls_and_nothing_else_changes() {
    let table = read("core/expose/tests/popular.txt");
    let lines = table.lines().take_while(|line| !line.is_empty()).filter(|line| !line.starts_with('#'));
    let services: Vec<Service> = lines.map(parse).collect();

    let lan = Lan::new().unwrap();
    let host = Node::boot(&lan.host1);
    let laptop = Node::with_mdns(&lan.laptop);
    host.start_docker();
    start_projects(&host, &services);
    let before = host.ok(SNAPSHOT);

    host.install_package();
    let printed = host.ok("trunkline expose --all");
    println!("{printed}");
    assert!(printed.contains("takes 20 DHCP leases"), "{printed}");

    let fetch = |authority: &str| laptop.shell(&format!("curl -m 5 http://{authority}")).stdout.trim().to_owned();
    for Service { project, tcp, expected, .. } in &services {
        for ports in tcp {
            assert_eq!(fetch(&format!("192.168.1.10:{}", ports.host)), format!("{project}:{}", ports.endpoint));
        }
        let Some((url, port)) = expected else { continue };
        assert!(printed.contains(&format!("{url} ")), "{url} is missing");

        // BusyBox has no TLS, so it serves plain HTTP on the port for HTTPS too.
        let (scheme, name) = url.split_once("://").unwrap();
        let authority = if scheme == "https" { format!("{name}:443") } else { name.to_owned() };
        until_eq(url, &format!("{project}:{port}"), || fetch(&authority));
        assert_eq!(fetch(&format!("{name}:{PRIVATE_PORT}")), "");
    }
    assert_eq!(host.ok(SNAPSHOT), before);
    host.ok("trunkline check");
}
