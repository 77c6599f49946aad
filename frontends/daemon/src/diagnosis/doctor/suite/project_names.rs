//! Tests that the name of one of a project's services does not lead its containers to another project's.

use std::collections::BTreeSet;

use engine::Outcome;
use explain::Family;
use model::view::{EndpointView, Finding};
use model::{FindingCode, Subject};

use super::Test;
use crate::diagnosis::doctor::container::Container;
use crate::diagnosis::doctor::context::RunContext;

pub(super) const TEST: Test = Test::of_containers("project names", run);

fn run(cx: &RunContext<'_>, id: &str) -> Outcome {
    let Some((network, endpoint)) = cx.endpoint(id) else { return Outcome::NotApplicable };
    let Some(project) = endpoint.labels.project() else { return Outcome::NotApplicable };
    let mut others = Vec::from_iter(&network.endpoints);
    others.retain(|other| other.labels.project() != Some(project) && !other.identity_unknown);

    let members = cx.listing().iter().flatten().filter(|listed| listed.compose().project == Some(project));
    let mut names: BTreeSet<&str> = members.filter_map(|member| member.compose().service).collect();
    names.retain(|name| !has_alias(endpoint, name) && others.iter().any(|other| has_alias(other, name)));
    if names.is_empty() {
        return Outcome::NotApplicable;
    }

    let Some(container) = Container::open(cx, TEST.name, FindingCode::DnsLookupFailed, id) else {
        return Outcome::NotApplicable;
    };
    let Some(&server) = container.resolver().servers.first() else { return Outcome::NotApplicable };
    for name in names {
        let found = container.sender().look_up(server, name, Family::Ipv4).unwrap_or_default();
        let Some(other) = others.iter().find(|other| other.ips().any(|own| found.contains(&own))) else { continue };

        let fix = if network.settings.dns {
            "rename one of the two services".to_owned()
        } else {
            format!("run `trunkline network update -o dns=true {}`, and restart the containers", network.name)
        };
        let message = format!(
            "the name {name} leads project {project} to this container, instead of to its own service; hint: {fix}"
        );
        let finding = Finding::new(FindingCode::DnsNameConflict, Subject::Endpoint, &other.name, message);
        return Outcome::Confirmed(finding.into());
    }
    Outcome::Passed
}

fn has_alias(endpoint: &EndpointView, name: &str) -> bool {
    endpoint.aliases.iter().any(|alias| alias.eq_ignore_ascii_case(name))
}
