//! The agent's own certificate authority (CA).
//!
//! To put a token into an HTTPS request, the agent has to terminate the program's TLS connection,
//! with a certificate for the API's host. It signs these certificates, and the one for its own
//! names, with this CA. The CA is created at the first start, and only the agent's programs trust
//! it.
//!
//! | file in the state directory | content |
//! | --- | --- |
//! | `ca.pem` | certificate and private key of the CA, mode 0600 |
//! | `ca-cert.pem` | certificates that the system does not trust: this CA's and those of upstreams, for `NODE_EXTRA_CA_CERTS` |
//! | `ca-bundle.pem` | the system's CA certificates and these, for `SSL_CERT_FILE` |

use std::collections::HashMap;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime};
use std::{fs, io};

use evermint_core::secret::Secret;
use evermint_environment::files::{FileError, PublicFiles};
use evermint_files::{Placement, certificates_pem, write_atomically};
use evermint_runtime::lock;
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, PKCS_ECDSA_P256_SHA256,
};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer};
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;

use crate::error::Error;

/// The host names of the agent itself; the first is the canonical one.
pub(crate) const OWN_HOSTS: [&str; 4] = ["inference.local", "localhost", "127.0.0.1", "::1"];

/// Validity of the CA certificate; longer than any state directory is used.
const CA_VALIDITY: Duration = Duration::from_secs(10 * 365 * 24 * 3600);
/// Validity of a host certificate. Some clients reject more than 398 days.
const LEAF_VALIDITY: Duration = Duration::from_secs(90 * 24 * 3600);
/// Certificates are valid from this long ago, for callers whose clocks are behind.
const CLOCK_SKEW: Duration = Duration::from_secs(48 * 3600);
/// Host certificates are replaced at this age.
const LEAF_AGE_MAX: Duration = Duration::from_secs(24 * 3600);
/// Maximum number of cached host certificates.
const HOSTS_MAX: usize = 1024;

/// The CA and its cached host certificates.
pub(crate) struct Ca {
    issuer: Issuer<'static, KeyPair>,
    certificate: CertificateDer<'static>,
    /// The certificate of each host, and when it was issued.
    leaves: Mutex<HashMap<String, (SystemTime, Arc<CertifiedKey>)>>,
    /// The certificates that the system does not trust, in PEM.
    pub(crate) added: String,
    /// The file with the CA's certificate and private key.
    pub(crate) key_file: PathBuf,
    /// The state directory, which has the files that programs read.
    pub(crate) files: PublicFiles,
}

