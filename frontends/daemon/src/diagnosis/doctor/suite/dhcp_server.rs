//! Tests that a DHCP server responds on each DHCP network, long before any lease expires.

use engine::{Outcome, test_names};
use model::{FindingCode, Subject};

use super::{Test, every};
use crate::diagnosis::doctor::context::{RunContext, Scope};

pub(super) const TEST: Test =
    Test { name: test_names::DHCP_SERVER, scope: Scope::Check, interval: every(60), retry: every(5), subjects, run };

fn subjects(cx: &RunContext<'_>) -> Vec<String> {
    super::in_background(cx, cx.diagnosis().leased_networks())
}

fn run(cx: &RunContext<'_>, id: &str) -> Outcome {
    let diagnosis = cx.diagnosis();
    // Silence takes seven seconds, which a user need not wait for if its cause is known.
    if !cx.is_background()
        && let Some(network) = cx.networks().iter().find(|network| network.id.as_str() == id)
        && diagnosis.explains(TEST.name, FindingCode::DhcpServerUnreachable, Subject::Network, &network.name)
    {
        return Outcome::NotApplicable;
    }
    diagnosis.probe_dhcp_server(id)
}
