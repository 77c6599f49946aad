//! Tests which containers get which URL. They are written in the notation of `popular.txt`.

#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

mod changes;
mod kept;
mod listening;
mod names;
mod ports;
mod requests;

use std::collections::{BTreeMap, BTreeSet};

use model::web::UrlSettings;
use model::{PortProtocol, Runtime, compose};
use trunkline_expose::view::ExposeRequest;
use trunkline_expose::{Choices, Container, Decision, Lan, Namespace, plan};

fn container(line: &str) -> Container {
    let mut words = line.split(' ');
    let key = words.next().unwrap();
    let mut container = Container {
        runtime: Runtime::Docker,
        id: line.to_owned(),
        name: key.to_owned(),
        image: "busybox".into(),
        labels: BTreeMap::new(),
        pid: Some(1),
        namespace: Namespace::Own,
        net_admin: false,
        networks: BTreeSet::new(),
        only_lan: None,
        published: Vec::new(),
        declared: BTreeSet::new(),
    };
    if let Some((project, service)) = key.split_once('/') {
        container.name = format!("{project}-{service}-1");
        container.labels.extend([(compose::PROJECT.into(), project.into()), (compose::SERVICE.into(), service.into())]);
    }

    for word in words {
        match word.split_once('=') {
            Some(("name", name)) => container.name = name.into(),
            Some(("id", id)) => container.id = id.into(),
            Some(("image", image)) => container.image = image.into(),
            Some(("network", "host")) => container.namespace = Namespace::Host,
            Some(("network", name)) => container.networks = [name.into()].into(),
            Some(("only_lan", name)) => container.only_lan = Some(name.into()),
            Some(("behind", owner)) => container.namespace = Namespace::SharedWith(owner.into()),
            Some(("declares", port)) => container.declared = [(PortProtocol::Tcp, port.parse().unwrap())].into(),
            Some((key, value)) => container.labels.extend([(key.into(), value.into())]),
            None if word == "net_admin" => container.net_admin = true,
            None if word == "podman" => container.runtime = Runtime::Podman,
            None if word == "stopped" => container.pid = None,
            None => container.published.push(word.parse().unwrap()),
        }
    }
    container
}

/// A host called `nas`.
#[derive(Default)]
struct Server {
    containers: Vec<Container>,
    choices: Choices,
}

impl Server {
    fn with(lines: &[&str]) -> Self {
        Self { containers: lines.iter().map(|line| container(line)).collect(), ..Self::default() }
    }

    fn lan() -> Lan {
        Lan {
            host: "nas".into(),
            names: ["nas".to_owned()].into(),
            addresses: [[192, 168, 1, 10].into()].into(),
            ..Lan::default()
        }
    }

    /// Applies the arguments of `trunkline expose`.
    fn run(&mut self, arguments: &str) -> Result<(), String> {
        let mut request = ExposeRequest::default();
        for word in arguments.split(' ') {
            match word.split_once('=') {
                Some(("--name", name)) => request.url.name = Some(name.into()),
                Some((_, port)) => request.url = UrlSettings { port: port.parse().ok(), ..request.url },
                None if word == "--all" => request.all = true,
                None if word == "--undo" => request.undo = true,
                None => request.targets.push(word.into()),
            }
        }
        (self.choices, _) =
            self.choices.apply(&request, &self.containers, &Self::lan()).map_err(|it| it.to_string())?;
        Ok(())
    }

    /// Returns the URL and the port of each container, or an empty string.
    fn urls(&mut self) -> Vec<String> {
        self.choices.follow_moves(&self.containers);
        let services = plan(&self.containers, &self.choices, &Self::lan());
        self.choices.remember(&services, &Self::lan());

        let mut urls = Vec::new();
        for service in &services {
            urls.push(match (&service.decision, service.web) {
                (Decision::Expose, Some(web)) => format!("{}://{}.local {}", web.scheme, service.names[0], web.port),
                (Decision::Expose, None) => format!("{}.local", service.names[0]),
                _ => String::new(),
            });
        }
        urls
    }
}

