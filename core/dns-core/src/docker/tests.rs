use super::*;

const NETWORKS: [&str; 4] = ["lan", "shared", "backend", "swarm"];

const NO_RECORD: Records<'_> = records(false, false);
const OWN_RECORD: Records<'_> = records(true, false);
const OTHER_DB: Records<'_> = records(false, true);
const ON_ROUTER: Records<'_> = Records { has_answer: false, searched: Some("db"), ..OTHER_DB };

const fn records(has_own: bool, has_foreign: bool) -> Records<'static> {
    Records { has_answer: has_own || has_foreign, searched: None, holders: Holders { has_own, has_foreign } }
}

fn address(network: &str, number: u8) -> IpAddr {
    [10, 0, NETWORKS.iter().position(|known| *known == network).unwrap() as u8, number].into()
}

fn at(network: &str, number: u8) -> Owner {
    Owner::Directory(vec![address(network, number)])
}

/// Adds the container `PROJECT-SERVICE`, which is stopped unless it has the `number` of its addresses.
fn add(directory: &mut DockerDirectory, name: &str, number: Option<u8>, networks: &[&str]) {
    let (project, service) = name.split_once('-').unwrap();
    let networks = networks.iter().map(|&network| DockerAttachment {
        name: network.into(),
        is_trunkline: network == "lan",
        is_swarm: network == "swarm",
        names: vec![name.into(), service.into(), format!("{service}.Example.org")],
        addresses: Vec::from_iter(number.map(|number| address(network, number))),
        endpoint: String::new(),
        moved_to: None,
    });
    let container = DockerContainer {
        sandbox: number.map(|_| name.into()),
        project: Some(project.into()),
        dns_servers: Vec::new(),
        links: [("link".into(), "wiki-db".into())].into(),
        networks: networks.collect(),
    };
    directory.set(name.into(), Some(container));
}

fn blog_and_wiki() -> DockerDirectory {
    let mut directory = DockerDirectory::default();
    add(&mut directory, "blog-app", Some(1), &["lan", "shared", "backend"]);
    add(&mut directory, "wiki-db", Some(2), &["lan"]);
    directory
}

#[test]
fn name_leads_to_the_project_then_to_bridges_and_then_to_the_lan() {
    let mut directory = blog_and_wiki();
    assert_eq!(directory.owner("blog-app", "db", OTHER_DB), Owner::NotDocker);

    add(&mut directory, "shop-db", Some(3), &["shared"]);
    assert_eq!(directory.owner("blog-app", "db", OTHER_DB), at("shared", 3));
    assert_eq!(directory.owner("blog-app", "db", OWN_RECORD), Owner::NotDocker, "the project's is on another host");

    add(&mut directory, "blog-db", Some(4), &["backend"]);
    assert_eq!(directory.owner("blog-app", "db", OTHER_DB), at("backend", 4));
    assert_eq!(directory.owner("blog-app", "db.shared", NO_RECORD), at("shared", 3));
    assert_eq!(directory.owner("blog-app", "db.lan", Records { has_answer: true, ..NO_RECORD }), Owner::NotDocker);
    assert_eq!(directory.owner("blog-app", "db.home.arpa", ON_ROUTER), Owner::Absent);

    directory.mark_stale();
    assert_eq!(directory.owner("blog-app", "db", OTHER_DB), at("backend", 4));
    add(&mut directory, "blog-db", None, &["backend"]);
    assert_eq!(directory.owner("blog-app", "db", OTHER_DB), Owner::Absent, "the shop's is on a shared bridge");
}

#[test]
fn unreachable_member_of_the_project_hides_other_projects_but_no_device() {
    let mut directory = blog_and_wiki();
    add(&mut directory, "wiki-nas", Some(3), &["backend"]);
    assert_eq!(directory.owner("wiki-db", "nas", NO_RECORD), Owner::Unknown);
    assert_eq!(directory.owner("wiki-db", "nas", records(false, true)), Owner::Absent);
}

#[test]
fn no_other_project_replaces_a_stopped_container() {
    for (name, network) in [("blog-db", "backend"), ("blog-db", "lan"), ("shop-db", "shared")] {
        let mut directory = blog_and_wiki();
        add(&mut directory, name, None, &[network]);
        assert_eq!(directory.owner("blog-app", "db", OTHER_DB), Owner::Absent);
        assert_eq!(directory.owner("blog-app", "db", NO_RECORD), Owner::Absent);
        assert_eq!(directory.owner("blog-app", "db.home.arpa", ON_ROUTER), Owner::Absent);
        assert_eq!(directory.owner("blog-app", "db", OWN_RECORD), Owner::NotDocker, "a replica is on another host");

        directory.set(name.into(), None);
        assert_eq!(directory.owner("blog-app", "db", OTHER_DB), Owner::NotDocker);
    }
}

#[test]
fn only_the_names_of_a_moved_container_get_its_current_address() {
    let mut directory = blog_and_wiki();
    add(&mut directory, "shop-successor", Some(2), &["lan"]);
    let mut moved = directory.container("wiki-db").unwrap().clone();
    moved.networks[0].moved_to = Some([10, 0, 0, 9].into());
    directory.set("wiki-db".into(), Some(moved));

    for (name, number) in [("db", 9), ("db.lan", 9), ("db.example.org", 9), ("link", 9), ("successor", 2)] {
        assert_eq!(directory.owner("blog-app", name, NO_RECORD), at("lan", number), "{name}");
    }
}

#[test]
fn reverse_name_on_a_trunkline_network_is_trunklines_on_every_host() {
    let mut directory = blog_and_wiki();
    add(&mut directory, "wiki-near", Some(3), &["shared"]);
    add(&mut directory, "shop-task", Some(4), &["lan", "swarm"]);
    let known = Records { has_answer: true, ..NO_RECORD };

    // Trunkline has no record if the network has no DNS.
    assert_eq!(directory.owner("blog-app", "2.0.0.10.in-addr.arpa", NO_RECORD), Owner::Docker);
    assert_eq!(directory.owner("blog-app", "3.1.0.10.in-addr.arpa", known), Owner::Docker);
    for _ in 0..2 {
        for client in ["blog-app", "shop-task"] {
            assert_eq!(directory.owner(client, "2.0.0.10.in-addr.arpa", known), Owner::NotDocker, "{client}");
        }
        directory.mark_stale();
    }
}

#[test]
fn docker_is_asked_only_about_names_that_the_directory_may_lack() {
    let mut directory = blog_and_wiki();
    add(&mut directory, "wiki-near", Some(3), &["shared"]);
    add(&mut directory, "shop-task", Some(4), &["lan", "swarm"]);

    for (client, name, expected) in [
        ("blog-app", "example.org", Owner::NotDocker),
        ("blog-app", "near.example.org", at("shared", 3)),
        ("blog-app", "3.1.0.10.in-addr.arpa", Owner::Docker),
        ("blog-app", "new", Owner::Unknown),
        ("blog-app", "new.shared", Owner::Unknown),
        ("wiki-db", "near.example.org", Owner::NotDocker),
        ("wiki-db", "3.1.0.10.in-addr.arpa", Owner::NotDocker),
        ("shop-task", "tasks.service", Owner::Unknown),
        ("unlisted", "db", Owner::Unknown),
    ] {
        assert_eq!(directory.owner(client, name, NO_RECORD), expected, "{client} {name}");
    }

    directory.mark_stale();
    assert_eq!(directory.owner("blog-app", "near", NO_RECORD), Owner::Unknown);
    assert_eq!(directory.owner("wiki-db", "example.org", NO_RECORD), Owner::NotDocker);
}
