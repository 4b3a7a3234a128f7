//! Completes material that contains a private key: selects the client authentication that goes with
//! it, and converts the key to a form that older replicas can read.

use std::collections::BTreeMap;

use evermint_core::profile::MaterialSpec;
use evermint_core::profile::refresh::Plan;
use evermint_core::secret::Secret;
use evermint_core::version::Feature;
use evermint_files::{PrivateKey, certificates, certificates_pem, leaf_first};

const CLIENT_KEY: &str = "client_private_key";
const CLIENT_AUTH: &str = "client_auth";
const CERTIFICATE: &str = "client_certificate";

/// Selects the client authentication for a key, and stores keys in a form that every replica of a
/// cluster with this feature `level` reads. Material that cannot be read stays, for the checks of
/// the strategy.
pub(crate) fn complete(
    level: u32,
    declared: &[MaterialSpec],
    public: &mut BTreeMap<String, String>,
    secrets: &mut BTreeMap<String, Secret>,
) {
    // The default of a profile is for clients with a secret.
    let has_default = |m: &MaterialSpec| m.name == CLIENT_AUTH && m.default.is_some();
    if secrets.contains_key(CLIENT_KEY) && declared.iter().any(has_default) {
        let auth = public.entry(CLIENT_AUTH.to_owned());
        auth.or_insert_with(|| "private_key_jwt".to_owned());
    }
    if level < Feature::MaterialForms.level() {
        to_pem(public, secrets);
    }
}

/// Lets a private key stand for the client secret that a profile requires.
pub(crate) fn waive_secret(plan: &mut Plan) {
    if plan.secrets.contains_key(CLIENT_KEY) {
        plan.errors.retain(|error| error.field != "client_secret");
    }
}

/// Replicas without [`Feature::MaterialForms`] read only strict PEM, and only the first certificate
/// in it.
fn to_pem(public: &mut BTreeMap<String, String>, secrets: &mut BTreeMap<String, Secret>) {
    for (name, id, algorithm) in [
        (CLIENT_KEY, "client_key_id", "client_key_algorithm"),
        ("private_key", "private_key_id", "private_key_algorithm"),
    ] {
        let given = public.get(id).map(String::as_str);
        let text = secrets.get(name).map(Secret::expose);
        let Some(key) = text.and_then(|text| PrivateKey::parse(text, given).ok()) else {
            continue;
        };
        secrets.insert(name.to_owned(), Secret::from(key.pem().as_str()));

        // Put the certificate that belongs to the key first.
        let bundle = public.get_mut(CERTIFICATE).filter(|_| name == CLIENT_KEY);
        if let Some(bundle) = bundle
            && let Ok(all) = certificates(bundle.as_bytes())
        {
            *bundle = certificates_pem(&leaf_first(all, Some(&key)));
        }

        // PEM has no place for the id and the algorithm of a JWK, so they become material. Only an
        // RSA key has a choice of algorithms, and RS256 is its default.
        let is_choice = |name: &String| name != "RS256" && name.starts_with(['R', 'P']);
        for (field, value) in [(id, key.id), (algorithm, key.algorithm.filter(is_choice))] {
            if let (Some(value), false) = (value, secrets.contains_key(field)) {
                public.entry(field.to_owned()).or_insert(value);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// [RFC 8037 §A.1](https://www.rfc-editor.org/rfc/rfc8037#appendix-A.1), with an id.
    const JWK: &str = r#"{"kty":"OKP","crv":"Ed25519","kid":"k1",
        "d":"nWGxne_9WmC6hEr0kuwsxERJxWl7MmkZcDusAxyuf2A","x":"11qYAYKxCrfVS_7TyWQHOg7hcvPapiMlrwIaaPcHURo"}"#;

    #[test]
    fn a_jwk_is_stored_as_pem_until_every_replica_reads_it() {
        for (level, start, id) in [
            (
                Feature::MaterialForms.level() - 1,
                "-----BEGIN PRIVATE KEY-----\n",
                Some("k1"),
            ),
            (Feature::MaterialForms.level(), JWK, None),
        ] {
            let mut public = BTreeMap::new();
            let mut secrets = BTreeMap::from([(CLIENT_KEY.to_owned(), Secret::from(JWK))]);
            complete(level, &[], &mut public, &mut secrets);
            assert!(secrets[CLIENT_KEY].expose().starts_with(start.as_bytes()));
            assert_eq!(public.get("client_key_id").map(String::as_str), id);
        }
    }
}
