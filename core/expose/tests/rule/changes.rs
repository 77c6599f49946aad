//! Tests what happens to an endpoint while the containers of its service come and go.

use std::collections::BTreeSet;
use std::time::Duration;

use model::{Attachment, Endpoint, PortProtocol, Runtime};
use trunkline_expose::{Change, HostSnapshot, Lan, Listener, Target, changes, plan};

use super::{Server, container};

/// A server after `expose --all`.
struct Exposed {
    server: Server,
    endpoints: Vec<Endpoint>,
    listeners: Vec<Listener>,
    known: BTreeSet<Runtime>,
    unread: BTreeSet<String>,
}

impl Exposed {
    fn with(lines: &[&str]) -> Self {
        let mut server = Server::with(lines);
        server.run("--all").unwrap();
        server.urls();

        let mut exposed = Self {
            server,
            endpoints: Vec::new(),
            listeners: Vec::new(),
            known: [Runtime::Docker].into(),
            unread: [].into(),
        };
        exposed.attach();
        exposed
    }

    /// Creates the missing endpoints.
    fn attach(&mut self) {
        for change in changes(&self.snapshot(0)).into_values() {
            if let Change::Attach(target) = change {
                self.endpoints.push(endpoint(self.endpoints.len(), target));
            }
        }
        self.server.choices.remember_containers(&self.endpoints);
    }

    fn snapshot(&self, idle_seconds: u64) -> HostSnapshot {
        let lan = Lan { listeners: self.listeners.clone(), ..Server::lan() };
        let mut snapshot = HostSnapshot {
            services: plan(&self.server.containers, &self.server.choices, &lan),
            choices: self.server.choices.clone(),
            endpoints: self.endpoints.clone(),
            known: self.known.clone(),
            unread: self.unread.clone(),
            idle: [].into(),
            lan,
        };
        let idle = self.endpoints.iter().filter(|endpoint| snapshot.is_idle(endpoint));
        snapshot.idle = idle.map(|endpoint| (endpoint.id.clone(), Duration::from_secs(idle_seconds))).collect();
        snapshot
    }

    /// Describes the changes once the containers have been those in `lines` for `seconds`.
    fn after(&mut self, seconds: u64, lines: &[&str]) -> String {
        self.server.containers = lines.iter().map(|line| container(line)).collect();
        let mut described = Vec::new();
        for (key, change) in changes(&self.snapshot(seconds)) {
            described.push(match change {
                Change::Attach(_) => format!("attach {key}"),
                Change::Update(_, target) => {
                    let pairs = target.exposed.forwards.iter().map(|it| format!(" {}>{}", it.port, it.host_port));
                    format!("update {key}{}", String::from_iter(pairs))
                }
                Change::Detach(_) => format!("detach {key}"),
                Change::Release(..) => format!("release {key}"),
            });
        }
        described.join(", ")
    }

    fn listen(&mut self, port: u16, container: Option<&str>, is_new: bool) {
        let container = container.map(str::to_owned);
        self.listeners = vec![Listener { protocol: PortProtocol::Tcp, port, container, is_new }];
    }
}

pub(super) fn endpoint(number: usize, Target { exposed, container, aliases, options }: Target) -> Endpoint {
    Endpoint {
        schema: 1,
        id: model::EndpointId::from_entropy([number as u8; 32]),
        name: model::Container::field("endpoint").unwrap(),
        network: model::NetworkId::from_entropy([0; 32]),
        host: model::HostId::from_entropy([0; 32]),
        exposed: Some(exposed),
        container,
        aliases,
        options,
        attachment: Attachment::remote(),
        ep_iface: Default::default(),
        locator: None,
        owner: None,
        ifname: None,
        routes: None,
        mtu: None,
        learned: Vec::new(),
        sysctls: Default::default(),
        egress: Vec::new(),
        namespace_routes: Vec::new(),
        published: Vec::new(),
        identified: false,
        not_ready: false,
        fixed: false,
        static_mac: false,
        given_web_port: None,
        secret_labels: Default::default(),
        moved_from: None,
        route_priority: 0,
        fingerprint: 0,
        created: model::Timestamp(0),
    }
}

