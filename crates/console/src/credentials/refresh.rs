//! The forms of a minted credential: one changes its refresh settings, and the other mints a token
//! immediately.

use evermint_proto::v1;
use evermint_proto::v1::replay_policy::Kind as Replay;
use evermint_report::changes;
use tonic::Status;

use crate::form::{Done, Form, Rejected, Typed, duration_text};
use crate::html::field::Field;
use crate::visit::Visit;

/// The values of the choice of a replay policy, with their labels.
const POLICIES: [(Replay, &str, &str); 3] = [
    (
        Replay::Strict,
        "single-use",
        "Single use: a second use may revoke the grant",
    ),
    (Replay::Grace, "grace", "It works for a grace period"),
    (Replay::Safe, "reusable", "Reusable: it keeps working"),
];

/// The status of the page's credential. A static one has no refresh in it.
pub(super) async fn status(visit: &Visit) -> Result<v1::GetRefreshStatusResponse, Status> {
    if visit.param("key").is_empty() {
        return Err(Status::invalid_argument("the link names no credential"));
    }
    let request = v1::GetRefreshStatusRequest {
        workspace: visit.workspace.to_string(),
        provider: visit.param("provider").to_owned(),
        credential_key: visit.param("key").to_owned(),
        consistent: false,
    };
    visit.call(request).await
}

pub(super) async fn form(visit: Visit) -> Result<Form, Status> {
    let is_static = || Status::failed_precondition("a static credential has no refresh settings");
    let status = status(&visit)
        .await?
        .refreshes
        .pop()
        .ok_or_else(is_static)?;
    let title = format!(
        "Refresh settings of {}/{}",
        status.provider, status.credential_key
    );
    let durations = [
        (
            "refresh_before_ms",
            "Refresh before expiry",
            status.refresh_before_ms,
            "How long before its expiry a token is replaced. By default, this depends on the \
             token's lifetime.",
        ),
        (
            "not_before_ms",
            "Keep a token at least",
            status.not_before_ms,
            "For issuers that refuse early refreshes.",
        ),
        (
            "max_lifetime_ms",
            "Maximum token lifetime",
            status.max_lifetime_ms,
            "Applies if the issuer grants a longer lifetime.",
        ),
    ];

    let mut form = Form::new::<v1::ConfigureRefreshRequest>(&visit, title, "Save")
        .for_object(&status.provider_created_at_ms.to_string())
        .about("The grant and the secrets stay as they are. Write times as 30s, 10m or 1h30m.");
    for (name, label, ms, hint) in durations {
        // The API cannot unset a duration, so a field that has a value must keep one.
        let field = Field::text(name, label).required(ms.is_some());
        form.fields.push(field.value(duration_text(ms)).hint(hint));
    }

    let scopes = Field::text("scopes", "Scopes").value(status.scopes.join(" "));
    let hint = "Requested in each mint, separated by spaces. Scopes that a login did not grant \
                need a new login.";
    form.fields
        .push(scopes.required(!status.scopes.is_empty()).hint(hint));

    let strategy = status.strategy.parse::<evermint_core::strategy::Strategy>();
    if strategy.is_ok_and(|strategy| strategy.consumes_material()) {
        let replay = status.replay.unwrap_or_default();
        let chosen = POLICIES.iter().find(|(kind, ..)| *kind == replay.kind());
        let options = POLICIES.map(|(_, value, label)| (value, label));
        let grace = Some(replay.grace_ms).filter(|ms| *ms > 0);
        let label = "How the issuer treats a used refresh token";
        let hint = "Check the issuer's documentation. With the wrong choice, a retry can make the \
                    issuer revoke the grant.";
        let choice = Field::choice("replay", label, &options).hint(hint);
        form.fields.extend([
            choice.value(chosen.unwrap_or(&POLICIES[0]).1),
            Field::text("replay.grace_ms", "Grace period").value(duration_text(grace)),
        ]);
    }
    Ok(form)
}

/// Sends only what has changed: the stored refresh completes the request.
pub(super) async fn save(visit: Visit, typed: Typed) -> Result<Done, Rejected> {
    let changed = |name| {
        if typed.is_changed(name) {
            typed.millis(name)
        } else {
            Ok(None)
        }
    };
    let mut request = v1::ConfigureRefreshRequest {
        refresh_before_ms: changed("refresh_before_ms")?,
        not_before_ms: changed("not_before_ms")?,
        max_lifetime_ms: changed("max_lifetime_ms")?,
        ..Default::default()
    };
    if typed.is_changed("scopes") {
        request.scopes = typed.scopes();
    }
    if typed.is_changed("replay") || typed.is_changed("replay.grace_ms") {
        let mut policies = POLICIES.iter();
        let chosen = policies.find(|(_, value, _)| *value == typed.get("replay"));
        let (kind, ..) = chosen.ok_or_else(|| Rejected::field("replay", "is not in the list"))?;
        let grace = typed.millis("replay.grace_ms")?;
        request.replay = Some(v1::ReplayPolicy {
            kind: (*kind).into(),
            grace_ms: grace.filter(|_| *kind == Replay::Grace).unwrap_or(0),
        });
    }

    if request == v1::ConfigureRefreshRequest::default() {
        return Ok(Done::back(&visit, "Nothing has changed."));
    }

    request.workspace = visit.workspace.to_string();
    request.provider = visit.param("provider").to_owned();
    request.credential_key = visit.param("key").to_owned();
    let status = visit.call(request).await?.status;
    let note = match status.as_ref().and_then(changes::untested) {
        Some(state) => changes::saved(state),
        None => "Saved the refresh settings.".to_owned(),
    };
    Ok(Done::back(&visit, note))
}

pub(super) async fn ask_rotate(visit: Visit) -> Result<Form, Status> {
    let (provider, key) = (visit.param("provider"), visit.param("key"));
    let title = format!("Mint {provider}/{key} now?");
    let form = Form::new::<v1::RotateCredentialRequest>(&visit, title, "Mint now");
    Ok(form.about("All sandboxes get the new token. The old one stays valid until it expires."))
}

pub(super) async fn rotate(visit: Visit, _: Typed) -> Result<Done, Rejected> {
    let request = v1::RotateCredentialRequest {
        workspace: visit.workspace.to_string(),
        provider: visit.param("provider").to_owned(),
        credential_key: visit.param("key").to_owned(),
        ..Default::default()
    };
    visit.call(request).await?;
    Ok(Done::back(&visit, "Requested a mint."))
}
