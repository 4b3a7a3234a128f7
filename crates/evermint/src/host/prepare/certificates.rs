//! The CA of a cluster's API, and the certificates of its hosts.
//!
//! This is not the CA that the replicas use among themselves. Every replica has that one's key, and
//! could sign for any name.

use std::path::Path;
use std::time::{Duration, SystemTime};

use anyhow::{Context as _, Result, bail};
use evermint_files::{CERTIFICATES_MAX, PrivateKey, SECRET_MAX};
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyPair, KeyUsagePurpose, PKCS_ECDSA_P256_SHA256,
};

use super::host::Host;

const DAY: Duration = Duration::from_secs(86_400);

const CA_LIFETIME_DAYS: u32 = 20 * 365;

/// Apple's systems refuse a certificate that is valid for more than 825 days, also from a private CA.
const LIFETIME_DAYS: u32 = 820;

/// Each further host's certificate expires this much earlier, so that they never fail together.
const STAGGER_DAYS: u32 = 30;

/// After this many hosts, the lifetimes repeat.
const STAGGERED_HOSTS_MAX: u32 = 12;

/// A certificate and its private key, in PEM.
pub(super) struct Issued {
    pub(super) certificate: String,
    pub(super) key: String,
    pub(super) expires_at: SystemTime,
}

/// A CA that can sign.
pub(super) struct Authority(Issuer<'static, KeyPair>);

impl Authority {
    /// Creates the files' contents for a new CA.
    pub(super) fn generate() -> Result<Issued> {
        let (mut params, expires_at) = params("Evermint API CA", Vec::new(), CA_LIFETIME_DAYS)?;
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];

        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
        // With equal names, clients would report a bad signature for another cluster's certificate,
        // and not an unknown CA.
        let id = evermint_core::cluster_ca::sha256(key.public_key_raw());
        let id = u32::from_be_bytes([id[0], id[1], id[2], id[3]]);
        let name = format!("Evermint API CA {id:08x}");
        params.distinguished_name.push(DnType::CommonName, name);

        Ok(Issued {
            certificate: params.self_signed(&key)?.pem(),
            key: key.serialize_pem(),
            expires_at,
        })
    }

    /// Reads a CA, which another program may have made.
    pub(super) fn read(certificate_file: &Path, key_file: &Path) -> Result<Self> {
        let unreadable = |path: &Path| format!("cannot read {}", path.display());
        let certificates = evermint_files::read(certificate_file, CERTIFICATES_MAX)
            .map_err(anyhow::Error::new)
            .and_then(|bytes| Ok(evermint_files::certificates(&bytes)?))
            .with_context(|| unreadable(certificate_file))?;
        let key = evermint_files::read(key_file, SECRET_MAX)
            .map_err(anyhow::Error::new)
            .and_then(|bytes| Ok(PrivateKey::parse(&bytes, None)?))
            .with_context(|| unreadable(key_file))?;

        let Some(certificate) = certificates.iter().find(|der| key.belongs_to(der)) else {
            bail!(
                "{} is not the key of {}",
                key_file.display(),
                certificate_file.display()
            );
        };
        let issuer = KeyPair::try_from(&key.der())
            .and_then(|key| Issuer::from_ca_cert_der(certificate, key))
            .with_context(|| format!("cannot sign with {}", key_file.display()))?;
        Ok(Self(issuer))
    }

    /// Issues a certificate for `host` and the `shared` names. `rank` is the host's position among
    /// all hosts.
    pub(super) fn issue(&self, host: &Host, shared: &[Host], rank: u32) -> Result<Issued> {
        let names = std::iter::once(host).chain(shared).map(Host::to_string);
        let days = LIFETIME_DAYS - STAGGER_DAYS * (rank % STAGGERED_HOSTS_MAX);
        let (mut params, expires_at) = params("Evermint replica", names.collect(), days)?;
        params.is_ca = IsCa::ExplicitNoCa;
        params.use_authority_key_identifier_extension = true;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];

        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
        Ok(Issued {
            certificate: params.signed_by(&key, &self.0)?.pem(),
            key: key.serialize_pem(),
            expires_at,
        })
    }
}

/// Also returns the time of expiry. The certificate is valid from a day ago, for clocks that are behind.
fn params(subject: &str, names: Vec<String>, days: u32) -> Result<(CertificateParams, SystemTime)> {
    let now = SystemTime::now();
    let expires_at = now + DAY * days;

    let mut params = CertificateParams::new(names)?;
    params.not_before = (now - DAY).into();
    params.not_after = expires_at.into();
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, subject);
    Ok((params, expires_at))
}
