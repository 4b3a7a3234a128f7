//! What a login asks the issuer for, in a browser or on another device.

use std::collections::BTreeMap;

use evermint_core::profile::login::LoginRules;

/// The scopes and parameters of a login.
#[derive(Clone, Debug, Default)]
pub struct LoginRequest {
    /// The requested scopes.
    pub scopes: Vec<String>,
    /// The rules of the service, without placeholders.
    pub rules: LoginRules,
}

impl LoginRequest {
    /// A login for a refresh with this public material and this token endpoint. Its audience and
    /// resource become parameters.
    pub fn new(
        scopes: Vec<String>,
        mut rules: LoginRules,
        material: &BTreeMap<String, String>,
        token_url: &str,
    ) -> Self {
        rules.add_target(material, token_url);
        Self { scopes, rules }
    }

    /// All parameters, including `scope`.
    pub(super) fn parameters(&self) -> BTreeMap<String, String> {
        self.rules.page_parameters(&self.scopes)
    }
}
