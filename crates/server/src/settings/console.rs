//! The settings of the console's listener with TLS.

use std::net::SocketAddr;

use anyhow::Result;
use evermint_console::TlsFiles;
use evermint_process::exit::advised;

use super::Settings;

impl Settings {
    /// The address and the certificate of the console for other hosts, if there is one.
    ///
    /// # Errors
    /// If it would have no TLS or no login. No `insecure_…` setting allows that.
    pub(crate) fn console(&self) -> Result<Option<(SocketAddr, TlsFiles)>> {
        let Some(address) = self.console_listen else {
            return Ok(None);
        };
        if self.admin_token_file.is_none() && self.oidc_issuer.is_none() {
            return Err(advised(
                format!("not safe: the console at {address} would have no authentication"),
                "--admin-token-file or --oidc-issuer; browsers on this host find the console at --admin-listen",
            ));
        }
        let own = self
            .console_tls_cert
            .clone()
            .zip(self.console_tls_key.clone());
        let of_api = self.api_tls_cert.clone().zip(self.api_tls_key.clone());
        let Some((certificate, key)) = own.or(of_api) else {
            return Err(advised(
                format!("not safe: the console at {address} would have no TLS"),
                "--console-tls-cert and --console-tls-key",
            ));
        };
        let files = TlsFiles {
            certificate,
            key,
            ca: None,
        };
        Ok(Some((address, files)))
    }
}
