//! Checks the expiry of the TLS certificates that a replica uses, for the monitor, the metrics and
//! the readiness probe. Also checks its peer certificate as the other replicas do.

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::PathBuf;

use evermint_console::TlsFiles;
use evermint_core::state::State;
use evermint_core::time::CalendarMs;
use evermint_files::{validity, validity_date};
use evermint_proto::v1::ClusterCheck;
use evermint_runtime::external_file;

use super::{critical, warning};
use crate::settings::Settings;

/// A certificate is reported this many seconds before its expiry, or in the last quarter of its
/// lifetime if that is shorter.
const NOTICE_SECONDS: i64 = 14 * 86_400;

/// The validity of each certificate in Unix seconds, by its use.
#[derive(Default)]
pub(crate) struct Certificates {
    by_use: BTreeMap<&'static str, Range<i64>>,
    logged: String,
    /// The check `peer-certificate`; `None` unless there are peers and certificate files for them.
    pub(super) peer_check: Option<ClusterCheck>,
}

impl Certificates {
    /// Reads the configured certificates, and skips those that cannot be read.
    pub(super) async fn read(settings: &Settings, state: &State) -> Self {
        let built_in = || validity(&state.cluster_ca.as_ref()?.certificate);

        let first_end = |chain: Vec<Range<i64>>| chain.into_iter().min_by_key(|valid| valid.end);

        // The API's own certificate is apart, because a client may have another path than its chain.
        let mut api = chain(&settings.api_tls_cert, &settings.api_tls_key).await;
        let leaf = (!api.is_empty()).then(|| api.remove(0));
        api.extend(api_authority(settings).await);

        let found = [
            ("api", leaf),
            ("api-ca", first_end(api)),
            (
                "console",
                first_end(chain(&settings.console_tls_cert, &settings.console_tls_key).await),
            ),
            (
                "peer",
                first_end(chain(&settings.peer_tls_cert, &settings.peer_tls_key).await),
            ),
            (
                "peer-ca",
                authority(&settings.peer_tls_ca).await.or_else(built_in),
            ),
            ("client-ca", authority(&settings.api_client_ca).await),
        ];

        let by_use = found
            .into_iter()
            .filter_map(|(name, valid)| Some((name, valid?)))
            .collect();
        Self {
            by_use,
            peer_check: check_as_peers(settings, state).await,
            ..Self::default()
        }
    }

    /// Takes over the certificates in `read`, and logs a new finding. Like the listeners, it keeps
    /// the former certificate while its files cannot be used.
    pub(super) fn update(&mut self, read: Self, now: CalendarMs) {
        if read.by_use.contains_key("api") {
            self.by_use.remove("api-ca");
        }
        self.by_use.extend(read.by_use);
        self.peer_check = read.peer_check;
        let ClusterCheck {
            finding, remedy, ..
        } = self.check(now);
        if !finding.is_empty() && finding != self.logged {
            tracing::warn!("{finding}; {remedy}");
        }
        self.logged = finding;
    }

    /// The seconds until each certificate expires; negative if it has expired.
    pub(crate) fn remaining(&self, now: CalendarMs) -> impl Iterator<Item = (&'static str, i64)> {
        let now = (now.0 / 1_000).cast_signed();
        self.by_use
            .iter()
            .map(move |(name, valid)| (*name, valid.end - now))
    }

    pub(super) fn check(&self, now: CalendarMs) -> ClusterCheck {
        let notice = |valid: &Range<i64>| NOTICE_SECONDS.min((valid.end - valid.start) / 4);
        let due = self
            .remaining(now)
            .filter(|(name, left)| *left < notice(&self.by_use[name]));
        let remedy = "replace its files, which are read again without a restart";
        match due.min_by_key(|(_, left)| *left) {
            Some((name, ..0)) => critical(
                "certificates",
                Some(format!(
                    "the {name} certificate has expired at {}",
                    validity_date(self.by_use[name].end)
                )),
                remedy,
            ),
            first => {
                let finding = first.map(|(name, left)| {
                    format!(
                        "the {name} certificate expires within {} hours",
                        left / 3_600 + 1
                    )
                });
                warning("certificates", finding, remedy)
            }
        }
    }
}

/// A fault is only a warning, because the replica may still be using its last good certificate.
/// `doctor` knows this check by its name.
async fn check_as_peers(settings: &Settings, state: &State) -> Option<ClusterCheck> {
    if state.replicas.len() < 2 && settings.peers.is_empty() {
        return None;
    }

    let files = settings.peer_tls_files()?;
    let path = files.certificate.clone();
    let address = settings.peer_advertise.clone();
    let checked = external_file::access(&path, move || files.check(address.as_deref()))
        .await
        .ok()?;
    Some(warning(
        "peer-certificate",
        checked.err().map(|error| error.to_string()),
        "correct the file, which is read again without a restart",
    ))
}

/// The validity of each certificate in a chain, or nothing unless it matches its key.
async fn chain(certificate: &Option<PathBuf>, key: &Option<PathBuf>) -> Vec<Range<i64>> {
    let (Some(path), Some(key)) = (certificate, key.clone()) else {
        return Vec::new();
    };
    let files = TlsFiles {
        certificate: path.clone(),
        key,
        ca: None,
    };
    match external_file::access(path, move || files.read()).await {
        Ok(Ok(parsed)) => parsed
            .identity
            .cert
            .iter()
            .filter_map(|der| validity(der))
            .collect(),
        Ok(Err(_)) | Err(_) => Vec::new(),
    }
}

/// Clients refuse the API when its CA has expired.
async fn api_authority(settings: &Settings) -> Option<Range<i64>> {
    let certificate = settings.api_tls_cert.clone()?;
    let find = move || evermint_process::input::authority_beside(&certificate);
    let (_, der) = external_file::access(settings.api_tls_cert.as_ref()?, find)
        .await
        .ok()??;
    validity(&der)
}

/// While a CA is being replaced, its file also has the old one, so the latest expiry counts.
async fn authority(path: &Option<PathBuf>) -> Option<Range<i64>> {
    let file = path.clone()?;
    let read = move || evermint_process::input::certificates(&file);
    let all = external_file::access(path.as_ref()?, read)
        .await
        .ok()?
        .ok()?;
    all.iter()
        .filter_map(|der| validity(der))
        .max_by_key(|valid| valid.end)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_certificate_is_reported_after_its_usual_renewal_and_before_its_end() {
        for (lifetime, hour, expected) in [
            (2_160, 1_800, None),
            (2_160, 1_900, Some(false)),
            (24, 17, None),
            (24, 19, Some(false)),
            (24, 25, Some(true)),
        ] {
            let certificates = Certificates {
                by_use: [("api", 0..lifetime * 3_600)].into(),
                ..Certificates::default()
            };
            let check = certificates.check(CalendarMs(hour * 3_600_000));
            assert_eq!(
                (!check.finding.is_empty()).then_some(check.critical),
                expected,
                "hour {hour} of {lifetime}"
            );
        }
    }
}
