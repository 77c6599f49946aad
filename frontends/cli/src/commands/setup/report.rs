//! Describes what setup did, and what to do next.

use std::path::Path;

use ipnet::IpNet;
use model::view::{DryRun, NetworkView};
use model::{DriverKind, NetworkSpec, Runtime, Settings};
use serde::Serialize;

use super::Args;
use super::runtime::{self, Installed};
use super::trial::TestResult;
use crate::error::Error;
use crate::output;

/// The directory in which containerd, CRI-O and nerdctl look for CNI configurations.
const CNI_DIRECTORY: &str = "/etc/cni/net.d";

const PORTS: &str = "all of a container's ports are open to your LAN, except those published only on 127.0.0.1";

/// The result of a run, which is also the output of `--format json`.
#[derive(Debug, Default, Serialize)]
pub(super) struct Report {
    /// The network's name in the container runtimes.
    name: String,
    /// The name of the Trunkline network, which differs only if a runtime's existing network selects another one.
    pub(super) network: String,
    dry_run: bool,
    /// Whether the Trunkline network was created, or would be.
    pub(super) created: bool,
    driver: Option<DriverKind>,
    parent: String,
    /// The previous parent, if the network was moved.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) moved_from: Option<String>,
    /// The LAN's IPv4 subnet.
    subnet: Option<IpNet>,
    /// Whether containers get `.local` names.
    pub(super) mdns: bool,
    /// The result of the test, or `None` if there was none or it failed.
    pub(super) test: Option<TestResult>,
    pub(super) runtimes: Vec<RuntimeReport>,
    pub(super) notes: Vec<String>,
    pub(super) warnings: Vec<String>,
}

/// The changes to one container runtime.
#[derive(Debug, Serialize)]
pub(super) struct RuntimeReport {
    pub(super) runtime: Runtime,
    /// Whether the runtime's network was created, or would be.
    pub(super) created: bool,
    /// The stopped containers that got their network back, or would.
    pub(super) reconnected: Vec<String>,
}

impl RuntimeReport {
    /// Returns the changes that `installed` needs.
    pub(super) fn planned(installed: &Installed) -> Self {
        let reconnected = installed.stranded.iter().map(|container| container.name.clone()).collect();
        Self { runtime: installed.runtime.kind(), created: installed.network.is_none(), reconnected }
    }
}

impl Report {
    pub(super) fn new(args: &Args) -> Self {
        Self { name: args.name.clone(), network: args.name.clone(), dry_run: args.dry_run, ..Self::default() }
    }

    /// Records the settings of the network that a dry run would create.
    pub(super) fn describe_plan(&mut self, spec: &NetworkSpec, plan: &DryRun) -> Result<(), Error> {
        self.created = true;
        self.parent.clone_from(&plan.parent);
        self.subnet = plan.subnets.first().map(|subnet| subnet.prefix);
        self.describe_settings(&spec.resolve()?.settings);
        Ok(())
    }

    /// Records the settings of an existing network.
    pub(super) fn describe(&mut self, network: &NetworkView) {
        self.network.clone_from(&network.name);
        self.parent.clone_from(&network.parent);
        self.subnet = runtime::current_subnet(network, self.test.as_ref());
        self.describe_settings(&network.settings);
    }

    fn describe_settings(&mut self, settings: &Settings) {
        self.driver = Some(settings.driver.kind());
        self.mdns = settings.mdns;
        if settings.driver.kind() == DriverKind::Ipvlan {
            self.notes.push("With ipvlan, other devices can reach the containers, but this host cannot.".into());
        }
        if has_cni_configuration() {
            self.notes.push(format!(
                "CNI was left alone, because a new file in {CNI_DIRECTORY} can become the default network. To use \
                 this network, give the plugin trunkline-cni the setting \"network\": \"{}\".",
                self.network
            ));
        }
    }

    pub(super) fn print(&self) -> Result<(), Error> {
        for (label, text) in self.summary() {
            output::line(&format!("{label:<8} {text}"))?;
        }
        for note in &self.notes {
            output::line(&format!("{:<8} {note}", "Note"))?;
        }
        for warning in &self.warnings {
            output::warn(warning);
        }
        Ok(())
    }

