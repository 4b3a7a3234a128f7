//! Finds the refresh token in the secret material of a refresh.
//!
//! The token is either an item of its own, or a field in the credentials file of gcloud.

use std::collections::BTreeMap;

use evermint_core::profile::google_file::GoogleFileType;
use evermint_core::secret::Secret;
use evermint_core::spent::REFRESH_TOKEN;
use serde::Deserialize;
use zeroize::Zeroizing;

/// The name of gcloud's file `application_default_credentials.json` in the material.
pub const USER_FILE: &str = GoogleFileType::AUTHORIZED_USER.material;

/// The fields of gcloud's file that lead to the token.
#[derive(Deserialize)]
struct UserFile {
    refresh_token: Option<String>,
    /// The user's credentials, in the file of an impersonated service account.
    source_credentials: Option<Box<UserFile>>,
}

/// The refresh token that a mint with this material sends. A separate token takes precedence over
/// the one in a file, because it comes from a later response of the issuer.
pub fn from_material(secrets: &BTreeMap<String, Secret>) -> Option<Secret> {
    if let Some(token) = secrets.get(REFRESH_TOKEN) {
        return Some(token.clone());
    }
    let file: UserFile = serde_json::from_slice(secrets.get(USER_FILE)?.expose()).ok()?;
    let own = Zeroizing::new(file.refresh_token);
    let source = Zeroizing::new(file.source_credentials.and_then(|s| s.refresh_token));
    source.as_deref().or(own.as_deref()).map(Secret::from)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_token_is_found_alone_and_in_each_of_gclouds_files() {
        let user = r#"{"type":"authorized_user","client_id":"c","refresh_token":"1\/\/in-file"}"#;
        let impersonated =
            format!(r#"{{"type":"impersonated_service_account","source_credentials":{user}}}"#);
        for (material, token) in [
            (&[(REFRESH_TOKEN, "alone")][..], Some("alone")),
            (&[(USER_FILE, user)], Some("1//in-file")),
            (&[(USER_FILE, &impersonated)], Some("1//in-file")),
            (
                &[(USER_FILE, user), (REFRESH_TOKEN, "newer")],
                Some("newer"),
            ),
            (&[(USER_FILE, "no JSON")], None),
            (&[("client_secret", "s")], None),
        ] {
            let secrets = material.iter();
            let secrets = secrets.map(|(name, text)| ((*name).to_owned(), Secret::from(*text)));
            let found = from_material(&secrets.collect());
            assert_eq!(found.as_ref().and_then(Secret::expose_str), token);
        }
    }
}
