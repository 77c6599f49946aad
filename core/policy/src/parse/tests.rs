use super::*;
use crate::{Identity, Packet, Peer, Subnets, evaluate};

/// The first four lines of a policy.
const HEADER: &str = "apiVersion: trunkline/v1\nkind: NetworkPolicy\nmetadata: {name: p}\nspec:\n";

/// The example in the Kubernetes documentation ("Network Policies"), with its namespace selected by name.
const KUBERNETES_EXAMPLE: &str = "
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: test-network-policy, namespace: shop, creationTimestamp: null, annotations: {a: b}}
spec:
  podSelector: {matchLabels: {role: db}}
  policyTypes: [Ingress, Egress]
  ingress:
  - from:
    - ipBlock: {cidr: 172.17.0.0/16, except: [172.17.1.0/24]}
    - namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: ops}}
    - podSelector: {matchLabels: {role: frontend}}
    ports: [{protocol: TCP, port: 6379}]
  egress:
  - to: [{ipBlock: {cidr: 10.0.0.0/24}}]
    ports: [{protocol: TCP, port: 5978}]
";

fn assert_rejected(file: &str, line: usize, fragment: &str) {
    let error = parse(file).unwrap_err();
    assert!(error.line == line, "{error}\n{file}");
    assert!(error.message.contains(fragment), "{error}\n{file}");
}

fn pod(namespace: &str, role: &str) -> Identity {
    let labels = [("role".to_owned(), role.to_owned())].into();
    Identity {
        network: "n".into(),
        container: Some(Workload { name: "x".into(), namespace: namespace.into(), labels }),
    }
}

#[test]
fn invalid_specs_are_rejected_at_their_line() {
    // The error is on the last line of each spec.
    for (spec, fragment) in [
        ("  ingress: []\n  egres: []", "unknown field \"egres\""),
        ("  ingress: []\n  ingress: []", "duplicate key"),
        ("  ingress:\n  - ports: []\n    to: []", "unknown field \"to\" in an ingress rule"),
        ("  ingress:\n    from: []", "must be a list"),
        ("  ingress:\n  - {}\n  -", "must be a mapping"),
        ("  ingress: [\n  ", "invalid YAML"),
        ("  policyTypes: [Ingress]\n  egress: [{}]", "no effect"),
        ("  policyTypes:\n  - ingress", "unknown policy type"),
        ("  networks: []", "is empty"),
        ("  networks:\n  - a\n  - a b", "invalid name"),
        ("  podSelector:\n    matchNames:", "is empty"),
        ("  containerSelector: {}\n  podSelector: {}", "synonyms"),
        ("  podSelector:\n    app: db", "unknown field \"app\""),
        ("  podSelector:\n    matchLabels:\n      app:", "needs a value"),
        ("  podSelector:\n    matchLabels:\n      app: a b", "value of label"),
        ("  podSelector:\n    matchLabels:\n      a b: c", "label key"),
        ("  podSelector:\n    matchLabels:\n      token: c", "secret"),
        ("  podSelector:\n    matchExpressions:\n    - key: a\n      operator: In\n      values: [a, b c]", "label"),
        ("  podSelector:\n    matchExpressions:\n    - key: a\n      operator: In", "needs values"),
        ("  podSelector:\n    matchExpressions:\n    - {key: a, operator: Exists, values: [b]}", "takes no values"),
        ("  podSelector:\n    matchExpressions:\n    - key: a\n      operator: Is", "unknown operator"),
        ("  ingress:\n  - from:\n    - {}", "a peer needs"),
        ("  ingress:\n  - from:\n    - podSelector:", "needs a value"),
        ("  ingress:\n  - from:\n    - {network: a, podSelector: {}}", "only one"),
        ("  ingress:\n  - from:\n    - namespaceSelector:\n        matchLabels: {a b: a}", "label key"),
        ("  egress:\n  - to:\n    - internet: {}\n      network: a", "unknown field \"network\""),
        ("  egress:\n  - to:\n    - internet: false", "must be a mapping"),
        ("  egress:\n  - to:\n    - ipBlock:\n        cidr: 10.0.0.0/33", "invalid CIDR"),
        ("  egress:\n  - to:\n    - ipBlock:\n        cidr: 010.0.0.0/8", "invalid CIDR"),
        ("  egress:\n  - to:\n    - ipBlock:\n        cidr: 10.0.0.1/8", "10.0.0.0/8 for the subnet"),
        ("  egress:\n  - to:\n    - ipBlock:\n        cidr: 10.0.0.0/8\n        except: ['::/1']", "not a smaller"),
        ("  egress:\n  - ports:\n    - port: 65536", "invalid port"),
        ("  egress:\n  - ports:\n    - port: 0", "invalid port"),
        ("  egress:\n  - ports:\n    - port:", "needs a value"),
        ("  egress:\n  - ports:\n    - port: http", "named ports"),
        ("  egress:\n  - ports:\n    - port: 2\n      endPort: 1", "less than"),
        ("  egress:\n  - ports:\n    - endPort: 1", "needs a port"),
        ("  egress:\n  - ports:\n    - protocol: ICMP\n      port: 8", "has no ports"),
        ("  egress:\n  - ports:\n    - protocol: 256", "unknown protocol"),
        ("  ingress:\n  - ports: [{port: 1}]\n    from: # web", "write `from: []` to allow everyone"),
        ("  ingress: [{}]\n  containerSelector: # web", "to apply the rules to all containers"),
        ("  ingress: [{}]\n  containerSelector:\n    matchLabels: # web", "matchLabels needs a value"),
        ("  ingress: &a []\n  egress: *a", "aliases"),
        ("  ingress: !!seq []", "tags"),
        ("  ingress: []\n\0  egress: []", "invalid character"),
        (&format!("  ingress: {}{}", "[".repeat(40), "]".repeat(40)), "too deeply"),
    ] {
        let line = 4 + spec.lines().count();
        assert_rejected(&format!("{HEADER}{spec}\n"), line, fragment);
        let second = format!("---\n{}  ingress: []\n\n--- # next\n{HEADER}{spec}\n", HEADER.replace(": p", ": q"));
        assert_rejected(&second.replace('\n', "\r\n"), line + 8, fragment);
    }
}

