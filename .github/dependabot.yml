version: 2
updates:
  - package-ecosystem: cargo
    directory: /
    schedule: { interval: monthly }
    groups:
      compatible: { update-types: [minor, patch] }
    ignore:
      # Later versions add 21 Unicode crates; see Cargo.toml.
      - dependency-name: idna_adapter
      # Later versions reject some stored policies; see Cargo.toml.
      - dependency-name: saphyr-parser
  - package-ecosystem: npm
    directory: /web
    schedule: { interval: monthly }
    groups:
      compatible: { update-types: [minor, patch] }
  - package-ecosystem: github-actions
    directory: /
    schedule: { interval: monthly }
    groups:
      actions: { patterns: ["*"] }
