//! Tests how command arguments select services, and the resulting messages.

use trunkline_expose::plan;

use super::{Server, container};

#[test]
fn skipped_container_is_a_fault_only_if_the_user_expects_its_url() {
    for (changed, [if_named, under_all]) in [
        ("a 1:80", [false, false]),
        ("a 1:80 network=lan", [false, false]),
        ("a", [true, false]),
        ("a 127.0.0.1:1:80", [true, false]),
        ("a 1:80 trunkline.port=81", [true, true]),
        ("a 1:80 trunkline.port=web", [true, true]),
    ] {
        for (arguments, expected) in [("a", if_named), ("--all", under_all), ("--undo --all", false)] {
            let mut server = Server::with(&["a 1:80"]);
            server.run(arguments).unwrap();
            let services = plan(&[container(changed)], &server.choices, &Server::lan());
            assert_eq!(services[0].is_fault, expected, "{changed} after {arguments}");
        }
    }
}

#[test]
fn refused_request_says_what_would_work() {
    for (lines, part) in [
        (&["a"][..], "publish its web port"),
        (&["a network=host"], "is unknown; hint: run `trunkline expose a --port PORT`"),
        (&["a network=host trunkline.port=80", "b 80:80"], "another program has port 80"),
        (&["a behind=wiki", "wiki 1:80"], "shares the network of wiki"),
        (&["a 1:80 com.docker.swarm.task.id=1"], "--name NAME --port PORT"),
        (&["a/cache", "a/web 127.0.0.1:1:80"], "a-web-1: it publishes its ports only outside"),
        (&["a behind=vpn declares=80", "vpn 1:80 trunkline.expose=false"], "opts out"),
    ] {
        let error = Server::with(lines).run("a").unwrap_err();
        assert!(error.contains(part), "{lines:?}: {error}");
    }
}

#[test]
fn flag_overrides_a_label_and_outlasts_other_flags() {
    let mut server = Server::with(&["p/a 1:80 2:81 trunkline.port=web"]);
    for arguments in ["a --port=81", "p --name=b", "b.local"] {
        server.run(arguments).unwrap();
    }
    assert_eq!(server.urls(), ["http://b.local 81"]);
}

#[test]
fn service_can_be_undone_by_any_of_its_names_while_its_project_is_down() {
    for target in ["media", "media/", "films", "media/films", "cinema", "cinema.local", "http://cinema.local/web"] {
        let mut server = Server::with(&["media/films 1:80", "other/wiki 2:80"]);
        server.run("--all").unwrap();
        server.run("films --name=cinema").unwrap();
        server.urls();

        let containers = std::mem::take(&mut server.containers);
        assert!(server.run(target).is_err());
        server.run(&format!("--undo {target}")).unwrap();
        server.containers = containers;
        assert_eq!(server.urls(), ["", "http://wiki.local 80"], "{target}");
    }
}

#[test]
fn request_changes_nothing_about_other_services() {
    let mut server = Server::with(&["app 1:80", "apple 2:80 3:81", "apply 4:80"]);
    for arguments in ["--all", "apple --port=81", "--undo apply", "--undo app", "app"] {
        server.run(arguments).unwrap();
    }
    assert_eq!(server.urls(), ["http://app.local 80", "http://apple.local 81", ""]);
}

#[test]
fn choice_about_a_vpn_container_covers_the_applications_behind_it() {
    let mut server = Server::with(&["vpn 1:80", "a behind=vpn", "b 2:80"]);
    server.run("vpn").unwrap();
    assert_eq!(server.urls(), ["", "http://a.local 80", ""]);
    server.run("--all").unwrap();
    server.run("--undo vpn").unwrap();
    assert_eq!(server.urls(), ["", "", "http://b.local 80"]);
}

#[test]
fn named_port_keeps_its_name_from_containers() {
    let mut server = Server::with(&["a 1:80"]);
    for arguments in ["--name=admin --port=9090", "--name=admin --port=9091", "admin --port=9092", "--all"] {
        server.run(arguments).unwrap();
    }
    assert_eq!(server.choices.ports["admin"].port, 9092);
    assert!(server.run("a --name=admin").unwrap_err().contains("already in use"));
    server.containers = vec![container("p/admin 2:80")];
    assert_eq!(server.urls(), ["http://p-admin.local 80"]);
}

#[test]
fn record_does_not_grow_with_finished_jobs() {
    let mut server = Server::with(&["vpn 1:80", "wiki 2:80"]);
    server.run("--all").unwrap();
    for number in 0..600 {
        server.containers.push(container(&format!("job{number} behind=vpn declares=80")));
        server.urls();
        server.containers.pop();
    }
    assert!(server.choices.names.len() < 100 && server.choices.sidecars.len() < 100);
    assert_eq!(server.choices.names["wiki"], "wiki");
}
