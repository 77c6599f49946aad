//! `cargo xtask demo`: builds Trunkline and runs a demo in private network namespaces.

use std::path::PathBuf;

use crate::error::Error;
use crate::scratch::ScratchDir;
use crate::setup::{packages, services};
use crate::{cargo, deb, dist, lab, progress, rootfs, vm};

/// The arguments of `cargo xtask demo`.
#[derive(clap::Args)]
pub(crate) struct Args {
    /// The demo to run
    #[arg(value_enum, default_value_t = Demo::Tour)]
    demo: Demo,
    /// Also save the terminal output as an SVG image
    #[arg(long, value_name = "FILE")]
    svg: Option<PathBuf>,
    /// Keep a cluster running and serve its live map to your browser; installs Node.js
    #[arg(long, conflicts_with_all = ["demo", "svg"])]
    web: bool,
    /// Open a root shell on simulated machines with Docker and Trunkline, to type your own commands
    #[arg(long, conflicts_with_all = ["demo", "svg", "web"])]
    shell: bool,
    #[command(flatten)]
    binaries: dist::Prebuilt,
}

#[derive(Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum Demo {
    /// A short tour of macvlan, a VLAN trunk with ipvlan, a VXLAN overlay and `explain`
    Tour,
    /// macvlan, ipvlan and VLAN trunks in depth; uses a virtual machine if this kernel lacks them
    Lan,
    /// An overlay between two hosts on etcd
    Overlay,
}

/// Runs the demo and returns its exit code.
pub(crate) fn run(args: &Args) -> Result<u8, Error> {
    lab::require()?;
    if args.shell {
        return shell(&args.binaries);
    }

    let (name, extra_packages, servers): (_, _, &[_]) = match args.demo {
        _ if args.web => ("web", [].as_slice(), &[services::ETCD]),
        Demo::Tour => ("tour", [].as_slice(), &[services::ETCD]),
        Demo::Lan => ("lan", packages::LAN_DEMO, &[]),
        Demo::Overlay => ("overlay", packages::OVERLAY_DEMO, &[services::ETCD, services::SERF]),
    };
    packages::install(&[packages::TOUR, extra_packages])?;
    services::unpack(&[&[services::BUSYBOX], servers].concat())?;
    let binaries = args.binaries.or_build(|| cargo::build_like_tests(&["trunkline", "trunkline-demo"]))?;
    let mut command = vec![binaries.join("trunkline-demo").display().to_string(), name.to_owned()];
    if let Some(path) = &args.svg {
        if args.demo != Demo::Tour {
            return Err(Error::Usage("--svg is only available for the tour".to_owned()));
        }
        command.push(format!("--svg={}", path.display()));
    }
    let mut variables = vec![("TRUNKLINE_BIN", binaries.join("trunkline"))];
    if args.web {
        variables.push(("TRUNKLINE_WEB_DIR", args.binaries.page()?));
    }
    vm::run_on_suitable_kernel(command, &variables, args.demo == Demo::Lan)
}

/// Prepares the machines' Debian system and the package, and runs the shell. Returns its exit code.
fn shell(prebuilt: &dist::Prebuilt) -> Result<u8, Error> {
    packages::install(&[packages::TOUR])?;
    rootfs::download("libnss-resolve")?;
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
    vm::run_on_suitable_kernel(command, &[("TRUNKLINE_DEB", package)], false)
}