/// Asserts that `--all` gives the containers in `table` the URLs after their arrows.
#[track_caller]
fn assert_urls(table: &str) {
    let lines = table.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#'));
    let (lines, expected): (Vec<&str>, Vec<&str>) =
        lines.map(|line| line.split_once(" -> ").unwrap_or((line, ""))).unzip();
    let mut server = Server::with(&lines);
    assert!(server.urls().iter().all(String::is_empty), "a container was exposed unasked");

    server.run("--all").unwrap();
    for ((line, expected), url) in lines.iter().zip(expected).zip(server.urls()) {
        assert_eq!(url, expected, "{line}");
    }
}

#[test]
fn popular_applications_need_no_label() {
    assert_urls(include_str!("../popular.txt"));
}

#[test]
fn private_containers_are_skipped() {
    assert_urls(
        "a 127.0.0.1:80:80
         b 100.64.0.1:80:80 trunkline.port=80
         c 80:80 network=host
         d 80:80 network=lan
         e 80:80 trunkline.expose=false
         f 80:80 trunkline.expose=flase
         g 80:80 trunkline.port=81
         h/web 80:80 com.docker.compose.oneoff=True
         task 80:80 com.docker.swarm.task.id=1
         own 80:80 only_lan=iot
         sidecar behind=own trunkline.port=80
         bound 192.168.1.10:81:80 -> http://bound.local 80
         i behind=d trunkline.port=80
         j 127.0.0.1:80:80 9000:9000 -> http://j.local 9000",
    );
}

#[test]
fn labels_correct_the_guess_unless_they_are_the_images() {
    assert_urls(
        "proxy/app 80:80 81:81 trunkline.port=81 trunkline.name=Admin -> http://admin.local 81
         mealie 80:80 9925:9000 trunkline.port=9925 -> http://mealie.local 9000
         editor 8443:8443 trunkline.scheme=http -> http://editor.local 8443
         thief 80:80 trunkline.name=image:router -> http://thief.local 80",
    );
}

#[test]
fn services_get_distinct_names_and_replicas_share_theirs() {
    assert_urls(
        "shop/api 1:3000 -> http://shop-api.local 3000
         shop/web 2:80 -> http://shop.local 80
         shop/web 3:80 name=shop-web-2 -> http://shop.local 80
         cars/grafana 4:3000 -> http://cars-grafana.local 3000
         grafana/grafana 5:3000 -> http://grafana.local 3000
         docker/app 6:80 name=My_Blog -> http://my-blog.local 80
         files/nas 7:80 -> http://files-nas.local 80
         vpn 8:8080 9:8989 10:7000 -> http://vpn.local 7000
         torrent behind=vpn declares=8080 -> http://torrent.local 8080
         series behind=vpn trunkline.port=8989 -> http://series.local 8989
         wiki 11:80 -> http://wiki.local 80
         exporter behind=wiki",
    );
}

#[test]
fn name_stays_with_its_service_through_down_and_up() {
    let mut server = Server::with(&["old/wiki 1:80"]);
    server.run("--all").unwrap();
    server.urls();
    server.containers.push(container("new/wiki 2:80"));
    assert_eq!(server.urls(), ["http://wiki.local 80", "http://new-wiki.local 80"]);

    let old = server.containers.remove(0);
    assert_eq!(server.urls(), ["http://new-wiki.local 80"]);
    server.containers.insert(0, old);
    assert_eq!(server.urls(), ["http://wiki.local 80", "http://new-wiki.local 80"]);
}

#[test]
fn name_is_kept_while_its_project_is_down() {
    let mut server = Server::with(&["old/wiki 1:80"]);
    server.run("--all").unwrap();
    server.urls();
    server.containers = vec![container("new/wiki 2:80")];
    assert_eq!(server.urls(), ["http://new-wiki.local 80"]);

    server.run("new --name=wiki").unwrap();
    server.run("--undo old").unwrap();
    server.containers.push(container("a 3:80 trunkline.name=wiki"));
    assert_eq!(server.urls(), ["http://wiki.local 80", "http://a.local 80"]);
}

#[test]
fn helper_does_not_take_the_url_of_its_application() {
    assert_urls(
        "cloud/app 1:80 -> http://cloud.local 80
         cloud/cron behind=cloud-app-1 declares=80
         tools/wireguard-ui 2:5000 -> http://wireguard-ui.local 5000
         shell behind=tools-wireguard-ui-1
         vpn 3:80 -> http://vpn.local 80
         job behind=vpn declares=80 stopped",
    );
}

