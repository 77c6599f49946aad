//! Compares the container runtime's cached result with an endpoint's current state, for CNI CHECK.

use ipnet::IpNet;
use model::Subject;
use model::view::{EndpointView, Finding};

use crate::result::{Interface, Output};

/// Returns whether a finding affects existing attachments. An exhausted pool or an unreachable store does not.
fn affects_attachment(finding: &Finding) -> bool {
    matches!(finding.object, Subject::Endpoint | Subject::Parent | Subject::Overlay)
}

/// Returns a message for each relevant finding and for each difference between `prev_result` and `endpoint`.
pub fn differences(
    prev_result: &Output,
    ifname: &str,
    sandbox: &str,
    endpoint: &EndpointView,
    findings: &[Finding],
) -> Vec<String> {
    let mut problems: Vec<String> = findings.iter().filter(|f| affects_attachment(f)).map(Finding::message).collect();
    let position = prev_result
        .interfaces
        .iter()
        .position(|Interface { name, sandbox: path, .. }| name == ifname && path.as_deref() == Some(sandbox));
    let Some(index) = position else {
        problems.push(format!("prevResult has no interface {ifname} in {sandbox}"));
        return problems;
    };

    let interface = &prev_result.interfaces[index];
    let actual = endpoint.link_mac.map(|mac| mac.to_string());
    if let Some(mac) = &interface.mac
        && actual.as_ref().is_none_or(|actual| !actual.eq_ignore_ascii_case(mac))
    {
        problems.push(format!("{ifname} has MAC address {}, expected {mac}", actual.unwrap_or_else(|| "none".into())));
    }

    // The MTU is not compared, because the chained `tuning` plugin changes it without updating the result.
    // Older plugins omit the interface index, so treat such addresses as belonging to this interface.
    let interface_ips = prev_result.ips.iter().filter(|ip| ip.interface.is_none_or(|n| n == index));
    let listed: Vec<IpNet> = interface_ips.filter_map(|ip| ip.address.parse().ok()).collect();
    for address in &listed {
        if !endpoint.addresses.contains(address) {
            problems.push(format!("{ifname} is missing address {address}"));
        }
    }
    for address in &endpoint.addresses {
        if !listed.contains(address) {
            problems.push(format!("{ifname} has address {address}, which is not in prevResult"));
        }
    }
    problems
}

/// Combines messages into one line, with all problems first and all hints last.
pub(crate) fn combine(messages: &[String]) -> String {
    let (problems, hints): (Vec<_>, Vec<_>) = messages.iter().map(|message| model::split_hint(message)).unzip();
    let hints = hints.into_iter().flatten().reduce(|all, hint| format!("{all}; {hint}"));
    model::join_hint(&problems.join("; "), hints.as_deref())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Version;
    use crate::result::tests::endpoint;
    use crate::result::{Dns, output};

    fn finding(object: Subject) -> Finding {
        Finding::new(model::FindingCode::InspectionFailed, object, "x", object)
    }

    fn problems(change: impl Fn(&mut Output, &mut EndpointView), findings: &[Finding]) -> Vec<String> {
        let mut observed = endpoint();
        let mut prev_result = output(Version::V110, None, &observed, "eth0", "/n", Dns::default());
        change(&mut prev_result, &mut observed);
        differences(&prev_result, "eth0", "/n", &observed, findings)
    }

    #[test]
    fn combine_moves_hints_to_the_end() {
        assert_eq!(combine(&["a; hint: x".into(), "b".into(), "c; hint: y".into()]), "a; b; c; hint: x; y");
        assert_eq!(combine(&["a".into()]), "a");
    }

    #[test]
    fn differences_reports_each_mismatch() {
        let nothing = |_: &mut Output, _: &mut EndpointView| {};
        assert!(problems(nothing, &[finding(Subject::Pool), finding(Subject::Store)]).is_empty());
        assert_eq!(
            problems(nothing, &[finding(Subject::Parent), finding(Subject::Endpoint)]),
            ["parent [inspection_failed]", "endpoint [inspection_failed]"]
        );
        assert_eq!(
            problems(|_, observed| observed.link_mac = None, &[]),
            ["eth0 has MAC address none, expected 02:42:0a:00:00:05"]
        );
        assert!(problems(|_, observed| observed.mtu = Some(1300), &[]).is_empty());
        let lost = problems(|_, observed| observed.addresses.truncate(1), &[]);
        assert_eq!(lost, ["eth0 is missing address fd00::5/64"]);
        let more = problems(|prev_result, _| drop(prev_result.ips.pop()), &[]);
        assert_eq!(more, ["eth0 has address fd00::5/64, which is not in prevResult"]);
        assert_eq!(
            problems(|prev_result, _| prev_result.interfaces.clear(), &[]),
            ["prevResult has no interface eth0 in /n"]
        );
        assert!(
            problems(|prev_result, _| prev_result.interfaces[0].mac = Some("02:42:0A:00:00:05".into()), &[]).is_empty()
        );
    }
}
