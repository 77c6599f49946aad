//! Tests the web port of a service that does not listen on all of its published ports.

use trunkline_expose::view::ExposeRequest;
use trunkline_expose::{Lan, plan};

use super::Server;

const FILMS: &str = "media/films 8096:8096 7000:7000 5432:5432";

fn listening_on(ports: &[u16]) -> Lan {
    Lan { open_ports: [(FILMS.to_owned(), ports.iter().copied().collect())].into(), ..Server::lan() }
}

/// Exposes `target`, or else all services, while the container listens on `ports`. Returns the URL and its port.
fn expose(server: &mut Server, target: Option<&str>, ports: &[u16]) -> String {
    let targets = target.iter().map(ToString::to_string).collect();
    let request = ExposeRequest { all: target.is_none(), targets, ..ExposeRequest::default() };
    (server.choices, _) = server.choices.apply(&request, &server.containers, &listening_on(ports)).unwrap();
    server.choices.containers.insert("media/films".into(), "media-films-1".into());
    server.urls().remove(0)
}

#[test]
fn port_with_a_listener_is_preferred() {
    for (ports, expected) in [(&[8096][..], 8096), (&[7000, 8096], 7000), (&[], 7000), (&[5432, 9999], 7000)] {
        for target in [None, Some("films"), Some("media")] {
            let mut server = Server::with(&[FILMS]);
            let offer = plan(&server.containers, &server.choices, &listening_on(ports)).remove(0);
            assert_eq!(offer.web.unwrap().port, expected, "{ports:?}");
            assert_eq!(expose(&mut server, target, ports), format!("http://films.local {expected}"), "{ports:?}");
        }
    }
}

#[test]
fn only_the_flag_moves_a_url_to_another_port() {
    for (first, port, later) in [(&[8096][..], 8096, 7000), (&[], 7000, 8096)] {
        let mut server = Server::with(&[FILMS]);
        let url = format!("http://films.local {port}");
        assert_eq!(expose(&mut server, None, first), url);
        for target in [None, Some("films"), Some("media")] {
            assert_eq!(expose(&mut server, target, &[later]), url, "{target:?}");
        }

        server.run(&format!("films --port={later}")).unwrap();
        assert_eq!(server.urls(), [format!("http://films.local {later}")]);
    }
}

#[test]
fn chosen_port_needs_no_listener() {
    let mut server = Server::with(&[FILMS]);
    server.run("films --port=7000").unwrap();
    assert_eq!(expose(&mut server, Some("films"), &[8096]), "http://films.local 7000");
}
