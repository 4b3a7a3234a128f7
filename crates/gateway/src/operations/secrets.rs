//! Encrypts, decrypts and fingerprints secrets for the operations.

use std::collections::BTreeMap;

use evermint_core::credential::{Credential, RefreshConfig};
use evermint_core::id::CredentialId;
use evermint_core::secret::{Sealed, Secret};
use evermint_core::spent::Fingerprint;
use evermint_core::state::State;
use evermint_seal::{Context, Keyring};

use crate::error::{self, Error};

/// Secret material by name.
pub(crate) type Secrets = BTreeMap<String, Secret>;

/// A keyring whose failures are logged, and not shown to the caller.
#[derive(Clone, Copy)]
pub(crate) struct Sealer<'k>(pub(crate) &'k Keyring);

impl Sealer<'_> {
    pub(crate) fn open(self, context: &Context<'_>, sealed: &Sealed) -> Result<Secret, Error> {
        self.0.open(context, sealed).map_err(|error| {
            tracing::error!(%error, "cannot decrypt a secret");
            error::internal("this replica cannot decrypt secrets; see its log")
        })
    }

    pub(crate) fn seal(self, context: &Context<'_>, secret: &Secret) -> Result<Sealed, Error> {
        self.0.seal(context, secret).map_err(|error| {
            tracing::error!(%error, "cannot encrypt a secret");
            error::internal("this replica cannot encrypt secrets; see its log")
        })
    }

    pub(crate) fn open_material(self, credential: &Credential) -> Result<Secrets, Error> {
        let material = credential.refresh.iter().flat_map(|r| &r.material);
        let opened = material.map(|(name, sealed)| {
            let secret = self.open(&Context::material(&credential.id, name), sealed)?;
            Ok((name.clone(), secret))
        });
        opened.collect()
    }

    pub(crate) fn seal_material(
        self,
        credential: &CredentialId,
        secrets: &Secrets,
    ) -> Result<BTreeMap<String, Sealed>, Error> {
        let sealed = secrets.iter().map(|(name, secret)| {
            let sealed = self.seal(&Context::material(credential, name), secret)?;
            Ok((name.clone(), sealed))
        });
        sealed.collect()
    }

    /// The value of a credential that is not minted.
    pub(crate) fn static_value(self, credential: &Credential) -> Result<Option<Secret>, Error> {
        let id = &credential.id;
        let value = credential.value.as_ref();
        let sealed = value
            .filter(|_| credential.refresh.is_none())
            .and_then(|v| v.outputs.get(&id.key));
        sealed
            .map(|sealed| self.open(&Context::value(id, &id.key), sealed))
            .transpose()
    }

    /// All *fingerprints* (keyed hashes) under which the cluster may know a refresh token. The
    /// first is the one to store.
    pub(crate) fn fingerprints(
        self,
        state: &State,
        config: &RefreshConfig,
        token: &Secret,
    ) -> Result<Vec<Fingerprint>, Error> {
        // Old stored fingerprints include the workspace,
        // so one is computed for each workspace that has tokens of the same token endpoint.
        let earlier = state.spent_tokens().workspaces(config).map(Some);
        let all = std::iter::once(None)
            .chain(earlier)
            .map(|workspace| self.0.fingerprint(workspace, token));
        all.collect::<Result<_, _>>()
            .map_err(|_| error::no_data_key())
    }
}
