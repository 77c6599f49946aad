//! Checks the relative links and anchors in all Markdown files. External URLs are not fetched.

#![allow(clippy::unwrap_used, clippy::expect_used, reason = "tests fail by panicking")]

use std::fs;
use std::path::{Path, PathBuf};

use pulldown_cmark::{Event, Options, Parser, Tag, TagEnd};

fn repository() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..").canonicalize().unwrap()
}

fn files(directory: &Path, kind: &str) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() && !["target", ".git", "node_modules"].iter().any(|name| path.ends_with(name)) {
            found.extend(files(&path, kind));
        } else if path.extension().is_some_and(|extension| extension == kind) {
            found.push(path);
        }
    }
    found
}

fn links(file: &Path) -> Vec<String> {
    let destination = |event| match event {
        Event::Start(Tag::Link { dest_url, .. } | Tag::Image { dest_url, .. }) => Some(dest_url.to_string()),
        _ => None,
    };
    let text = fs::read_to_string(file).unwrap();
    Parser::new_ext(&text, Options::ENABLE_TABLES).filter_map(destination).filter(|url| !url.contains(':')).collect()
}

/// Returns the anchors that GitHub and mdBook generate for the headings of a file.
fn anchors(file: &Path) -> Vec<String> {
    let mut anchors = Vec::new();
    let mut heading = String::new();
    for event in Parser::new(&fs::read_to_string(file).unwrap()) {
        match event {
            Event::Start(Tag::Heading { .. }) => heading.clear(),
            Event::Text(text) | Event::Code(text) => heading += &text,
            Event::End(TagEnd::Heading(_)) => {
                heading.retain(|c| c.is_alphanumeric() || " -_".contains(c));
                anchors.push(heading.to_lowercase().replace(' ', "-"));
            }
            _ => {}
        }
    }
    anchors
}

/// Returns the links of `file` whose target is missing or outside `root`.
fn broken_links(file: &Path, root: &Path) -> Vec<String> {
    let resolves = |link: &str| {
        let (path, anchor) = link.split_once('#').unwrap_or((link, ""));
        let target = if path.is_empty() { file.to_owned() } else { file.parent().unwrap().join(path) };
        target.canonicalize().is_ok_and(|target| target.starts_with(root))
            && (anchor.is_empty() || anchors(&target).iter().any(|known| known == anchor))
    };
    links(file).into_iter().filter(|link| !resolves(link)).collect()
}

#[test]
fn all_links_resolve() {
    let (repository, guide) = (repository(), repository().join("docs"));
    let mut broken = Vec::new();
    for file in files(&repository, "md") {
        // mdBook publishes only docs/, so the guide must not link outside it.
        let root = if file.starts_with(&guide) { &guide } else { &repository };
        broken.extend(broken_links(&file, root).iter().map(|link| format!("{}: {link}", file.display())));
    }
    assert!(broken.is_empty(), "broken links:\n{}", broken.join("\n"));
}

#[test]
fn summary_lists_every_page() {
    let guide = repository().join("docs");
    let summary = guide.join("SUMMARY.md");
    let listed: Vec<PathBuf> = links(&summary).iter().map(|link| guide.join(link)).collect();
    let mut missing = files(&guide, "md");
    missing.retain(|page| *page != summary && !listed.contains(page));
    assert!(missing.is_empty(), "not in SUMMARY.md: {missing:?}");
}

#[test]
fn checker_detects_missing_files_and_anchors() {
    let directory = tempfile::tempdir().unwrap();
    let root = directory.path().canonicalize().unwrap();
    let page = root.join("page.md");
    fs::write(&page, "# The `run` command\n[a](#the-run-command) [b](page.md#nope) ![c](gone.svg) [d](..)").unwrap();
    assert_eq!(broken_links(&page, &root), ["page.md#nope", "gone.svg", ".."]);
}

/// Asserts that each of `statements` has a comment that names tests, and that those exist.
fn assert_tested(statements: &[&str]) {
    assert!(!statements.is_empty());
    let sources: String = files(&repository(), "rs").iter().map(|file| fs::read_to_string(file).unwrap()).collect();
    let sources = sources.replace("test]\n    ", "test]\n").replace("test]\nasync ", "test]\n");
    for statement in statements {
        let comment = statement.split_once("<!-- tests:").and_then(|(_, rest)| rest.split_once("-->"));
        let (names, _) = comment.expect(statement);
        assert_ne!(names.trim(), "", "{statement}");
        for name in names.split_whitespace() {
            assert!(sources.contains(&format!("test]\nfn {name}(")), "there is no test {name}");
        }
    }
}

#[test]
fn each_statement_about_outages_names_existing_tests() {
    let page = fs::read_to_string(repository().join("docs/operations/outages.md")).unwrap();
    assert_tested(&Vec::from_iter(page.split("\n- ").skip(1)));
}

#[test]
fn each_security_promise_names_existing_tests_and_has_no_footnote() {
    let page = fs::read_to_string(repository().join("SECURITY.md")).unwrap();
    let section = page.split("\n## ").find(|section| section.starts_with("Promises")).unwrap();
    let promises: Vec<&str> = section.split(". **").skip(1).collect();
    assert_eq!(promises.len(), 5);
    assert_tested(&promises);
    for mark in ["¹", "[^"] {
        assert!(!page.contains(mark), "{mark}");
    }
}

#[test]
fn workflows_pin_each_action_to_a_hash() {
    for file in files(&repository().join(".github/workflows"), "yml") {
        for step in fs::read_to_string(file).unwrap().split("uses: ").skip(1) {
            let action = step.split_whitespace().next().unwrap();
            let digits = action.chars().rev().take_while(char::is_ascii_hexdigit).count();
            assert!(digits >= 40 || action.starts_with("./"), "{action}");
        }
    }
}
