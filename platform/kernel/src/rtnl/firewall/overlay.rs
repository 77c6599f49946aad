//! The policy table in an overlay's namespace.
//!
//! The bridge port identifies the container, so its rules cover every frame that it sends or receives, whatever the
//! addresses in it. The direction of a packet within its connection comes from [`super::tracking`].

use super::{
    TABLE,
    rules::{Layout, Rule, Side, assign, decide, has, protocol, with_verdict},
    sets::{self, BY_LINK, GUARDED},
    tracking::{EXEMPT, REPLY},
};
use crate::rtnl::{
    nft::{Chain, Family, Hook, Table},
    nft_rule::{
        Base,
        Comparison::{Equal, NotEqual},
        Meta, Verdict, compare, jump, load, lookup, mask, verdict,
    },
};

const LAYOUT: Layout = Layout { family: Family::Bridge, subjects: &[BY_LINK], has_nat: false, reply_mark: REPLY };

/// The chain that accepts neighbor discovery and group management.
const CONTROL: &str = "control";

/// A priority after NF_BR_PRI_BRNF (0), at which br_netfilter runs the inet family's prerouting hook.
const AFTER_TRACKING: i32 = 100;

pub(super) fn table() -> Table {
    let control = [LAYOUT.group_management(), LAYOUT.neighbor_discovery()].concat();
    let mut chains = LAYOUT.chains();
    chains.extend([
        Chain::regular(CONTROL, with_verdict(control, &verdict(Verdict::Accept))),
        Chain { name: "sent", hook: Hook::Prerouting, priority: AFTER_TRACKING, rules: rules(Side::FromContainer) },
        Chain { name: "routed", hook: Hook::Output, priority: 0, rules: later_fragments() },
        Chain { name: "delivered", hook: Hook::Postrouting, priority: 0, rules: rules(Side::ToContainer) },
    ]);
    Table { family: LAYOUT.family, name: TABLE.into(), sets: sets::definitions(LAYOUT.subjects), chains }
}

fn rules(side: Side) -> Vec<Rule> {
    let mut unguarded = [LAYOUT.subject(side, BY_LINK), vec![lookup(GUARDED[BY_LINK], 0, false)]].concat();
    if side == Side::ToContainer {
        // VXLAN would use the mark to route the encapsulated packet on the host.
        unguarded.extend(assign(Meta::Mark, 0));
    }
    let arp = vec![load(Base::LinkLayer, 12, 2, 0), compare(0, Equal, &0x0806_u16.to_be_bytes())];
    let mut rules = with_verdict(vec![unguarded, has(Meta::Mark, EXEMPT)], &verdict(Verdict::Accept));
    rules.push([has(Meta::Mark, REPLY), vec![decide(side, true)]].concat());
    rules.push([arp, vec![verdict(Verdict::Accept)]].concat());
    rules.extend(with_verdict(vec![protocol(2), protocol(58)], &jump(CONTROL)));
    rules.push(vec![decide(side, false)]);
    rules
}

/// Builds the rules that exempt the fragments without ports.
///
/// Bridged packets stay reassembled until after the postrouting chain, but the gateway fragments a routed packet before
/// the bridge sees it. The first fragment then decides, because the others are useless without it.
fn later_fragments() -> Vec<Rule> {
    let offset = |at, bits: [u8; 2]| vec![load(Base::Network, at, 2, 0), mask(0, &bits), compare(0, NotEqual, &[0, 0])];
    let has_fragment_header = vec![load(Base::Network, 6, 1, 0), compare(0, Equal, &[44])];
    vec![
        [LAYOUT.is_family(0), offset(6, [0x1f, 0xff]), assign(Meta::Mark, EXEMPT)].concat(),
        [LAYOUT.is_family(1), has_fragment_header, offset(42, [0xff, 0xf8]), assign(Meta::Mark, EXEMPT)].concat(),
    ]
}
