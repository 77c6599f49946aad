//! Parses the `CNI_*` environment variables (specification section "Parameters").

use std::ffi::OsString;
use std::path::PathBuf;

use model::EndpointOptions;

use crate::Error;

/// A CNI command. VERSION is omitted because the plugin binary handles it without the daemon.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verb {
    /// Attach a container to the network.
    Add,
    /// Detach a container from the network.
    Del,
    /// Verify that an attachment still matches its ADD result.
    Check,
    /// Report whether the network can accept new attachments.
    Status,
    /// Remove attachments that the container runtime no longer lists.
    Gc,
}

impl Verb {
    const ALL: [(Self, &'static str); 5] =
        [(Self::Add, "ADD"), (Self::Del, "DEL"), (Self::Check, "CHECK"), (Self::Status, "STATUS"), (Self::Gc, "GC")];

    fn parse(command: &str) -> Result<Self, Error> {
        if let Some((verb, _)) = Self::ALL.into_iter().find(|(_, name)| *name == command) {
            return Ok(verb);
        }
        let known = Self::ALL.map(|(_, name)| name).join(", ");
        Err(Error::Environment(format!("unknown CNI_COMMAND {command:?}: expected one of {known}, VERSION")))
    }
}

/// The parameters of a CNI request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Environment {
    /// The command from `CNI_COMMAND`.
    pub verb: Verb,
    /// The container ID. Empty for STATUS and GC.
    pub container: String,
    /// Path of the container's network namespace. Required only for ADD and CHECK.
    pub netns: Option<PathBuf>,
    /// The interface name inside the container. Empty for STATUS and GC.
    pub ifname: String,
    /// The raw value of `CNI_ARGS`, which [`Arguments::read`] parses.
    pub arguments: String,
}

impl Environment {
    /// Reads and validates the parameters, using `get` to look up each variable.
    ///
    /// # Errors
    /// Returns [`Error::Environment`] if a variable is invalid or required variables are missing.
    pub fn read(get: impl Fn(&str) -> Option<OsString>) -> Result<Self, Error> {
        let text = |name: &str| {
            let value = get(name).unwrap_or_default().into_string();
            value.map_err(|_| Error::Environment(format!("environment variable {name} is not valid UTF-8")))
        };
        let command = text("CNI_COMMAND")?;
        let verb = Verb::parse(&command)?;

        let needed: &[&str] = match verb {
            Verb::Add | Verb::Check => &["CNI_CONTAINERID", "CNI_NETNS", "CNI_IFNAME"],
            Verb::Del => &["CNI_CONTAINERID", "CNI_IFNAME"],
            Verb::Status | Verb::Gc => &[],
        };
        let mut missing = Vec::new();
        for name in needed {
            if text(name)?.is_empty() {
                missing.push(*name);
            }
        }
        if !missing.is_empty() {
            return Err(Error::Environment(format!(
                "missing environment variables for {command}: {}",
                missing.join(", ")
            )));
        }

        let netns = get("CNI_NETNS").map(PathBuf::from).filter(|path| !path.as_os_str().is_empty());
        let has_container = !needed.is_empty();
        let container = if has_container { text("CNI_CONTAINERID")? } else { String::new() };
        let ifname = if has_container { text("CNI_IFNAME")? } else { String::new() };
        let environment = Self { verb, container, netns, ifname, arguments: text("CNI_ARGS")? };
        if has_container {
            environment.check()?;
        }
        Ok(environment)
    }

    fn check(&self) -> Result<(), Error> {
        let invalid =
            |name: &str, value: &str, rule: &str| Err(Error::Environment(format!("invalid {name} {value:?}: {rule}")));
        if !is_name(&self.container) {
            return invalid("CNI_CONTAINERID", &self.container, NAME_RULE);
        }
        if let Err(error) = self.ifname.parse::<model::LinkName>() {
            return invalid("CNI_IFNAME", &self.ifname, &error.to_string());
        }
        if let Some(path) = &self.netns
            && !path.is_absolute()
        {
            return invalid("CNI_NETNS", &path.to_string_lossy(), "must be an absolute path");
        }
        Ok(())
    }
}

/// Describes valid network names and container IDs (specification section 1, and CNI's `utils.go`).
pub(crate) const NAME_RULE: &str =
    "must start with a letter or digit and contain only letters, digits, '_', '.' and '-'";

pub(crate) fn is_name(text: &str) -> bool {
    text.starts_with(|c: char| c.is_ascii_alphanumeric())
        && text.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '_' | '.' | '-'))
}

