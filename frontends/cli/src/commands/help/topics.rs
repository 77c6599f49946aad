//! Help topics: network options, filters, output formats, exit codes and short procedures.

use model::option::{DriverOption, RUNTIME_OPTIONS, RuntimeOption, TABLE, Update};
use model::view::{EndpointView, Event, Finding, HostView, NetworkView, ParentView, PeerView, SandboxView};

use super::{Block, Entry, Section, literal, text};
use crate::output::filter::Filtered;

/// Returns the topics for a command, such as `network ls`.
pub(super) fn for_command(name: &str) -> Vec<Section> {
    let listing = |keys: Section| vec![keys, filtering(), formatting()];
    match name {
        "trunkline" => vec![exit_status(&[("0", "Success"), ("1", "The command failed"), USAGE_ERROR])],
        "network create" => vec![network_options(), runtime_options()],
        "network inspect" => vec![formatting()],
        "network ls" => listing(filter_keys::<NetworkView>(
            "A `label` filter is `label=KEY` or `label=KEY=VALUE`. The `scope` is `local` or `global`.",
        )),
        "ps" => listing(filter_keys::<SandboxView>("The `status` is `running` or `exited`.")),
        "parent ls" => listing(filter_keys::<ParentView>("")),
        "endpoint ls" => listing(filter_keys::<EndpointView>("The `name` filter also matches aliases.")),
        "address ls" => listing(filter_keys::<crate::commands::address::Address>(
            "The `kind` is `container`, `host-access`, `gateway`, `auxiliary`, `floating` or `dns`. An address that is \
             kept for a container is `starting`, `stopped` or `finished`. It is then `releasing`, and `removed` while \
             its host remembers a container that may be created again.",
        )),
        "policy ls" => listing(filter_keys::<policy::view::PolicyView>("")),
        "policy inspect" => vec![formatting()],
        "peers" => listing(filter_keys::<PeerView>("")),
        "host ls" => listing(filter_keys::<HostView>("")),
        "gc" => listing(filter_keys::<Finding>("Filters require `--dry-run`.")),
        "events" => vec![filter_keys::<Event>("For events, `name` must match exactly."), filtering()],
        "check" => vec![
            filter_keys::<Finding>("Filters do not affect the exit status."),
            filtering(),
            formatting(),
            exit_status(&[
                ("0", "There are no findings, or only warnings. Some tests may have been skipped"),
                ("1", "Problems found, or the check failed to run"),
                USAGE_ERROR,
                ("3", "Inconclusive: a probe keeps failing, but no fault could be proven"),
            ]),
        ],
        "explain" => vec![
            container_names(),
            exit_status(&[
                ("0", "The destination is reachable"),
                ("1", "The destination is unreachable, or only some of its addresses or probes get a reply"),
                ("2", "Invalid arguments, or the source is unknown or ambiguous"),
                ("3", "Inconclusive: no fault was found, but the path could not be verified"),
                ("4", "The test failed to run"),
            ]),
        ],
        "run" | "exec" => vec![exit_status(&[
            USAGE_ERROR,
            ("125", "Trunkline failed to start the command"),
            ("126", "The command is not executable"),
            ("127", "The command was not found"),
            ("other", "The exit status of the command"),
        ])],
        "capture" | "stats" | "endpoint update" | "network disconnect" => vec![container_names()],
        "dns" => vec![host_resolution()],
        "store" => vec![migration()],
        _ => Vec::new(),
    }
}

const USAGE_ERROR: (&str, &str) = ("2", "Invalid command-line syntax");

fn exit_status(codes: &[(&str, &str)]) -> Section {
    let entries = codes.iter().map(|(code, meaning)| Entry::new(*code, *meaning)).collect();
    Section { title: "Exit status", blocks: vec![Block::List(entries)] }
}

/// The keys of the network options that most users need.
pub(super) const COMMON_OPTIONS: [&str; 5] = ["parent", "dhcp", "dns", "host_access", "encrypted"];

fn option_entry(option: &DriverOption) -> Entry {
    Entry::new(format!("{}={}", option.key, option.values), option.help)
        .detail("Drivers", Some(option.drivers.join(", ")))
        .detail("Default", option.default_note.or(option.default).map(literal))
        .detail("Update", Some(update_rule(option.update).to_owned()))
        .detail("Alias", option.alias.map(literal))
}

/// Describes the common network options, and where to find the others.
pub(super) fn common_options() -> Section {
    let options = COMMON_OPTIONS.iter().filter_map(|key| TABLE.iter().find(|option| option.key == *key));
    let others = text("For all options, run `trunkline network create --help-all`.");
    Section { title: "Common network options", blocks: vec![Block::List(options.map(option_entry).collect()), others] }
}

/// Describes the options of the network drivers.
pub(crate) fn network_options() -> Section {
    let introduction = text(
        "Set options with `-o KEY=VALUE`. For a boolean option, `-o KEY` means `true`. Options for a different driver \
         are ignored with a warning, unless containers would then be less protected than you asked. Those, and unknown \
         options, are an error.",
    );
    Section {
        title: "Driver options",
        blocks: vec![introduction, Block::List(TABLE.iter().map(option_entry).collect())],
    }
}

