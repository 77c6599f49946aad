//! `trunkline policy apply` and `trunkline policy rm`.

use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use api::call::{self, Call};
use policy::view::{AffectedEndpoint, ApplyPolicies, PoliciesChanged, PolicyAction, RemovePolicies};
use policy::{MAX_FILE_BYTES, ParseError};

use crate::error::Error;
use crate::output;
use crate::output::TextOrJson;
use crate::output::progress::with_progress;
use crate::session::Session;

#[derive(Debug, clap::Args)]
pub(crate) struct ApplyArgs {
    /// YAML file with one or more policies, or `-` for standard input
    #[arg(short, long, value_name = "FILE")]
    file: PathBuf,
    #[command(flatten)]
    common: Common,
}

#[derive(Debug, clap::Args)]
pub(crate) struct RemoveArgs {
    #[command(flatten)]
    common: Common,
    /// Policy names
    #[arg(required = true, value_name = "POLICY", add = crate::args::complete::policies())]
    policies: Vec<String>,
}

#[derive(Debug, clap::Args)]
struct Common {
    /// Show the changed rules and the affected containers without changing anything
    #[arg(long)]
    dry_run: bool,
    /// Output format
    #[arg(long, value_enum, default_value = "text")]
    format: TextOrJson,
}

pub(super) fn apply(args: &ApplyArgs, session: &Session) -> Result<u8, Error> {
    let request = ApplyPolicies { source: read(&args.file)?, dry_run: args.common.dry_run };
    send(&call::apply_policies(&request), &args.common, session)
}

pub(super) fn remove(args: &RemoveArgs, session: &Session) -> Result<u8, Error> {
    let request = RemovePolicies { names: args.policies.clone(), dry_run: args.common.dry_run };
    send(&call::remove_policies(&request), &args.common, session)
}

/// Reads and validates a policy file. The daemon validates it too, but does not know the file's name.
fn read(path: &Path) -> Result<String, Error> {
    let is_stdin = path == Path::new("-");
    let path = if is_stdin { Path::new("standard input") } else { path };
    let failed = |source| Error::File { operation: "read", path: path.to_owned(), source };
    let invalid = |source| Error::InvalidPolicy { path: path.to_owned(), source };

    let reader: Box<dyn Read> =
        if is_stdin { Box::new(io::stdin()) } else { Box::new(File::open(path).map_err(failed)?) };
    let mut bytes = Vec::new();
    // Read past the limit by more than one character, so that the parser reports the size.
    reader.take(MAX_FILE_BYTES as u64 + 8).read_to_end(&mut bytes).map_err(failed)?;

    let text = bytes.utf8_chunks().next().map_or("", |chunk| chunk.valid());
    if text.len() < bytes.len() && text.len() <= MAX_FILE_BYTES {
        return Err(invalid(ParseError { line: 1 + text.matches('\n').count(), message: "invalid UTF-8".into() }));
    }
    policy::parse(text).map_err(invalid)?;
    Ok(text.to_owned())
}

fn send(call: &Call<PoliciesChanged>, common: &Common, session: &Session) -> Result<u8, Error> {
    let mut daemon = session.daemon()?;
    let changed = with_progress("Waiting for the hosts", || daemon.send(call))?;
    for warning in &changed.warnings {
        output::warn(warning);
    }

    let printed = match common.format {
        TextOrJson::Json => output::json(&changed),
        TextOrJson::Text => output::text(&render(&changed, common.dry_run)?),
    };

    let mut failed = 0;
    for host in &changed.hosts {
        if let Some(problem) = &host.problem {
            output::warn(&format!("{}: {problem}", host.host));
            failed += 1;
        }
    }
    if failed > 0 {
        return Err(Error::NotInForce { failed, all: changed.hosts.len() });
    }
    printed?;
    Ok(0)
}

fn render(changed: &PoliciesChanged, dry_run: bool) -> Result<String, Error> {
    let mut lines = Vec::new();
    for change in &changed.policies {
        let action = match change.action {
            PolicyAction::Created => "created",
            PolicyAction::Updated => "updated",
            PolicyAction::Unchanged => "unchanged",
            PolicyAction::Removed => "removed",
        };
        lines.push(format!("policy {} {action}{}", change.name, if dry_run { " (dry run)" } else { "" }));
        if dry_run {
            lines.extend(change.removed.iter().map(|line| format!("  - {line}")));
            lines.extend(change.added.iter().map(|line| format!("  + {line}")));
        }
    }

    let containers = super::count_containers(changed.endpoints.iter().map(|endpoint| &endpoint.subject));
    let affected = format!("{} affected", output::count(containers, "container"));
    if !dry_run {
        let confirmed = changed.hosts.iter().filter(|host| host.problem.is_none()).count();
        let all = output::count(changed.hosts.len(), "host");
        let hosts = if confirmed < changed.hosts.len() { format!("{confirmed} of {all}") } else { all };
        lines.push(format!("in force on {hosts}, {affected}"));
    } else if containers == 0 {
        lines.push("no running container is affected".to_owned());
    } else {
        let rows: Vec<_> = changed.endpoints.iter().map(cells).collect();
        let table = output::table(&["CONTAINER", "NETWORK", "HOST", "DIRECTION", "BEFORE", "AFTER"], &rows)?;
        return Ok(format!("{}\n{table}", output::one_per_line(&lines)));
    }
    Ok(output::one_per_line(&lines))
}

fn describe_rules(count: Option<usize>) -> String {
    match count {
        None => "allow all".to_owned(),
        Some(0) => "deny all".to_owned(),
        Some(rules) => output::count(rules, "rule"),
    }
}

fn cells(endpoint: &AffectedEndpoint) -> Vec<String> {
    let subject = endpoint.subject.clone();
    vec![
        subject.container,
        subject.network,
        subject.host,
        endpoint.direction.to_string(),
        describe_rules(endpoint.rules_before),
        describe_rules(endpoint.rules_after),
    ]
}
