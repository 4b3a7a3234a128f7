//! Prepares the cryptographic part of key rotations; the caller decides when to rotate.
//!
//! The results are based on a state that may change before they are applied. Each one contains the
//! nonce that it replaces, so `apply` skips values that have changed.

use evermint_core::credential::Credential;
use evermint_core::keys::{self, Place, Resealed, Rewrapped};
use evermint_core::secret::{DataKeyId, Sealed, WrappedKey};
use evermint_core::state::State;

use crate::{Context, Error, Keyring, generate_data_key};

/// Creates the next data key, wrapped with the same KEK as the newest one.
///
/// # Errors
/// [`Error::NoDataKey`] before the bootstrap; [`Error::WrongKek`] if the KEK is not available.
pub fn next_data_key(keyring: &Keyring, state: &State) -> Result<(DataKeyId, WrappedKey), Error> {
    let (newest, under) = keys::newest(state).ok_or(Error::NoDataKey)?;
    let wrapped = generate_data_key(keyring.kek(newest, &under.kek)?)?;
    Ok((DataKeyId(newest.0 + 1), wrapped))
}

/// Wraps all data keys that use another KEK with the current one.
///
/// # Errors
/// [`Error::WrongKek`] or [`Error::DamagedDataKey`] for the first key that cannot be unwrapped.
pub fn rewrap(keyring: &Keyring, state: &State) -> Result<Vec<Rewrapped>, Error> {
    let mut rewrapped = Vec::new();
    for (&key, wrapped) in &state.data_keys {
        if wrapped.kek != keyring.kek_name() {
            let (from, to) = (wrapped.nonce, keyring.rewrap(key, wrapped)?);
            rewrapped.push(Rewrapped { key, from, to });
        }
    }
    Ok(rewrapped)
}

/// A secret that is sealed with an old data key.
pub struct Stale<'a> {
    place: Place,
    sealed: &'a Sealed,
}

/// All secrets that are sealed with an older data key than the newest.
pub fn stale(state: &State) -> impl Iterator<Item = Stale<'_>> {
    only_stale(state, keys::sealed(state))
}

/// The [`stale`] secrets of one credential.
pub fn stale_in<'a>(
    state: &State,
    credential: &'a Credential,
) -> impl Iterator<Item = Stale<'a>> + use<'a> {
    only_stale(state, keys::sealed_in_credential(credential))
}

/// The [`stale`] secrets in other records than credentials.
pub fn stale_outside_credentials(state: &State) -> impl Iterator<Item = Stale<'_>> {
    only_stale(state, keys::sealed_outside_credentials(state))
}

/// The number of [`stale`] secrets. Its cost does not grow with the number of connections.
pub fn stale_count(state: &State) -> usize {
    let mut counts = keys::sealed_under(state);
    counts.pop_last();
    counts.into_values().sum()
}

fn only_stale<'a, I: Iterator<Item = (Place, &'a Sealed)>>(
    state: &State,
    secrets: I,
) -> impl Iterator<Item = Stale<'a>> + use<'a, I> {
    let newest = keys::newest(state).map(|(id, _)| id);
    secrets
        .filter(move |(_, sealed)| Some(sealed.key) < newest)
        .map(|(place, sealed)| Stale { place, sealed })
}

