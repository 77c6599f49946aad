//! Tests that a service keeps its URL through ordinary edits, or that the user learns how to restore it.

use model::{Endpoint, Owner};
use trunkline_expose::view::LostUrl;
use trunkline_expose::{Choices, Lan, Target, lost_urls, plan};

use super::{Server, changes, container};

impl Server {
    /// Starts the containers in `lines`, and runs `trunkline expose` with each of the arguments in `commands`.
    fn after(lines: &[&str], commands: &[&str]) -> Self {
        let mut server = Self::with(lines);
        for arguments in commands {
            server.run(arguments).unwrap();
            server.edit(lines);
        }
        server
    }

    /// Replaces the containers, and returns their URLs once they hold their names.
    fn edit(&mut self, lines: &[&str]) -> Vec<String> {
        self.containers = lines.iter().map(|line| container(line)).collect();
        self.probe(&[]);
        self.urls()
    }

    fn lost(&self) -> Vec<LostUrl> {
        lost_urls(&plan(&self.containers, &self.choices, &Self::lan()), &self.choices, &Self::lan())
    }

    /// Runs a suggested shell `command`.
    fn follow(&mut self, command: &str) {
        for part in command.replace("--name ", "--name=").replace("--port ", "--port=").split(" && ") {
            self.run(part.strip_prefix("trunkline expose ").unwrap()).unwrap();
        }
    }
}

/// Returns the endpoint with which its runtime attaches the container in `line` to the network.
fn attached(line: &str) -> Endpoint {
    let container = container(line);
    let service = plan(std::slice::from_ref(&container), &Choices::default(), &Server::lan()).remove(0);
    let mut endpoint = changes::endpoint(0, Target::of_service(&service));
    endpoint.options = model::EndpointOptions { labels: endpoint.options.labels, ..Default::default() };
    endpoint.aliases = Vec::from_iter(container.service().and_then(|(_, name)| model::Container::field(name)));
    let owner = Owner { runtime: container.runtime, container: container.id, ifname: String::new() };
    Endpoint { exposed: None, owner: Some(owner), identified: true, published: container.published, ..endpoint }
}

#[test]
fn choices_follow_a_container_to_another_project() {
    for (commands, expected) in [
        (&["--all"][..], "http://films.local 80"),
        (&["media"], "http://films.local 80"),
        (&["films --name=cinema --port=81"], "http://cinema.local 81"),
        (&["--all", "--undo films"], ""),
        (&["--all", "--undo media"], ""),
    ] {
        let mut server = Server::after(&["media/films 1:80 2:81 name=films"], commands);
        for key in ["video/app", "films", "media/films"] {
            server.edit(&[]);
            assert_eq!(server.edit(&[&format!("{key} 1:80 2:81 name=films")]), [expected], "{commands:?}, {key}");
            assert_eq!(server.lost(), []);
        }
    }
}

#[test]
fn latest_choice_wins() {
    let old = ["a/films 1:80 name=films"];
    let new = ["b/films 1:80 name=films"];
    for (first, second, expected) in [
        ("films --name=one", "films --name=two", "http://two.local 80"),
        ("films --name=one", "--undo films", ""),
        ("--undo a", "b", "http://films.local 80"),
    ] {
        let mut server = Server::after(&old, &["--all", first]);
        server.edit(&new);
        server.run(second).unwrap();
        server.edit(&new);
        assert_eq!(server.edit(&old), [expected], "{second}");
    }

    let mut server = Server::after(&["a/wiki 1:80"], &["a --name=docs"]);
    server.edit(&["b/notes 2:80"]);
    server.run("b --name=docs").unwrap();
    assert_eq!(server.edit(&["a/wiki 1:80", "b/notes 2:80"]), ["http://wiki.local 80", "http://docs.local 80"]);

    let lost = server.lost().remove(0);
    server.follow(lost.fix.split('`').nth(1).unwrap());
    assert_eq!(server.urls(), ["http://docs.local 80", "http://docs-other.local 80"]);
}

#[test]
fn namesake_in_another_runtime_inherits_nothing() {
    let mut server = Server::after(&["a/films 1:80 name=films"], &["films --name=cinema"]);
    assert_eq!(server.edit(&["films 2:80 podman"]), [""]);
    assert_eq!(server.choices.web_port_of(&attached("films podman")), None);
}

