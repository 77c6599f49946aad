//! Reports that this host and another one are copies of each other, and how to reset the copy.

use std::collections::BTreeSet;
use std::path::Path;

use engine::{DuplicateMac, Outcome};
use model::view::Finding;
use model::{FindingCode, Installation, Runtime, Subject};

use super::{Test, every};
use crate::diagnosis::doctor::context::{RunContext, Scope};

pub(super) const TEST: Test = Test { retry: every(30), ..Test::audit("copies of this host", Scope::Host, run) };

fn run(cx: &RunContext<'_>, _: &str) -> Outcome {
    let answering = cx.diagnosis().duplicate_macs();
    let Some(this) = cx.hosts().iter().find(|host| host.this) else { return Outcome::NotApplicable };

    let message = match (answering.first(), cx.diagnosis().proof_of_copy()) {
        (None, None) => return Outcome::Audited(Vec::new()),
        (Some(duplicate), Some(_)) => format!(
            "this host is probably a copy, because it has new network cards, and another machine answers {}; hint: {}, \
             and start your containers again. If this host replaces another machine, shut that one down, and check \
             again. To keep both, delete this host's networks and settings: {}",
            describe(duplicate),
            harmless_explanation(cx, duplicate),
            reset_instructions(cx)
        ),
        (None, Some(duplicate)) => format!(
            "this host is probably a copy, so it does not use the addresses of the machine that used to answer {}; \
             hint: if there is no such machine or it will not return, run `trunkline gc`, and start your containers \
             again. To keep both, start that machine and its containers, and check again",
            describe(&duplicate)
        ),
        (Some(duplicate), None) => format!(
            "another machine answers {}, so one of the two may be a copy of the other; hint: {}. Otherwise, shut down \
             the copy, or run `trunkline check` there. Only if you know that this host is the copy, delete its \
             networks and settings: {}",
            describe(duplicate),
            harmless_explanation(cx, duplicate),
            reset_instructions(cx)
        ),
    };
    Outcome::Audited(vec![Finding::new(FindingCode::HostCopied, Subject::Host, &this.name, message)])
}

fn describe(DuplicateMac { container, address, mac, .. }: &DuplicateMac) -> String {
    format!("at {address} with the MAC address of container {container} ({mac})")
}

/// Returns the advice for a user who has only one server. It must come before the reset, which deletes data.
fn harmless_explanation(cx: &RunContext<'_>, duplicate: &DuplicateMac) -> String {
    let network = cx.networks().iter().find(|network| network.id == duplicate.network);
    format!(
        "if you have only one such server, a switch or an access point is answering from its ARP cache, which is \
         harmless. In that case, run `trunkline network update -o probe=false {}`",
        network.map_or(duplicate.network.as_str(), |network| &network.name)
    )
}

/// Returns the names of the containers of `runtime` that are running on one of this host's networks.
fn running_containers(cx: &RunContext<'_>, runtime: Runtime) -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    for endpoint in cx.local_endpoints() {
        if endpoint.exposed.is_none() && endpoint.runtime() == Some(runtime) {
            names.insert(endpoint.name.to_string());
        }
    }
    names
}

/// Returns the steps after which this host has a new ID, and its containers get addresses of their own.
fn reset_instructions(cx: &RunContext<'_>) -> String {
    let mut steps = Vec::new();
    // Containers keep their interfaces without the daemon, and so would keep the original's addresses.
    for runtime in [Runtime::Docker, Runtime::Podman] {
        let names = Vec::from_iter(running_containers(cx, runtime));
        if !names.is_empty() {
            steps.push(format!("run `{runtime} stop {}`", names.join(" ")));
        }
    }

    let state_dir = cx.app.managed.as_ref().map(|managed| managed.config.state_dir.display().to_string());
    match (Installation::detect(Path::exists), state_dir) {
        (Installation::Systemd, Some(directory)) => steps.push(format!(
            "run `systemctl stop trunkline trunkline-store 'trunkline*.socket'`, `rm -r {directory}` and `systemctl \
             start trunkline`"
        )),
        _ => steps.push("stop the daemon, delete its state directory and start it again".into()),
    }

    let bound = cx.app.engine.bound_networks();
    let names =
        Vec::from_iter(bound.iter().map(|network| network.name.as_ref().map_or(&*network.id, |it| it.as_str())));
    if !names.is_empty() {
        steps.push(format!("run `docker network rm {}`", names.join(" ")));
    }
    steps.push("run `trunkline setup`, and start and expose your services again".into());
    steps.join(", then ")
}
