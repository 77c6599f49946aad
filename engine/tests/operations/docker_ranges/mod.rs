//! Tests that each Docker network gets the ranges of its own definition, however many are created at once.

mod creation;

use model::update::NetworkUpdate;
use model::{ErrorCode, NetworkSpec};
use trunkline_engine::{CreationId, transfer};

use self::creation::Creation;
use crate::fixture::cluster::{Cluster, TestHost};
use crate::fixture::spec;
use crate::join_by_name::stored_names;

const SUBNET: &str = "10.9.0.0/24";

fn hass() -> Creation {
    Creation::new("hass", &["10.9.0.0/24,10.9.0.224/29 10.9.0.1"])
}

fn pihole() -> Creation {
    Creation::new("pihole", &["10.9.0.0/24,10.9.0.232/29 10.9.0.1"])
}

/// Returns the definitions that are created at the same time as [`hass`].
fn rivals() -> Vec<Creation> {
    vec![
        pihole(),
        pihole().failing(),
        Creation::new("pihole", &["10.9.0.0/24,10.9.0.232/29 10.9.0.254"]),
        Creation::new("pihole", &["10.9.0.0/24,10.9.0.232/29"]),
        Creation::new("pihole", &["10.9.0.0/24 10.9.0.1"]),
        Creation::new("pihole", &[]).with_docker_ipam(SUBNET),
    ]
}

/// Returns every order of the calls of two creations. Each element is the index of the one that makes the next call.
fn orders(first: usize, second: usize) -> Vec<Vec<usize>> {
    let calls = first + second;
    let masks = (0..1_usize << calls).filter(|mask| mask.count_ones() as usize == second);
    masks.map(|mask| (0..calls).map(|call| mask >> call & 1).collect()).collect()
}

/// Creates and removes both networks in every order of their calls, and runs `between` after each call.
fn create_in_every_order(host: &TestHost, definitions: [&Creation; 2], between: impl Fn()) {
    for order in orders(definitions[0].call_count(), definitions[1].call_count()) {
        let context = format!("{order:?} of {definitions:?}");
        let mut creations = definitions.map(Creation::begin);
        for &index in &order {
            creations[index].step(host).unwrap_or_else(|error| panic!("{error}: {context}"));
            between();
        }

        let created: Vec<&Creation> = creations.iter().filter(|creation| !creation.must_fail).collect();
        for creation in &created {
            creation.report_name(host);
            creation.assert_as_defined(host, &context);
            if !creation.granted.is_empty() {
                creation.assert_in_range(creation.start_container(host, creation.name));
            }
        }
        for creation in &created {
            creation.remove(host);
        }

        assert_eq!(host.engine().bound_networks(), [], "{context}");
        assert_eq!(host.local.list("runtime-pool/").unwrap().0, [], "{context}");
    }
}

#[test]
fn networks_get_their_own_ranges_in_every_order() {
    let host = &TestHost::standalone();
    for rival in rivals() {
        create_in_every_order(host, [&hass(), &rival], || ());
    }
}

#[test]
fn networks_get_their_own_ranges_if_the_daemon_restarts_after_every_call() {
    let host = &TestHost::standalone();
    for rival in &rivals()[..3] {
        create_in_every_order(host, [&hass(), rival], || host.restart_standalone());
    }
}

#[test]
fn networks_with_several_pools_get_their_own_in_every_order() {
    let host = &TestHost::standalone();
    let two_ranges = ["10.9.0.0/24,10.9.0.240/29 10.9.0.1", "10.9.0.0/24,10.9.0.232/29 10.9.0.1"];
    create_in_every_order(host, [&hass(), &Creation::new("pihole", &two_ranges)], || ());

    let dual = Creation::new("pihole", &["10.9.0.0/24,10.9.0.232/29 10.9.0.1", "fd00:9::/64,fd00:9::100/120"]);
    let ipv6 = Creation::new("hass", &["fd00:9::/64,fd00:9::200/120 fd00:9::1"]);
    for order in orders(dual.call_count(), ipv6.call_count()) {
        let mut creations = [dual.begin(), ipv6.begin()];
        for &index in &order {
            creations[index].step(host).unwrap();
        }
        for creation in &creations {
            creation.report_name(host);
            creation.assert_as_defined(host, &format!("{order:?}"));
            creation.remove(host);
        }
    }
}

#[test]
fn networks_join_their_namesakes_in_every_order() {
    let cluster = Cluster::new(2);
    for mut creation in [hass().begin(), pihole().begin()] {
        creation.finish(&cluster.hosts[0]);
        creation.report_name(&cluster.hosts[0]);
    }
    cluster.await_sync();

    let host = &cluster.hosts[1];
    create_in_every_order(host, [&hass(), &pihole()], || ());
    create_in_every_order(host, [&hass(), &pihole()], || {
        host.restart();
        cluster.await_sync();
    });
    assert_eq!(stored_names(&cluster), ["hass", "pihole"]);
}

#[test]
fn network_keeps_its_range_if_a_failed_one_releases_the_same_pool() {
    let host = &TestHost::standalone();
    let mut failing = Creation::new("pihole", &["10.9.0.0/24,10.9.0.224/29 10.9.0.1"]).failing().begin();
    let mut creation = hass().begin();
    failing.step(host).unwrap();
    creation.step(host).unwrap();
    creation.step(host).unwrap();
    failing.finish(host);

    creation.finish(host);
    creation.report_name(host);
    creation.assert_as_defined(host, "");
}

