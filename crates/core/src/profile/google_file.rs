//! The types of Google's credential files, and how each one mints.

use crate::strategy::Strategy;

/// The `type` of a file whose `source_credentials` impersonate a service account.
pub const IMPERSONATED: &str = "impersonated_service_account";

/// The `type` of gcloud's file for a user of a workforce pool. It mints as
/// [`GoogleFileType::AUTHORIZED_USER`] does.
pub const WORKFORCE_USER: &str = "external_account_authorized_user";

/// A type of credential file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GoogleFileType {
    /// The value of the file's field `type`.
    pub name: &'static str,
    /// The strategy that mints with it.
    pub strategy: Strategy,
    /// The name of the material that contains the whole file.
    pub material: &'static str,
    /// The fields that every such file has.
    pub fields: &'static [&'static str],
}

impl GoogleFileType {
    /// The key file of a service account.
    pub const SERVICE_ACCOUNT: Self = Self {
        name: "service_account",
        strategy: Strategy::GoogleServiceAccountJwt,
        material: "service_account_json",
        fields: &["client_email", "private_key"],
    };
    /// gcloud's application default credentials of a user.
    pub const AUTHORIZED_USER: Self = Self {
        name: "authorized_user",
        strategy: Strategy::GoogleAuthorizedUser,
        material: "authorized_user_json",
        fields: &["client_id", "client_secret", "refresh_token"],
    };
    /// The configuration of a workload identity federation.
    pub const EXTERNAL_ACCOUNT: Self = Self {
        name: "external_account",
        strategy: Strategy::GoogleExternalAccount,
        material: "external_account_json",
        fields: &["audience", "subject_token_type"],
    };
    const ALL: [Self; 3] = [
        Self::SERVICE_ACCOUNT,
        Self::AUTHORIZED_USER,
        Self::EXTERNAL_ACCOUNT,
    ];

    /// The type with this value of the field `type`.
    pub fn named(name: &str) -> Option<Self> {
        Self::ALL
            .into_iter()
            .find(|kind| kind.name == name)
            .or((name == WORKFORCE_USER).then_some(Self::AUTHORIZED_USER))
    }

    /// The type with which a strategy mints.
    pub fn for_strategy(strategy: Strategy) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| kind.strategy == strategy)
    }
}