fn update_rule(update: Update) -> &'static str {
    match update {
        Update::Live => "at any time",
        Update::Offline => "while no container is connected",
        Update::Fixed => "never",
    }
}

fn runtime_option_entry(option: &RuntimeOption) -> Entry {
    Entry::new(format!("{}={}", option.key, option.values), option.help)
        .detail("Runtime", Some(option.runtimes.to_owned()))
}

/// Describes the network options that only container runtimes accept.
pub(crate) fn runtime_options() -> Section {
    let blocks = vec![
        text("These options apply only to `docker network create` or `podman network create`."),
        Block::List(RUNTIME_OPTIONS.iter().map(runtime_option_entry).collect()),
    ];
    Section { title: "Docker and Podman options", blocks }
}

fn key_list<T: Filtered>() -> String {
    T::KEYS.iter().copied().map(literal).collect::<Vec<_>>().join(", ")
}

fn filter_keys<T: Filtered>(note: &str) -> Section {
    Section { title: "Filter keys", blocks: vec![text(format!("{}. {note}", key_list::<T>()).trim_end())] }
}

/// Explains how filters match and combine.
pub(crate) fn filtering() -> Section {
    let rules = text(
        "You can repeat `--filter KEY=VALUE`. Filters with the same key are combined with OR. Filters with different \
         keys, and all `label` filters, are combined with AND. An `ip` filter takes an IP address or a subnet in CIDR \
         notation. Unless noted otherwise, `name` matches a substring and \
         `id` matches a prefix.",
    );
    Section { title: "Filtering", blocks: vec![rules] }
}

/// Explains the references that [`model::lookup`] resolves.
pub(crate) fn container_names() -> Section {
    let rules = text(
        "Specify a container by its name, Compose service, network alias, IP address or ID. Add `.NETWORK` to a name \
         to select one network, and use `NAMESPACE/NAME` to tell pods apart. If several containers match, the one on \
         this host is preferred. An ID can be shortened to 12 digits, or to 4 in `explain`, `capture` and `stats`.",
    );
    Section { title: "Container names", blocks: vec![rules] }
}

const TEMPLATES: &str = r#"{{.Name}}                    A field
{{.Settings.Mtu}}            A nested field
{{json .Subnets}}            A field as JSON
{{index .Labels "env"}}      A map entry or array element
table {{.Name}}\t{{.Id}}     Columns with headers (list commands only)"#;

/// Explains `--format`.
pub(crate) fn formatting() -> Section {
    let introduction = text(
        "Use `--format json` in scripts and to see which fields exist. Templates accept a field's JSON name \
         (`.network_id`) or its Go-style name (`.NetworkID`). They support the following subset of Go template \
         syntax, without `range`, `if` or pipelines:",
    );
    Section { title: "Formatting", blocks: vec![introduction, Block::Code("text", TEMPLATES)] }
}

fn host_resolution() -> Section {
    let blocks = vec![
        text(
            "To resolve container names on the host, set `dns_listen = [\"127.0.0.1:5300\"]` in `trunkline.toml` and \
             forward the domain to that address. For systemd-resolved, create \
             `/etc/systemd/resolved.conf.d/trunkline.conf`:",
        ),
        Block::Code("ini", "[Resolve]\nDNS=127.0.0.1:5300\nDomains=~internal"),
        text("For dnsmasq, add `server=/internal/127.0.0.1#5300` to its configuration."),
        text(
            "To resolve container names from your LAN, add this host's IP address to `dns_listen` and configure your \
             router to forward the domain to it. These addresses serve only networks that have `dns=true` and are not \
             internal.",
        ),
    ];
    Section { title: "Resolving names from the host or LAN", blocks }
}

const TO_SHARED_STORE: &str = r#"trunkline store export networks.json
trunkline store import --store etcd://192.168.1.5:2379 networks.json
# Set store = "etcd://192.168.1.5:2379" in trunkline.toml, then:
systemctl restart trunkline"#;

const TO_EMBEDDED_STORE: &str = "systemctl stop trunkline.service 'trunkline*.socket'
trunkline store export --store etcd://192.168.1.5:2379 cluster.json
trunkline store import --replace cluster.json
# Remove the store and cluster settings from trunkline.toml, then:
systemctl start trunkline";

fn migration() -> Section {
    let blocks = vec![
        text(
            "Containers keep running during a migration, but changes made between the export and the daemon's restart \
             are lost. To move from the embedded store to a shared store:",
        ),
        Block::Code("sh", TO_SHARED_STORE),
        text(
            "If other hosts already use the shared store, import with `--merge`. Before you export, remove any \
             network whose name or overlay subnet conflicts with one in the cluster. To move back to the embedded \
             store:",
        ),
        Block::Code("sh", TO_EMBEDDED_STORE),
        text(
            "After that, containers on this host can no longer reach other hosts over overlay networks. The import \
             includes all of the cluster's networks, so remove the ones you do not need. Finally, run \
             `trunkline cluster remove --force HOST` on one of the remaining hosts.",
        ),
    ];
    Section { title: "Migrating between stores", blocks }
}
