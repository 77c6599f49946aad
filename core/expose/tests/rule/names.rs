//! Tests that a name is given once.

use model::EndpointId;
use model::mdns::MdnsStatus;
use trunkline_expose::{Decision, Target, plan};

use super::{Server, assert_urls, container};

impl Server {
    /// Probes for all names on a LAN in which other machines have the `foreign` ones, and returns the names after that.
    pub(super) fn probe(&mut self, foreign: &[&str]) -> String {
        self.urls();
        let planned = plan(&self.containers, &self.choices, &Self::lan());
        for service in planned.into_iter().filter(|service| service.decision == Decision::Expose) {
            let (lost, held): (Vec<_>, _) =
                service.names.iter().cloned().partition(|it| foreign.contains(&it.as_str()));
            let conflicts = lost.into_iter().map(|name| (name, [192, 168, 1, 99].into())).collect();
            let endpoint = EndpointId::from_entropy(Default::default());
            self.choices.remember_status(&Target::of_service(&service), &MdnsStatus { endpoint, held, conflicts });
        }
        let services = plan(&self.containers, &self.choices, &Self::lan());
        Vec::from_iter(services.into_iter().flat_map(|service| service.names)).join(" ")
    }
}

fn exposed(lines: &[&str]) -> Server {
    let mut server = Server::with(lines);
    server.run("--all").unwrap();
    server
}

#[test]
fn taken_name_is_replaced_for_good() {
    for line in ["media/films 1:80", "media/app 1:80 trunkline.name=films"] {
        let mut server = exposed(&[line]);
        assert_eq!(server.probe(&["films"]), "films-nas");
        assert_eq!(server.probe(&["films-nas"]), "films-nas-2");
        assert_eq!(server.probe(&[]), "films-nas-2");
        assert_eq!(server.choices.displaced_name(&container(line).key(), "films-nas-2", &Server::lan()), Some("films"));

        server.run("media --name=films").unwrap();
        assert_eq!(server.probe(&[]), "films");
    }
}

#[test]
fn held_name_is_never_given_up() {
    let mut server = exposed(&["immich/immich-server 1:2283"]);
    assert_eq!(server.probe(&["immich-server"]), "immich");
    assert_eq!(server.probe(&["immich"]), "immich");

    server.run("--undo immich").unwrap();
    server.run("immich").unwrap();
    assert_eq!(server.probe(&[]), "immich immich-server");
}

#[test]
fn stopped_containers_choose_last() {
    assert_urls(
        "films 1:80 stopped -> http://films-2.local 80
         a 2:80 stopped trunkline.name=films -> http://a.local 80
         media/films 5:80 -> http://films.local 80",
    );
}

#[test]
fn label_takes_no_name_that_was_given() {
    for owner in ["vault 1:80", "safe/app 1:80 trunkline.name=vault"] {
        let mut server = exposed(&[owner]);
        server.probe(&[]);
        server.containers.insert(0, container("game 2:80 trunkline.name=vault"));
        assert_eq!(server.probe(&[]), "game vault");
        server.containers.pop();
        assert_eq!(server.probe(&[]), "game");
    }
}
