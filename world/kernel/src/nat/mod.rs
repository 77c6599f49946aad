//! The way out for a network whose subnets nobody else knows: masquerading behind the host.
//!
//! One nftables table for each bridge, `inet trunkline-BRIDGE`, replaced as a whole in one transaction. An accept in a
//! chain of ours does not undo a drop in somebody else's, so that Docker's and other iptables rules get exceptions of
//! their own ([`exceptions`]), and so do firewalld's and other nftables chains ([`foreign`]). The programs `nft` and
//! `iptables` do it: it happens once for a network, not for each attachment.

pub(crate) mod exceptions;
mod firewalld;
pub(crate) mod foreign;
mod forwarding;
mod program;
mod ruleset;

use crate::{Error, WayOut};
use forwarding::Guarded;
use model::LinkName;
use plan::{LinkInfo, egress::EgressRules};
use ruleset::{Refusal, Ruleset};

fn ruleset<'a>(bridge: &'a LinkName, rules: &'a EgressRules, links: &'a [LinkInfo]) -> Ruleset<'a> {
    let uplinks = forwarding::uplinks(links, bridge.as_str());
    Ruleset { bridge, rules, guarded: Guarded::look(), uplinks }
}

/// Sets all up for a bridge, in the calling thread's namespace, which has these links.
pub(crate) fn masquerade(bridge: &LinkName, rules: &EgressRules, links: &[LinkInfo]) -> Result<(), Error> {
    let (op, prefixes) = (format!("configure NAT for {bridge}"), &rules.prefixes);
    let ruleset = ruleset(bridge, rules, links);
    let load = |refusal| program::feed("nft", &["-f", "-"], &ruleset.text(refusal), &op);
    if load(Refusal::Told).is_err() {
        load(Refusal::Silent)?;
    }
    // Not before there are the rules: the host forwards for others, too, from then on.
    forwarding::switch_on(prefixes, links, &op)?;
    exceptions::put(bridge, prefixes, &op)?;
    foreign::put(bridge, prefixes, &op)
}

/// What is not as [`masquerade`] leaves it. Changes nothing.
pub(crate) fn examine(bridge: &LinkName, rules: &EgressRules, links: &[LinkInfo]) -> Result<WayOut, Error> {
    let (op, prefixes) = (format!("inspect egress rules for {bridge}"), &rules.prefixes);
    let (ruleset, table) = (ruleset(bridge, rules, links), ruleset::table(bridge));
    let is_so = match program::feed("nft", &["-j", "list", "table", "inet", &table], "", &op) {
        // The table is not there.
        Err(Error::Program { .. }) if program::exists("nft") => false,
        listed => serde_json::from_str(&listed?).is_ok_and(|listed| ruleset.is_in(&listed)),
    };
    let mut missing: Vec<String> = forwarding::missing(prefixes, links).collect();
    missing.extend((!is_so).then(|| format!("nftables table inet {table}")));
    missing.extend(exceptions::missing(bridge, prefixes, &op)?);
    let (lacking, refused) = foreign::examine(bridge, prefixes, &op)?;
    missing.extend(lacking);
    Ok(WayOut { missing, refused })
}

/// Takes it all back.
pub(crate) fn unmasquerade(bridge: &LinkName) -> Result<(), Error> {
    let op = format!("remove NAT for {bridge}");
    // First: without the rules the host would forward for others, too.
    forwarding::take_back(&op)?;
    match program::feed("nft", &["-f", "-"], &ruleset::nothing(bridge), &op) {
        // Nothing was made without it, as a rule; and an attach that failed for want of it must be undone.
        Err(error) if !program::exists("nft") => {
            tracing::warn!(%bridge, %error, "skipped nftables cleanup; stale rules may remain");
        }
        removed => {
            removed?;
            foreign::remove(bridge, &op)?;
        }
    }
    exceptions::remove(bridge, &op)
}