impl Ca {
    /// Loads the CA from the file `given` or from the state directory `dir`, or creates it there.
    /// Also writes the two files of certificates for programs. They include `upstreams`, the
    /// additional CAs of APIs, because some connections pass through the agent unchanged.
    ///
    /// # Errors
    /// [`Error::State`] if the directory or a file in it cannot be used.
    pub(crate) fn open(
        dir: &Path,
        given: Option<&Path>,
        upstreams: &[CertificateDer<'_>],
    ) -> Result<Self, Error> {
        let files = PublicFiles::create(dir)?;
        let key_file = given.map_or_else(|| files.dir.join("ca.pem"), Path::to_owned);
        let failed = |error: &dyn std::fmt::Display| FileError::new(key_file.as_path(), error);

        // If two agents start at once, both use the CA that is created first.
        if given.is_none() && !key_file.exists() {
            let pem = generate().map_err(|e| failed(&e))?;
            create(&key_file, &Secret::from(pem)).map_err(|e| failed(&e))?;
        }

        let pem = fs::read(&key_file).map_err(|e| failed(&e))?;
        let certificate = CertificateDer::from_pem_slice(&pem).map_err(|e| failed(&e))?;
        let key = PrivatePkcs8KeyDer::from_pem_slice(&pem).map_err(|e| failed(&e))?;
        let key = KeyPair::try_from(&key).map_err(|e| failed(&e))?;

        let added =
            certificates_pem(std::slice::from_ref(&certificate)) + &certificates_pem(upstreams);
        files.trust(&added)?;

        Ok(Self {
            issuer: Issuer::from_ca_cert_der(&certificate, key).map_err(|e| failed(&e))?,
            certificate,
            leaves: Mutex::default(),
            added,
            key_file,
            files,
        })
    }

    /// The certificate for a host name or address. Certificates for the agent itself contain all of
    /// its names.
    pub(crate) fn leaf(&self, host: &str) -> Option<Arc<CertifiedKey>> {
        let now = SystemTime::now();
        let mut leaves = lock(&self.leaves);
        if let Some((made, leaf)) = leaves.get(host)
            && now
                .duration_since(*made)
                .is_ok_and(|age| age < LEAF_AGE_MAX)
        {
            return Some(Arc::clone(leaf));
        }

        let leaf = Arc::new(self.issue(host, now).ok()?);
        if leaves.len() >= HOSTS_MAX {
            leaves.clear();
        }
        leaves.insert(host.to_owned(), (now, Arc::clone(&leaf)));
        Some(leaf)
    }

    fn issue(&self, host: &str, now: SystemTime) -> Result<CertifiedKey, rcgen::Error> {
        let names: Vec<String> = if is_own_host(host) {
            OWN_HOSTS.map(str::to_owned).into()
        } else {
            vec![host.to_owned()]
        };
        let mut params = CertificateParams::new(names)?;
        validity(&mut params, now, LEAF_VALIDITY);
        params
            .distinguished_name
            .push(DnType::CommonName, "evermint agent");
        params.use_authority_key_identifier_extension = true;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];

        let key = generate_key()?;
        let certificate = params.signed_by(&key, &self.issuer)?;
        let der = PrivateKeyDer::Pkcs8(key.serialize_der().into());
        let key = rustls::crypto::aws_lc_rs::sign::any_supported_type(&der)
            .map_err(|_| rcgen::Error::CouldNotParseKeyPair)?;
        Ok(CertifiedKey::new(
            vec![certificate.der().clone(), self.certificate.clone()],
            key,
        ))
    }
}

/// Whether `host` is one of the agent's own names.
pub(crate) fn is_own_host(host: &str) -> bool {
    let host = host.trim_start_matches('[').trim_end_matches(']');
    OWN_HOSTS.iter().any(|own| own.eq_ignore_ascii_case(host))
}

/// Presents the certificate of one host, the destination of the tunnel. Rejects a TLS client that
/// asks for another name.
pub(crate) struct HostCertificate {
    pub(crate) ca: Arc<Ca>,
    pub(crate) host: String,
    /// Accepts any requested name, because a shared agent does not know its own host names.
    pub(crate) has_any_name: bool,
}

impl std::fmt::Debug for HostCertificate {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("HostCertificate")
            .field("host", &self.host)
            .finish_non_exhaustive()
    }
}

impl ResolvesServerCert for HostCertificate {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let is_expected = |name: &str| {
            name.eq_ignore_ascii_case(&self.host) || (is_own_host(name) && is_own_host(&self.host))
        };

        match hello.server_name() {
            None => self.ca.leaf(&self.host),
            Some(name) if is_expected(name) => self.ca.leaf(&self.host),
            Some(name) if self.has_any_name => self.ca.leaf(name),
            Some(_) => None,
        }
    }
}

/// The parameters of the CA's own certificate. It cannot sign further CAs.
fn authority(now: SystemTime) -> CertificateParams {
    let mut params = CertificateParams::default();
    validity(&mut params, now, CA_VALIDITY);
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    let name = &mut params.distinguished_name;
    name.push(DnType::OrganizationName, "Evermint");
    name.push(DnType::CommonName, "Evermint agent, for its sandboxes only");
    params
}

fn validity(params: &mut CertificateParams, now: SystemTime, length: Duration) {
    params.not_before = (now - CLOCK_SKEW).into();
    params.not_after = (now + length).into();
}

/// Clients verify a signature of both keys for each connection, and OpenSSL 3.0 takes several times
/// as long for rcgen's default curve, P-384.
fn generate_key() -> Result<KeyPair, rcgen::Error> {
    KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)
}