    /// Prints only what a user of `trunkline expose` needs to know, on standard error.
    pub(super) fn print_briefly(&self) {
        output::note(&format!("Created network {}: {}.", self.name, self.lan()));
        for note in &self.notes {
            output::note(note);
        }
        for warning in &self.warnings {
            output::warn(warning);
        }
        output::note("");
    }

    fn lan(&self) -> String {
        let subnet = self.subnet.map_or_else(|| "unknown subnet".to_owned(), |subnet| subnet.to_string());
        let driver = self.driver.map(|driver| driver.to_string()).unwrap_or_default();
        format!("{subnet} on {}, with {driver}", self.parent)
    }

    fn summary(&self) -> Vec<(&'static str, String)> {
        let Self { name, network, .. } = self;
        let mut lines = vec![("LAN", self.lan())];
        if let Some(test) = &self.test {
            lines.push(("Test", describe_test(test)));
            if let Some(service) = &test.service {
                let product = service.runtime.product_name();
                lines.push(("URL", format!("a {product} container answered on port 80 of its .local name")));
            }
        }
        lines.push(("Ports", PORTS.into()));

        if self.runtimes.is_empty() {
            lines.push(("Network", format!("{}; found neither Docker nor Podman", self.action(self.created, network))));
        }
        for RuntimeReport { runtime, created, reconnected } in &self.runtimes {
            let mut text = self.action(*created, name);
            if !reconnected.is_empty() {
                let verb = if self.dry_run { "would reconnect" } else { "reconnected" };
                text = format!("{text}; {verb} {}", reconnected.join(", "));
            }
            if *runtime == Runtime::Podman {
                text.push_str(" for root; other users need the `rootless` setting, see trunkline.toml(5)");
            }
            lines.push((runtime.product_name(), text));
        }
        lines
    }

    fn action(&self, created: bool, name: &str) -> String {
        match (created, self.dry_run) {
            (true, true) => format!("would create network {name}"),
            (true, false) => format!("created network {name}"),
            (false, _) => format!("already has network {name}"),
        }
    }

    pub(super) fn next_step(&self) -> String {
        let Self { name, network, .. } = self;
        if self.dry_run {
            return "Nothing was changed. To apply this and test the network, omit --dry-run.".into();
        }
        let Some(first) = self.runtimes.first() else {
            return format!(
                "Install Docker or Podman, and repeat the setup. Until then, you can run a program on the LAN:\n\n\
                 sudo trunkline run --rm --network {network} ip address"
            );
        };
        if !first.reconnected.is_empty() {
            return "Next, start the containers with `docker compose up -d` or `docker start`.".into();
        }

        let place = if self.driver == Some(DriverKind::Ipvlan) { " on another device" } else { "" };
        let url = if self.mdns { "http://jellyfin.local" } else { "the address in `trunkline status`" };
        if first.runtime == Runtime::Podman {
            return format!(
                "Next, start a container:\n\n\
                 sudo podman run -d --name jellyfin --network {name}:web_port=8096 docker.io/jellyfin/jellyfin\n\n\
                 Then{place} open {url}"
            );
        }
        format!(
            "Next, save this as compose.yaml, and run `sudo docker compose up -d`:\n\n\
             services:\n  \
               jellyfin: {{ image: jellyfin/jellyfin, networks: [{name}], labels: [trunkline.port=8096] }}\n\
             networks: {{ {name}: {{ external: true }} }}\n\n\
             Then{place} open {url}"
        )
    }
}

fn describe_test(test: &TestResult) -> String {
    let addresses: Vec<String> = test.addresses.iter().map(|address| address.addr().to_string()).collect();
    let source = test.dhcp_server.map(|server| format!(" (DHCP server {server})")).unwrap_or_default();
    let verdict = if test.check_passed { ", and passed the checks" } else { "" };
    format!("a container got {}{source}{verdict}", addresses.join(" and "))
}

/// Returns whether a runtime other than Podman, whose package ships a file there, has a CNI configuration.
fn has_cni_configuration() -> bool {
    let Ok(entries) = Path::new(CNI_DIRECTORY).read_dir() else { return false };
    entries.flatten().any(|entry| {
        let name = entry.file_name().to_string_lossy().into_owned();
        name.contains(".conf") && !name.contains("podman")
    })
}