#[test]
fn excluded_container_stays_excluded_under_a_new_name() {
    let mut server = Server::with(&["admin 1:80"]);
    server.run("--all").unwrap();
    server.run("--undo admin").unwrap();
    server.containers[0].name = "console".into();
    assert_eq!(server.urls(), [""]);
}

#[test]
fn most_specific_choice_wins() {
    let mut server = Server::with(&["media/films 1:80", "media/music 2:80", "media/db 5432:5432", "tool 3:80"]);
    for (arguments, expected) in [
        ("media", [true, true, false, false]),
        ("--undo music", [true, false, false, false]),
        ("--all", [true, false, false, true]),
        ("media-db-1", [true, false, true, true]),
        ("--undo media", [false, false, false, true]),
        ("media/music", [false, true, false, true]),
        ("--undo --all", [false; 4]),
    ] {
        server.run(arguments).unwrap();
        assert_eq!(Vec::from_iter(server.urls().iter().map(|url| !url.is_empty())), expected, "{arguments}");
    }
}

#[test]
fn invalid_requests_say_why() {
    let mut server = Server::with(&["a/web 1:80", "b/web 2:80", "b/docs 3:80", "tool 127.0.0.1:4:80"]);
    server.run("a").unwrap();
    for (arguments, part) in [
        ("nothing", "not found"),
        ("dosc", "did you mean docs?"),
        ("a --port=81", "that it publishes: 80"),
        ("web", "use a/web or b/web"),
        ("tool", "127.0.0.1"),
        ("a --port=81", "does not publish TCP port 81"),
        ("b --name=c", "use b/docs or b/web"),
        ("docs --name=a", "already in use"),
        ("docs --name=nas", "already in use"),
        ("docs --name=my.docs", "letters, digits and hyphens"),
        ("--all --port=80", "exactly one"),
        ("--port=9090", "both --name and --port"),
        ("--name=a --port=9090", "already in use"),
        ("--name=z --port=0", "from 1 to 65535"),
        ("all", "`trunkline expose --all`"),
        ("--undo all", "`trunkline expose --undo --all`"),
        ("list", "`trunkline expose`"),
        ("3", "`trunkline expose b-docs-1 --port 3`"),
        ("9090", "`trunkline expose --name NAME --port 9090`"),
        ("docs:80", "`trunkline expose docs --port 80`"),
        ("docs 80", "`trunkline expose docs --port 80`"),
        ("docs manual", "`trunkline expose docs --name manual`"),
        ("compose.yaml", "`trunkline expose PROJECT`"),
        ("docs --name=manual.home.lan", "`--name manual` for manual.local"),
        ("--undo", "or pass --all"),
    ] {
        let error = server.run(arguments).unwrap_err();
        assert!(error.contains(part), "{arguments}: {error}");
    }
}

#[test]
fn known_programs_get_their_own_page() {
    assert_urls(
        "npm 80:80 81:81 443:443 image=jc21/nginx-proxy-manager:2 -> http://npm.local 81
         proxy 80:80 443:443 image=traefik:v3
         traefik-whoami 1:80 image=traefik/whoami -> http://traefik-whoami.local 80
         code-server 2:8443 -> http://code-server.local 8443
         peer 3:4001 3:4001/udp
         gluetun 4:8000
         player behind=gluetun declares=8000 -> http://player.local 8000
         house network=host image=ghcr.io/home-assistant/home-assistant:stable -> http://house.local 8123
         films network=host declares=8096 -> http://films.local 8096
         moved network=host declares=81",
    );
}

#[test]
fn port_of_a_service_that_was_left_out_opens_under_no_other_name() {
    let mut server = Server::with(&["vpn 1:8080 2:8090 3:9000", "a behind=vpn declares=8080", "b behind=vpn"]);
    for arguments in ["a --port=8090", "b --port=8080", "--all", "--undo b"] {
        server.run(arguments).unwrap();
    }
    assert_eq!(server.urls(), ["", "http://a.local 8090", ""]);
    assert_eq!(plan(&server.containers, &server.choices, &Server::lan())[1].published, ["2:8090".parse().unwrap()]);

    for port in [1, 3] {
        assert!(server.run(&format!("--name=c --port={port}")).unwrap_err().contains("b, which was left out"));
    }
    server.run("--name=c --port=2").unwrap();
}
