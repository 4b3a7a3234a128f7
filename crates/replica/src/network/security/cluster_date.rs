//! Verifies the certificates of peers by the cluster's date as well as by the local clock.
//!
//! If a replica relied on its own clock alone, one wrong clock would cut it off as soon as a peer
//! presents a new certificate. The cluster's date follows the clocks of a majority, but a replica
//! that has just started knows only the date of its newest entry. So a certificate is accepted if
//! it is valid by either of the two.

use std::fmt;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use evermint_core::time::{CalendarMs, UnixMs};
use evermint_tls::{ClientAuth, client_config, provider, server_config};
use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{ClientCertVerifierBuilder, VerifierBuilderError, WebPkiClientVerifier};
use rustls::sign::CertifiedKey;
use rustls::{
    ClientConfig, DigitallySignedStruct, DistinguishedName, RootCertStore, ServerConfig,
    SignatureScheme,
};

use crate::error::Error;
use crate::storage::view::Views;
use crate::time::clock::SharedClock;

/// The date according to the cluster, as far as this replica knows it.
#[derive(Clone)]
pub(crate) struct ClusterDate {
    clock: SharedClock,
    views: Arc<Views>,
}

/// Whether a peer may connect without a certificate, as a new replica does to ask for its first
/// one.
#[derive(Clone, Copy)]
pub(super) enum PeerCertificate {
    Optional,
    Required,
}

impl ClusterDate {
    pub(crate) fn new(clock: SharedClock, views: Arc<Views>) -> Self {
        Self { clock, views }
    }

    /// The later of the local clock and the cluster's date. Peers would reject a certificate whose
    /// lifetime was counted from a clock that is behind.
    pub(super) fn latest(&self) -> SystemTime {
        let by_cluster = SystemTime::UNIX_EPOCH + self.since_epoch().unwrap_or_default();
        by_cluster.max(SystemTime::now())
    }

    /// Whether a time in Unix seconds has passed by the cluster's date, which one wrong clock does
    /// not change.
    pub(super) fn has_passed(&self, seconds: i64) -> bool {
        self.since_epoch()
            .is_some_and(|date| date.as_secs().cast_signed() > seconds)
    }

    /// The configurations of mutual TLS with the peers whose certificates one of the `roots` has
    /// signed.
    pub(super) fn tls_configs(
        &self,
        identity: Arc<CertifiedKey>,
        roots: Arc<RootCertStore>,
        peer_certificate: PeerCertificate,
    ) -> Result<(Arc<ServerConfig>, Arc<ClientConfig>), Error> {
        let unusable = |error: VerifierBuilderError| {
            Error::Config(format!("tls: cannot use the CA of the replicas: {error}"))
        };

        let clients = WebPkiClientVerifier::builder_with_provider(roots.clone(), provider());
        let clients: ClientCertVerifierBuilder = match peer_certificate {
            PeerCertificate::Optional => clients.allow_unauthenticated(),
            PeerCertificate::Required => clients,
        };
        let clients = self.verifier(clients.build().map_err(unusable)?);
        let servers = WebPkiServerVerifier::builder_with_provider(roots, provider());
        let servers = self.verifier(servers.build().map_err(unusable)?);

        let server = server_config(identity.clone(), ClientAuth::Custom(clients))?;
        let client = client_config(servers, Some(identity))?;
        Ok((Arc::new(server), Arc::new(client)))
    }

    fn verifier<V: ?Sized>(&self, inner: Arc<V>) -> Arc<EitherDateVerifier<V>> {
        Arc::new(EitherDateVerifier {
            cluster_date: self.clone(),
            inner,
        })
    }

    /// Runs `verify` at the local time, and if that fails, at the cluster's date. Returns the first
    /// error.
    pub(super) fn verify_at_either<T>(
        &self,
        local_time: UnixTime,
        verify: impl Fn(UnixTime) -> Result<T, rustls::Error>,
    ) -> Result<T, rustls::Error> {
        verify(local_time).or_else(|error| match self.since_epoch() {
            Some(date) => verify(UnixTime::since_unix_epoch(date)).map_err(|_| error),
            None => Err(error),
        })
    }

