//! The warnings about keys that their APIs refuse.

use evermint_core::credential::Credential;
use evermint_core::provider::Provider;
use evermint_core::refused_key::remedy;
use evermint_proto::{Method as _, v1};
use evermint_report::page::{Cell, Tone, absolute};

use crate::connectors::problems::Notice;
use crate::objects::history_link;
use crate::visit::Visit;

/// The most warnings on the overview.
const NOTICES_MAX: usize = 5;

/// `None` unless the credential's key is refused.
pub(crate) fn warning(
    visit: &Visit,
    provider: &Provider,
    credential: &Credential,
) -> Option<String> {
    let refusal = credential.key_refusal()?;
    let since = absolute(visit.view.state().date(refusal.since).0);
    let remedy = visit
        .target()
        .in_workspace(provider.workspace.as_str())
        .complete(&remedy(provider, credential));
    Some(format!(
        "{}/{}: since {since}, {}; {remedy}",
        provider.name,
        credential.id.key,
        refusal.cause(credential)
    ))
}

/// The warnings in the workspaces that the user may read.
pub(super) fn notices(visit: &Visit) -> Vec<Notice> {
    let state = visit.view.state();
    let refused = state.credentials_of_named_providers().filter(|credential| {
        credential.has_key_warning()
            && visit
                .caller
                .may(v1::GetProviderRequest::PATH, Some(&credential.workspace))
    });
    let notices = refused.filter_map(|credential| {
        let provider = state.providers.get(&credential.id.provider)?;
        Some(Notice {
            text: Cell::new(warning(visit, provider, credential)?, Tone::Warn),
            link_text: "Show the credential",
            link: Some(history_link(
                &provider.workspace,
                provider.name.as_str(),
                credential.id.key.as_str(),
            )),
        })
    });
    notices.take(NOTICES_MAX).collect()
}
