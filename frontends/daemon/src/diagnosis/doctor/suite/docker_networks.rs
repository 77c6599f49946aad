//! Compares Docker's networks with the store.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use engine::Outcome;
use model::view::{Finding, NetworkView};
use model::{FindingCode, Runtime, Subject, setup};

use super::{Test, every};
use crate::app::App;
use crate::diagnosis::doctor::context::{RunContext, Scope};
use crate::runtimes::docker;

/// How long Docker may still list a network that it has asked the plugin to remove.
const REMOVAL_DELAY: Duration = Duration::from_millis(500);

pub(super) const TEST: Test = Test { retry: every(30), ..Test::audit("Docker networks", Scope::Check, run) };

/// This test does not contact Docker, so every view can afford it.
pub(super) const PRUNED: Test = Test::audit("pruned networks", Scope::Host, find_pruned);

/// Docker sends no event when its data is deleted, so only its list of networks shows that.
pub(super) const LOST: Test =
    Test { interval: every(60), retry: every(30), ..Test::audit("lost networks", Scope::Store, find_lost) };

fn run(cx: &RunContext<'_>, _: &str) -> Outcome {
    let socket = cx.app.managed.as_ref().and_then(|managed| managed.config.docker_socket.as_ref());
    let Some(socket) = socket else { return Outcome::NotApplicable };

    let mut found = unknown_docker_networks(cx.app, socket);
    found.extend(overlays_with_dockers_ipam(cx, socket));
    found.extend(networks_with_wrong_ranges(cx.app, socket));
    Outcome::Audited(found)
}

/// Reports the networks whose ranges the daemon could not correct, as on a client whose network other hosts use too.
fn networks_with_wrong_ranges(app: &App, socket: &Path) -> Vec<Finding> {
    let mut found = Vec::new();
    for (id, network) in docker::plugin_networks(socket).unwrap_or_default() {
        if app.engine.runtimes().has_wrong_ranges(&id, &network.ranges()) {
            let name = network.name;
            let problem = format!(
                "this network has other IP ranges than its definition in Docker; hint: remove its containers, run \
                 `docker network rm {name}`, and create them again (with Compose, take the project down and up)"
            );
            found.push(Finding::new(FindingCode::NetworkDefinitionRejected, Subject::Network, name, problem));
        }
    }
    found
}

/// Reports the shared overlays on which Docker would assign the same addresses as on another host.
///
/// Such a network works with `--ip-range`, about which Docker does not tell a driver, so its creation is not refused.
fn overlays_with_dockers_ipam(cx: &RunContext<'_>, socket: &Path) -> Vec<Finding> {
    let Some(this) = cx.hosts().iter().find(|host| host.this) else { return Vec::new() };
    let is_shared = |network: &&NetworkView| {
        let mut creators = network.subnets.iter().filter_map(|used| used.subnet.space.host.as_ref());
        let is_from_other_host = cx.hosts().len() > 1 && creators.any(|host| *host != this.id);
        network.settings.driver.has_stored_peers() && (network.peers > 0 || is_from_other_host)
    };
    let shared: Vec<&NetworkView> = cx.networks().iter().filter(is_shared).collect();
    if shared.is_empty() {
        return Vec::new();
    }

    let listed = docker::plugin_networks(socket).unwrap_or_default();
    let problem = "Docker's own IPAM driver does not know which addresses other hosts use on this overlay, so a \
                   container without --ip can fail to start; hint: create the Docker network again with --ipam-driver \
                   trunkline, or with the same --gateway and a separate --ip-range on each host";
    let mut found = Vec::new();
    for (id, network) in cx.diagnosis().docker_networks() {
        if let Some(docker) = listed.get(&id)
            && docker.has_unlimited_default_ipam()
            && shared.iter().any(|shared| shared.id == network)
        {
            found.push(Finding::new(FindingCode::DockerIpamNotShared, Subject::Network, &docker.name, problem));
        }
    }
    found
}

fn find_pruned(cx: &RunContext<'_>, _: &str) -> Outcome {
    let unbound = cx.networks().iter().filter(|network| !cx.diagnosis().is_in_docker(&network.id));
    Outcome::Audited(unbound.filter_map(|network| pruned(cx, network)).collect())
}

