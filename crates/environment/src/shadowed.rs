//! Warns if a route takes the calls that a user probably means for an attached API key.
//!
//! A route that serves a vendor's API gets all calls of that vendor's SDKs, and replaces their
//! model. Scripts rely on that, so it is only reported.

use evermint_client::Snapshot;
use evermint_core::suggest;
use evermint_core::suggestion::Target;

use crate::routes::serving;

/// The key's variable, the beginning of the API's protocols, and the vendor's name.
const VENDORS: [(&str, &str, &str); 3] = [
    ("ANTHROPIC_API_KEY", "anthropic_", "Anthropic"),
    ("OPENAI_API_KEY", "openai_", "OpenAI"),
    ("GEMINI_API_KEY", "google_", "Google"),
];

pub(crate) fn warn(snapshot: &Snapshot, target: &Target) {
    for (key, api, vendor) in VENDORS {
        let routes = serving(snapshot, api);
        let Some((credential, route)) = snapshot.credential(key).zip(routes.first()) else {
            continue;
        };

        // With a route, the provider gets at least the calls for that route's model.
        let provider = credential.provider();
        if routes.iter().any(|route| route.provider() == provider) {
            continue;
        }

        tracing::warn!(
            "route {:?} sends the calls of {vendor}'s SDKs to the model {} of provider {other}, so \
             provider {provider} gets none of them; run without {other}, or give each model of \
             {provider} a route with {}",
            route.name(),
            route.model(),
            target.aim(suggest!(
                "inference set NAME --provider {} --model MODEL",
                provider
            )),
            other = route.provider(),
        );
    }
}
