//! The configuration reference, derived from the flags of the daemon and the DNS server.

use clap::{Arg, Command};

use super::{Block, Entry, Section, literal, text};

pub(super) const EXAMPLE: &str = r#"store = "etcd://192.168.1.5:2379"
advertise = "eth0"
metrics = "127.0.0.1:9477"
dns_listen = ["127.0.0.1:5300"]"#;

/// Returns the contents of `trunkline.toml(5)` and of the configuration reference.
pub(crate) fn sections() -> Vec<Section> {
    let description = vec![
        text(
            "The packaged daemon reads its settings from `/etc/trunkline/trunkline.toml`. To apply changes, run \
             `systemctl restart trunkline`; running containers stay connected. If you start `trunkline daemon` \
             yourself, it reads a file only if you pass `--config FILE` or set `TRUNKLINE_CONFIG`.",
        ),
        text(
            "Flags override environment variables, which override the file. All settings are optional, and a setting \
             with no listed default is unset. Unknown keys are an error. In flags and environment variables, \
             separate list items with commas.",
        ),
        text("This example joins a cluster, exposes metrics and lets the host query the DNS server:"),
        Block::Code("toml", EXAMPLE),
    ];

    let dns = vec![
        text(
            "The following settings do not go in `trunkline.toml`. Pass them as flags to `trunkline dns`, or add \
             `VARIABLE=value` lines to `/etc/trunkline/dns.env` and run `systemctl restart trunkline-dns`.",
        ),
        Block::List(flags::<dns::Flags>().iter().map(dns_setting).collect()),
    ];

    let mut sections = vec![Section { title: "Description", blocks: description }];
    sections.extend(daemon_settings().map(|(title, entries)| Section { title, blocks: vec![Block::List(entries)] }));
    sections.push(Section { title: "DNS server settings", blocks: dns });
    sections
}

/// Returns every key of `trunkline.toml`, in titled groups.
pub(super) fn daemon_settings() -> [(&'static str, Vec<Entry>); 3] {
    let flags = flags::<daemon::Flags>();

    let mut general = settings_under(&flags, None);
    general.push(
        Entry::new("socket = \"PATH\"", "Path to the API socket. Access to this socket is equivalent to root access")
            .detail("Default", Some(literal("RUN_DIR/trunkline.sock")))
            .detail("Environment", Some(literal("TRUNKLINE_SOCKET")))
            .detail("Flag", Some(literal("--socket"))),
    );
    general.push(Entry::new(
        "rootless = [{ network = \"NAME\", users = [\"USER\", \"@GROUP\"], max_endpoints = COUNT }, ...]",
        "Networks that users may use with rootless Podman on this host. `max_endpoints` limits the containers of each \
         user, and defaults to 8",
    ));

    let mut store = settings_under(&flags, Some("Store options"));
    store.extend([secret("store_password", "Password for etcd"), secret("store_token", "Consul ACL token")]);

    let cluster = settings_under(&flags, Some("Cluster options"));
    [("General settings", general), ("Store settings", store), ("Cluster settings", cluster)]
}

/// Describes the flags that `--help` lists under `heading`.
fn settings_under(flags: &[Arg], heading: Option<&str>) -> Vec<Entry> {
    flags
        .iter()
        .filter(|arg| arg.get_help_heading() == heading && arg.get_id() != "config")
        .map(daemon_setting)
        .collect()
}

fn flags<T: clap::Args>() -> Vec<Arg> {
    T::augment_args(Command::new("settings")).get_arguments().cloned().collect()
}

fn value_name(arg: &Arg) -> &str {
    arg.get_value_names().and_then(|names| names.first()).map_or("VALUE", |name| name.as_str())
}

fn daemon_setting(arg: &Arg) -> Entry {
    let key = arg.get_id();
    let value = value_name(arg);
    let term = if arg.get_value_delimiter().is_some() {
        format!("{key} = [\"{value}\", ...]")
    } else {
        match value {
            "BOOL" => format!("{key} = true|false"),
            "PORT" | "COUNT" => format!("{key} = {value}"),
            _ => format!("{key} = \"{value}\""),
        }
    };

    Entry::from_arg(term, arg).detail("Flag", arg.get_long().map(|long| format!("`--{long}`")))
}

fn dns_setting(arg: &Arg) -> Entry {
    Entry::from_arg(format!("--{} {}", arg.get_long().unwrap_or_default(), value_name(arg)), arg)
}

fn secret(key: &str, summary: &str) -> Entry {
    let description = format!(
        "{summary}. Overrides `{key}_file`. There is no flag, because other users can see command lines. If you set \
         this key, make sure that they cannot read the configuration file"
    );
    Entry::new(format!("{key} = \"SECRET\""), description)
        .detail("Environment", Some(format!("`TRUNKLINE_{}`", key.to_uppercase())))
}
