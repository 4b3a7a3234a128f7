//! The variables for the clients of IBM's watsonx.ai.

use evermint_client::{Credential, Snapshot};
use jsonwebtoken::dangerous::insecure_decode_claims;
use serde_json::Value;

use crate::env_file::EnvFile;
use crate::routes::DUMMY_KEY;
use crate::variables::Variables;

/// The variable of an access token of IBM's IAM.
pub const TOKEN: &str = "WATSONX_TOKEN";
/// Where IBM Cloud exchanges an API key for such a token. The agent responds in its place.
pub const IAM_HOST: &str = "iam.cloud.ibm.com";

const KEY: &str = "WATSONX_API_KEY";

/// The domains of watsonx.ai on AWS and in GovCloud, which exchange keys at other hosts.
const OTHER_CLOUDS: [&str; 2] = [".aws.wxai.ibm.com", ".ibmforusgov.com"];

/// LiteLLM demands a key for embeddings, and then sends the token. IBM's SDK does not read this name.
pub(crate) fn configure(variables: &mut Variables) {
    if variables.own(TOKEN).is_some() {
        variables.offer("WX_API_KEY", DUMMY_KEY);
    }
}

/// Gives the token's placeholder to classes that take only an API key. An agent that runs elsewhere
/// may be too old to exchange it.
pub(crate) fn offer_key(variables: &mut Variables, snapshot: &Snapshot, env_file: &EnvFile) {
    let placeholder = variables.own(TOKEN).map(str::to_owned);
    let Some((token, placeholder)) = snapshot.credential(TOKEN).zip(placeholder) else {
        return;
    };

    let is_elsewhere = |url: &str| OTHER_CLOUDS.iter().any(|domain| url.contains(domain));
    let is_in_other_cloud = has_other_issuer(token)
        || snapshot
            .routes()
            .any(|route| is_elsewhere(route.base_url()))
        || variables.inherited("WATSONX_URL").is_some_and(is_elsewhere);
    if !is_in_other_cloud && !env_file.has(KEY) {
        variables.offer(KEY, placeholder);
    }
}

/// Whether the token is a JWT that names an issuer, and not IBM Cloud's.
fn has_other_issuer(credential: Credential<'_>) -> bool {
    let token = credential
        .token()
        .value()
        .and_then(|value| value.expose_str());
    let claims = token.and_then(|token| insecure_decode_claims::<Value>(token).ok());
    claims
        .is_some_and(|claims| claims.get("iss").is_some() && !claims.to_string().contains(IAM_HOST))
}
