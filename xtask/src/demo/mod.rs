//! `cargo xtask demo`: builds Trunkline and runs a demo in private network namespaces.

mod fallback;

use std::path::PathBuf;

use crate::error::Error;
use crate::scratch::ScratchDir;
use crate::setup::{conda, packages, services, unpacked};
use crate::{cargo, deb, dist, lab, progress, rootfs};

/// The arguments of `cargo xtask demo`.
#[derive(clap::Args)]
pub(crate) struct Args {
    /// The demo to run
    #[arg(value_enum, default_value_t = Demo::Tour)]
    demo: Demo,
    /// Also save the diagram and the first chapters of the tour as an SVG image
    #[arg(long, value_name = "FILE")]
    svg: Option<PathBuf>,
    /// Fail if the tour or the LAN demo has to do without Docker, or has to skip a chapter
    #[arg(long)]
    strict: bool,
    /// Keep a cluster running and serve its live map to your browser; needs Node.js 26
    #[arg(long, conflicts_with_all = ["demo", "svg", "strict"])]
    web: bool,
    /// Open a root shell on simulated machines with Docker and Trunkline, to type your own commands
    #[arg(long, conflicts_with_all = ["demo", "svg", "strict", "web"])]
    shell: bool,
    #[command(flatten)]
    binaries: dist::Prebuilt,
}

#[derive(Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum Demo {
    /// A short tour with Docker: macvlan, a VLAN trunk with ipvlan, a VXLAN overlay and `explain`
    Tour,
    /// The slides' Docker commands for macvlan, ipvlan and VLAN trunks; uses a virtual machine if this kernel lacks them
    Lan,
    /// An overlay between two Docker hosts, with Consul and Serf
    Overlay,
}

/// Runs the demo and returns its exit code.
pub(crate) fn run(args: &Args) -> Result<u8, Error> {
    if args.svg.is_some() && args.demo != Demo::Tour {
        return Err(Error::Usage("--svg is only available for the tour".to_owned()));
    }
    if args.strict && args.demo == Demo::Overlay {
        return Err(Error::Usage("--strict is only available for the tour and the LAN demo".to_owned()));
    }
    lab::require()?;
    if args.shell {
        return shell(&args.binaries);
    }

    let (name, prepare): (_, fn() -> Result<(), Error>) = match args.demo {
        _ if args.web => ("web", prepare_web),
        Demo::Tour | Demo::Lan => return fallback::run(args),
        Demo::Overlay => ("overlay", prepare_overlay),
    };
    let (binaries, ()) = build_while(args, prepare)?;
    let command = vec![binaries.join("trunkline-demo").display().to_string(), name.to_owned()];
    let mut variables = vec![("TRUNKLINE_BIN", binaries.join("trunkline"))];
    if args.web {
        variables.push(("TRUNKLINE_WEB_DIR", args.binaries.page()?));
    }
    lab::run(command, &variables)
}

/// Builds the binaries while `prepare` downloads what the demo needs. Returns their directory, and its result.
fn build_while<T: Send>(args: &Args, prepare: impl FnOnce() -> Result<T, Error> + Send) -> Result<(PathBuf, T), Error> {
    let build = || args.binaries.or_build(|| cargo::build_like_tests(&["trunkline", "trunkline-demo"]));
    let (prepared, binaries) = progress::join(prepare, build);
    Ok((binaries?, prepared?))
}

fn prepare_web() -> Result<(), Error> {
    packages::install(&[packages::TOUR])?;
    services::unpack(&[services::BUSYBOX, services::ETCD])
}

fn prepare_overlay() -> Result<(), Error> {
    packages::install(&[packages::TOUR, packages::OVERLAY_DEMO])?;
    services::unpack(&[services::BUSYBOX, services::SERF])?;
    unpacked::consul()?;
    prepare_docker()
}

fn prepare_docker() -> Result<(), Error> {
    services::unpack_docker()?;
    lab::load_bridge_filter()
}

/// Prepares the machines' Debian system and the package, and runs the shell. Returns its exit code.
fn shell(prebuilt: &dist::Prebuilt) -> Result<u8, Error> {
    packages::install(&[packages::TOUR])?;
    rootfs::download("libnss-resolve")?;
    conda::install_compose()?;
    let names = [dist::BINARIES.as_slice(), &["trunkline-demo"]].concat();
    let binaries = prebuilt.or_build(|| cargo::build_like_tests(&names))?;

    // No browser can reach these machines, so their package does without the web page, which would need Node.js.
    let empty_page = ScratchDir::new()?;
    let output = ScratchDir::new()?;
    let pack = || deb::build_in(output.path(), &binaries, empty_page.path(), deb::Packing::Fast);
    let package = progress::phase("Creating the package", pack)?;
    drop(empty_page);

    lab::load_bridge_filter()?;
    let command = vec![binaries.join("trunkline-demo").display().to_string(), "shell".to_owned()];
    lab::run(command, &[("TRUNKLINE_DEB", package)])
}
