//! The tree that `status` shows, and how it is drawn.

use std::collections::BTreeSet;

use crate::output::style;
use crate::output::style::{Line, Tone};

/// Siblings' details are aligned, except after names that are wider than this many columns.
const MAX_ALIGNED_NAME: usize = 24;
/// The space between a name and its details, and between details.
const GAP: &str = "  ";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    /// A root that is not a host, such as the store.
    Section,
    Host,
    Interface,
    Network,
    Container,
    /// A gossip member that is not a host.
    Member,
    /// A remark, such as the placeholder for folded entries.
    Note,
}

/// A problem as it is shown.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Problem {
    pub(super) text: String,
    pub(super) hint: Option<String>,
}

#[derive(Debug, Clone)]
pub(super) struct Node {
    pub(super) kind: Kind,
    pub(super) name: String,
    /// The facts that follow the name. A line can break only between them.
    pub(super) details: Vec<Line>,
    pub(super) problems: Vec<Problem>,
    /// Why the node's details are incomplete.
    pub(super) partial: Option<String>,
    /// Whether the absence of problems means that the node is healthy, rather than that it was not asked.
    pub(super) is_checked: bool,
    /// Whether the summary lists a warning from this host.
    pub(super) has_warning: bool,
    /// Whether the node is the host on which the command runs.
    pub(super) is_local: bool,
    /// Whether the node is a container about which the tree would say no more than the table of services.
    pub(super) is_listed: bool,
    /// The number of children that were left to that table.
    pub(super) listed_children: usize,
    pub(super) children: Vec<Node>,
}

impl Node {
    pub(super) fn new(kind: Kind, name: impl Into<String>) -> Self {
        Self {
            kind,
            name: name.into(),
            details: Vec::new(),
            problems: Vec::new(),
            partial: None,
            is_checked: false,
            has_warning: false,
            is_local: false,
            is_listed: false,
            listed_children: 0,
            children: Vec::new(),
        }
    }

    pub(super) fn detail(&mut self, tone: Tone, text: impl AsRef<str>) {
        self.details.push(Line::new(tone, text));
    }

    /// Sums `value` over this node and its descendants.
    pub(super) fn sum(&self, value: &impl Fn(&Self) -> usize) -> usize {
        value(self) + self.children.iter().map(|child| child.sum(value)).sum::<usize>()
    }

    pub(super) fn count_problems(&self) -> usize {
        self.sum(&|node| node.problems.len())
    }

    /// Removes the containers that are left to the table of services.
    pub(super) fn remove_listed(&mut self) {
        self.listed_children += self.children.extract_if(.., |child| child.is_listed).count();
        for child in &mut self.children {
            child.remove_listed();
        }
    }

    /// Removes everything but the network `name` and the path to it. Returns whether the network was found.
    pub(super) fn keep_network(&mut self, name: &str) -> bool {
        if self.kind == Kind::Network {
            return self.name == name;
        }
        self.children.retain_mut(|child| child.keep_network(name));
        !self.children.is_empty()
    }

    /// Returns the symbol that shows a host's health.
    fn mark(&self) -> Line {
        if self.kind != Kind::Host {
            Line::default()
        } else if self.count_problems() > 0 {
            Line::new(Tone::Bad, "✗ ")
        } else if self.partial.is_some() {
            Line::new(Tone::Warning, "? ")
        } else if self.has_warning {
            Line::new(Tone::Warning, "! ")
        } else if self.is_checked {
            Line::new(Tone::Good, "✓ ")
        } else {
            Line::new(Tone::Dim, "· ")
        }
    }

    fn tone(&self) -> Tone {
        if self.kind != Kind::Host && !self.problems.is_empty() {
            return Tone::Bad;
        }
        match self.kind {
            Kind::Host | Kind::Section | Kind::Interface => Tone::Strong,
            Kind::Network => Tone::Accent,
            Kind::Container | Kind::Member => Tone::Plain,
            Kind::Note => Tone::Dim,
        }
    }