#[test]
fn invalid_files_are_rejected_at_their_line() {
    let valid = format!("{HEADER}  ingress: []\n");
    assert_rejected("# nothing\n---\n", 1, "no policies");
    assert_rejected("apiVersion: v1\nitems: []\nkind: Pod\n", 3, "kind must be");
    assert_rejected(&valid.replace("trunkline/v1", "v2"), 1, "apiVersion must be");
    assert_rejected(&valid.replace("name: p", "name: p, namespace: null"), 3, "namespace needs a value");
    assert_rejected(HEADER, 4, "needs a value for spec");
    assert_rejected(&format!("{valid}---\n{valid}"), 9, "defined twice");
    assert_rejected(&format!("{valid}{valid}"), 6, "duplicate key");
    assert_rejected(&"#\n".repeat(MAX_FILE_BYTES), MAX_FILE_BYTES / 2 + 1, "larger than");
    assert_rejected(&"- ".repeat(100_000), 1, "too deeply");
    let [peers, ports] = ["{network: a},", "{port: 1},"].map(|item| item.repeat(200));
    assert_rejected(&format!("{HEADER}  ingress: [{{from: [{peers}], ports: [{ports}]}}]"), 1, "combinations");
}

#[test]
fn each_source_parses_to_its_own_policy() {
    let flow = "{apiVersion: trunkline/v1, kind: NetworkPolicy, metadata: {name: q}, spec: {}}";
    let file = format!("\u{feff}# Café\n{HEADER}  ingress: []\n...\n--- {flow}\n---\n---{KUBERNETES_EXAMPLE}");
    let policies = parse(&file).unwrap();
    assert_eq!(policies.iter().map(|it| &it.name[..]).collect::<Vec<_>>(), ["p", "q", "shop/test-network-policy"]);
    assert!(policies[0].source.starts_with("# Café\n"));
    for policy in policies {
        assert_eq!(parse(&policy.source).unwrap(), [policy]);
    }
}

