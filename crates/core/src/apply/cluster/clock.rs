//! Records [jumps and corrections](crate::clock_changes) of the cluster clock, and moves the
//! deadlines that they affect.
//!
//! A *jump* is an advance of the cluster clock that the leader's monotonic clock did not measure. A
//! *correction* records that the cluster clock is ahead of real time. Where the two cancel each
//! other, that time never passed, so it is *refunded*: the deadlines of sandboxes, clients, join
//! tokens and replaced keys move later by that amount.

use std::sync::Arc;
use std::time::Duration;

use crate::apply::{Tx, changed};
use crate::client::{ClientAuthMethod, OAuthClient};
use crate::clock_changes::{ChangeKind, ClockChanges, JUMP_MIN};
use crate::cluster_ca::JoinToken;
use crate::command::{CorrectClock, Outcome};
use crate::credential::Credential;
use crate::provider::Sandbox;
use crate::record::Key;
use crate::revocation::{Revocation, Stage};
use crate::signing::SigningKey;
use crate::time::UnixMs;
use crate::version::Feature;
use crate::webhook::Webhook;

impl Tx<'_> {
    /// Records that the stamp of this command is ahead of the `measured` time. Returns whether that
    /// is a new jump.
    pub(crate) fn note_clock_jump(&mut self, measured: UnixMs) -> bool {
        // The leader reports a jump in each entry that it writes before it has applied the first of
        // them.
        let recorded_until = self.state.meta.clock_changes.last_jump_at();
        let start = measured.max(recorded_until.unwrap_or_default());
        let length = self.stamp.at.since(start);
        if length < JUMP_MIN || !self.state.has(Feature::ClockChanges) {
            return false;
        }

        self.extend_revocations(length);
        self.record_clock_change(ChangeKind::Jump, length);
        true
    }

    /// Records how far the cluster clock is ahead of real time. The cluster clock itself does not
    /// change.
    pub(crate) fn correct_clock(&mut self, command: &CorrectClock) -> Outcome {
        let ahead_ms = command.ahead_ms;
        let before_ms = std::mem::replace(&mut self.state.meta.clock_ahead_ms, ahead_ms);
        if before_ms == ahead_ms {
            return changed(false);
        }

        self.move_dated_values(|at| {
            let date = at.to_date(Duration::from_millis(before_ms));
            date.to_cluster_time(Duration::from_millis(ahead_ms))
        });
        if ahead_ms > before_ms && self.state.has(Feature::ClockChanges) {
            let length = Duration::from_millis(ahead_ms - before_ms);
            self.record_clock_change(ChangeKind::Correction, length);
        }

        self.audit_change("correct-clock", format_args!("{ahead_ms} ms ahead"));
        changed(true)
    }

    /// Moves each expiry that an operator entered as a date, so that it means the same date after a
    /// correction. `corrected` maps the old cluster time to the new one.
    fn move_dated_values(&mut self, corrected: impl Fn(UnixMs) -> UnixMs) {
        let mut credentials: Vec<_> = self
            .state
            .credentials_of_named_providers()
            .chain(
                self.state
                    .connections_expiring(UnixMs(0)..=UnixMs(u64::MAX)),
            )
            .cloned()
            .collect();
        credentials.sort_by(|a, b| a.id.cmp(&b.id));

        for stored in &credentials {
            let dated = stored.value.as_ref().filter(|value| value.expires_by_date);
            let Some(end) = dated.and_then(|value| value.expires_at) else {
                continue;
            };

            let mut credential = Credential::clone(stored);
            if let Some(value) = &mut credential.value {
                value.expires_at = Some(corrected(end));
            }
            if let Some(refresh) = &mut credential.refresh {
                refresh.set_schedule(self.scheduler(refresh).after_clock_correction(&corrected));
            }
            credential.touched = self.stamp.position;
            self.put_credential(credential);
        }
    }

    /// Keeps open revocations from being given up because of a jump. They could not be tried during
    /// that time anyway.
    fn extend_revocations(&mut self, jump: Duration) {
        for stored in self.state.revocations.clone().values() {
            let mut revocation = Revocation::clone(stored);
            let Stage::Open(work) = &mut revocation.stage else {
                continue;
            };

            // Move both the time limit, and the expiry after which no request would be sent.
            work.until = work.until + jump;
            work.needless_from = work.needless_from.map(|expiry| expiry + jump);
            self.put_revocation(revocation);
        }
    }

    /// Stores a jump or a correction, and extends the deadlines by the time that it shows never to
    /// have passed.
    fn record_clock_change(&mut self, kind: ChangeKind, length: Duration) {
        let changes = &mut self.state.meta.clock_changes;
        let before = changes.clone();
        changes.record(kind, self.stamp.at, length);
        let refund = Refund {
            before,
            after: changes.clone(),
        };

        self.refund_sandboxes(&refund);
        self.update_suspensions();
        self.refund_clients(&refund);
        self.refund_join_tokens(&refund);
        self.refund_signing_keys(&refund);
        self.refund_webhook_keys(&refund);
    }

    fn refund_sandboxes(&mut self, refund: &Refund) {
        for stored in self.state.sandboxes.clone().values() {
            let expires_at = stored
                .expires_at
                .map(|end| end + refund.since(stored.ttl_from));
            if expires_at != stored.expires_at {
                self.put_sandbox(Sandbox {
                    expires_at,
                    touched: self.stamp.position,
                    ..Sandbox::clone(stored)
                });
            }
        }
    }

    fn refund_clients(&mut self, refund: &Refund) {
        for stored in self.state.clients.clone().values() {
            let mut client = OAuthClient::clone(stored);

            let start = client.created_at.max(client.expiry_changed_at);
            if let Some(end) = &mut client.config.expires_at {
                *end = *end + refund.since(start);
            }
            if let ClientAuthMethod::Secrets(secrets) = &mut client.config.login {
                for secret in secrets {
                    secret.expires_at = secret.expires_at.map(|end| refund.moved(end));
                }
            }

            if client != **stored {
                self.put_client(client);
            }
        }
    }

    fn refund_join_tokens(&mut self, refund: &Refund) {
        for (id, stored) in &self.state.join_tokens.clone() {
            let token = JoinToken {
                expires_at: refund.moved(stored.expires_at),
                ..JoinToken::clone(stored)
            };
            self.put_join_token(*id, token);
        }
    }

    fn refund_signing_keys(&mut self, refund: &Refund) {
        for (id, stored) in &self.state.signing_keys.clone() {
            let key = SigningKey {
                replaced_at: stored.replaced_at.map(|at| refund.moved(at)),
                ..SigningKey::clone(stored)
            };
            self.touched.insert(Key::SigningKey(*id));
            self.state.signing_keys.insert(*id, Arc::new(key));
        }
    }

    fn refund_webhook_keys(&mut self, refund: &Refund) {
        for stored in self.state.webhooks.all.clone().values() {
            let mut webhook = Webhook::clone(stored);
            if let Some((_, until)) = &mut webhook.former_key {
                *until = refund.moved(*until);
                self.put_webhook(webhook);
            }
        }
    }
}

/// The recorded clock changes before and after a new one. Their difference is the time by which
/// deadlines are extended.
struct Refund {
    before: ClockChanges,
    after: ClockChanges,
}

impl Refund {
    /// The extension for a lifetime that began at `start`. It excludes what earlier clock changes
    /// have already refunded.
    fn since(&self, start: UnixMs) -> Duration {
        let undone = self.after.undone_since(start);
        undone.saturating_sub(self.before.undone_since(start))
    }

    /// Moves a deadline whose start is unknown. Only the changes after the deadline count, because
    /// its lifetime has certainly begun before those.
    fn moved(&self, deadline: UnixMs) -> UnixMs {
        deadline + self.since(deadline)
    }
}
