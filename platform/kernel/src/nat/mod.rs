//! Egress NAT for networks whose subnets are not routable outside the host.
//!
//! Each bridge has one nftables table, `inet trunkline-BRIDGE`, which is replaced atomically. An accept in one base
//! chain does not override a drop in another, so accept rules are also inserted into iptables ([`iptables`]) and into
//! foreign nftables chains ([`foreign`]). Running the `nft` and `iptables` commands is fast enough, because it happens
//! per network rather than per attach.

mod chains;
mod firewalld;
pub(crate) mod flows;
pub(crate) mod foreign;
mod forwarding;
pub(crate) mod host_access;
pub(crate) mod iptables;
mod links;
mod nft;
mod program;
mod ruleset;
pub(crate) mod tracking;
mod translate;

pub(crate) use chains::{HOST_CLIENTS, PAIRS4, PAIRS6};
pub(crate) use links::HostLinks;
pub(crate) use ruleset::table;

use crate::{EgressStatus, Error};
use model::LinkName;
use plan::egress::EgressRules;
use ruleset::Ruleset;

fn ruleset<'a>(bridge: &'a LinkName, rules: &'a EgressRules, host: &'a HostLinks) -> Ruleset<'a> {
    Ruleset { policy: chains::Policy { bridge, rules, guarded: forwarding::guarded(rules) }, host }
}

/// Configures NAT and forwarding for `bridge` in the calling thread's namespace, whose links are `links`.
pub(crate) fn masquerade(bridge: &LinkName, rules: &EgressRules, links: &HostLinks) -> Result<(), Error> {
    let (op, prefixes) = (format!("configure NAT for {bridge}"), &rules.prefixes);
    // Forwarding must be enabled only while the rules that restrict it are loaded.
    forwarding::restore(rules, &op)?;
    ruleset(bridge, rules, links).load(&op)?;
    forwarding::enable(rules, &op)?;
    iptables::install(bridge, prefixes, &op)?;
    foreign::install(bridge, prefixes, &op)
}

/// Reports how the host differs from the state that [`masquerade`] configures. Changes nothing.
pub(crate) fn examine(bridge: &LinkName, rules: &EgressRules, links: &HostLinks) -> Result<EgressStatus, Error> {
    let (op, prefixes) = (format!("inspect egress rules for {bridge}"), &rules.prefixes);
    let (ruleset, listed) = (ruleset(bridge, rules, links), ruleset::list(&ruleset::table(bridge), &op)?);
    let mut missing: Vec<String> = forwarding::missing(rules).chain(ruleset.missing(&listed)).collect();
    missing.extend(iptables::missing(bridge, prefixes, &op)?);
    let (lacking, refused) = foreign::examine(bridge, prefixes, &op)?;
    missing.extend(lacking);
    Ok(EgressStatus { missing, blocked: refused })
}

/// Reverts [`masquerade`].
pub(crate) fn unmasquerade(bridge: &LinkName) -> Result<(), Error> {
    let op = format!("remove NAT for {bridge}");
    // Disable forwarding before removing the rules that restrict it.
    forwarding::restore(&EgressRules::default(), &op)?;
    match nft::apply(ruleset::delete_tables(bridge), &op) {
        // Without `nft` there is normally no table, and an attach that failed for that reason must still roll back.
        Err(error) if !program::exists("nft") => {
            tracing::warn!(%bridge, %error, "skipped nftables cleanup; stale rules may remain");
        }
        removed => {
            removed?;
            foreign::remove(bridge, &op)?;
        }
    }
    iptables::remove(bridge, &op)
}
