//! Finds the user's variables that hold the secret of an attached provider under another name.
//!
//! A program that reads such a variable bypasses the agent with the real secret. The variable stays,
//! because the program may depend on it.

use std::collections::BTreeMap;

use evermint_client::{Credential, Snapshot};

use crate::rivals::rival_variables;

/// A shorter value, such as the dummy key of a local server, can match by chance.
const LENGTH_MIN: usize = 8;

/// A variable of the user with a provider's secret.
#[derive(Clone, Debug)]
pub struct OwnSecret {
    /// The variable's name.
    pub variable: String,
    /// The provider's name.
    pub provider: String,
    /// The variable in which the program has the placeholder.
    pub key: String,
}

impl OwnSecret {
    /// How a program gets the placeholder under this name.
    pub fn remedy(&self) -> String {
        let Self { variable, key, .. } = self;
        format!("to give it a placeholder there, run it as sh -c '{variable}=${key} exec PROGRAM'")
    }
}

/// Those of the user's `variables` that the agent neither removes nor replaces with one of `set`.
pub fn own_secrets(
    snapshot: &Snapshot,
    variables: &BTreeMap<String, String>,
    set: &BTreeMap<String, String>,
) -> Vec<OwnSecret> {
    let rivals = rival_variables(snapshot);
    let is_kept = |name: &String| {
        let is_plain = name.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'_');
        is_plain
            && !name.starts_with("EVERMINT_")
            && !set.contains_key(name)
            && !rivals.contains(name)
    };

    let kept = variables
        .iter()
        .filter(|(name, value)| is_kept(name) && !value.is_empty());
    let secrets = kept.filter_map(|(name, value)| {
        let credential = snapshot
            .credentials()
            .find(|c| is_secret_of(*c, name, value))?;
        Some(OwnSecret {
            variable: name.clone(),
            provider: credential.provider().to_owned(),
            key: credential.key().to_owned(),
        })
    });
    secrets.collect()
}

/// The agent never has the material with which a token is minted, so the profile lists its names.
fn is_secret_of(credential: Credential<'_>, name: &str, value: &str) -> bool {
    let token = credential
        .token()
        .value()
        .and_then(|token| token.expose_str());
    token.is_some_and(|token| token.len() >= LENGTH_MIN && value.contains(token))
        || credential
            .secret_variables()
            .iter()
            .any(|known| known == name)
}
