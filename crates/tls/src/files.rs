//! Reloads certificates from files, for example those of cert-manager.
//!
//! Changes are detected by content, so files may be rewritten, replaced or switched by a symbolic
//! link. While certificate and key do not match, an update is incomplete, and the previous ones
//! stay in use.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use aws_lc_rs::digest::{Context, Digest, SHA256};
use evermint_files::{
    CERTIFICATES_MAX, Placement, PrivateKey, Problem, certificates_pem, leaf_first, shown,
    write_atomically,
};
use evermint_runtime::incidents::Incident;
use evermint_runtime::{catch_panic, external_file};
use rustls::RootCertStore;
use rustls::pki_types::CertificateDer;
use rustls::sign::CertifiedKey;
use zeroize::Zeroizing;

use crate::{Error, provider};

/// Interval between checks of the files.
pub const RELOAD_EVERY: Duration = Duration::from_secs(2);

/// Paths of a certificate, its key, and CA certificates.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Files {
    /// The certificate and its intermediate certificates, in any order.
    pub certificate: PathBuf,
    /// Its private key.
    pub key: PathBuf,
    /// The CA certificates that verify the other side, if it is verified.
    pub ca: Option<PathBuf>,
}

/// The parsed content of the files.
#[derive(Clone)]
pub struct ParsedFiles {
    /// The certificate and its matching key.
    pub identity: Arc<CertifiedKey>,
    /// The CA certificates.
    pub roots: Option<Arc<RootCertStore>>,
    content: Digest,
}

impl ParsedFiles {
    /// Why no replica would accept the certificate from a client or from another replica, if that
    /// is certain.
    pub fn client_problem(&self) -> Option<&'static str> {
        let is_ca = self
            .identity
            .cert
            .first()
            .is_some_and(evermint_files::is_ca);
        is_ca.then_some(
            "has CA:TRUE, so replicas refuse it; make it with `-addext basicConstraints=critical,CA:FALSE`",
        )
    }

    /// When the certificate expires, in Unix seconds.
    pub fn expiry(&self) -> Option<i64> {
        Some(evermint_files::validity(self.identity.cert.first()?)?.end)
    }

    /// Writes the certificate and its intermediate certificates to `path`, without the key.
    ///
    /// # Errors
    /// Those of the file system.
    pub fn save_certificate(&self, path: &Path) -> std::io::Result<()> {
        let pem = certificates_pem(&self.identity.cert);
        write_atomically(path, pem.as_bytes(), 0o600, Placement::Durable)
    }
}

impl Files {
    /// Reads and parses all files.
    ///
    /// # Errors
    /// [`Error`] contains the path of the file.
    pub fn read(&self) -> Result<ParsedFiles, Error> {
        let (certificate, key) = (read(&self.certificate)?, read(&self.key)?);
        let ca = self.ca.as_deref().map(read).transpose()?;
        let mut content = Context::new(&SHA256);
        for part in [&certificate, &key].into_iter().chain(&ca) {
            content.update(&part.len().to_be_bytes());
            content.update(part);
        }
        let chain = certificates(&self.certificate, &certificate)?;
        let key = PrivateKey::parse(&key, None).map_err(|problem| wrong(&self.key, &problem))?;
        let chain = leaf_first(chain, Some(&key));
        let roots = match (&self.ca, &ca) {
            (Some(path), Some(pem)) => Some(Arc::new(roots(path, pem)?)),
            _ => None,
        };
        let identity =
            CertifiedKey::from_der(chain, key.der(), &provider()).map_err(|error| Error::File {
                path: self.certificate.clone(),
                problem: format!("cannot be used with its key {}: {error}", shown(&self.key)),
            })?;
        Ok(ParsedFiles {
            identity: Arc::new(identity),
            roots,
            content: content.finish(),
        })
    }
}

/// Checks `files` periodically and calls `take` when their content differs from `current`. Runs
/// until the future is dropped.
pub async fn follow(files: Files, current: ParsedFiles, take: impl FnMut(&ParsedFiles)) {
    follow_checked(files, current, |_| Ok(()), take).await;
}

/// Like [`follow`], but files that fail `check` do not replace files that pass it. The problem that
/// `check` returns is the end of a sentence that begins with the certificate's path. It is reported
/// for as long as it lasts.
pub async fn follow_checked(
    files: Files,
    mut current: ParsedFiles,
    check: impl Fn(&ParsedFiles) -> Result<(), String>,
    mut take: impl FnMut(&ParsedFiles),
) {
    loop {
        let reloading = reload(&files, &mut current, &check, &mut take);
        if catch_panic("certificate files", reloading).await.is_some() {
            return;
        }
    }
}

async fn reload(
    files: &Files,
    current: &mut ParsedFiles,
    check: &impl Fn(&ParsedFiles) -> Result<(), String>,
    take: &mut impl FnMut(&ParsedFiles),
) {
    let mut reported = None;
    loop {
        tokio::time::sleep(RELOAD_EVERY).await;
        let paths = files.clone();
        let reading = external_file::access(&files.certificate, move || paths.read()).await;
        let hung = |cause| Error::Read {
            path: files.certificate.clone(),
            cause,
        };

        let mut is_in_use = false;
        let outcome = reading.map_err(hung).flatten().and_then(|material| {
            let verdict = check(&material);
            is_in_use = material.content.as_ref() == current.content.as_ref();
            if !is_in_use && (verdict.is_ok() || check(current).is_err()) {
                take(&material);
                (*current, is_in_use) = (material, true);
                let certificate = files.certificate.display();
                tracing::info!(%certificate, "reloaded certificate files");
            }
            verdict.map_err(|problem| Error::File {
                path: files.certificate.clone(),
                problem,
            })
        });

        let problem = outcome.err().map(|error| error.to_string());
        if let Some(error) = &problem {
            Incident::File.record(error);
            if problem != reported && is_in_use {
                tracing::error!(error, "the certificate that is in use has a problem");
            } else if problem != reported {
                tracing::warn!(
                    error,
                    "cannot use the changed certificate files; the previous certificates stay in use"
                );
            }
        }
        reported = problem;
    }
}

fn roots(path: &Path, pem: &[u8]) -> Result<RootCertStore, Error> {
    let mut roots = RootCertStore::empty();
    for certificate in certificates(path, pem)? {
        roots.add(certificate).map_err(|e| Error::File {
            path: path.to_owned(),
            problem: format!("contains an invalid CA certificate: {e}"),
        })?;
    }
    Ok(roots)
}

fn certificates(path: &Path, bytes: &[u8]) -> Result<Vec<CertificateDer<'static>>, Error> {
    evermint_files::certificates(bytes).map_err(|problem| wrong(path, &problem))
}

fn wrong(path: &Path, problem: &Problem) -> Error {
    Error::File {
        path: path.to_owned(),
        problem: problem.with_path(path),
    }
}

fn read(path: &Path) -> Result<Zeroizing<Vec<u8>>, Error> {
    evermint_files::read(path, CERTIFICATES_MAX).map_err(|cause| Error::Read {
        path: shown(path).into(),
        cause,
    })
}
