//! Runs the example job on an overlay with host access. One Consul cluster serves both Nomad and Trunkline.

mod cluster;

use cluster::{Allocation, Cluster, addresses};

use super::{INTERNET, Lan, shipped, wget};

const JOB: &str = "examples/nomad/shop.nomad.hcl";

/// A job for the exec driver. It always runs on the first node.
const EXEC_JOB: &str = r#"
job "shop" {
  constraint {
    attribute = "${node.unique.name}"
    value     = "host1"
  }
  group "worker" {
    network { mode = "cni/app" }
    task "worker" {
      driver = "exec"
      config {
        command = "/bin/busybox"
        args    = ["sh", "-c", "trap exit INT; /bin/busybox sleep 100VERSION & wait"]
      }
    }
  }
}
"#;

/// The policy in the guide.
const POLICY: &str = "
apiVersion: trunkline/v1
kind: NetworkPolicy
metadata: {name: shop-web, namespace: default}
spec:
  containerSelector: {matchNames: [shop], matchLabels: {nomad.group: web}}
  ingress:
    - from: [{containerSelector: {matchNames: [shop], matchLabels: {nomad.group: client}}}]
      ports: [{port: 80}]
";

/// The allocations of the example job in one namespace.
struct Shop {
    web: Vec<Allocation>,
    client: Allocation,
}

impl Shop {
    /// Submits the job and waits until it runs.
    fn deploy(cluster: &Cluster, namespace: &str) -> Self {
        cluster.nomad(&format!("job run -detach -namespace {namespace} {}", shipped(JOB)));
        Self::replacing(cluster, namespace, &[])
    }

    /// Waits until the job runs without any of the allocations in `replaced`.
    fn replacing(cluster: &Cluster, namespace: &str, replaced: &[Allocation]) -> Self {
        let web = cluster.running(namespace, "web", 2, replaced);
        Self { web, client: cluster.running(namespace, "client", 1, replaced).remove(0) }
    }

    fn all(&self) -> Vec<Allocation> {
        self.web.iter().chain([&self.client]).cloned().collect()
    }

    #[track_caller]
    fn assert_same_addresses(&self, before: &Self) {
        assert_eq!(addresses(&self.web), addresses(&before.web));
        assert_eq!(self.client.address, before.client.address);
    }
}

#[test]
fn example_job_reaches_and_is_reached_by_everything_it_needs() {
    let lan = Lan::new();
    let cluster = Cluster::start(&lan);
    let Shop { web, client } = Shop::deploy(&cluster, "default");
    let remote = web.iter().find(|web| web.node != client.node).expect("the replicas are spread");
    let here = &cluster.nodes[client.node];
    let there = &cluster.nodes[remote.node];
    let page = "Hello from default";

    // From an allocation: to another node's allocation, by name, to the outside, and to an agent on its own node.
    assert_eq!(cluster.exec_eventually(&client, &wget(&remote.address)), page);
    cluster.await_output(&client, page);
    let _server = lan.router.listen(format!("{INTERNET}:80").parse().unwrap()).unwrap();
    cluster.exec_eventually(&client, &format!("nc -w 5 {INTERNET} 80 -e true"));
    cluster.exec_eventually(&client, &format!("nc -w 5 {} 4646 -e true", here.address));

    // Consul has the overlay addresses, and its health checks pass.
    let expected = serde_json::to_string(&addresses(&web)).unwrap();
    let healthy = "curl -sSf 'localhost:8500/v1/health/service/shop-web?passing'";
    here.eventually(&format!("{healthy} | jq -e 'map(.Service.Address) | sort == {expected}'"));

    // To an allocation: from another node, as an ingress proxy would, and through the published port.
    assert_eq!(here.eventually(&format!("curl -sSf --max-time 5 {}", remote.address)), page);
    assert_eq!(lan.fetch_from_internet(&format!("{}:{}", there.address, remote.port.unwrap())), page);

    for node in &cluster.nodes {
        node.eventually("trunkline check");
    }
    cluster.nomad("job stop -detach -purge shop");
    cluster.await_endpoints(0);
}