    fn title(&self, columns: usize) -> Line {
        let mark = self.mark();
        let name = style::truncate(&self.name, columns.saturating_sub(mark.width()));
        mark.add(self.tone(), name)
    }
}

/// Draws `roots`, with an empty line above each, except between those that take only one line.
pub(super) fn draw(roots: &[Node], width: usize) -> Vec<Line> {
    let mut canvas = Canvas { lines: Vec::new(), width, hints: BTreeSet::new() };
    let name_width = name_width(roots, Kind::Host);

    let mut was_short = false;
    for root in roots {
        let is_short = root.children.is_empty() && root.problems.is_empty() && root.partial.is_none();
        if !(is_short && was_short) {
            canvas.lines.push(Line::default());
        }
        canvas.node(root, "", "", name_width);
        was_short = is_short;
    }
    canvas.lines
}

/// Returns the width to which the names of the `siblings` of one kind are padded.
fn name_width(siblings: &[Node], kind: Kind) -> usize {
    let widths = siblings.iter().filter(|node| node.kind == kind).map(|node| node.title(usize::MAX).width());
    widths.filter(|width| *width <= MAX_ALIGNED_NAME).max().unwrap_or(0)
}

struct Canvas<'a> {
    lines: Vec<Line>,
    width: usize,
    /// The hints that were already printed. Repeating them would bury the problems.
    hints: BTreeSet<&'a str>,
}

impl<'a> Canvas<'a> {
    /// Draws `node`, with the prefix `first` on its first line and `rest` on the others.
    fn node(&mut self, node: &'a Node, first: &str, rest: &str, name_width: usize) {
        let trunk = format!("{rest}{}", if node.children.is_empty() { "  " } else { "│ " });
        let indent = style::width(first);
        let title = node.title(self.width.saturating_sub(indent));

        let mut line = Line::new(Tone::Dim, first).join(title).pad(indent + name_width);
        for detail in &node.details {
            if line.width() + GAP.len() + detail.width() > self.width {
                let column = (indent + name_width).min(self.width.saturating_sub(GAP.len() + detail.width()));
                self.lines.push(line);
                line = Line::new(Tone::Dim, &trunk).pad(column);
            }
            line = line.add(Tone::Plain, GAP).join(detail.clone());
        }
        self.lines.push(line);

        if let Some(reason) = &node.partial {
            self.paragraph(&trunk, Line::new(Tone::Warning, "? "), Tone::Warning, &format!("partial: {reason}"));
        }
        for Problem { text, hint } in &node.problems {
            self.paragraph(&trunk, Line::new(Tone::Bad, "✗ "), Tone::Plain, text);
            let Some(hint) = hint else { continue };
            let is_new = self.hints.insert(hint);
            if is_new {
                self.paragraph(&trunk, Line::new(Tone::Plain, "  "), Tone::Warning, &format!("hint: {hint}"));
            }
        }

        self.children(&node.children, rest);
    }

    fn children(&mut self, children: &'a [Node], prefix: &str) {
        let kinds = [Kind::Interface, Kind::Network, Kind::Container, Kind::Member];
        let widths = kinds.map(|kind| (kind, name_width(children, kind)));

        for (n, child) in children.iter().enumerate() {
            let (first, rest) = if n + 1 == children.len() { ("└─ ", "   ") } else { ("├─ ", "│  ") };
            let width = widths.iter().find(|(kind, _)| *kind == child.kind).map_or(0, |(_, width)| *width);
            self.node(child, &format!("{prefix}{first}"), &format!("{prefix}{rest}"), width);
        }
    }

    /// Draws wrapped `text` that starts with `mark`.
    fn paragraph(&mut self, prefix: &str, mut mark: Line, tone: Tone, text: &str) {
        let indent = style::width(prefix) + mark.width();
        for text in style::wrap(text, self.width.saturating_sub(indent)) {
            self.lines.push(Line::new(Tone::Dim, prefix).join(mark).pad(indent).add(tone, text));
            mark = Line::default();
        }
    }
}
