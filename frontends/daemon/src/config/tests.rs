use std::io::Write;

use ::store::Address;

use super::*;

fn file(text: &str) -> tempfile::NamedTempFile {
    let mut file = tempfile::NamedTempFile::new().unwrap();
    file.write_all(text.as_bytes()).unwrap();
    file
}

fn flags(store: &str) -> Flags {
    Flags { store: StoreFlags { store: Some(store.into()), ..StoreFlags::default() }, ..Flags::default() }
}

fn empty_env(_: &str) -> Option<String> {
    None
}

#[test]
fn defaults_use_embedded_store_and_standard_paths() {
    let config = Config::load(&Flags::default(), None, empty_env).unwrap();
    assert_eq!(config.store.path(), Some(Path::new("/var/lib/trunkline/trunkline.redb")));
    assert_eq!(config.local, Path::new("/var/lib/trunkline/trunkline.redb"));
    assert_eq!(config.socket, Path::new(api::DEFAULT_SOCKET));
    assert_eq!(config.log_format, LogFormat::Text);
    assert!(!config.is_shared());
    assert!(!config.host_name.is_empty());
    assert_eq!(config.store.options.prefix, "trunkline/v1");
}

#[test]
fn flags_override_environment_which_overrides_file() {
    let file = file(
        "store = 'redb:/file'\nstate_dir = '/file'\nrun_dir = '/file'\nlog_format = 'json'\nhost_name = 'f'\n\
         metrics = '127.0.0.1:9'\n",
    );
    let flags = Flags { config: Some(file.path().into()), ..flags("redb:/flag") };
    let environment = |name: &str| match name {
        "TRUNKLINE_STORE" => Some("redb:/environment".to_owned()),
        "TRUNKLINE_STATE_DIR" => Some("/environment".to_owned()),
        "TRUNKLINE_RUN_DIR" => Some(String::new()),
        "TRUNKLINE_HOST_NAME" => Some("e".to_owned()),
        _ => None,
    };
    let config = Config::load(&flags, None, environment).unwrap();
    assert_eq!(config.store.path(), Some(Path::new("/flag")));
    assert_eq!(config.local, Path::new("/flag"));
    assert_eq!(config.state_dir, Path::new("/environment"));
    assert_eq!(config.run_dir, Path::new("/file"));
    assert_eq!(config.socket, Path::new("/file/trunkline.sock"));
    assert_eq!(config.log_format, LogFormat::Json);
    assert_eq!(config.host_name, "e");
    assert_eq!(config.metrics.unwrap().value, "127.0.0.1:9".parse().unwrap());
    let config = Config::load(&flags, Some(Path::new("/s")), environment).unwrap();
    assert_eq!(config.socket, Path::new("/s"));
}

#[test]
fn config_path_is_read_from_environment() {
    let file = file("state_dir = '/file'\n");
    let path = file.path().to_str().unwrap().to_owned();
    let config =
        Config::load(&Flags::default(), None, |name| (name == "TRUNKLINE_CONFIG").then(|| path.clone())).unwrap();
    assert_eq!(config.local, Path::new("/file/trunkline.redb"));
}