/// The recognized keys of `CNI_ARGS`, as in `IP=10.1.0.5;MAC=02:00:00:00:00:01`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Arguments {
    /// Static addresses from the comma-separated `IP` key.
    pub ips: Vec<String>,
    /// Gateways from the comma-separated `GATEWAY` key.
    pub gateways: Vec<String>,
    /// The static MAC address from the `MAC` key.
    pub mac: Option<String>,
    /// The options that all runtimes share: `INGRESS_RATE`, `EGRESS_RATE`, `VENDOR_CLASS` and `label.KEY`.
    pub options: EndpointOptions,
    /// The Kubernetes pod name from the `K8S_POD_NAME` key.
    pub pod: Option<String>,
    /// The Kubernetes namespace from the `K8S_POD_NAMESPACE` key.
    pub pod_namespace: Option<String>,
    /// Whether the `K8S_POD_UID` key is present. Kubernetes runtimes and Multus set it, and Podman does not.
    pub has_pod_uid: bool,
    /// The Nomad job from the `NOMAD_JOB_ID` key.
    pub job: Option<String>,
    /// The Nomad task group from the `NOMAD_GROUP_NAME` key.
    pub job_group: Option<String>,
    /// The Nomad namespace from the `NOMAD_NAMESPACE` key.
    pub job_namespace: Option<String>,
    /// The hostname from the `NERDCTL_CNI_DHCP_HOSTNAME` key, which is the only name that nerdctl passes.
    pub hostname: Option<String>,
}

impl Arguments {
    /// Parses the value of `CNI_ARGS`.
    ///
    /// # Errors
    /// Returns [`Error::Environment`] if an entry is invalid, if a key is unknown and `IgnoreUnknown` is not set, or
    /// if the Nomad namespace is ambiguous.
    pub fn read(text: &str) -> Result<Self, Error> {
        let mut arguments = Self::default();
        let mut options = Vec::new();
        let mut ignores_unknown = false;
        for pair in text.split(';').map(str::trim).filter(|pair| !pair.is_empty()) {
            let Some((key, value)) = pair.split_once('=') else {
                return Err(Error::Environment(format!("invalid CNI_ARGS entry {pair:?}: expected KEY=VALUE")));
            };
            match key {
                "IP" => arguments.ips = value.split(',').filter_map(non_blank).collect(),
                "GATEWAY" => arguments.gateways = value.split(',').filter_map(non_blank).collect(),
                "MAC" => arguments.mac = non_blank(value),
                "K8S_POD_NAME" => arguments.pod = non_blank(value),
                "K8S_POD_NAMESPACE" => arguments.pod_namespace = Some(value.trim().to_owned()),
                "K8S_POD_UID" => arguments.has_pod_uid = true,
                "NOMAD_JOB_ID" => arguments.job = Some(value.trim().to_owned()),
                "NOMAD_GROUP_NAME" => arguments.job_group = Some(value.trim().to_owned()),
                // Nomad sets this key itself, in random order with those of the job, which could forge a second one.
                "NOMAD_NAMESPACE" if arguments.job_namespace.is_some() => {
                    return Err(Error::Environment("CNI_ARGS contains NOMAD_NAMESPACE twice".into()));
                }
                "NOMAD_NAMESPACE" => arguments.job_namespace = Some(value.trim().to_owned()),
                "NERDCTL_CNI_DHCP_HOSTNAME" => arguments.hostname = non_blank(value),
                // As in `LoadArgs` of the CNI library, which the reference plugins use.
                "IgnoreUnknown" => ignores_unknown = value == "1" || value.eq_ignore_ascii_case("true"),
                _ => {
                    if !key.starts_with("K8S_") && !key.starts_with("NOMAD_") {
                        options.push((key, value.trim()));
                    }
                }
            }
        }

        if ignores_unknown {
            options.retain(|(key, _)| EndpointOptions::is_key(key));
        }
        arguments.options = EndpointOptions::parse(options, &["IP", "GATEWAY", "MAC", "IgnoreUnknown"])
            .map_err(|error| Error::Environment(format!("invalid CNI_ARGS: {error}")))?;
        Ok(arguments)
    }
}

