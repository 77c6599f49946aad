//! `trunkline explain`: tests whether a source can reach a destination, and says why not.

mod text;

use api::call;
use explain::{Family, Request, Verdict};

use crate::error::Error;
use crate::output;
use crate::output::TextOrJson;
use crate::output::progress::with_progress;
use crate::output::style::{DEFAULT_WIDTH, Terminal};
use crate::session::Session;

const UNREACHABLE: u8 = 1;
const USAGE: u8 = 2;
pub(crate) const INCONCLUSIVE: u8 = 3;
const FAILURE: u8 = 4;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// A URL to test from the LAN. With a destination: a container (see "Container names" in `--help`), a host's name,
    /// `host` for this host, or an IP address
    #[arg(value_name = "URL|SOURCE")]
    first: String,
    /// Any of these, or a DNS name. Add :PORT for TCP or :PORT/udp for UDP. Without a port, the test uses ping
    #[arg(value_name = "DESTINATION[:PORT]")]
    destination: Option<String>,
    /// Test only IPv4 addresses
    #[arg(short = '4', long, conflicts_with = "ipv6")]
    ipv4: bool,
    /// Test only IPv6 addresses
    #[arg(short = '6', long)]
    ipv6: bool,
    /// Resolve the destination as the source would, even if it is the name of a container or host
    #[arg(long)]
    dns: bool,
    /// Show every step of the path
    #[arg(short, long)]
    verbose: bool,
    /// Output format
    #[arg(long, default_value = "text")]
    format: TextOrJson,
}

impl Args {
    fn family(&self) -> Option<Family> {
        if self.ipv4 {
            Some(Family::Ipv4)
        } else if self.ipv6 {
            Some(Family::Ipv6)
        } else {
            None
        }
    }
}

pub(crate) fn run(args: &Args, session: &Session) -> Result<u8, Error> {
    let (source, destination) = match &args.destination {
        Some(destination) => (args.first.clone(), destination.clone()),
        None => (String::new(), args.first.clone()),
    };
    let request = Request { source, destination, family: args.family(), dns: args.dns };
    let mut daemon = session.daemon()?;
    let report = with_progress("Probing the path", || daemon.send(&call::explain(&request)))?;

    let terminal = Terminal::stdout();
    let printed = match args.format {
        TextOrJson::Json => output::json(&report),
        TextOrJson::Text => {
            let width = terminal.width.unwrap_or(DEFAULT_WIDTH);
            let mut lines = text::summary(&report, width);
            if args.verbose {
                lines.extend(text::path(&report, width));
            }
            terminal.print(&lines)
        }
    };
    // A closed pipe must not turn the verdict into a success.
    if let Err(error) = printed
        && error.code() != 0
    {
        return Err(error);
    }

    Ok(match report.verdict {
        Verdict::Reachable => 0,
        Verdict::Unreachable | Verdict::Unreliable => UNREACHABLE,
        Verdict::Inconclusive => INCONCLUSIVE,
    })
}

/// Returns the exit code for an error, which scripts must not mistake for a verdict.
pub(crate) fn exit_code(error: &Error) -> u8 {
    match error {
        Error::Client(error)
            if matches!(error.code(), model::ErrorCode::InvalidRequest | model::ErrorCode::EndpointNotFound) =>
        {
            USAGE
        }
        _ => FAILURE,
    }
}
