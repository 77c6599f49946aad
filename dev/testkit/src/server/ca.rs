//! A certificate authority for TLS tests.

use std::fs;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use tempfile::TempDir;

use crate::{Error, command};

/// A temporary certificate authority that uses the `openssl` binary.
pub struct TestCa {
    directory: TempDir,
}

/// The paths of a certificate and its key. The files are deleted when their [`TestCa`] is dropped.
#[derive(Debug, Clone)]
pub struct Certificate {
    /// The PEM certificate file.
    pub cert: PathBuf,
    /// The PEM private key file.
    pub key: PathBuf,
}

impl TestCa {
    /// Creates a CA with a self-signed certificate.
    pub fn new() -> Result<Self, Error> {
        let directory = TempDir::with_prefix("trunkline-lab-").map_err(Error::io("create a temporary directory"))?;
        let ca = Self { directory };
        let created = ca.files("ca");
        // Use a unique name. Otherwise, an unknown issuer would be reported as a bad signature.
        let name = ca.directory.path().file_name().unwrap_or_default().to_string_lossy();
        let subject = format!("/CN={name}");
        let arguments = ["req", "-x509", "-nodes", "-days", "2", "-subj", &subject, "-newkey", "ec"];
        let curve = ["-pkeyopt", "ec_paramgen_curve:prime256v1"];
        ca.openssl(
            &[&arguments[..], &curve, &["-keyout", path_str(&created.key), "-out", path_str(&created.cert)]].concat(),
        )?;
        Ok(ca)
    }

    /// Returns the path of the CA certificate, in PEM format.
    pub fn path(&self) -> PathBuf {
        self.files("ca").cert
    }

    /// Issues a server and client certificate with the common name `name`, valid for `addresses`.
    pub fn sign(&self, name: &str, addresses: &[IpAddr]) -> Result<Certificate, Error> {
        self.sign_for_days(name, addresses, "2")
    }

    /// Issues a client certificate with the common name `name`, which expires in the second in which it is issued.
    pub fn sign_expired(&self, name: &str) -> Result<Certificate, Error> {
        self.sign_for_days(name, &[], "0")
    }

    fn sign_for_days(&self, name: &str, addresses: &[IpAddr], days: &str) -> Result<Certificate, Error> {
        let created = self.files(name);
        let ca = self.files("ca");
        let request = self.directory.path().join(format!("{name}.csr"));
        let extensions = self.directory.path().join(format!("{name}.ext"));
        let names: Vec<String> = addresses.iter().map(|address| format!("IP:{address}")).collect();
        let names = if names.is_empty() { format!("DNS:{name}") } else { names.join(",") };
        let lines =
            format!("subjectAltName={names}\nextendedKeyUsage=serverAuth,clientAuth\nbasicConstraints=CA:FALSE\n");
        fs::write(&extensions, lines).map_err(Error::io("write the certificate extensions"))?;
        let subject = format!("/CN={name}");
        let arguments =
            ["req", "-nodes", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:prime256v1", "-subj", &subject];
        self.openssl(&[&arguments[..], &["-keyout", path_str(&created.key), "-out", path_str(&request)]].concat())?;
        let arguments = ["x509", "-req", "-days", days, "-in", path_str(&request), "-out", path_str(&created.cert)];
        let signer = [
            "-CA",
            path_str(&ca.cert),
            "-CAkey",
            path_str(&ca.key),
            "-CAcreateserial",
            "-extfile",
            path_str(&extensions),
        ];
        self.openssl(&[&arguments[..], &signer].concat())?;
        Ok(created)
    }

    fn files(&self, name: &str) -> Certificate {
        let path = |kind: &str| self.directory.path().join(format!("{name}.{kind}"));
        Certificate { cert: path("pem"), key: path("key") }
    }

    fn openssl(&self, arguments: &[&str]) -> Result<(), Error> {
        let mut openssl = crate::command("openssl");
        openssl.args(arguments);
        let output = command::run("the local host", openssl)?;
        if output.success() {
            return Ok(());
        }
        let host = "the local host".to_owned();
        let stderr = output.stderr.trim().replace('\n', "; ");
        Err(Error::Failed { command: output.command, host, status: output.status, stderr })
    }
}

/// Converts a temporary path, which is assumed to be UTF-8, to a string.
fn path_str(path: &Path) -> &str {
    path.to_str().unwrap_or_default()
}
