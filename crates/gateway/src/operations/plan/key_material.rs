//! Completes material that contains a private key: selects the client authentication that goes with
//! it.

use std::collections::BTreeMap;

use evermint_core::profile::MaterialSpec;
use evermint_core::profile::refresh::Plan;
use evermint_core::secret::Secret;

const CLIENT_KEY: &str = "client_private_key";
const CLIENT_AUTH: &str = "client_auth";

/// Selects the client authentication for a key.
pub(crate) fn complete(
    declared: &[MaterialSpec],
    public: &mut BTreeMap<String, String>,
    secrets: &BTreeMap<String, Secret>,
) {
    // The default of a profile is for clients with a secret.
    let has_default = |m: &MaterialSpec| m.name == CLIENT_AUTH && m.default.is_some();
    if secrets.contains_key(CLIENT_KEY) && declared.iter().any(has_default) {
        let auth = public.entry(CLIENT_AUTH.to_owned());
        auth.or_insert_with(|| "private_key_jwt".to_owned());
    }
}

/// Lets a private key stand for the client secret that a profile requires.
pub(crate) fn waive_secret(plan: &mut Plan) {
    if plan.secrets.contains_key(CLIENT_KEY) {
        plan.errors.retain(|error| error.field != "client_secret");
    }
}