/// Reports the networks that Docker has forgotten without removing them.
///
/// Their records stay, because Docker also starts without its networks if its disk is not mounted yet.
fn find_lost(cx: &RunContext<'_>, _: &str) -> Outcome {
    let socket = cx.app.managed.as_ref().and_then(|managed| managed.config.docker_socket.as_ref());
    let Some(socket) = socket else { return Outcome::NotApplicable };
    let list = || {
        let bound = cx.diagnosis().docker_networks();
        let listed = if bound.is_empty() { None } else { docker::plugin_networks(socket) };
        let Some(listed) = listed else { return BTreeSet::new() };

        let (present, absent): (Vec<_>, Vec<_>) = bound.into_iter().partition(|(id, _)| listed.contains_key(id));
        let lost = absent.into_iter().map(|(_, network)| network);
        lost.filter(|network| present.iter().all(|(_, other)| other != network)).collect()
    };

    // Docker lists a new network only after the plugin has created it.
    let suspects = list();
    if suspects.is_empty() {
        return Outcome::Audited(Vec::new());
    }
    std::thread::sleep(REMOVAL_DELAY);
    let lost = &suspects & &list();

    let networks = cx.networks().iter().filter(|network| lost.contains(&network.id));
    Outcome::Audited(networks.filter_map(|network| pruned(cx, network).or_else(|| abandoned(cx, network))).collect())
}

/// Reports a network that was created for one of Docker's, which no longer exists. It still has its subnet and name.
fn abandoned(cx: &RunContext<'_>, network: &NetworkView) -> Option<Finding> {
    let is_used = !network.endpoints.is_empty() || network.peers > 0;
    if is_used || cx.diagnosis().is_in_docker(&network.id) {
        return None;
    }

    let name = &network.name;
    let message = format!(
        "Docker no longer has the network for which this one was created, as after the deletion of its data; hint: \
         unless that data will return, run `trunkline network rm --force {name}`, and create the network in Docker \
         again"
    );
    Some(Finding::new(FindingCode::DockerNetworkMissing, Subject::Network, name, message))
}

/// Reports a `network` that Docker does not have, if `trunkline setup` created it in this host's Docker.
fn pruned(cx: &RunContext<'_>, network: &NetworkView) -> Option<Finding> {
    let this = cx.hosts().iter().find(|host| host.this)?;
    let is_expected = network.labels.get(setup::DOCKER_HOST_LABEL)? == this.id.as_str();
    // Setup runs a check before it creates Docker's network.
    let is_in_setup = network.endpoints.iter().any(|endpoint| endpoint.name.starts_with(setup::CONTAINER_PREFIX));
    if !is_expected || is_in_setup {
        return None;
    }

    let name = &network.name;
    let setup = format!("`trunkline setup --name {name}`");
    let choices = cx.app.engine.exposed().choices().unwrap_or_default();
    let services = cx.exposed().into_iter().flat_map(|snapshot| &snapshot.services);
    let containers = services.map(|service| &service.container);
    let users: Vec<_> = containers.filter(|it| it.runtime == Runtime::Docker && it.networks.contains(name)).collect();

    let mut code = FindingCode::DockerNetworkMissing;
    let message = if users.iter().any(|container| container.pid.is_some()) {
        format!(
            "Docker's network {name} is not Trunkline's, but another with that name, such as a bridge; hint: remove \
             its containers, run `docker network rm {name}` and {setup}, and create them again"
        )
    } else if users.is_empty() && !choices.is_empty() && choices.network == *name {
        // Docker does not see exposed services, so each prune on such a server removes the network.
        code = FindingCode::DockerNetworkPruned;
        format!(
            "Docker no longer has this network, which exposed services do not need; hint: before you start a \
             container on it, run {setup}"
        )
    } else {
        format!(
            "Docker no longer has this network, so its containers cannot start; hint: run {setup} to restore it, or \
             `trunkline network rm {name}` if you no longer need it"
        )
    };
    Some(Finding::new(code, Subject::Network, name, message))
}

fn unknown_docker_networks(app: &App, socket: &Path) -> Vec<Finding> {
    let list = || {
        let mut networks = docker::plugin_networks(socket).unwrap_or_default();
        networks.retain(|id, _| app.engine.lacks_runtime_network(id));
        networks
    };
    let suspects = list();
    if suspects.is_empty() {
        return Vec::new();
    }
    std::thread::sleep(REMOVAL_DELAY);

    let mut found = Vec::new();
    for (id, network) in list() {
        if suspects.contains_key(&id) {
            let name = network.name;
            let problem = format!(
                "Docker has this network, but the store does not, so its containers cannot start; hint: remove its \
                 containers, run `docker network rm {name}`, and create them again (with Compose, take the project \
                 down and up)"
            );
            found.push(Finding::new(FindingCode::UnknownDockerNetwork, Subject::Network, name, problem));
        }
    }
    found
}
