//! `trunkline web`.

use api::call;
use rustix::process::{DumpableBehavior, Gid, Uid};
use rustix::thread;

use crate::error::Error;
use crate::output;
use crate::session::Session;

/// The user and group ID of `nobody`, which is also the kernel's overflow ID and owns no files.
const NOBODY: u32 = 65534;

#[derive(Debug, clap::Args)]
#[command(args_conflicts_with_subcommands = true)]
pub(crate) struct Args {
    #[command(subcommand)]
    command: Option<Command>,
    #[command(flatten)]
    flags: ::web::Flags,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    /// Print the viewer token
    ///
    /// The token shows all details of the cluster on the web page and allows `explain`. It never allows a change or a
    /// capture. Each host has its own token. This command requires root.
    Token {
        /// Replace the token. The old one stops working immediately
        #[arg(long)]
        rotate: bool,
    },
}

pub(crate) fn run(args: &Args, session: &Session) -> Result<u8, Error> {
    match args.command {
        Some(Command::Token { rotate }) => output::line(&token(session, rotate)?)?,
        None => serve(&args.flags, session)?,
    }
    Ok(0)
}

fn token(session: &Session, rotate: bool) -> Result<String, Error> {
    Ok(session.daemon()?.send(&call::viewer_token(rotate))?.token)
}

/// Runs the web server until it receives a shutdown signal.
fn serve(flags: &::web::Flags, session: &Session) -> Result<(), Error> {
    ::daemon::init_logging();
    let server = ::web::Server::bind(flags)?;

    let is_root = rustix::process::geteuid().is_root();
    let token = if is_root && !is_output_logged() { Some(token(session, false)?) } else { None };
    drop_privileges(is_root)
        .map_err(|errno| Error::Process { operation: "drop privileges".into(), source: errno.into() })?;

    if let Some(fingerprint) = server.fingerprint() {
        output::line(&format!("Certificate fingerprint (SHA-256): {fingerprint}"))?;
    }
    match token {
        Some(token) => output::line(&format!("Open {}#token={token}", server.url()))?,
        None => {
            output::line(&format!("Open {}", server.url()))?;
            output::line("To see all details, enter the token from `sudo trunkline web token`.")?;
        }
    }
    if let Some(advice) = server.remote_advice() {
        output::line(&advice)?;
    }

    // The readiness notification only matters under systemd.
    let _ = sd_notify::notify(&[sd_notify::NotifyState::Ready]);
    Ok(server.run(session.public_socket())?)
}

/// Returns whether standard output goes to the journal, which must not contain the token. See systemd.exec(5).
fn is_output_logged() -> bool {
    let Ok(stat) = rustix::fs::fstat(std::io::stdout()) else { return false };
    std::env::var("JOURNAL_STREAM").is_ok_and(|stream| stream == format!("{}:{}", stat.st_dev, stat.st_ino))
}

/// Changes from root to `nobody`. The system calls affect only the calling thread, so there must be no others.
fn drop_privileges(is_root: bool) -> rustix::io::Result<()> {
    if is_root {
        let uid = Uid::from_raw(NOBODY);
        let gid = Gid::from_raw(NOBODY);
        // Changing the user clears the parent-death signal (prctl(2)), on which a supervisor may rely.
        let death_signal = rustix::process::parent_process_death_signal()?;
        thread::set_thread_groups(&[])?;
        thread::set_thread_res_gid(gid, gid, gid)?;
        thread::set_thread_res_uid(uid, uid, uid)?;
        rustix::process::set_parent_process_death_signal(death_signal)?;
    }

    // Other processes of the same user must not read the viewers' tokens or the TLS key from memory.
    rustix::process::set_dumpable_behavior(DumpableBehavior::NotDumpable)?;
    thread::set_no_new_privs(true)
}
