//! The request that forwards the CNI environment and configuration to the daemon.

use std::ffi::{OsStr, OsString};
use std::io::Read;
use std::os::unix::ffi::OsStrExt;

use crate::Error;

/// The daemon's API path for CNI requests.
const PATH: &str = "/v1/plugin/cni";
const MAX_BODY_BYTES: usize = 64 << 20;

/// One invocation of the plugin, as the container runtime made it.
#[derive(Debug, Clone)]
pub(crate) struct Call {
    variables: Vec<(OsString, OsString)>,
    /// The network configuration. It is empty until [`Self::read_configuration`] has run.
    pub(crate) configuration: Vec<u8>,
}

impl Call {
    /// Creates a request from the `CNI_*` variables in `environment`.
    pub(crate) fn new(environment: impl Iterator<Item = (OsString, OsString)>) -> Self {
        let variables = environment.filter(|(name, _)| name.as_bytes().starts_with(b"CNI_")).collect();
        Self { variables, configuration: Vec::new() }
    }

    /// Returns a variable's value, which is empty if it is unset. The first duplicate wins.
    pub(crate) fn variable(&self, name: &str) -> &OsStr {
        let found = self.variables.iter().find(|(candidate, _)| candidate == name);
        found.map(|(_, value)| value.as_os_str()).unwrap_or_default()
    }

    /// Returns the CNI command, such as `ADD`.
    pub(crate) fn command(&self) -> &OsStr {
        self.variable("CNI_COMMAND")
    }

    /// Reads the configuration from `input`.
    ///
    /// # Errors
    /// Returns [`Error::Input`] if the read fails, or [`Error::TooLarge`] if the body exceeds the daemon's limit.
    pub(crate) fn read_configuration(&mut self, input: impl Read) -> Result<(), Error> {
        input.take(MAX_BODY_BYTES as u64).read_to_end(&mut self.configuration).map_err(Error::Input)?;
        if self.body().len() > MAX_BODY_BYTES {
            return Err(Error::TooLarge { max_bytes: MAX_BODY_BYTES });
        }
        Ok(())
    }

    /// Returns a copy of the request with the result of an IPAM plugin, which must not contain a NUL byte. With an
    /// empty result, the daemon only checks whether the ADD may proceed.
    pub(crate) fn with_ipam_result(&self, result: &[u8]) -> Self {
        let mut call = self.clone();
        call.variables.insert(0, ("IPAM_RESULT".into(), OsStr::from_bytes(result).into()));
        call
    }

    /// Returns the complete HTTP request.
    pub(crate) fn request(&self) -> Vec<u8> {
        let body = self.body();
        let head = format!(
            "POST {PATH} HTTP/1.1\r\nHost: trunkline\r\nConnection: close\r\n\
             Content-Type: application/octet-stream\r\nContent-Length: {}\r\n\r\n",
            body.len()
        );
        [head.into_bytes(), body].concat()
    }

    /// Returns the NUL-terminated `NAME=value` entries, one more NUL and the configuration.
    fn body(&self) -> Vec<u8> {
        let mut body = Vec::new();
        for (name, value) in &self.variables {
            body.extend([name.as_bytes(), b"=", value.as_bytes(), b"\0"].concat());
        }
        body.push(0);
        body.extend(&self.configuration);
        body
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn request_contains_cni_variables_and_configuration() {
        assert_eq!((PATH, MAX_BODY_BYTES), (api::path::CNI, api::MAX_PLUGIN_BODY));
        let all = [("PATH", "/bin"), ("CNI_COMMAND", "ADD"), ("CNI_ARGS", "a=b"), ("CNI_COMMAND", "DEL")];
        let mut call = Call::new(all.into_iter().map(|(name, value)| (name.into(), value.into())));
        assert_eq!(call.command(), "ADD");
        assert_eq!(call.variable("CNI_ARGS"), "a=b");
        assert_eq!(call.variable("PATH"), "");

        call.read_configuration(b"{}".as_slice()).unwrap();
        let request = String::from_utf8(call.request()).unwrap();
        let (head, body) = request.split_once("\r\n\r\n").unwrap();
        assert!(head.starts_with("POST /v1/plugin/cni HTTP/1.1\r\n"), "{head}");
        assert_eq!(body, "CNI_COMMAND=ADD\0CNI_ARGS=a=b\0CNI_COMMAND=DEL\0\0{}");
        assert!(head.ends_with(&format!("Content-Length: {}", body.len())), "{head}");
    }
}
