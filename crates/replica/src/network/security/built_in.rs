//! Built-in certificates: each replica has a certificate of the cluster CA, and renews it long
//! before its expiry. The CA's key is in the replicated state, encrypted, so every member signs its
//! own certificate. An isolated replica, or one that was down for long, does not depend on other
//! replicas for that.

use std::sync::{Arc, Mutex, OnceLock};
use std::time::{Duration, SystemTime};

use evermint_core::cluster_ca::{ClusterCa, JoinTokenId, PinnedJoinToken, sha256};
use evermint_core::command::Refusal;
use evermint_core::id::ReplicaId;
use evermint_core::secret::Sealed;
use evermint_core::state::State;
use evermint_proto::replica::v1 as wire;
use evermint_runtime::lock;
use evermint_seal::{Context, Keyring};
use evermint_tls::{ClientAuth, client_config, provider, server_config};
use rcgen::KeyPair;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;
use rustls::{ClientConfig, RootCertStore, ServerConfig};
use tokio::sync::watch;
use tonic::Status;

use super::cluster_ca::{CaSigner, CertificateRequest, Issued, generate_ca, request, self_signed};
use super::cluster_date::{ClusterDate, PeerCertificate};
use super::join_identity::{JoinCertificate, JoinIdentity};
use super::joining_client::PinnedCaVerifier;
use super::names::CertificateNames;
use crate::config::{BuiltInTls, Config};
use crate::error::Error;
use crate::storage::identity::{DiskIdentity, Member};

/// A certificate is renewed after its lifetime divided by this number.
const RENEW_AT: u32 = 2;

/// A clock that goes back by less than this does not cause a renewal.
const CLOCK_TOLERANCE: Duration = Duration::from_secs(5);

/// Certificates that the cluster CA signs.
pub(crate) struct BuiltIn {
    keyring: Arc<Keyring>,
    pub(crate) lifetime: Duration,
    pub(crate) join_token: Option<PinnedJoinToken>,
    pub(crate) server: watch::Sender<Arc<ServerConfig>>,
    pub(crate) client: watch::Sender<Arc<ClientConfig>>,
    pub(crate) joining_client: watch::Sender<Arc<ClientConfig>>,
    date: ClusterDate,
    me: OnceLock<Member>,
    join_identity: Mutex<JoinIdentity>,
    current: Mutex<Option<CurrentCertificate>>,
}

/// The certificate in use.
struct CurrentCertificate {
    /// The digests of all trusted CAs; the first one signed the certificate.
    trusted_cas: Vec<[u8; 32]>,
    since: SystemTime,
    ends: SystemTime,
}

impl CurrentCertificate {
    /// Whether the certificate has to be renewed. This includes a clock that was set back before
    /// its start.
    fn is_due(&self, now: SystemTime) -> bool {
        let lifetime = self.ends.duration_since(self.since).unwrap_or_default();
        now + CLOCK_TOLERANCE < self.since || now >= self.since + lifetime / RENEW_AT
    }
}

impl BuiltIn {
    pub(super) fn new(
        config: &Config,
        tls: &BuiltInTls,
        identity: &DiskIdentity,
        date: ClusterDate,
    ) -> Result<Self, Error> {
        let join_identity = JoinIdentity::open(&config.data_dir, &config.keyring, identity)?;
        let certificate = self_signed(&join_identity.key).map_err(unusable)?;
        let placeholder = identity_of(certificate, None, &join_identity.key)?;
        let server = server_config(placeholder, ClientAuth::None)?;

        // No CA has this digest, so connections to members fail until this replica has its own
        // certificate.
        let client = client_config(Arc::new(PinnedCaVerifier::new(Some([0; 32]))), None)?;
        let ca = tls
            .join_token
            .as_ref()
            .map(|join_token| join_token.ca_digest);
        let joining_client = client_config(Arc::new(PinnedCaVerifier::new(ca)), None)?;

        Ok(Self {
            keyring: Arc::clone(&config.keyring),
            lifetime: tls.lifetime,
            join_token: tls.join_token.clone(),
            server: watch::channel(Arc::new(server)).0,
            client: watch::channel(Arc::new(client)).0,
            joining_client: watch::channel(Arc::new(joining_client)).0,
            date,
            me: OnceLock::new(),
            join_identity: Mutex::new(join_identity),
            current: Mutex::default(),
        })
    }