#[test]
fn defaults_are_those_of_kubernetes() {
    let all = "from anywhere on all ports";
    for (spec, expected) in [
        ("podSelector: {}", "isolate ingress"),
        ("egress: []", "isolate ingress"),
        ("{podSelector: {matchLabels: null}, policyTypes: null, ingress: null}", "isolate ingress"),
        ("{podSelector: null, policyTypes: [Egress], egress: null}", "isolate egress"),
        ("policyTypes: [Egress]", "isolate egress"),
        ("ingress: [{}]", &format!("isolate ingress; allow ingress {all}")),
        ("ingress: [{from: [], ports: []}]", &format!("isolate ingress; allow ingress {all}")),
        (
            "egress: [{ports: [{}, {port: 1, endPort: 9}, {protocol: ICMP}, {protocol: 89}]}]",
            "isolate ingress; isolate egress; allow egress to anywhere on TCP, TCP/1-9, ICMP, ICMPv6, protocol 89",
        ),
    ] {
        assert_eq!(parse(&format!("{HEADER}  {spec}")).unwrap()[0].summary()[1..].join("; "), expected);
    }
    let selector =
        |version| parse(&format!("{HEADER}  {{}}").replace(TRUNKLINE, version)).unwrap()[0].selector.to_string();
    assert_eq!([TRUNKLINE, KUBERNETES].map(selector), ["all containers", "namespace default"]);
}

#[test]
fn kubernetes_example_means_what_its_documentation_says() {
    use Direction::{Egress, Ingress};
    let policies = parse(KUBERNETES_EXAMPLE).unwrap();
    let db = pod("shop", "db");
    let frontend = pod("shop", "frontend");
    let unknown = Identity { container: None, ..db.clone() };
    let elsewhere = Identity { network: "m".into(), ..frontend.clone() };
    for (subject, direction, address, peer, port, is_allowed) in [
        (&db, Ingress, "172.17.0.255", None, 6379, true),
        (&db, Ingress, "172.17.0.255", None, 6380, false),
        (&db, Ingress, "172.17.1.0", None, 6379, false),
        (&db, Ingress, "fd00::1", Some(&frontend), 6379, true),
        (&db, Ingress, "fd00::1", Some(&pod("other", "frontend")), 6379, false),
        (&db, Ingress, "fd00::1", Some(&pod("ops", "any")), 6379, true),
        (&db, Ingress, "fd00::1", Some(&elsewhere), 6379, false),
        (&db, Ingress, "fd00::1", Some(&unknown), 6379, false),
        (&db, Egress, "10.0.0.9", None, 5978, true),
        (&db, Egress, "10.0.1.9", None, 5978, false),
        (&frontend, Egress, "10.0.1.9", None, 1, true),
        (&pod("other", "db"), Ingress, "10.0.1.9", None, 1, true),
        (&unknown, Ingress, "172.17.0.255", None, 6379, false),
    ] {
        let packet = Packet { subject, direction, address: address.parse().unwrap(), peer, protocol: 6, port };
        assert_eq!(evaluate(&policies, &Subnets::new(), &packet).is_allowed(), is_allowed, "{packet:?}");
    }
}

fn compile(spec: &str, subnets: Subnets) -> crate::Compiled {
    crate::Compiled::new(parse(&format!("{HEADER}  {spec}")).unwrap(), subnets)
}

#[test]
fn kubectl_list_with_namespaces_is_accepted() {
    let file = r#"
apiVersion: v1
kind: List
metadata: {resourceVersion: ""}
items:
- {apiVersion: v1, kind: Namespace, metadata: {name: ops, labels: {team: a}}, spec: {finalizers: [x]}, status: {}}
- {apiVersion: v1, kind: Namespace, metadata: {name: shop}}
- apiVersion: networking.k8s.io/v1
  kind: NetworkPolicy
  metadata:
    name: p
    annotations: {last-applied: "{\"a\": \"\x85\"}\n---\n", "null": ""}
    managedFields: [{fieldsV1: {"f:spec": {.: {}}}}]
  spec:
    podSelector: {}
    ingress:
    - from: [{namespaceSelector: {matchLabels: {team: a}}}]
    - from: [{namespaceSelector: {matchExpressions: [{key: team, operator: DoesNotExist}]}}]
  status: {}
"#;
    let policies = parse(file).unwrap();
    assert_eq!(Vec::from_iter(policies.iter().map(|it| &it.name[..])), ["namespace:ops", "namespace:shop", "p"]);
    let compiled = crate::Compiled::new(policies, Subnets::new());
    let rules = compiled.policies()[2].ingress.as_ref().unwrap();
    let admits = |rule: &Rule, name| matches!(&rule.peers[0], Peer::Containers(it) if it.matches(&pod(name, "x")));
    let admitted = |rule| ["ops", "shop", "undeclared"].map(|namespace| admits(rule, namespace));
    assert_eq!([admitted(&rules[0]), admitted(&rules[1])], [[true, false, false], [false, true, false]]);
    assert_rejected(&file.replace("podSelector", "podSelecter"), 15, "unknown field");
    assert_rejected(&file.replace("matchLabels: {team: a}", "matchLabels: null"), 17, "needs a value");
}

