//! Tests what is multicast over IPv6, where a responder that is starting in the container would hear it.

use model::dns::DnsEndpoint;

use crate::fixture::{Host, Sent, endpoint, ip, query, response};

const CLIENT: &str = "[fe80::99]:5353";

fn web(addresses: &[&str]) -> DnsEndpoint {
    let mut web = endpoint(2, "web", "shop");
    web.addresses = addresses.iter().map(|address| address.parse().unwrap()).collect();
    web.mdns.as_mut().unwrap().link_local = Some("fe80::2".parse().unwrap());
    web
}

/// Runs `host` for five seconds, and returns the number of addresses in each of its IPv6 multicasts.
fn addresses_over_ipv6(host: &mut Host) -> Vec<usize> {
    let multicasts = host.run(5000).into_iter().filter(|sent| sent.to == "[ff02::fb]:5353");
    multicasts.map(|Sent { message, .. }| message.answers.len() + message.authorities.len()).collect()
}

#[test]
fn container_hears_no_address_that_it_may_lack() {
    let replica = endpoint(3, "web", "shop");
    for endpoints in [vec![web(&["10.0.0.2", "fd00::2"])], vec![web(&["10.0.0.2"]), replica]] {
        assert_eq!(addresses_over_ipv6(&mut Host::new(&endpoints)), [0, 0, 0]);
    }
}

#[test]
fn only_address_is_probed_and_announced_over_ipv6() {
    for address in ["10.0.0.2", "fd00::2"] {
        assert_eq!(addresses_over_ipv6(&mut Host::new(&[web(&[address])])), [1; 5]);
    }
}

#[test]
fn client_that_asks_over_ipv6_gets_the_addresses_and_their_changes() {
    let mut host = Host::holding(&[web(&["10.0.0.2", "fd00::2"])]);
    host.receive(CLIENT, &query("web", 1));
    assert_eq!(addresses_over_ipv6(&mut host), [2]);

    host.set(&[web(&["10.0.0.2", "fd00::2", "fd00::3"])]);
    assert_eq!(addresses_over_ipv6(&mut host), [3, 3]);
}

#[test]
fn impostor_is_contradicted_over_ipv6() {
    let mut host = Host::holding(&[web(&["10.0.0.2", "fd00::2"]), endpoint(3, "evil", "other")]);
    host.receive_from_container(3, &response("web", ip(3), 120));
    assert_eq!(addresses_over_ipv6(&mut host), [2, 2, 2]);
}
