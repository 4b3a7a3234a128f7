//! Replaces the secrets of attached providers in the user's variables, under whatever name.

use std::collections::BTreeMap;

use evermint_client::Snapshot;

/// Those of the user's `variables` that have a provider's secret, with its placeholder instead.
pub fn concealed_variables(
    snapshot: &Snapshot,
    variables: &BTreeMap<String, String>,
) -> BTreeMap<String, String> {
    let mut concealed = BTreeMap::new();
    for (name, value) in variables {
        // The agent never has the material with which a token is minted, so the profile lists its
        // names.
        let mut credentials = snapshot.credentials();
        let value = match credentials.find(|c| c.secret_variables().contains(name)) {
            Some(credential) => snapshot.lasting_environment().remove(credential.key()),
            None => snapshot.conceal(value),
        };
        concealed.extend(value.map(|value| (name.clone(), value)));
    }
    concealed
}