impl Stale<'_> {
    /// The place of the secret.
    pub fn place(&self) -> &Place {
        &self.place
    }

    /// Seals the secret again with the newest data key of `keyring`.
    ///
    /// # Errors
    /// As [`Keyring::open`] and [`Keyring::seal`].
    pub fn reseal(self, keyring: &Keyring) -> Result<Resealed, Error> {
        let context = Context::from(&self.place);
        let clear = keyring.open(&context, self.sealed)?;
        Ok(Resealed {
            from: self.sealed.id(),
            to: keyring.seal(&context, &clear)?,
            place: self.place,
        })
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use evermint_core::apply::apply;
    use evermint_core::command::{
        AddDataKey, Bootstrap, Command, CreateProvider, Done, Proposal, Reseal, RewrapDataKeys,
        StaticValue, UpdateProvider,
    };
    use evermint_core::id::{
        CredentialId, CredentialKey, InstallationId, Name, ProviderId, ProviderType, RequestId,
        Workspace,
    };
    use evermint_core::secret::Secret;
    use evermint_core::settings::Settings;
    use evermint_core::time::UnixMs;

    use super::*;
    use crate::{Kek, generate_data_key};

    struct World {
        state: State,
        requests: u128,
    }

    impl World {
        fn new(kek: &Kek) -> Self {
            let mut world = Self {
                state: State::default(),
                requests: 0,
            };
            let bootstrap = Command::Bootstrap(Bootstrap {
                settings: Settings::default(),
                data_key: DataKeyId(1),
                wrapped: generate_data_key(kek).unwrap(),
                installation: InstallationId(1),
                peer_address: String::new(),
                api_address: String::new(),
            });
            world.done(bootstrap);
            world
        }

        fn done(&mut self, command: Command) -> Done {
            self.requests += 1;
            let request = RequestId(self.requests);
            let proposal = Proposal {
                request,
                by: None,
                command,
            };
            let (answer, _) = apply(&mut self.state, &proposal, UnixMs(1));
            answer.outcome.unwrap()
        }

        fn rotate(&mut self, keyring: &Keyring) {
            let (id, wrapped) = next_data_key(keyring, &self.state).unwrap();
            self.done(Command::AddDataKey(AddDataKey { id, wrapped }));
            keyring.follow(&self.state).unwrap();
        }

        fn set(&mut self, keyring: &Keyring, value: &str) {
            let sealed = keyring.seal(&Context::value(&id(), &id().key), &Secret::from(value));
            let value = StaticValue {
                sealed: sealed.unwrap(),
                expires_at: None,
            };
            let credentials = BTreeMap::from([(id().key, Some(value))]);
            self.done(Command::UpdateProvider(UpdateProvider {
                id: ProviderId(1),
                expected_version: None,
                config: BTreeMap::new(),
                credentials,
                expires_at: BTreeMap::new(),
            }));
        }

        fn value(&self, keyring: &Keyring) -> (DataKeyId, Secret) {
            let value = self.state.credentials[&id()].value.as_ref().unwrap();
            let sealed = &value.outputs[&id().key];
            let clear = keyring.open(&Context::value(&id(), &id().key), sealed);
            (sealed.key, clear.unwrap())
        }
    }

    fn id() -> CredentialId {
        CredentialId {
            provider: ProviderId(1),
            key: CredentialKey::new("TOKEN").unwrap(),
        }
    }

    fn create(world: &mut World) {
        world.done(Command::CreateProvider(CreateProvider {
            id: ProviderId(1),
            workspace: Workspace::default_workspace(),
            name: Name::new("p").unwrap(),
            kind: ProviderType::new("generic").unwrap(),
            config: BTreeMap::new(),
            credentials: BTreeMap::new(),
            refreshes: Default::default(),
        }));
    }

    #[test]
    fn after_a_rotation_of_data_keys_every_secret_rests_under_the_new_one() {
        let kek = Kek::generate().unwrap();
        let keyring = Keyring::new(kek.clone());
        let mut world = World::new(&kek);
        keyring.follow(&world.state).unwrap();
        create(&mut world);
        world.set(&keyring, "hunter2");
        assert_eq!(stale(&world.state).count(), 0);

        world.rotate(&keyring);
        let items: Vec<_> = stale(&world.state)
            .map(|stale| stale.reseal(&keyring).unwrap())
            .collect();
        // A reseal prepared before a change does not restore the old value.
        let late = items.clone();
        assert_eq!(
            world.done(Command::Reseal(Reseal { items })),
            Done::Resealed(1)
        );
        assert_eq!(stale(&world.state).count(), 0);
        let (under, clear) = world.value(&keyring);
        assert_eq!((under, clear.expose()), (DataKeyId(2), &b"hunter2"[..]));

        world.set(&keyring, "hunter3");
        assert_eq!(
            world.done(Command::Reseal(Reseal { items: late })),
            Done::Resealed(0)
        );
        assert_eq!(world.value(&keyring).1.expose(), b"hunter3");
    }

    #[test]
    fn after_a_rotation_of_the_kek_the_new_one_opens_everything_alone() {
        let (old, new) = (Kek::generate().unwrap(), Kek::generate().unwrap());
        let before = Keyring::new(old.clone());
        let mut world = World::new(&old);
        before.follow(&world.state).unwrap();
        create(&mut world);
        world.set(&before, "hunter2");
        world.rotate(&before);

        let both = Keyring::new(new.clone()).with_former(old.clone());
        both.follow(&world.state).unwrap();
        let keys = rewrap(&both, &world.state).unwrap();
        assert_eq!(keys.len(), 2);
        let joined = world.state.meta.next_replica;
        world.done(Command::RewrapDataKeys(RewrapDataKeys { joined, keys }));
        assert!(rewrap(&both, &world.state).unwrap().is_empty());

        let after = Keyring::new(new);
        after.follow(&world.state).unwrap();
        assert_eq!(world.value(&after).1.expose(), b"hunter2");
        let error = Keyring::new(old).follow(&world.state).unwrap_err();
        assert!(matches!(error, Error::WrongKek { .. }), "{error}");
    }
}
