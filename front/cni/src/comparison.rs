//! CHECK: the result that the runtime kept, beside the endpoint as the daemon has just seen it.

use crate::result::{Interface, Output};
use ipnet::IpNet;
use model::view::{EndpointView, Finding};

/// What of it keeps an attachment from being what it was: its own faults and its parent's. A full pool, or a store
/// that is away, is nothing to what is attached.
fn concerns(finding: &Finding) -> bool {
    matches!(finding.object.as_str(), "endpoint" | "parent" | "overlay")
}

/// What is not as it was, in words; empty: nothing.
pub fn differences(
    kept: &Output,
    ifname: &str,
    sandbox: &str,
    endpoint: &EndpointView,
    findings: &[Finding],
) -> Vec<String> {
    let mut told: Vec<String> = findings.iter().filter(|f| concerns(f)).map(Finding::message).collect();
    let ours = |i: &&Interface| i.name == ifname && i.sandbox.as_deref() == Some(sandbox);
    let Some(place) = kept.interfaces.iter().position(|i| ours(&i)) else {
        told.push(format!("prevResult has no interface {ifname} in {sandbox}"));
        return told;
    };
    let interface = &kept.interfaces[place];
    let has = endpoint.link_mac.map(|mac| mac.to_string());
    if let Some(mac) =
        interface.mac.as_ref().filter(|mac| !has.as_ref().is_some_and(|has| has.eq_ignore_ascii_case(mac)))
    {
        told.push(format!("{ifname} has MAC address {}, expected {mac}", has.unwrap_or_else(|| "none".into())));
    }
    // Not the MTU: `tuning` sets it after us, and leaves it in the result as it was.
    // Those without a place are an older plugin's word for all of them.
    let on_it = kept.ips.iter().filter(|ip| ip.interface.is_none_or(|n| n == place));
    let listed: Vec<IpNet> = on_it.filter_map(|ip| ip.address.parse().ok()).collect();
    told.extend(
        listed.iter().filter(|a| !endpoint.addresses.contains(a)).map(|a| format!("{ifname} is missing address {a}")),
    );
    let unknown = endpoint.addresses.iter().filter(|a| !listed.contains(a));
    told.extend(unknown.map(|a| format!("{ifname} has address {a}, which is not in prevResult")));
    told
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
    use crate::result::{Dns, output, tests::endpoint};

    fn finding(object: &str) -> Finding {
        Finding::new(model::FindingCode::InspectionFailed, object, "x", object)
    }

    fn told(change: impl Fn(&mut Output, &mut EndpointView), findings: &[Finding]) -> Vec<String> {
        let mut seen = endpoint();
        let mut kept = output(Version::V110, None, &seen, "eth0", "/n", Dns::default());
        change(&mut kept, &mut seen);
        differences(&kept, "eth0", "/n", &seen, findings)
    }

    #[test]
    fn combine_moves_hints_to_the_end() {
        assert_eq!(combine(&["a; hint: x".into(), "b".into(), "c; hint: y".into()]), "a; b; c; hint: x; y");
        assert_eq!(combine(&["a".into()]), "a");
    }

    #[test]
    fn what_differs_is_named() {
        let nothing = |_: &mut Output, _: &mut EndpointView| {};
        assert!(told(nothing, &[finding("pool"), finding("store")]).is_empty());
        assert_eq!(
            told(nothing, &[finding("parent"), finding("endpoint")]),
            ["parent [inspection_failed]", "endpoint [inspection_failed]"]
        );
        assert_eq!(
            told(|_, seen| seen.link_mac = None, &[]),
            ["eth0 has MAC address none, expected 02:42:0a:00:00:05"]
        );
        assert!(told(|_, seen| seen.mtu = Some(1300), &[]).is_empty());
        let lost = told(|_, seen| seen.addresses.truncate(1), &[]);
        assert_eq!(lost, ["eth0 is missing address fd00::5/64"]);
        let more = told(|kept, _| drop(kept.ips.pop()), &[]);
        assert_eq!(more, ["eth0 has address fd00::5/64, which is not in prevResult"]);
        assert_eq!(told(|kept, _| kept.interfaces.clear(), &[]), ["prevResult has no interface eth0 in /n"]);
        assert!(told(|kept, _| kept.interfaces[0].mac = Some("02:42:0A:00:00:05".into()), &[]).is_empty());
    }
}
