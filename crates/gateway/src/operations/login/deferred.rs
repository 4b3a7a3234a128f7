//! Hands the authorization code of a hosted login over to the first mint.
//!
//! The gateway does not exchange the code itself. It stores the code in place of the refresh token,
//! together with the values that the exchange needs, and the credential's first mint exchanges it.

use evermint_core::connector::login::{LOGIN_VALUES, LoginValues};
use evermint_core::credential::RefreshConfig;
use evermint_core::encoding;
use evermint_core::secret::Secret;
use serde::{Deserialize, Serialize};

use crate::operations::secrets::Secrets;

/// What the exchange of an authorization code needs besides the code.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct DeferredLogin {
    pub(crate) values: LoginValues,
    pub(crate) api_urls: Vec<String>,
}

impl DeferredLogin {
    /// Adds these values to a validated refresh whose refresh token is the code.
    pub(crate) fn add_to(
        &self,
        config: &mut RefreshConfig,
        secrets: &mut Secrets,
        needs_refresh_token: bool,
    ) {
        config.fixed_urls.extend(self.api_urls.iter().cloned());
        let values = LoginValues {
            needs_refresh_token,
            ..self.values.clone()
        };
        secrets.insert(
            LOGIN_VALUES.to_owned(),
            Secret::new(encoding::encode(&values)),
        );
    }
}
