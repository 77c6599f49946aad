//! The subinterfaces of an 802.1Q trunk, such as `eth0.20`, and stacks of them (802.1ad).
//!
//! A missing one is planned, and an existing one must have the right tag and the right lower interface.

use std::collections::BTreeMap;

use model::{LinkName, NetworkId, ProvisionedKind, ProvisionedLink, VlanStep};

use super::{HostLinks, ParentChoice, is_stacked_on, primary_name, record};
use crate::error::Error;
use crate::observed::{LinkInfo, ObservedKind};

/// When an existing interface must match the requested VLAN.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Verify {
    Always,
    /// `foo.19` is verified only if `foo` exists.
    IfLowerExists,
}

/// Plans the missing interfaces of a VLAN stack, walking down from the top until one exists.
pub(super) fn plan_vlans(
    expected: &[VlanStep],
    mode: Verify,
    id: &NetworkId,
    host: &dyn HostLinks,
    provisioned: &BTreeMap<LinkName, ProvisionedLink>,
) -> Result<ParentChoice, Error> {
    let Some(top) = expected.last() else { return Err(Error::NoParent) };
    let mut name = top.name.clone();
    let mut to_create = Vec::new();

    for (depth, step) in expected.iter().enumerate().rev() {
        if let Some(record) = provisioned.get(&step.name) {
            verify_record(step, record)?;
            break;
        }
        if let Some(link) = host.link(&step.name) {
            verify(step, &link, mode, host)?;
            if to_create.is_empty() {
                name = primary_name(&link, &step.name);
            }
            break;
        }

        let kind = ProvisionedKind::Vlan { lower: step.lower.clone(), tag: step.tag };
        to_create.push(record(step.name.clone(), kind, id, depth));
        if depth == 0 && host.link(&step.lower).is_none() && !provisioned.contains_key(&step.lower) {
            return Err(Error::ParentMissing { name: step.lower.clone() });
        }
    }

    to_create.reverse();
    Ok(ParentChoice { name: Some(name), to_create })
}

fn verify(step: &VlanStep, link: &LinkInfo, mode: Verify, host: &dyn HostLinks) -> Result<(), Error> {
    let base = host.link(&step.lower);
    if base.is_none() && mode == Verify::IfLowerExists {
        return Ok(());
    }

    let ObservedKind::Vlan(tag) = &link.kind else { return Err(mismatch(step, "not a VLAN subinterface".into())) };
    if *tag != step.tag {
        return Err(mismatch(step, format!("VLAN {} ({})", tag.id, tag.protocol)));
    }
    match base {
        Some(base) if is_stacked_on(link, &base) => Ok(()),
        _ => Err(mismatch(step, "a VLAN on a different interface".into())),
    }
}

pub(super) fn verify_record(step: &VlanStep, record: &ProvisionedLink) -> Result<(), Error> {
    let expected = ProvisionedKind::Vlan { lower: step.lower.clone(), tag: step.tag };
    if record.kind == expected {
        return Ok(());
    }

    let found = match &record.kind {
        ProvisionedKind::Vlan { lower, tag } => format!("VLAN {} ({}) on {lower}", tag.id, tag.protocol),
        ProvisionedKind::Dummy => "a dummy interface".into(),
    };
    Err(mismatch(step, found))
}

fn mismatch(step: &VlanStep, found: String) -> Error {
    let expected = format!("VLAN {} ({}) on {}", step.tag.id, step.tag.protocol, step.lower);
    Error::ParentMismatch { name: step.name.clone(), expected, found }
}
