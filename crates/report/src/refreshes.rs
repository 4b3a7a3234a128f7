//! Describes the settings of a refresh.

use evermint_core::strategy::Strategy;
use evermint_proto::v1;
use evermint_proto::v1::replay_policy::Kind;

use crate::page::{Cell, Page, Row, span};
use crate::words::text_cell;

/// How, where and when a credential is minted.
pub fn setting_fields(refresh: &v1::RefreshStatus, page: &Page) -> Row {
    let mut fields = vec![
        ("strategy", refresh.strategy.as_str().into()),
        ("token endpoint", text_cell(&refresh.token_url)),
        ("revocation endpoint", text_cell(&refresh.revoke_url)),
        ("scopes", text_cell(&refresh.scopes.join(" "))),
        ("replay policy", replay_cell(refresh)),
        ("refresh before", refresh.refresh_before_ms.map(span).into()),
        ("not before", refresh.not_before_ms.map(span).into()),
        ("max lifetime", refresh.max_lifetime_ms.map(span).into()),
        ("material", text_cell(&refresh.material.join(", "))),
    ];
    fields.extend(identity_fields(refresh));
    for (output, key) in &refresh.outputs {
        fields.push(("output", format!("{output} as {key}").into()));
    }
    for (name, at) in &refresh.material_expires_at_ms {
        let expiry = format!("{name} {}", page.when(*at));
        fields.push(("material expires", expiry.into()));
    }
    fields
}

/// The settings by which the issuer knows a refresh, such as its `client_id`.
pub fn identity_fields(refresh: &v1::RefreshStatus) -> Row {
    let mut fields = Row::new();
    if !refresh.identity_subject.is_empty() {
        fields.push(("subject", refresh.identity_subject.as_str().into()));
    }
    for (name, value) in &refresh.public_material {
        fields.push(("public material", format!("{name}={value}").into()));
    }
    fields
}

/// The replay policy, or a dash if the strategy has no refresh token to which it could apply.
fn replay_cell(refresh: &v1::RefreshStatus) -> Cell {
    let strategy = refresh.strategy.parse::<Strategy>();
    if strategy.is_ok_and(|strategy| !strategy.consumes_material()) {
        return Cell::none();
    }

    let policy = refresh.replay.unwrap_or_default();
    match policy.kind() {
        Kind::Safe => "reusable".into(),
        Kind::Grace => format!("grace={}", span(policy.grace_ms).replace(' ', "")).into(),
        Kind::Strict | Kind::Unspecified => "single-use".into(),
    }
}