#[test]
fn only_the_users_word_releases_a_lease() {
    let mut exposed = Exposed::with(&["media/films 1:8096"]);
    for (seconds, lines, expected) in [
        (9999, &["media/films 1:8096 stopped"][..], ""),
        (9999, &["media/films stopped"], ""),
        (899, &[], ""),
        (900, &[], "detach media/films"),
        (0, &["media/films 2:8096"], "update media/films 80>2 2>2 8096>2"),
        (0, &["media/films 127.0.0.1:1:8096"], "detach media/films"),
        (0, &["media/films network=lan stopped"], "detach media/films"),
        (0, &["other/films 2:80 name=media-films-1"], "detach media/films"),
        (0, &["media/films 1:8096 trunkline.expose=false"], "release media/films"),
    ] {
        assert_eq!(exposed.after(seconds, lines), expected, "{lines:?}");
    }

    exposed.known.clear();
    assert_eq!(exposed.after(9999, &[]), "");
    exposed.server.run("--undo media").unwrap();
    assert_eq!(exposed.after(0, &[]), "release media/films");
}

#[test]
fn finished_job_does_not_hold_its_address() {
    let mut exposed = Exposed::with(&["job 1:80"]);
    assert_eq!(exposed.after(29, &[]), "");
    assert_eq!(exposed.after(30, &[]), "detach job");
    assert_eq!(exposed.after(899, &["job 1:80 stopped"]), "");
    assert_eq!(exposed.after(900, &["job 1:80 stopped"]), "detach job");
}

#[test]
fn address_does_not_lead_to_a_port_with_another_owner() {
    let stopped = "media/films 1:80 2:2/udp stopped";
    let mut exposed = Exposed::with(&["media/films 1:80 2:2/udp"]);
    assert_eq!(exposed.after(0, &[stopped, "db 1:5432"]), "update media/films 2>2");
    assert_eq!(exposed.after(0, &[stopped, "db 1:5432 stopped", "local 127.0.0.1:1:80"]), "");

    exposed.listen(1, None, true);
    assert_eq!(exposed.after(9, &[stopped]), "");
    exposed.listen(1, None, false);
    assert_eq!(exposed.after(0, &[stopped]), "");
    assert_eq!(exposed.after(9, &[stopped]), "update media/films 2>2");
}

#[test]
fn container_on_the_hosts_network_does_not_get_the_hosts_ssh_port() {
    let line = "git network=host declares=22 trunkline.port=3000";
    let mut exposed = Exposed::with(&[line]);
    exposed.listen(22, Some(line), false);
    assert_eq!(exposed.after(0, &[line]), "");
    exposed.listen(22, None, false);
    assert_eq!(exposed.after(0, &[line]), "update git 80>3000 3000>3000");
}

#[test]
fn application_behind_a_vpn_keeps_its_url_when_another_container_joins() {
    let mut exposed = Exposed::with(&["vpn 1:8090", "torrent behind=vpn"]);
    assert_eq!(exposed.after(0, &["vpn 1:8090", "torrent behind=vpn", "shell behind=vpn"]), "");
    exposed.listen(1, None, false);
    assert_eq!(exposed.after(9, &["vpn 1:8090", "torrent behind=vpn stopped"]), "");
    assert_eq!(exposed.after(9, &["vpn 1:8090"]), "");
}

#[test]
fn full_pool_stops_only_new_services_until_the_next_request() {
    let mut exposed = Exposed::with(&["old 1:80"]);
    exposed.endpoints.clear();
    exposed.server.choices.is_pool_full = true;
    assert_eq!(exposed.after(0, &["old 1:80", "new 2:80"]), "attach old");
    exposed.server.run("--all").unwrap();
    assert_eq!(exposed.after(0, &["old 1:80", "new 2:80"]), "attach new, attach old");
}

#[test]
fn port_of_a_sidecar_that_was_left_out_stays_closed_while_it_is_replaced() {
    let others = ["vpn 1:8989 2:7878", "sonarr behind=vpn declares=8989"];
    for radarr in ["radarr behind=vpn declares=7878", "radarr behind=vpn trunkline.expose=false"] {
        let mut exposed = Exposed::with(&[others[0], others[1], radarr]);
        if !radarr.ends_with("false") {
            exposed.server.run("--undo radarr").unwrap();
            exposed.endpoints.remove(0);
        }
        assert_eq!(exposed.after(0, &others), "", "{radarr}");

        exposed.server.run("sonarr --port=7878").unwrap();
        assert!(exposed.after(0, &others).starts_with("update sonarr 80>2"));
    }
}

