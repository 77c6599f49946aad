//! Tests that policies which a released version has stored still load.

/// These forms are not strictly valid YAML, and saphyr-parser 0.6 rejects them.
#[test]
fn stored_policy_loads_despite_lenient_yaml() {
    for annotations in ["{note: >5}", "{note: |a}", "{note: \"\u{fffe}\"}"] {
        let text = format!(
            "apiVersion: networking.k8s.io/v1\n\
             kind: NetworkPolicy\n\
             metadata: {{name: deny, annotations: {annotations}}}\n\
             spec: {{podSelector: {{}}}}\n"
        );
        assert_eq!(trunkline_policy::parse_stored(&text).map(|policies| policies.len()), Ok(1), "{annotations}");
    }
}