#[test]
fn unknown_and_inherited_labels_isolate_but_grant_nothing() {
    // The label, the requirement on `role`, and whether it is certain and possible that the container meets it.
    for (label, operator, expected) in [
        (("*", ""), "In, values: [db]", (false, true)),
        (("*", ""), "NotIn, values: [db]", (false, true)),
        (("*", ""), "DoesNotExist", (false, true)),
        (("role", "image:db"), "In, values: [db]", (false, true)),
        (("role", "image:db"), "NotIn, values: [db]", (false, true)),
        (("role", "image:db"), "Exists", (false, true)),
        (("role", "image:web"), "In, values: [db]", (false, false)),
        (("role", "image:web"), "NotIn, values: [db]", (true, true)),
    ] {
        let spec = format!("podSelector: {{matchExpressions: [{{key: role, operator: {operator}}}]}}");
        let compiled = compile(&spec, Subnets::new());
        let mut identity = pod("default", "");
        identity.container.as_mut().unwrap().labels = [(label.0.into(), label.1.into())].into();
        let found = (compiled.policies()[0].selects(&identity), compiled.isolates(&identity, Direction::Ingress));
        assert_eq!(found, expected, "{label:?} {operator}");
    }
}

#[test]
fn internet_excludes_reserved_and_local_addresses() {
    let subject = pod("default", "x");
    let reaches = |local: &[&str], address: &str| {
        let local = crate::internet::local_prefixes(local.iter().map(|prefix| prefix.parse().unwrap()));
        let spec = "egress: [{to: [{internet: {except: [8.8.8.0/24]}}]}]";
        let compiled = compile(spec, [(crate::internet::LOCAL.into(), local)].into());
        let address = address.parse().unwrap();
        let packet =
            Packet { subject: &subject, direction: Direction::Egress, address, peer: None, protocol: 6, port: 1 };
        let (blocks, _) = compiled.expand(&compiled.profile(&[&subject], Direction::Egress).unwrap());
        let is_allowed = evaluate(compiled.policies(), compiled.subnets(), &packet).is_allowed();
        assert_eq!(blocks.iter().any(|block| block.addresses.contains(&address)), is_allowed, "{address}");
        is_allowed
    };
    let local = ["192.168.1.5/24", "198.51.100.7/25", "2001:db8:1:2::5/64", "fe80::1/64"];
    let closed = "255.255.255.255 224.0.0.1 169.254.169.254 100.100.100.100 10.0.0.1 198.51.100.1 8.8.8.8 ff02::1 \
                  fe80::2 fd00::1 2001:db8:1:2::1 2001:db8:1:3::1";
    for address in closed.split(' ') {
        assert!(!reaches(&local, address), "{address}");
    }
    assert!(["1.1.1.1", "198.51.100.200", "2001:db8:2::1"].iter().all(|address| reaches(&local, address)));
    assert!(!reaches(&["fe80::1/64"], "2001:db8:2::1"));
}

#[test]
fn dns_is_forwarded_only_to_servers_that_the_container_could_query() {
    for (egress, expected) in [
        ("[]", "Some([])"),
        ("[{ports: [{port: 443}, {port: 53}]}, {to: [{podSelector: {}}]}]", "Some([])"),
        ("[{to: [{ipBlock: {cidr: 10.0.0.0/30}}]}]", "Some([10.0.0.0..=10.0.0.3])"),
        ("[{ports: [{protocol: UDP, port: 53}]}]", "None"),
        ("[{to: [{internet: {}}]}]", "None"),
    ] {
        let compiled = compile(&format!("{{policyTypes: [Egress], egress: {egress}}}"), Subnets::new());
        assert_eq!(format!("{:?}", compiled.dns_servers(&pod("default", "x"))), expected);
    }
}