    pub(super) fn names(&self) -> Option<CertificateNames> {
        self.me.get().map(|me| CertificateNames::Ids(me.cluster))
    }

    /// Whether this replica can present a certificate: the state has the cluster CA, or the
    /// certificate from the join has not expired.
    pub(crate) fn has_certificate(&self, state: &State) -> bool {
        let join_identity = lock(&self.join_identity);
        let admitted = join_identity.admitted.as_ref();
        let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
        let is_good = |a: &JoinCertificate| now.is_ok_and(|now| now.as_secs() < a.ends);
        state.cluster_ca.is_some() || admitted.is_some_and(is_good)
    }

    /// Returns the certificate request of a new replica. Its key is on the disk before the request
    /// is sent.
    pub(crate) fn certificate_request(&self) -> Result<Vec<u8>, Error> {
        let join_identity = lock(&self.join_identity);
        join_identity.write()?;
        request(&join_identity.key).map_err(unusable)
    }

    /// Stores the cluster's response, if it is from the CA in the join token.
    pub(crate) fn store_join_response(&self, answer: &wire::JoinResponse) -> Result<(), String> {
        let expected = self
            .join_token
            .as_ref()
            .map(|join_token| join_token.ca_digest);
        if Some(sha256(&answer.ca)) != expected {
            return Err("the response is not signed by the CA of the join token".to_owned());
        }
        let mut join_identity = lock(&self.join_identity);
        let ends = (SystemTime::now() + self.lifetime).duration_since(SystemTime::UNIX_EPOCH);
        join_identity.admitted = Some(JoinCertificate {
            certificate: answer.certificate.to_vec(),
            ca: answer.ca.to_vec(),
            ends: ends.unwrap_or_default().as_secs(),
        });
        join_identity.write().map_err(|e| e.to_string())
    }

    /// Sets the identity of this replica, and installs its certificate. Until the local state has
    /// the cluster CA, it uses the certificate from the response to its join.
    pub(crate) fn set_member(&self, me: Member, state: &State) -> Result<(), Error> {
        self.me.get_or_init(|| me);

        // A member only calls `Hello` with it, also at a cluster that has replaced its CA.
        let unpinned = client_config(Arc::new(PinnedCaVerifier::new(None)), None)?;
        self.joining_client.send_replace(Arc::new(unpinned));

        let join_identity = lock(&self.join_identity);
        if state.cluster_ca.is_some() {
            join_identity.forget();
        } else if let Some(admitted) = &join_identity.admitted {
            let certificate = CertificateDer::from(admitted.certificate.clone());
            let ends = SystemTime::UNIX_EPOCH + Duration::from_secs(admitted.ends);
            let trusted_cas = [admitted.ca.as_slice()];
            self.install(
                Issued { certificate, ends },
                &trusted_cas,
                &join_identity.key,
            )?;
        }
        drop(join_identity);
        self.renew(state)
    }

    /// Signs a new certificate for this replica, if the cluster has a CA and the current
    /// certificate is due.
    pub(crate) fn renew(&self, state: &State) -> Result<(), Error> {
        let (Some(me), Some(ca)) = (self.me.get(), &state.cluster_ca) else {
            return Ok(());
        };
        let trusted_cas: Vec<&[u8]> = ca.trusted().collect();
        let now = self.date.latest();
        let is_good = |current: &CurrentCertificate| {
            let trusted = trusted_cas.iter().map(|certificate| sha256(certificate));
            trusted.eq(current.trusted_cas.iter().copied()) && !current.is_due(now)
        };
        if lock(&self.current).as_ref().is_some_and(is_good) {
            return Ok(());
        }

        let signer = self.signer(state, ca)?;
        let key = KeyPair::generate().map_err(unusable)?;
        let issued = signer.issue(me.cluster, me.replica, &key, now + self.lifetime);
        self.install(issued.map_err(unusable)?, &trusted_cas, &key)
    }