#[test]
fn namesake_with_another_image_inherits_neither_a_url_nor_a_choice() {
    for (old, new) in [("a/wiki", "b/budget"), ("a/wiki", "app"), ("app", "b/budget"), ("app", "app")] {
        let wiki = format!("{old} 1:3000 name=app image=example/wiki:2");
        let budget = format!("{new} 2:5006 name=app image=example/budget");

        let mut server = Server::after(&[&wiki], &["app --name=docs"]);
        assert_eq!(server.edit(&[&budget]), [""], "{old}, {new}");
        assert_eq!(server.choices.web_port_of(&attached(&budget)), None, "{old}, {new}");
        assert!(server.choices.names_of(&attached(&budget)).iter().all(|name| name.label != "docs"), "{old}, {new}");
    }
}

#[test]
fn change_of_image_keeps_an_exclusion_and_reports_a_lost_url() {
    let before = "app 1:3000 name=app image=example/wiki";
    let after = "app 1:3000 name=app image=example/wiki-enterprise";

    let mut server = Server::after(&[before], &["--all", "--undo app"]);
    assert_eq!(server.edit(&[after]), [""]);
    assert_eq!(server.lost(), []);

    let mut server = Server::after(&[before], &["app --name=docs"]);
    assert_eq!(server.edit(&[after]), [""]);
    let lost = server.lost().remove(0);
    server.follow(lost.fix.split('`').nth(1).unwrap());
    assert_eq!(server.edit(&[after]), ["http://docs.local 3000"]);
}

#[test]
fn service_keeps_its_url_with_another_tag_or_a_rebuilt_image() {
    for (old, new) in [
        ("app image=example/wiki:2", "app image=ghcr.io/other/wiki:3"),
        ("app image=wiki", "app image=sha256:3f9a02c177b0"),
        ("app image=3f9a02c177b0", "app image=wiki"),
        ("a/web image=a-web", "b/web image=b-web"),
        ("a/web image=wiki", "a/web image=wiki-next"),
    ] {
        let mut server = Server::after(&[&format!("{old} 1:80 name=app")], &["app --name=docs"]);
        assert_eq!(server.edit(&[&format!("{new} 1:80 name=app")]), ["http://docs.local 80"], "{new}");
    }
}

#[test]
fn container_added_behind_a_vpn_takes_no_port() {
    let vpn = "vpn 1:8080 2:8090";
    let added = "a behind=vpn declares=8080";
    for first in ["z behind=vpn declares=8080", "z behind=vpn"] {
        let mut server = Server::after(&[vpn, first], &["--all"]);
        assert_eq!(server.edit(&[vpn, first, added])[1..], ["http://z.local 8080", ""]);
        assert!(!server.edit(&[vpn, added])[1].ends_with("8080"));
        assert_eq!(server.edit(&[vpn, first, added])[1], "http://z.local 8080");
    }

    let mut server = Server::after(&["vpn 2:8090", added], &["--all"]);
    let urls = server.edit(&[vpn, added, "z behind=vpn declares=8080"]);
    assert_eq!(urls, ["", "http://a.local 8090", "http://z.local 8080"]);

    let mut server = Server::after(&["vpn 1:8080 declares=8080"], &["--all"]);
    assert_eq!(server.edit(&["vpn 1:8080 declares=8080", added]), ["http://vpn.local 8080", ""]);
}

#[test]
fn port_that_was_published_in_advance_goes_to_its_application() {
    let all = ["vpn 1:8080 2:8989", "series behind=vpn declares=8989", "torrent behind=vpn declares=8080"];
    let mut server = Server::after(&all[..1], &["--all"]);
    server.edit(&all[..2]);
    assert_eq!(server.edit(&all), ["", "http://series.local 8989", "http://torrent.local 8080"]);
    assert_eq!(server.lost(), []);
}