#[test]
fn shared_store_loads_credentials_and_gossip_settings() {
    let pem = file("pem");
    let password = file("secret\n");
    let pem = pem.path().display().to_string();
    let password = password.path().display().to_string();
    let file = file(&format!(
        "store = 'etcds://10.0.0.1:2379,b:1'\nstore_prefix = '/docker/network/v1.0/'\nstore_ca = '{pem}'\n\
         store_cert = '{pem}'\nstore_key = '{pem}'\nstore_user = 'me'\nstore_password_file = '{password}'\n\
         advertise = 'eth0'\nbind = '0.0.0.0:7000'\njoin = ['a', '10.0.0.2:7946']\n"
    ));
    let flags = Flags { config: Some(file.path().into()), ..Flags::default() };
    let config = Config::load(&flags, None, empty_env).unwrap();
    assert!(config.is_shared());
    assert!(matches!(config.store.address, Address::Etcd(_)));
    assert_eq!(config.store.servers(), [("10.0.0.1".to_owned(), 2379), ("b".to_owned(), 1)]);
    assert_eq!(config.local, Path::new("/var/lib/trunkline/trunkline.redb"));
    assert_eq!(config.store.options.prefix, "docker/network/v1.0");
    assert_eq!(config.store.options.login, Some(("me".into(), "secret".into())));
    assert_eq!(config.advertise.unwrap().value, Advertise::Link("eth0".parse().unwrap()));
    assert_eq!(config.bind.unwrap().value, Bind { address: [0, 0, 0, 0].into(), port: Some(7000) });
    assert_eq!(config.join, ["a", "10.0.0.2:7946"]);
    // An environment variable holds a list as one string. A token set directly overrides the token file.
    let environment = |name: &str| match name {
        "TRUNKLINE_STORE" => Some("consul://10.0.0.1".to_owned()),
        "TRUNKLINE_STORE_TOKEN" => Some("t".to_owned()),
        "TRUNKLINE_STORE_TOKEN_FILE" => Some("/nowhere".to_owned()),
        "TRUNKLINE_JOIN" => Some("a,b:1 [::1]:2".to_owned()),
        _ => None,
    };
    let config = Config::load(&Flags::default(), None, environment).unwrap();
    assert_eq!(config.store.options.token.as_deref(), Some("t"));
    assert_eq!(config.join, ["a", "b:1", "[::1]:2"]);
    assert!(!format!("{config:?}").contains("\"t\""));
}

/// Each case lists environment variables and a substring of the expected error.
#[test]
fn invalid_setting_error_names_source_and_hides_secrets() {
    type Case<'a> = (&'a [(&'a str, &'a str)], &'a str);
    let cases: &[Case<'_>] = &[
        (&[("STORE", "zookeeper://x")], "setting store in the environment: store \"zookeeper://x\": unrecognized"),
        (&[("STORE", "redb:")], "redb:PATH"),
        (&[("STORE", "etcd://me:secret@")], "setting store in the environment"),
        (&[("STORE_PREFIX", "a//b"), ("STORE", "etcd://a")], "setting store_prefix in the environment: \"a//b\""),
        (&[("STORE_PREFIX", "a")], "setting store_prefix in the environment: a shared store is required"),
        (
            &[("STORE", "etcd://a"), ("STORE_CA", "/no/ca.pem")],
            "setting store_ca in the environment: failed to read /no/ca",
        ),
        (&[("STORE", "etcd://a"), ("STORE_CA", "/")], "setting store_ca in the environment: / is not a regular file"),
        (&[("STORE", "etcd://a"), ("STORE_CERT", "/dev/stdin")], "store_cert in the environment"),
        (&[("STORE", "etcd://a"), ("STORE_USER", "me")], "set store_password_file"),
        (&[("STORE", "etcd://a"), ("STORE_PASSWORD", "x")], "set store_user"),
        (&[("STORE", "etcd://a"), ("STORE_TOKEN", "x")], "etcd does not support"),
        (
            &[("STORE", "etcd://a"), ("STORE_TOKEN_FILE", "/no/t")],
            "store_token_file in the environment: failed to read /no/t: No such",
        ),
        (&[("STORE", "consul://a"), ("STORE_USER", "m"), ("STORE_PASSWORD", "x")], "Consul does not support"),
        (&[("ADVERTISE", "0.0.0.0")], "setting advertise in the environment: 0.0.0.0"),
        (&[("ADVERTISE", "no such link")], "\"no such link\""),
        (&[("STORE", "etcd://a"), ("BIND", "eth0")], "setting bind in the environment: \"eth0\""),
        (&[("STORE", "etcd://a"), ("JOIN", "a,b:c")], "setting join in the environment: \"b:c\""),
        (
            &[("STORE", "etcd://a"), ("KEYRING", "/no/keys")],
            "setting keyring in the environment: failed to read /no/keys",
        ),
        (&[("HOST_NAME", "a b")], "setting host_name in the environment: \"a b\""),
        (&[("METRICS", "9100")], "setting metrics in the environment: \"9100\""),
        (&[("METRICS_ENDPOINTS", "all")], "setting metrics_endpoints in the environment: \"all\""),
        (&[("ROUTE_TABLE", "254")], "setting route_table in the environment: \"254\""),
        (&[("LOG_FORMAT", "xml")], "setting log_format in the environment: \"xml\""),
    ];
    for (variables, expected) in cases {
        let environment = |name: &str| {
            let found = variables.iter().find(|(key, _)| name == format!("TRUNKLINE_{key}"));
            found.map(|(_, value)| (*value).to_owned())
        };
        let error = Config::load(&Flags::default(), None, environment).unwrap_err().to_string();
        assert!(error.contains(expected), "{variables:?}: {error}");
        assert!(error.starts_with("invalid setting "), "{variables:?}: {error}");
        assert!(!error.contains('\n'), "{variables:?}: {error}");
        assert!(!error.contains("secret"), "{error}");
    }
    let visible = Config::load(&flags("etcd://me:secret@a"), None, empty_env).unwrap_err().to_string();
    assert!(visible.contains("setting store in the command line"));
    assert!(visible.contains("--store-password-file"));
    assert!(!visible.contains("secret"), "{visible}");
    let file = file("state_dir = '/a'\nrundir = '/b'\n");
    let error = Config::load(&Flags { config: Some(file.path().into()), ..Flags::default() }, None, empty_env);
    let error = error.unwrap_err().to_string();
    assert!(error.contains("line 2: unknown field `rundir`; hint: did you mean run_dir?"), "{error}");
    assert!(!error.contains('\n'), "{error}");
}

