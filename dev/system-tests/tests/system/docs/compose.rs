//! Tests what the current Compose does to a project's containers: hooks, and networks that it recreates.

use testkit::{Lan, until};

use super::lan::Node;

/// A service whose page is the name of its project.
const SERVER: &str = "image: busybox, stop_signal: SIGKILL, \
                      command: [sh, -c, 'echo ${COMPOSE_PROJECT_NAME} >index.html; exec httpd -f']";

const OVERLAY: &str = "driver: trunkline-overlay, ipam: { driver: trunkline }";

const POLICY: &str = "
apiVersion: trunkline/v1
kind: NetworkPolicy
metadata: { name: db }
spec:
  containerSelector: { matchLabels: { com.docker.compose.service: db } }
  ingress: [{ from: [{ containerSelector: { matchLabels: { com.docker.compose.service: web } } }] }]
";

fn boot(lan: &Lan) -> Node<'_> {
    let host = Node::with_package(&lan.host1);
    host.start_docker();
    host
}

/// Writes the file of `project`, and returns the command that deploys it.
fn deploy(host: &Node<'_>, project: &str, services: &str, networks: &str) -> String {
    host.write(&format!("{project}/compose.yaml"), &format!("services: {{ {services} }}\nnetworks: {{ {networks} }}"));
    format!("cd {project}; docker compose up -d")
}

/// Creates `image` with Compose's `labels`, as a build with Compose or a `docker commit` does.
fn label_image(host: &Node<'_>, image: &str, labels: &[&str]) {
    let changes = labels.iter().map(|label| format!("--change 'LABEL com.docker.compose.{label}'"));
    host.ok(&format!("docker commit {} $(docker create busybox) {image}", Vec::from_iter(changes).join(" ")));
}

/// Returns the IPv4 addresses that `client` gets for `name`.
fn look_up(host: &Node<'_>, client: &str, name: &str) -> Vec<String> {
    let output = host.shell(&format!("docker exec {client} nslookup -type=a {name}.")).stdout;
    let (_, answers) = output.split_once("Name:").unwrap_or_default();
    answers.lines().filter_map(|line| Some(line.strip_prefix("Address:")?.trim().to_owned())).collect()
}

fn address(host: &Node<'_>, container: &str, network: &str) -> String {
    host.ok(&format!("docker inspect -f '{{{{.NetworkSettings.Networks.{network}.IPAddress}}}}' {container}"))
}

#[test]
fn service_keeps_its_name_when_its_network_is_recreated() {
    let lan = Lan::new().unwrap();
    let mut host = boot(&lan);
    let services = format!("web: {{ {SERVER}, restart: always }}, db: {{ {SERVER}, restart: always }}");
    let assert_name_leads_to_service = |host: &Node<'_>| {
        for name in ["db", "tasks.db", "db.office_default"] {
            until!(look_up(host, "office-web-1", name) == [address(host, "office-db-1", "office_default")]);
        }
    };

    host.ok(&deploy(&host, "office", &services, "default: {}"));
    for network in [OVERLAY.to_owned(), format!("{OVERLAY}, driver_opts: {{ mtu: '1300' }}")] {
        host.ok(&deploy(&host, "office", &services, &format!("default: {{ {network} }}")));
        assert_name_leads_to_service(&host);
    }
    let aliases = host.ok("docker inspect -f '{{.NetworkSettings.Networks.office_default.Aliases}}' office-db-1");
    assert_eq!(aliases, "[]", "Compose no longer drops the aliases, so this test proves nothing");

    // Neither of these containers runs the service, and `other` is not the project's network.
    host.ok("cd office; docker compose run -d --name job db sleep 999");
    label_image(&host, "forged", &["project=office", "service=db", "oneoff=False", "config-hash=1"]);
    host.ok("docker run -d --stop-signal KILL --name forged --network office_default forged sleep 999");
    host.ok("docker network create -d trunkline-overlay --ipam-driver trunkline other");
    host.ok("docker network connect other office-db-1");
    host.ok("docker run -d --stop-signal KILL --name stranger --network other busybox sleep 999");
    until!(look_up(&host, "stranger", "office-db-1").len() == 1);
    assert_eq!(look_up(&host, "stranger", "db"), [""; 0]);
    host.ok("docker network disconnect other office-db-1");
    assert_name_leads_to_service(&host);

    host.machine.shut_down().unwrap();
    host.machine.power_on().and_then(|()| host.machine.wait_until_up()).unwrap();
    host.ok("systemctl start docker");
    assert_name_leads_to_service(&host);
}

#[test]
fn hook_has_the_access_of_its_service_but_not_its_names() {
    let lan = Lan::new().unwrap();
    let host = boot(&lan);
    host.ok("docker network create -d trunkline-macvlan --ipam-driver trunkline -o parent=eth0 -o mdns=true \
         --subnet 192.168.1.0/24 --gateway 192.168.1.1 --ip-range 192.168.1.224/28 lan");
    host.write("db.yaml", POLICY);
    host.ok("trunkline policy apply -f db.yaml");
    let networks = "lan: { external: true }";
    let db = format!("db: {{ {SERVER}, networks: [lan] }}");
    host.ok(&deploy(&host, "wiki", &db, networks));
    until!(host.ok("trunkline status").contains("db.local"));

    // The hook waits until the test lets it fail.
    label_image(&host, "built", &["project=blog", "service=web"]);
    let hook = "pre_start: [{ command: [sh, -c, 'until test -e /tmp/fail; do sleep 0.1; done; false'] }]";
    let web = format!("web: {{ image: built, networks: {{ lan: {{ aliases: [www] }} }}, depends_on: [db], {hook} }}");
    let up = deploy(&host, "blog", &format!("{db}, {web}"), networks);
    host.ok(&format!("({up}) >/dev/null 2>&1 &"));
    let running_hook = || host.ok("docker ps --filter label=com.docker.compose.hook --format {{.Names}}");
    until!(!running_hook().is_empty());
    let hook = running_hook();

    until!(host.shell(&format!("docker exec {hook} wget -T 2 -qO- db")).stdout == "blog\n");
    until!(look_up(&host, "blog-db-1", &hook).len() == 1);
    for name in ["web", "www", "tasks.web", "web.local"] {
        assert_eq!(look_up(&host, "blog-db-1", name), [""; 0], "{name}");
    }
    // The tree of the network lists every container, but only a service has a row of the table.
    assert!(!host.ok("trunkline status").lines().any(|row| row.starts_with(&hook)));

    label_image(&host, "forged", &["project=blog", "service=web", "hook=pre_start", "oneoff=False"]);
    host.ok("docker run -d --stop-signal KILL --name forged --network lan forged sleep 999");
    until!(look_up(&host, "forged", "db") == [address(&host, "wiki-db-1", "lan")]);
    let denied = host.shell("docker exec forged wget -T 2 -O- blog-db-1");
    assert!(denied.stderr.contains("timed out"), "{denied}");
    host.ok("docker rm -f forged");

    host.ok(&format!("docker exec {hook} touch /tmp/fail"));
    until!(running_hook().is_empty());
    until!(!host.ok("trunkline status").contains(&hook));
    host.ok(&format!("docker inspect {hook}"));
}