/// Trims `text`, and returns `None` if nothing is left.
fn non_blank(text: &str) -> Option<String> {
    match text.trim() {
        "" => None,
        text => Some(text.to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(variables: &[(&str, &str)]) -> Result<Environment, Error> {
        Environment::read(|name| variables.iter().find(|(n, _)| *n == name).map(|(_, v)| v.into()))
    }

    #[test]
    fn required_variables_depend_on_command() {
        assert_eq!(read(&[("CNI_IFNAME", "eth0")]).unwrap_err().code(), 4);
        let error = read(&[("CNI_COMMAND", "ADD"), ("CNI_IFNAME", "eth0")]).unwrap_err();
        assert_eq!(error.to_string(), "missing environment variables for ADD: CNI_CONTAINERID, CNI_NETNS");
        assert_eq!(error.code(), 4);
        let del = [("CNI_COMMAND", "DEL"), ("CNI_CONTAINERID", "c"), ("CNI_IFNAME", "eth0"), ("CNI_NETNS", "")];
        assert_eq!(read(&del).unwrap().netns, None);
        // STATUS does not validate the variables that it does not use.
        let status = [("CNI_COMMAND", "STATUS"), ("CNI_CONTAINERID", "-"), ("CNI_IFNAME", "a/b")];
        assert_eq!(read(&status).unwrap().verb, Verb::Status);
        assert_eq!(read(&[("CNI_COMMAND", "add")]).unwrap_err().code(), 4);
    }

    #[test]
    fn invalid_container_id_ifname_or_netns_is_rejected() {
        let with = |container: &str, ifname: &str, netns: &str| {
            read(&[
                ("CNI_COMMAND", "ADD"),
                ("CNI_CONTAINERID", container),
                ("CNI_IFNAME", ifname),
                ("CNI_NETNS", netns),
            ])
        };
        assert!(with("a.B_c-1", "net1", "/n").is_ok());
        for (container, ifname, netns) in [
            ("-a", "eth0", "/n"),
            ("a/b", "eth0", "/n"),
            ("a", "sixteen-letters-", "/n"),
            ("a", "a/b", "/n"),
            ("a", "a b", "/n"),
            ("a", "a:b", "/n"),
            ("a", "..", "/n"),
            ("a", "eth0", "n"),
        ] {
            assert_eq!(with(container, ifname, netns).unwrap_err().code(), 4, "{container} {ifname} {netns}");
        }
    }

    #[test]
    fn unknown_cni_args_are_rejected_unless_ignore_unknown_is_set() {
        for text in ["EGRES_RATE=1mbit", "IgnoreUnknown=0;EGRES_RATE=1mbit"] {
            let error = Arguments::read(text).unwrap_err();
            assert!(error.code() == 4, "{error}");
            assert!(error.to_string().contains("did you mean egress_rate?"), "{error}");
        }
        for text in
            ["OTHER=1;IgnoreUnknown=True", "IgnoreUnknown=1;OTHER=1", "K8S_POD_INFRA_CONTAINER_ID=c;NOMAD_REGION=eu"]
        {
            assert_eq!(Arguments::read(text).unwrap(), Arguments::default(), "{text}");
        }
        assert!(Arguments::read("IgnoreUnknown=1;EGRESS_RATE=fast").is_err());
    }

    #[test]
    fn cni_args_are_parsed() {
        let text = "IgnoreUnknown=1;K8S_POD_NAME=a=b; IP=10.0.0.5,fd00::5;MAC=02:00:00:00:00:01;";
        let read = Arguments::read(text).unwrap();
        assert_eq!(read.ips, ["10.0.0.5", "fd00::5"]);
        assert_eq!(read.mac.as_deref(), Some("02:00:00:00:00:01"));
        assert_eq!(Arguments::read("").unwrap(), Arguments::default());
        assert_eq!(Arguments::read("IP").unwrap_err().code(), 4);
        assert_eq!(Arguments::read("NOMAD_NAMESPACE=dev; NOMAD_NAMESPACE=prod").unwrap_err().code(), 4);
    }
}