#[test]
fn lost_url_can_be_restored_or_given_up() {
    let behind_vpn = ["a behind=vpn declares=80", "vpn 1:80", "b behind=vpn trunkline.port=80"];
    for (before, arguments, after) in [
        (&["old/wiki 1:80"][..], "--all", &["new/wiki 1:80"][..]),
        (&["old/wiki 1:80"], "--all", &["new/wiki 1:80", "old/wiki 1:80 stopped"]),
        (&["old/wiki 1:80 2:81"], "wiki --name=docs --port=81", &["new/wiki 1:80 2:81"]),
        (&["p/wiki 1:80"], "--all", &["p/docs 1:80"]),
        (&["wiki 1:80 id=1"], "--all", &["docs 1:80 id=1"]),
        (&["a 1:80 trunkline.name=wiki"], "--all", &["a 1:80"]),
        (&["a 1:8096"], "--all", &["a 1:8096 2:3000"]),
        (&["a 1:8443"], "--all", &["a 1:8443 2:9000"]),
        (&["a 1:8096"], "--all", &["a network=host"]),
        (&["a 1:8096"], "--all", &["a 1:8096 1:8096/udp"]),
        (&behind_vpn[..2], "--all", &behind_vpn),
    ] {
        for should_restore in [true, false] {
            let mut server = Server::after(before, &[arguments]);
            let url = server.urls().remove(0);
            assert_ne!(server.edit(after)[0], url);

            let [lost] = &server.lost()[..] else { panic!("{after:?}: {:?}", server.lost()) };
            server.follow(if should_restore { lost.fix.split('`').nth(1).unwrap() } else { &lost.accept_command });
            assert_eq!(server.edit(after)[0] == url, should_restore, "{lost:?}");
            assert!(server.lost().iter().all(|other| other.name != lost.name), "{lost:?}");
        }
    }
}

#[test]
fn only_a_real_loss_is_reported() {
    for (after, fix) in [
        ("p/wiki", Some("publish port 80")),
        ("p/wiki 127.0.0.1:1:80", Some("publish port 80")),
        ("p/wiki 1:80 trunkline.expose=image:false", Some("trunkline.expose=true")),
        ("p/wiki 1:80 trunkline.expose=false", None),
        ("p/wiki 1:80 2:81 trunkline.name=docs trunkline.port=81", None),
        ("p/wiki 2:3000", None),
        ("p/wiki stopped", None),
        ("trial/wiki 2:80", None),
        ("other/wiki 1:80 image=other", None),
        ("shop/store 1:80", None),
    ] {
        let mut server = Server::after(&["p/wiki 1:80"], &["--all"]);
        server.edit(&[after]);
        match fix {
            Some(part) => assert!(server.lost()[0].fix.contains(part), "{after}"),
            None => assert_eq!(server.lost(), []),
        }
    }
}

#[test]
fn web_port_follows_a_service_to_the_network_unless_its_ports_forbid_that() {
    let server = Server::after(&["p/films 1:8096"], &["--all"]);
    for (ports, expected, is_lost) in [
        ("1:8096", Some(8096), false),
        ("53:53", Some(8096), false),
        ("80:9000", None, false),
        ("80:80 1:8096", None, true),
        ("127.0.0.1:1:8096", None, true),
    ] {
        let line = format!("p/films {ports} network=lan id=1");
        let lan = Lan { endpoints: vec![attached(&line)], ..Server::lan() };
        assert_eq!(server.choices.web_port_of(&lan.endpoints[0]).map(|web| web.port), expected, "{ports}");

        let lost = lost_urls(&plan(&[container(&line)], &server.choices, &lan), &server.choices, &lan);
        assert_eq!(lost.iter().any(|url| url.fix.contains("trunkline.port=8096")), is_lost, "{ports}");
    }
}

#[test]
fn label_on_the_network_overrides_a_flag_only_if_it_is_newer() {
    let server = Server::after(&["a 1:81 2:82 trunkline.port=81 trunkline.name=old"], &["a --port=82 --name=flag"]);
    for (labels, name, port) in
        [("trunkline.port=81 trunkline.name=old", "flag", 82), ("trunkline.port=83 trunkline.name=new", "new", 83)]
    {
        let mut endpoint = attached(&format!("a {labels}"));
        endpoint.given_web_port = server.choices.web_port_of(&endpoint);
        assert_eq!(endpoint.web_port().unwrap().port, port);
        assert_eq!(server.choices.names_of(&endpoint)[0].label, name);
    }
}

#[test]
fn container_on_the_network_gets_a_given_name_only_as_a_replacement() {
    let mut server = Server::after(&["house/hub 1:80"], &["--all"]);
    let lan = Lan { endpoints: vec![attached("trial/hub")], ..Server::lan() };
    let asks = |server: &Server| server.choices.names_of(&lan.endpoints[0]).iter().any(|name| name.label == "hub");

    server.choices.remember(&[], &lan);
    assert!(asks(&server));
    server.choices.remember(&plan(&server.containers, &server.choices, &lan), &lan);
    server.edit(&[]);
    assert!(!asks(&server));
    server.run("--undo house/hub").unwrap();
    assert!(asks(&server));
}