#[test]
fn refused_port_reopens_only_for_another_service_or_on_request() {
    let mut exposed = Exposed::with(&[]);
    exposed.server.run("--name=alias --port=1").unwrap();
    exposed.server.containers = vec![container("secret 1:80")];
    exposed.server.run("--undo secret").unwrap();
    exposed.attach();

    assert_eq!(exposed.after(0, &[]), "");
    assert_eq!(exposed.after(0, &["secret 1:80 stopped", "db 1:5432 stopped"]), "");
    assert_eq!(exposed.after(0, &["db 1:5432"]), "update :alias 80>1 1>1");
    exposed.server.containers.clear();
    exposed.server.run("alias").unwrap();
    assert_eq!(exposed.after(0, &[]), "update :alias 80>1 1>1");
    exposed.server.run("--undo alias").unwrap();
    assert_eq!(exposed.after(0, &[]), "release :alias");
}

#[test]
fn application_keeps_its_url_while_only_its_vpn_container_is_replaced() {
    let mut exposed = Exposed::with(&["vpn 1:8989", "sonarr behind=vpn declares=8989"]);
    for _ in 0..2 {
        assert_eq!(exposed.after(9, &["vpn 1:8989", "sonarr behind=removed declares=8989"]), "");
        exposed.server.urls();
    }
}

#[test]
fn endpoint_follows_its_own_container_or_service() {
    let first = "p/web 1:80 name=p-web-2 id=w2";
    let replica = "p/web 2:80 id=w1";
    let mut exposed = Exposed::with(&[first]);
    assert_eq!(exposed.after(0, &[first, "wiki 3:80"]), "attach wiki");
    assert_eq!(exposed.after(0, &[replica, first]), "");
    assert_eq!(exposed.after(0, &[replica, &format!("{first} stopped")]), "update p/web 80>2 2>2");
    assert_eq!(exposed.after(0, &["p/web 1:80 name=temporary id=w3 stopped"]), "");
    assert_eq!(exposed.after(0, &["wiki 3:80"]), "attach wiki");

    let mut exposed = Exposed::with(&["old 1:80 id=c1"]);
    assert_eq!(exposed.after(0, &["new 1:80 id=c1"]), "update old 80>1 1>1");
}

#[test]
fn container_whose_state_is_unknown_changes_nothing() {
    let mut exposed = Exposed::with(&["a 1:80 id=a1"]);
    exposed.unread.extend(["a1".to_owned(), "b1".to_owned()]);
    assert_eq!(exposed.after(9999, &["a 2:80 id=a1", "b 3:80 id=b1"]), "");
    assert_eq!(exposed.after(9999, &[]), "");
}

#[test]
fn program_on_the_host_takes_a_port_whatever_else_is_running() {
    let mut exposed = Exposed::with(&["p/films 1:80", "wiki 2:80"]);
    exposed.listen(1, None, false);
    assert_eq!(exposed.after(9, &["p/films 1:80 stopped", "wiki 2:80"]), "update p/films");
}

#[test]
fn label_of_a_vpn_container_releases_the_applications_behind_it() {
    let mut exposed = Exposed::with(&["vpn 1:80", "a behind=vpn"]);
    assert_eq!(exposed.after(0, &["vpn 1:80 trunkline.expose=false", "a behind=vpn"]), "release a");
}

#[test]
fn only_a_service_that_does_not_run_is_offered_to_other_hosts() {
    let films = "media/films 1:80";
    for (before, after, expected) in [
        (&[films][..], &[films][..], None),
        (&[films], &[], Some(("media/films", true))),
        (&[films], &["media/films 1:80 stopped"], Some(("media/films", false))),
        (&["films 1:80", "media/films 2:80"], &["media/films 2:80"], Some(("films.local", true))),
        (&["vpn 1:80", "films behind=vpn declares=80"], &["vpn 1:80 stopped", "films behind=vpn declares=80"], None),
    ] {
        let mut exposed = Exposed::with(before);
        exposed.after(0, after);
        let idle = exposed.snapshot(0).idle_services();
        assert_eq!(idle.first().map(|it| (it.undo_argument.as_str(), it.is_removed)), expected, "{after:?}");

        exposed.known.clear();
        assert_eq!(exposed.snapshot(0).idle_services(), [], "a silent runtime may still run {before:?}");
    }
}
