//! Lets a TLS client follow its CA and certificate files, which tools such as cert-manager replace.
//!
//! The files are compared by content at each handshake, so no background task is needed, and one
//! `ClientConfig` can last as long as the process. Open connections are not affected.

use std::fmt;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};

use aws_lc_rs::digest::{Context, SHA256};
use evermint_runtime::{external_file, lock};
use rustls::client::ResolvesClientCert;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::sign::CertifiedKey;
use rustls::{DigitallySignedStruct, Error, SignatureScheme};

use crate::{CERTIFICATES_MAX, certificates, read, shown};

type Verifier = Arc<dyn ServerCertVerifier>;
/// The error of a caller's loading function. It is only logged.
type LoadError = Box<dyn std::error::Error>;
type Load<T> = dyn Fn(&[PathBuf]) -> Result<T, LoadError> + Send + Sync;

/// Verifies servers with the CA certificates that are in `paths` at the time of the handshake.
///
/// `build` makes a verifier from the certificates of all files. `first` is used until that has
/// succeeded.
pub fn reloading_authorities<E: Into<LoadError>>(
    first: Verifier,
    paths: Vec<PathBuf>,
    build: impl Fn(Vec<CertificateDer<'static>>) -> Result<Verifier, E> + Send + Sync + 'static,
) -> Verifier {
    let load = move |paths: &[PathBuf]| -> Result<Verifier, LoadError> {
        let all = read_authorities(paths)?;
        build(all).map_err(Into::into)
    };
    Arc::new(Reloading::new(first, paths, Box::new(load)))
}

/// Presents the client certificate that is in `paths` at the time of the handshake.
///
/// `load` reads the certificate and its key. `first` is used until that has succeeded.
pub fn reloading_identity<E: Into<LoadError>>(
    first: Arc<CertifiedKey>,
    paths: Vec<PathBuf>,
    load: impl Fn() -> Result<Arc<CertifiedKey>, E> + Send + Sync + 'static,
) -> Arc<dyn ResolvesClientCert> {
    let load = move |_: &[PathBuf]| load().map_err(Into::into);
    Arc::new(Reloading::new(first, paths, Box::new(load)))
}

fn read_authorities(paths: &[PathBuf]) -> Result<Vec<CertificateDer<'static>>, String> {
    let mut all = Vec::new();
    for path in paths {
        let bytes = read(path, CERTIFICATES_MAX)
            .map_err(|error| format!("cannot read {}: {error}", shown(path)))?;
        let found = certificates(&bytes)
            .map_err(|problem| format!("{} {}", shown(path), problem.with_path(path)))?;
        all.extend(found);
    }
    Ok(all)
}

/// A value that is loaded again when its files change. While they are unusable, the last value
/// stays.
struct Reloading<T> {
    paths: Vec<PathBuf>,
    load: Box<Load<T>>,
    loaded: Mutex<Loaded<T>>,
}

struct Loaded<T> {
    value: T,
    /// The digest of the files at the last attempt to load them.
    digest: Option<Vec<u8>>,
}

impl<T: Clone> Reloading<T> {
    fn new(first: T, paths: Vec<PathBuf>, load: Box<Load<T>>) -> Self {
        let loaded = Mutex::new(Loaded {
            value: first,
            digest: None,
        });
        Self {
            paths,
            load,
            loaded,
        }
    }

    /// The value for the present content of the files.
    fn current(&self) -> T {
        let digest = self.digest();
        let mut loaded = lock(&self.loaded);
        if digest.is_some() && digest != loaded.digest {
            match (self.load)(&self.paths) {
                Ok(value) => {
                    if loaded.digest.is_some() {
                        tracing::info!(files = ?self.paths, "reloaded certificate files");
                    }
                    loaded.value = value;
                }
                Err(error) => tracing::warn!(
                    error = error.to_string(),
                    "cannot use the changed certificate files; the previous certificates stay in use"
                ),
            }
            loaded.digest = digest;
        }
        loaded.value.clone()
    }

    /// The value that was loaded last.
    fn last(&self) -> T {
        lock(&self.loaded).value.clone()
    }

    /// `None` unless all paths are readable regular files. A pipe, as from `<(command)`, can be
    /// read only once.
    fn digest(&self) -> Option<Vec<u8>> {
        let mut digest = Context::new(&SHA256);
        for path in &self.paths {
            let file = path.clone();
            let read_if_regular = move || file.is_file().then(|| read(&file, CERTIFICATES_MAX));
            let content = external_file::access_blocking(path, read_if_regular)
                .ok()??
                .ok()?;
            digest.update(&content.len().to_be_bytes());
            digest.update(&content);
        }
        Some(digest.finish().as_ref().to_vec())
    }
}

impl<T> fmt::Debug for Reloading<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Reloading").field(&self.paths).finish()
    }
}

impl ServerCertVerifier for Reloading<Verifier> {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let verifier = self.current();
        verifier.verify_server_cert(end_entity, intermediates, name, ocsp, now)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let verifier = self.last();
        verifier.verify_tls12_signature(message, certificate, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let verifier = self.last();
        verifier.verify_tls13_signature(message, certificate, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.last().supported_verify_schemes()
    }
}

impl ResolvesClientCert for Reloading<Arc<CertifiedKey>> {
    fn resolve(&self, _issuers: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        Some(self.current())
    }

    fn has_certs(&self) -> bool {
        true
    }
}