#[test]
fn address_parsers_accept_only_valid_formats() {
    assert_eq!(address::advertise("[fd00::1]"), Ok(Advertise::Address("fd00::1".parse().unwrap())));
    assert_eq!(address::bind("fd00::1"), Ok(Bind { address: "fd00::1".parse().unwrap(), port: None }));
    assert_eq!(address::bind("[fd00::1]:1"), Ok(Bind { address: "fd00::1".parse().unwrap(), port: Some(1) }));
    assert_eq!(address::listener(":9100"), Ok("[::]:9100".parse().unwrap()));
    for (text, expected) in [
        ("a", true),
        ("host-1.example:7946", true),
        ("192.0.2.1", true),
        ("[::1]:1", true),
        ("::1", true),
        ("", false),
        ("a:", false),
        ("a:0", false),
        ("192.0.2.1.1", false),
        ("a b", false),
        ("-a", false),
    ] {
        assert_eq!(address::is_valid_host(text), expected, "{text:?}");
    }
}

#[test]
fn wireguard_settings_are_validated() {
    let load = |text: &str| {
        let file = file(text);
        Config::load(&Flags { config: Some(file.path().into()), ..Flags::default() }, None, empty_env)
    };
    let config = load("wireguard_port = 5000\nwireguard_endpoint = '203.0.113.7'").unwrap();
    assert_eq!(config.wireguard.endpoint, Some("203.0.113.7:5000".parse().unwrap()));
    for invalid in ["wireguard_port = 0", "wireguard_endpoint = '127.0.0.1'"] {
        assert!(load(invalid).is_err(), "{invalid}");
    }
}

/// The same file must work before `trunkline cluster init` and after `trunkline cluster leave`.
#[test]
fn gossip_settings_are_accepted_outside_a_cluster() {
    let file = file("bind = '0.0.0.0:7950'\njoin = ['a']\n");
    let config = Config::load(&Flags { config: Some(file.path().into()), ..Flags::default() }, None, empty_env);
    assert!(!config.unwrap().is_shared());
}

#[test]
fn error_never_quotes_a_misplaced_secret() {
    for (text, expected) in [
        ("store_password = 735911", "line 2: "),
        ("store_password = 735911.5", "line 2: "),
        ("store_token = 735911735911735911735911", "line 2: "),
        ("store_token = a735911", "line 2: "),
        ("store_ca = '-----BEGIN PRIVATE KEY----- 735911'", "store_ca"),
    ] {
        let file = file(&format!("store = 'etcd://a'\n{text}\n"));
        let error = Config::load(&Flags { config: Some(file.path().into()), ..Flags::default() }, None, empty_env);
        let error = error.unwrap_err().to_string();
        assert!(error.contains(expected) && !error.contains("735911"), "{error}");
    }
}
