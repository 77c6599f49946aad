//! Shortens a large tree or table by replacing healthy entries with counts. Problems, and the paths to them, always
//! stay.

use std::collections::BTreeMap;

use topology::{Service, ServiceState, Topology};

use super::tree::{Kind, Node};
use crate::output;
use crate::output::style::Tone;

/// A tree or table with more entries than this is folded.
const MAX_ENTRIES: usize = 60;
/// Number of healthy children of each kind that an entry of a folded tree keeps.
const VISIBLE_CHILDREN: usize = 5;
/// Number of healthy hosts that stay listed once the other hosts are collapsed.
const VISIBLE_HOSTS: usize = 10;

/// Folds `roots` in stages until the tree is small enough. Returns whether anything was hidden.
pub(super) fn fold(roots: &mut Vec<Node>) -> bool {
    let full_size = size(roots);
    if full_size <= MAX_ENTRIES {
        return false;
    }

    let mut folded = roots.clone();
    for root in &mut folded {
        fold_children(root, VISIBLE_CHILDREN);
    }
    if size(&folded) <= MAX_ENTRIES {
        *roots = folded;
    } else {
        limit(roots, Kind::Host, VISIBLE_HOSTS);
        for root in roots.iter_mut() {
            collapse_other_host(root);
        }
    }
    size(roots) < full_size
}

/// Returns the services that a folded table keeps, in their original order.
///
/// All that need attention stay. The hosts take turns to fill the remaining rows, so that a busy or silent one does not
/// crowd out the others. This host goes first, followed by the silent ones, and each starts with what is not running.
pub(super) fn fold_services<'a>(services: &[&'a Service], topology: &Topology) -> Vec<&'a Service> {
    let mut hosts = Vec::from_iter(&topology.hosts);
    hosts.sort_by_key(|host| (!host.this, host.unavailable.is_none()));
    let places: BTreeMap<_, _> = hosts.iter().enumerate().map(|(place, host)| (Some(&host.id), place)).collect();

    let (mut healthy, mut kept): (Vec<usize>, Vec<usize>) =
        (0..services.len()).partition(|index| is_foldable(services[*index].state));
    healthy.sort_by_key(|index| services[*index].state == ServiceState::Running);

    let mut counts = BTreeMap::new();
    let mut queue = Vec::new();
    for index in healthy {
        let place = places.get(&services[index].host.as_ref()).copied();
        let count: &mut usize = counts.entry(place).or_default();
        queue.push((*count / VISIBLE_CHILDREN, place, *count, index));
        *count += 1;
    }
    queue.sort_unstable();
    queue.truncate(MAX_ENTRIES.saturating_sub(kept.len()));

    kept.extend(queue.into_iter().map(|(.., index)| index));
    kept.sort_unstable();
    kept.into_iter().map(|index| services[index]).collect()
}

/// A silent host or runtime is one problem, however many services it has, and the summary counts those.
fn is_foldable(state: ServiceState) -> bool {
    matches!(state, ServiceState::Running | ServiceState::Stopped | ServiceState::Unknown)
}

/// Counts the entries other than notes.
fn size(roots: &[Node]) -> usize {
    roots.iter().map(|root| root.sum(&|node| usize::from(node.kind != Kind::Note))).sum()
}

/// Reduces another host to one line and its problems. Folds any other root as usual.
fn collapse_other_host(root: &mut Node) {
    if root.kind != Kind::Host || root.is_local {
        fold_children(root, VISIBLE_CHILDREN);
        return;
    }
    root.detail(Tone::Dim, output::count(containers(root), "container"));
    keep_problems(root);
}

fn keep_problems(node: &mut Node) {
    node.children.retain(|child| child.count_problems() > 0);
    for child in &mut node.children {
        keep_problems(child);
    }
}

fn fold_children(node: &mut Node, kept: usize) {
    for kind in [Kind::Container, Kind::Network, Kind::Interface, Kind::Member] {
        limit(&mut node.children, kind, kept);
    }
    for child in &mut node.children {
        fold_children(child, kept);
    }
}

/// Replaces the healthy `siblings` of one kind, except the first `kept`, with a note.
fn limit(siblings: &mut Vec<Node>, kind: Kind, kept: usize) {
    let is_foldable = |node: &Node| node.kind == kind && node.count_problems() == 0 && node.partial.is_none();
    // A note for a single entry would save nothing.
    if siblings.iter().filter(|node| is_foldable(node)).count() <= kept + 1 {
        return;
    }

    let mut shown = 0;
    let mut hidden = Vec::new();
    for node in std::mem::take(siblings) {
        if !is_foldable(&node) {
            siblings.push(node);
        } else if shown < kept {
            shown += 1;
            siblings.push(node);
        } else {
            hidden.push(node);
        }
    }

    let position = siblings.iter().rposition(|node| node.kind == kind).map_or(0, |last| last + 1);
    siblings.insert(position, note(&hidden, kind));
}

/// Creates the note that stands for the `hidden` entries.
fn note(hidden: &[Node], kind: Kind) -> Node {
    let noun = match kind {
        Kind::Host => "more host",
        Kind::Interface => "more interface",
        Kind::Network => "more network",
        Kind::Member => "more member",
        _ => "more container",
    };
    let mut text = format!("… {}", output::count(hidden.len(), noun));
    let inside: usize = hidden.iter().map(containers).sum();
    if kind != Kind::Container && inside > 0 {
        text += &format!(" with {}", output::count(inside, "container"));
    }
    Node::new(Kind::Note, text)
}

fn containers(node: &Node) -> usize {
    node.sum(&|node| usize::from(node.kind == Kind::Container) + node.listed_children)
}
