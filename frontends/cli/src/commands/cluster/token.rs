//! `trunkline cluster token`, which creates, lists and revokes join tokens.

use api::call;
use model::cluster::{JoinToken, TokenRequest, TokenView};

use crate::error::Error;
use crate::output::{TableOrJson, clock};
use crate::session::Session;
use crate::{output, session};

#[derive(Debug, clap::Args)]
#[command(args_conflicts_with_subcommands = true)]
pub(crate) struct Args {
    #[command(subcommand)]
    command: Option<Command>,
    /// Time until the token expires [default: 24h]
    #[arg(long, value_name = "DURATION", value_parser = clock::seconds)]
    ttl: Option<u64>,
    /// Never let the host run the store or hold the cluster's CA keys [default: once three running hosts may]
    #[arg(long)]
    client_only: bool,
    /// Let the host run the store and hold the CA keys, even if three other hosts may
    #[arg(long, conflicts_with = "client_only")]
    member: bool,
    #[command(flatten)]
    output: TokenOutput,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    /// List the tokens that can still admit a host
    #[command(visible_alias = "list")]
    Ls {
        /// Print only IDs
        #[arg(short, long, conflicts_with = "format")]
        quiet: bool,
        /// Output format
        #[arg(long, default_value = "table")]
        format: TableOrJson,
    },
    /// Revoke unused tokens
    #[command(visible_alias = "remove")]
    Rm {
        /// ID from `trunkline cluster token ls`
        #[arg(value_name = "ID", required = true)]
        ids: Vec<String>,
    },
}

#[derive(Debug, clap::Args)]
pub(crate) struct TokenOutput {
    /// Print only the token
    #[arg(short, long, conflicts_with = "format")]
    quiet: bool,
    /// Output format
    #[arg(long, default_value = "table")]
    format: TableOrJson,
}

pub(super) fn run(args: &Args, session: &Session) -> Result<u8, Error> {
    let mut daemon = session.daemon()?;
    match &args.command {
        None => {
            let request = TokenRequest { ttl_seconds: args.ttl, client_only: args.client_only, member: args.member };
            let token = daemon.send(&call::create_token(&request))?;
            args.output.print("", &token)?;
        }
        Some(Command::Ls { quiet: true, .. }) => {
            for token in daemon.send(&call::tokens())? {
                output::line(&token.id)?;
            }
        }
        Some(Command::Ls { quiet: false, format }) => {
            let tokens = daemon.send(&call::tokens())?;
            match format {
                TableOrJson::Json => output::json(&tokens)?,
                TableOrJson::Table => {
                    let rows: Vec<_> = tokens.iter().map(row).collect();
                    output::text(&output::table(&["ID", "EXPIRES", "ROLE"], &rows)?)?;
                }
            }
        }
        Some(Command::Rm { ids }) => {
            return session::for_all(ids, |id| output::line(&daemon.send(&call::revoke_token(id))?.id));
        }
    }
    Ok(0)
}

fn row(token: &TokenView) -> Vec<String> {
    let role = if token.client_only { "client" } else { "member" };
    vec![token.id.clone(), token.expires.to_string(), role.into()]
}

impl TokenOutput {
    pub(super) fn is_for_programs(&self) -> bool {
        self.quiet || matches!(self.format, TableOrJson::Json)
    }

    pub(super) fn print(&self, heading: &str, token: &JoinToken) -> Result<(), Error> {
        let JoinToken { id, token: text, expires, client_only } = token;
        if self.quiet {
            return output::line(text);
        }

        let role = if *client_only {
            "This token is for a client, which never gets the CA keys.\n\
             For a member, run `trunkline cluster token --member`."
        } else {
            "This token is for a member, which gets the CA keys.\n\
             For a client, run `trunkline cluster token --client-only`."
        };
        match self.format {
            TableOrJson::Json => output::json(token),
            TableOrJson::Table => output::text(&format!(
                "{heading}To add a host, run this command on it:\n\n    trunkline cluster join {text}\n\n\
                 {role}\n\
                 The token works once and expires at {expires}. Its ID is {id}.\n\
                 For each further host, run `trunkline cluster token`.\n"
            )),
        }
    }
}