    /// `None` while this replica has no entries.
    fn since_epoch(&self) -> Option<Duration> {
        let state = self.views.state();
        let has_entries = state.meta.clock > UnixMs(0);
        has_entries.then(|| state.date(self.clock.now()).since(CalendarMs(0)))
    }
}

/// Wraps one of rustls's verifiers, and changes only the time at which it checks certificates.
struct EitherDateVerifier<V: ?Sized> {
    cluster_date: ClusterDate,
    inner: Arc<V>,
}

impl<V: fmt::Debug + ?Sized> fmt::Debug for EitherDateVerifier<V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.inner.fmt(f)
    }
}

impl ServerCertVerifier for EitherDateVerifier<WebPkiServerVerifier> {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        self.cluster_date.verify_at_either(now, |time| {
            self.inner
                .verify_server_cert(certificate, intermediates, name, ocsp, time)
        })
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.inner
            .verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.inner
            .verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.inner.supported_verify_schemes()
    }
}

impl ClientCertVerifier for EitherDateVerifier<dyn ClientCertVerifier> {
    fn verify_client_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        self.cluster_date.verify_at_either(now, |time| {
            self.inner
                .verify_client_cert(certificate, intermediates, time)
        })
    }

    fn client_auth_mandatory(&self) -> bool {
        self.inner.client_auth_mandatory()
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.inner.root_hint_subjects()
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.inner
            .verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.inner
            .verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.inner.supported_verify_schemes()
    }
}

#[cfg(test)]
mod tests {
    use evermint_core::id::ReplicaId;
    use evermint_core::state::State;
    use evermint_core::time::millis;
    use rcgen::KeyPair;

    use super::super::cluster_ca::{CaSigner, generate_ca};
    use super::super::names;
    use super::*;
    use crate::storage::identity::ClusterId;
    use crate::time::clock::SystemClock;

    /// Whether a replica accepts a peer's certificate that expires on day 20,000. A cluster date of
    /// 0 means no entries.
    fn accepts(local_day: u32, cluster_day: u32) -> bool {
        let day = |number| Duration::from_secs(86_400) * number;
        let (cluster, peer) = (ClusterId(1), ReplicaId(2));

        let (ca, ca_key) = generate_ca().unwrap();
        let signer = CaSigner::new(&ca, &ca_key).unwrap();
        let ends = SystemTime::UNIX_EPOCH + day(20_000);
        let issued = signer.issue(cluster, peer, &KeyPair::generate().unwrap(), ends);

        let mut state = State::default();
        state.meta.clock = UnixMs(millis(day(cluster_day)));
        let clock = SharedClock::new(Arc::new(SystemClock));
        clock.observe(state.meta.clock);
        let date = ClusterDate::new(clock, Arc::new(Views::new(Arc::new(state), None)));

        let mut roots = RootCertStore::empty();
        roots.add(ca.into()).unwrap();
        let inner = WebPkiServerVerifier::builder_with_provider(roots.into(), provider());
        let name = ServerName::try_from(names::text(cluster, peer)).unwrap();
        let now = UnixTime::since_unix_epoch(day(local_day));
        date.verifier(inner.build().unwrap())
            .verify_server_cert(&issued.unwrap().certificate, &[], &name, &[], now)
            .is_ok()
    }

    #[test]
    fn one_wrong_clock_does_not_reject_a_valid_certificate() {
        assert!(accepts(19_000, 0), "a clock that is years behind");
        assert!(accepts(20_400, 19_999), "a clock that is a year ahead");
    }

    #[test]
    fn an_expired_certificate_is_rejected() {
        assert!(!accepts(20_001, 20_001));
        assert!(!accepts(20_001, 0));
    }
}