/// Docker's requests for addresses name only the pool, so one that stands for a range must not be another network's.
#[test]
fn networks_that_are_selected_by_subnet_get_different_pools() {
    let host = &TestHost::standalone();
    let home = spec("macvlan", "home", &[SUBNET], &[("parent", "eth0")]);
    let guest = NetworkSpec { name: "guest".into(), ip_ranges: vec!["10.9.0.240/29".into()], ..home.clone() };
    host.engine().create_network(&home).unwrap();
    host.engine().create_network(&guest).unwrap();

    for is_concurrent in [false, true] {
        let [mut home, mut guest] = ["home", "guest"].map(|name| Creation::new(name, &[SUBNET]).selecting().begin());
        home.step(host).unwrap();
        if !is_concurrent {
            home.finish(host);
        }
        guest.finish(host);
        home.finish(host);

        let bound = host.engine().bound_networks();
        let placeholders: Vec<_> = bound.iter().flat_map(|network| network.placeholders.clone()).collect();
        assert_eq!(placeholders, guest.granted);
        assert_ne!(home.granted, guest.granted);
        home.remove(host);
        guest.remove(host);
    }
}

/// Creates two networks in the order that swaps their ranges if Docker has the same address `space` for both.
fn create_swapped(host: &TestHost, space: Option<CreationId>) -> [Creation; 2] {
    let mut creations = [hass(), pihole()];
    for index in [0, 0, 1, 1, 0, 1] {
        creations[index].space = space;
        creations[index].step(host).unwrap();
    }
    for creation in &creations {
        creation.report_name(host);
    }
    assert_eq!(creations[0].actual_ranges(host), creations[1].ranges());
    creations
}

fn correct(host: &TestHost, creation: &Creation) {
    let id = creation.id(host);
    assert!(host.engine().runtimes().has_wrong_ranges(&id, &creation.ranges()));
    host.engine().runtimes().correct_ranges(&id, &creation.ranges()).unwrap();
    assert!(!host.engine().runtimes().has_wrong_ranges(&id, &creation.ranges()));
}

#[test]
fn swapped_ranges_are_corrected_and_containers_keep_their_addresses() {
    let standalone = TestHost::standalone();
    let clusters = [Cluster::new(2), Cluster::new(2)];
    let client = &clusters[1].hosts[1];
    client.stop();
    *client.connection.client.lock().unwrap() = Some(transfer::host_id(&*client.local).unwrap());
    client.start();
    clusters[1].await_sync();

    for (host, space) in [(&standalone, None), (&clusters[0].hosts[1], Some(CreationId(1))), (client, None)] {
        let [hass, pihole] = create_swapped(host, space);
        hass.start_container(host, "running");
        // This container's address is from the wrong range.
        host.attach("pihole", "other").unwrap();
        let addresses = || host.local_endpoints().into_iter().map(|endpoint| endpoint.addresses).collect::<Vec<_>>();
        let before = addresses();

        correct(host, &hass);
        correct(host, &pihole);
        hass.assert_as_defined(host, "");
        pihole.assert_as_defined(host, "");
        assert_eq!(addresses(), before);

        hass.remove(host);
        pihole.assert_in_range(pihole.start_container(host, "restarted"));
        let mut again = self::hass().begin();
        again.finish(host);
        again.report_name(host);
        again.assert_as_defined(host, "");
    }
}

#[test]
fn corrected_network_still_rejects_another_definition() {
    let host = TestHost::standalone();
    for creation in create_swapped(&host, None) {
        correct(&host, &creation);
    }

    let mut other = Creation::new("other", &["10.9.0.0/24,10.9.0.240/29 10.9.0.1"]).named("hass").begin();
    let error = (0..other.call_count()).find_map(|_| other.step(&host).err()).unwrap();
    assert_eq!(error.code(), ErrorCode::NetworkMismatch, "{error}");
}

#[test]
fn correction_keeps_the_ranges_of_an_update() {
    let host = &TestHost::standalone();
    let [hass, pihole] = create_swapped(host, None);
    let update = NetworkUpdate { ip_ranges: vec!["10.9.0.64/29".into()], ..NetworkUpdate::default() };
    host.engine().update_network("hass", &update, false).unwrap();

    correct(host, &hass);
    correct(host, &pihole);
    assert_eq!(hass.start_container(host, "first").to_string(), "10.9.0.64");
    pihole.assert_in_range(pihole.start_container(host, "second"));
}

#[test]
fn correction_waits_for_the_other_network() {
    let host = &TestHost::standalone();
    let mut creations = [hass(), pihole()];
    for index in [0, 0, 1, 1, 0] {
        creations[index].step(host).unwrap();
    }

    let [hass, pihole] = &mut creations;
    let error = host.engine().runtimes().correct_ranges(&hass.id(host), &hass.ranges()).unwrap_err();
    assert_eq!(error.code(), ErrorCode::Busy);
    pihole.finish(host);
    correct(host, hass);
    correct(host, pihole);
}