    /// Uses a certificate for new connections in both directions. The first of `trusted_cas` signed
    /// it.
    fn install(&self, issued: Issued, trusted_cas: &[&[u8]], key: &KeyPair) -> Result<(), Error> {
        let mut roots = RootCertStore::empty();
        for ca in trusted_cas {
            let ca = CertificateDer::from(ca.to_vec());
            roots.add(ca).map_err(evermint_tls::Error::Tls)?;
        }
        let signer = trusted_cas
            .first()
            .map(|a| CertificateDer::from(a.to_vec()));
        let identity = identity_of(issued.certificate, signer.as_ref(), key)?;
        let roots = Arc::new(roots);
        let (server, client) = self
            .date
            .tls_configs(identity, roots, PeerCertificate::Optional)?;

        *lock(&self.current) = Some(CurrentCertificate {
            trusted_cas: trusted_cas.iter().map(|a| sha256(a)).collect(),
            since: self.date.latest(),
            ends: issued.ends,
        });
        self.server.send_replace(server);
        self.client.send_replace(client);
        tracing::debug!("installed a new certificate");
        Ok(())
    }

    fn signer(&self, state: &State, ca: &ClusterCa) -> Result<CaSigner, Error> {
        let keys = state.data_keys.iter().map(|(id, key)| (*id, key.as_ref()));
        self.keyring.load(keys)?;
        let key = self.keyring.open(&Context::ClusterCa, &ca.key);
        CaSigner::new(&ca.certificate, &key?).map_err(unusable)
    }

    /// Checks the certificate request of a new replica.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT`; `UNAUTHENTICATED` without a token.
    pub(crate) fn check_join_request(
        &self,
        join: &wire::JoinRequest,
    ) -> Result<CheckedJoin, Status> {
        let token = Some(&join.token).filter(|token| token.len() == 32);
        let needed = || Status::unauthenticated(Refusal::JoinTokenNeeded.to_string());
        let token = token.ok_or_else(needed)?;
        let request = CertificateRequest::read(&join.certificate_request)
            .map_err(|_| Status::invalid_argument("certificate_request: cannot be read"))?;
        Ok(CheckedJoin {
            token: JoinTokenId(sha256(token)),
            key: request.digest(),
            request,
        })
    }

    /// Signs the first certificate of a new replica.
    ///
    /// # Errors
    /// `UNAVAILABLE` if this replica cannot sign yet.
    pub(crate) fn certify(
        &self,
        state: &State,
        me: Member,
        replica: ReplicaId,
        checked: &CheckedJoin,
    ) -> Result<(Vec<u8>, Vec<u8>), Status> {
        let ca = state.cluster_ca.as_ref();
        let ca = ca
            .ok_or_else(|| Status::unavailable("this replica has not loaded the cluster CA yet"))?;
        let cannot = |e: &dyn std::fmt::Display| {
            tracing::error!(error = %e, "cannot sign the certificate of a joining replica");
            Status::unavailable("this replica cannot sign certificates; its log says why")
        };
        let signer = self.signer(state, ca).map_err(|e| cannot(&e))?;
        let ends = self.date.latest() + self.lifetime;
        let issued = signer.issue(me.cluster, replica, checked.request.key(), ends);
        let issued = issued.map_err(|e| cannot(&e))?;
        Ok((issued.certificate.to_vec(), ca.certificate.clone()))
    }

    /// Returns the certificate and the sealed key of a new CA.
    ///
    /// # Errors
    /// If the data key cannot be used.
    pub(crate) fn new_ca(&self, state: &State) -> Result<(Vec<u8>, Sealed), Error> {
        let (certificate, key) = generate_ca().map_err(unusable)?;
        let keys = state.data_keys.iter().map(|(id, key)| (*id, key.as_ref()));
        self.keyring.load(keys)?;
        Ok((certificate, self.keyring.seal(&Context::ClusterCa, &key)?))
    }
}

/// The checked certificate request of a new replica.
pub(crate) struct CheckedJoin {
    pub(crate) token: JoinTokenId,
    /// SHA-256 of its public key.
    pub(crate) key: [u8; 32],
    request: CertificateRequest,
}

fn identity_of(
    certificate: CertificateDer<'static>,
    ca: Option<&CertificateDer<'static>>,
    key: &KeyPair,
) -> Result<Arc<CertifiedKey>, Error> {
    let mut chain = vec![certificate];
    chain.extend(ca.cloned());
    let key = PrivateKeyDer::Pkcs8(key.serialize_der().into());
    let identity = CertifiedKey::from_der(chain, key, &provider());
    Ok(Arc::new(identity.map_err(evermint_tls::Error::Tls)?))
}

fn unusable(error: rcgen::Error) -> Error {
    Error::Config(format!(
        "cannot create a certificate with the cluster CA: {error}"
    ))
}