#[test]
fn job_keeps_its_addresses_across_updates_and_nodes() {
    let lan = Lan::new();
    let cluster = Cluster::start(&lan);
    let first = Shop::deploy(&cluster, "default");

    // A changed task replaces the allocations one at a time. With a sticky disk, each stays on its node.
    let without_delay = "s/^job .*/&\\nupdate { min_healthy_time = \"0s\" }/";
    let sticky = "s/^  group .*/&\\nephemeral_disk { sticky = true }/";
    let changed = "s/driver = .*/&\\nenv { VERSION = \"2\" }/";
    let edit = format!("sed '{without_delay}; {sticky}; {changed}' {}", shipped(JOB));
    cluster.nodes[0].ok(&format!("{edit} | nomad job run -detach -"));
    let updated = Shop::replacing(&cluster, "default", &first.all());
    updated.assert_same_addresses(&first);

    // Draining a node moves its allocations to the other one. Nomad can start a replacement there before it has
    // detached the old allocation, whose address is then still in use, so the other node must wait for that.
    let drained = updated.client.node;
    let other = &cluster.nodes[1 - drained];
    let evicted: Vec<_> = updated.all().into_iter().filter(|allocation| allocation.node == drained).collect();
    other.ok("nomad node eligibility -self -disable");
    cluster.nodes[drained].ok("nomad node drain -self -enable -force -yes -detach");
    let remaining = updated.all().len() - evicted.len();
    other.eventually(&format!("trunkline endpoint ls --format json | jq -e 'length == {remaining}'"));
    other.ok("nomad node eligibility -self -enable");
    let moved = Shop::replacing(&cluster, "default", &evicted);
    assert!(moved.all().iter().all(|allocation| allocation.node != drained));
    moved.assert_same_addresses(&first);
    for web in &moved.web {
        cluster.nodes[drained].eventually(&format!("curl -sSf --max-time 5 {}", web.address));
    }
    cluster.await_resolves(&moved.client, "web.shop.app.internal", &moved.web);
}

#[test]
fn exec_driver_job_keeps_its_address_and_resolves_names() {
    let lan = Lan::new();
    let cluster = Cluster::start(&lan);
    let mut versions = Vec::new();
    for version in 0..4 {
        cluster.nodes[0].write("/run/job.hcl", &EXEC_JOB.replace("VERSION", &version.to_string()));
        cluster.nomad("job run -detach /run/job.hcl");
        let allocation = cluster.running("default", "worker", 1, &versions).remove(0);
        let lookup =
            format!("nomad alloc exec -i=false {} /bin/busybox nslookup -type=a shop.app.internal", allocation.id);
        cluster.nodes[0].eventually(&format!("{lookup} | grep -x 'Address: {}'", allocation.address));
        versions.push(allocation);

        // This driver creates a namespace so quickly that an update can attach it before the old one is detached.
        cluster.nomad("job stop -detach shop");
        cluster.await_endpoints(0);
    }
    assert_eq!(addresses(&versions).len(), 1, "{versions:?}");
}

#[test]
fn namespaces_have_separate_names_addresses_and_policies() {
    let lan = Lan::new();
    let cluster = Cluster::start(&lan);
    cluster.nomad("namespace apply staging");
    let first = Shop::deploy(&cluster, "default");
    cluster.nomad("job stop -detach -purge shop");
    cluster.await_endpoints(0);

    // The same job in another namespace does not take the free addresses.
    let staging = Shop::deploy(&cluster, "staging");
    let default = Shop::deploy(&cluster, "default");
    default.assert_same_addresses(&first);

    for (own, other, other_namespace) in [(&default, &staging, "staging"), (&staging, &default, "default")] {
        let client = &own.client;
        cluster.await_resolves(client, &format!("web.shop.{other_namespace}.app.internal"), &other.web);
        cluster.await_resolves(client, "web.shop.app.internal", &own.web);
        cluster.await_resolves(client, "shop", &own.all());
    }

    // Each pair is a client and a server, and whether the policy lets them connect.
    let pairs = [
        (&default.client, &default.web[0], true),
        (&default.web[1], &default.web[0], false),
        (&staging.client, &default.web[0], false),
        (&default.web[0], &staging.web[0], true),
    ];
    for (client, server, _) in pairs {
        cluster.exec_eventually(client, &wget(&server.address));
    }
    cluster.nodes[0].write("/run/policy.yaml", POLICY);
    cluster.nodes[0].ok("trunkline policy apply -f /run/policy.yaml");
    for (client, server, is_allowed) in pairs {
        if is_allowed {
            drop(cluster.exec_eventually(client, &wget(&server.address)))
        } else {
            assert!(cluster.exec(client, &wget(&server.address)).is_err(), "{client:?} reached {server:?}")
        }
    }
}
