//! Two more projects, whose services are called `web`, `app` and `db`, as in most Compose files.
//!
//! Each container serves a page that identifies it, so the checks see who has answered. The reverse proxy's recipe has
//! a third `app`.

use std::net::{IpAddr, SocketAddr};

use super::plan::Project;
use super::server::Server;
use crate::fixtures::dual_stack::{self, Requests};
use crate::fixtures::recipes::RESOLVED;
use crate::lifecycle::verify::require;

pub(super) const PROJECTS: [Project; 2] = ["blog", "cloud"];

/// The number of their services that are on the LAN.
pub(super) const ON_LAN: usize = 4;

const SERVICES: [&str; 3] = ["web", "app", "db"];

/// Each service's page is its hostname, on ports 80 and 81.
const TEMPLATE: &str = "
x-service: &service
  image: busybox
  restart: unless-stopped
  stop_signal: SIGKILL
  command: [sh, -c, 'hostname > /index.html; httpd -h / -p 81; httpd -f -h /']
networks: { lan: { external: true }, backend: { internal: true } }
";

/// Follows the guide, and keeps all but one service off the LAN.
const BLOG: &str = "
services:
  web: { <<: *service, hostname: blog-web, networks: [lan, backend] }
  app: { <<: *service, hostname: blog-app, networks: [backend] }
  db: { <<: *service, hostname: blog-db, networks: [backend] }
";

/// Has all of its services on the LAN, and keeps its database private as it would on a bridge.
const CLOUD: &str = "
services:
  web: { <<: *service, hostname: cloud-web, networks: [lan] }
  app: { <<: *service, hostname: cloud-app, networks: [lan] }
  db: { <<: *service, hostname: cloud-db, networks: [default, lan], ports: ['127.0.0.1:5432:80'] }
";

/// The services have static addresses, which cannot be swapped before Docker 29. One-off commands get leases.
const BLOG_ADDRESSES: &str = "services: { web: { networks: { lan: { ipv4_address: 192.168.1.80 } } } }";
const CLOUD_ADDRESSES: &str = "
services:
  web: { networks: { lan: { ipv4_address: 192.168.1.81 } } }
  app: { networks: { lan: { ipv4_address: 192.168.1.82 } } }
  db: { networks: { lan: { ipv4_address: 192.168.1.83 } } }
";

pub(super) fn install(server: &Server<'_>) {
    for (project, services, addresses) in [("blog", BLOG, BLOG_ADDRESSES), ("cloud", CLOUD, CLOUD_ADDRESSES)] {
        server.node.write(&format!("/srv/{project}/compose.yaml"), &format!("{TEMPLATE}{services}"));
        server.node.write(&format!("/srv/{project}/compose.override.yaml"), addresses);
    }
}

/// Runs commands next to the blog, and stops its database as an update would.
pub(super) fn maintain(server: &Server<'_>) -> Result<(), String> {
    let run = "cd /srv/blog; docker compose -f compose.yaml run --rm -T";
    server.node.run(&format!("{run} -d --name shell web sleep 600"))?;
    testkit::until!(
        server.node.run("trunkline endpoint ls --format json").is_ok_and(|all| all.contains("shell.local"))
    );
    let page = server.node.run("docker exec shell wget -qO- db")?;
    require(page.trim() == "blog-db", || format!("a one-off command of the blog connects to {page}"))?;
    check(server)?;
    server.node.run("docker rm -f shell")?;

    server.node.run("docker stop blog-db-1")?;
    let mut requests = Requests::new("blog-web");
    requests.fail_to_fetch("db");
    let failures = send(server, &requests, "blog-web-1")?;
    require(failures.is_empty(), || failures)?;
    server.node.run("docker start blog-db-1").map(drop)
}

/// Checks which container answers for each name, and who can open the private port.
pub(super) fn check(server: &Server<'_>) -> Result<(), String> {
    let listing = server.node.run(&format!("nsenter -n -t {} ip -o address", pid(server, "cloud-db-1")?))?;
    let mut database = dual_stack::addresses(&listing);
    database.retain(dual_stack::is_on_lan);
    require(database.iter().any(IpAddr::is_ipv6), || "cloud-db has no IPv6 address".into())?;

    let mut laptop = Requests::new("laptop");
    let mut blog = Requests::new("blog-web");
    let mut cloud = Requests::new("cloud-web");
    for service in SERVICES {
        blog.fetch(service, &format!("blog-{service}"));
        cloud.fetch(service, &format!("cloud-{service}"));
    }
    for address in database {
        cloud.fetch(SocketAddr::new(address, 80), "cloud-db");
        for client in [&mut laptop, &mut blog] {
            client.fail_to_fetch(SocketAddr::new(address, 80));
            client.fetch(SocketAddr::new(address, 81), "cloud-db");
        }
    }
    let address = IpAddr::from([192, 168, 1, 80]);
    laptop.resolve("blog-web.local", address, RESOLVED);
    cloud.resolve("blog-web", address, "");

    let mut host = Requests::new("h0");
    host.fetch("127.0.0.1:5432", "cloud-db");

    let mut failures = laptop.send(&server.lan.laptop, None);
    failures += &host.send(&server.lan.host, None);
    failures += &send(server, &blog, "blog-web-1")?;
    failures += &send(server, &cloud, "cloud-web-1")?;
    require(failures.is_empty(), || failures)
}

pub(super) fn pid(server: &Server<'_>, container: &str) -> Result<String, String> {
    Ok(server.node.run(&format!("docker inspect -f '{{{{.State.Pid}}}}' {container}"))?.trim().to_owned())
}

/// Sends `requests` from a container, and returns the failures.
pub(super) fn send(server: &Server<'_>, requests: &Requests, container: &str) -> Result<String, String> {
    let output = server.node.machine.output(requests.command(Some(&pid(server, container)?))).unwrap();
    require(output.success(), || output.to_string())?;
    Ok(output.stdout)
}