/// Creates certificate and key of a new CA, in PEM.
fn generate() -> Result<String, rcgen::Error> {
    let key = generate_key()?;
    let certificate = authority(SystemTime::now()).self_signed(&key)?;
    Ok(certificate.pem() + &key.serialize_pem())
}

/// Creates a file with mode 0600 atomically, unless it exists.
fn create(path: &Path, content: &Secret) -> io::Result<()> {
    match write_atomically(path, content.expose(), 0o600, Placement::DurableNew) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
        other => other,
    }
}

/// Normalizes a host for comparisons: in lower case, and without brackets or a trailing dot.
pub(crate) fn host_of(authority: &http::uri::Authority) -> String {
    let host = authority.host();
    let bare = host.trim_start_matches('[').trim_end_matches(']');
    match bare.parse::<IpAddr>() {
        Ok(address) => address.to_string(),
        Err(_) => bare.trim_end_matches('.').to_ascii_lowercase(),
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn an_authority_is_made_once_and_nobody_else_reads_its_key() {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path().join("state");
        let first = Ca::open(&dir, None, &[]).unwrap();
        let second = Ca::open(&dir, None, &[]).unwrap();
        assert_eq!(first.certificate, second.certificate);
        for (file, expected) in [
            ("ca.pem", 0o600),
            ("ca-cert.pem", 0o644),
            ("ca-bundle.pem", 0o644),
            (".", 0o755),
        ] {
            let mode = fs::metadata(dir.join(file)).unwrap().permissions().mode();
            assert_eq!(mode & 0o777, expected, "{file}");
        }
        let bundle = fs::read_to_string(first.files.bundle_file()).unwrap();
        let own = fs::read_to_string(first.files.certificate_file()).unwrap();
        assert!(bundle.ends_with(&own) && !own.contains("PRIVATE"));
        assert_eq!(
            fs::read_dir(&dir).unwrap().count(),
            3,
            "nothing is left behind"
        );
    }

    #[test]
    fn an_authority_that_is_damaged_is_said_and_not_replaced() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("ca.pem"), "nonsense").unwrap();
        let Err(Error::State(FileError { path, .. })) = Ca::open(dir.path(), None, &[]) else {
            panic!("it was opened")
        };
        assert!(path.ends_with("ca.pem"));
    }

    #[test]
    fn a_certificate_is_kept_and_is_for_its_host_alone() {
        let dir = tempfile::tempdir().unwrap();
        let ca = Ca::open(dir.path(), None, &[]).unwrap();
        let one = ca.leaf("api.example").unwrap();
        assert!(Arc::ptr_eq(&one, &ca.leaf("api.example").unwrap()));
        assert!(!Arc::ptr_eq(&one, &ca.leaf("other.example").unwrap()));
        assert!(one.cert[0].windows(11).any(|w| w == b"api.example"));
        assert!(ca.leaf("127.0.0.1").is_some());
    }

    #[test]
    fn a_stored_authority_with_another_curve_signs_keys_of_p256() {
        let dir = tempfile::tempdir().unwrap();
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P384_SHA384).unwrap();
        let certificate = authority(SystemTime::now()).self_signed(&key).unwrap();
        let pem = certificate.pem() + &key.serialize_pem();
        fs::write(dir.path().join("ca.pem"), pem).unwrap();

        let ca = Ca::open(dir.path(), None, &[]).unwrap();
        let leaf = ca.leaf("api.example").unwrap();
        assert_eq!(leaf.cert[1], *certificate.der());
        let scheme = rustls::SignatureScheme::ECDSA_NISTP256_SHA256;
        assert!(leaf.key.choose_scheme(&[scheme]).is_some());
    }

    #[test]
    fn a_host_is_written_in_one_way() {
        for (authority, host) in [
            ("API.Example:443", "api.example"),
            ("api.example.:443", "api.example"),
            ("[::1]:80", "::1"),
            ("[0:0::1]:80", "::1"),
            ("127.0.0.1:1", "127.0.0.1"),
        ] {
            assert_eq!(host_of(&authority.parse().unwrap()), host);
        }
    }
}
