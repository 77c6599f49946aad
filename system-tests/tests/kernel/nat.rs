//! The way out behind a host's address, beside the rules of others. Needs root, nftables, iptables and firewalld.

use crate::stage::{firewalld, nat};

#[test]
fn out_and_back_and_nothing_else() {
    nat::the_way_out();
}

#[test]
fn beside_docker() {
    nat::beside_docker("nft");
}

#[test]
fn beside_docker_with_the_old_iptables() {
    nat::beside_docker("legacy");
}

#[test]
fn beside_a_firewall() {
    nat::beside_a_firewall("nft");
}

#[test]
fn beside_a_firewall_with_the_old_iptables() {
    nat::beside_a_firewall("legacy");
}

#[test]
fn beside_firewalld() {
    firewalld::beside_firewalld();
}

#[test]
fn beside_somebodys_nftables_chain() {
    firewalld::beside_a_chain();
}

#[test]
fn beside_a_chain_that_has_an_owner() {
    firewalld::beside_an_owned_chain();
}

#[test]
fn forwarding_for_sandboxes_alone() {
    nat::forwarding();
}

#[test]
fn the_hosts_own_router_and_no_other() {
    nat::router_advertisements();
}

#[test]
fn the_world_without_the_clusters_own_ports() {
    nat::what_a_sandbox_reaches();
}

#[test]
fn loopback_ports_are_reachable_only_from_the_host() {
    nat::loopback_ports();
}
