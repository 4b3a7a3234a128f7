//! Describes providers and their credentials.

use evermint_core::profile::DEFAULT_MARK;
use evermint_core::suggest;
use evermint_core::suggestion::Target;
use evermint_proto::v1;

use crate::page::{Cell, Page, Row, Tone, absolute};
use crate::words::{name, pairs, verdict_cell, verdict_tone};

/// Maximum number of providers that a warning names.
const NAMED_MAX: usize = 3;

/// The width that the hosts of a credential may fill, in characters.
const HOSTS_COLUMNS: usize = 50;

/// The details of a provider, without its credentials.
pub fn fields(provider: &v1::Provider) -> Row {
    let mut fields = vec![
        ("name", Cell::from(provider.name.as_str())),
        ("workspace", provider.workspace.as_str().into()),
        ("type", provider.r#type.as_str().into()),
        ("id", provider.id.as_str().into()),
        ("version", provider.version.into()),
        ("created", absolute(provider.created_at_ms).into()),
    ];
    for (key, value) in &provider.config {
        let is_default = provider.config.get(&format!("{DEFAULT_MARK}{key}")) == Some(value);
        let remark = if is_default { " (default)" } else { "" };
        if !key.starts_with(DEFAULT_MARK) {
            fields.push(("config", format!("{key}={value}{remark}").into()));
        }
    }
    if !provider.labels.is_empty() {
        fields.push(("labels", pairs(&provider.labels).into()));
    }
    fields
}

/// The row of one of a provider's credentials.
pub fn credential_row(c: &v1::Credential, page: &Page) -> Row {
    let names = std::iter::once(&c.key).chain(&c.outputs);
    let names: Vec<&str> = names.map(String::as_str).collect();
    let kind = if c.refreshed { "refreshed" } else { "static" };
    let expires = if c.live || c.expires_at_ms.is_some() {
        page.end(c.expires_at_ms)
    } else {
        Cell::none()
    };
    vec![
        ("CREDENTIAL", names.join(", ").into()),
        ("KIND", kind.into()),
        ("VERDICT", verdict_cell(&name(c.verdict()))),
        ("GENERATION", c.generation.into()),
        ("EXPIRES", expires),
    ]
}

/// The lines that list where a credential may be sent.
pub fn destinations(credential: &v1::Credential) -> Vec<String> {
    let mut lines = Vec::new();
    if !credential.destinations.is_empty() {
        let listed = credential.destinations.join(", ");
        lines.push(format!("{} may be sent to {listed}", credential.key));
    }
    if !credential.route_only_destinations.is_empty() {
        let listed = credential.route_only_destinations.join(", ");
        lines.push(format!("  only through routes: {listed}"));
    }
    lines
}

/// The state of a credential, and where it may be sent.
pub fn summary(credential: &v1::Credential, page: &Page) -> Cell {
    let verdict = name(credential.verdict());
    let is_fresh = credential.verdict() == v1::Verdict::Fresh;

    // A static key is `fresh` without any test, so that word would say too much.
    let state = match credential.expires_at_ms {
        _ if !is_fresh => format!(" ({verdict})"),
        Some(at) if credential.refreshed => format!(" (fresh, expires {})", page.when(at)),
        Some(at) => format!(" (expires {})", page.when(at)),
        None => String::new(),
    };

    let key = &credential.key;
    let text = if credential.destinations.is_empty() {
        format!("{key}{state} is stored")
    } else {
        format!(
            "{key}{state} may be sent to {}",
            first_hosts(&credential.destinations)
        )
    };

    let tone = if is_fresh {
        Tone::Plain
    } else {
        verdict_tone(&verdict)
    };
    Cell::new(text, tone)
}

/// The main destinations, and the number of the others.
fn first_hosts(destinations: &[String]) -> String {
    let mut hosts = Vec::from_iter(destinations.iter().map(|destination| {
        let host = destination.strip_suffix(":443").unwrap_or(destination);
        host.replacen(":443/", "/", 1)
    }));

    // The hosts of regions have longer names, and those of national clouds other domains.
    hosts.sort_by_key(|host| (!host.ends_with(".com"), host.len()));

    let mut text = String::new();
    for (shown, host) in hosts.iter().enumerate() {
        if shown > 0 && text.len() + host.len() > HOSTS_COLUMNS {
            return format!("{text} and {} more", hosts.len() - shown);
        }
        if shown > 0 {
            text += ", ";
        }
        text += host;
    }
    text
}

/// One line about those of `providers` that need attention. `None` if none does.
pub fn attention(providers: &[v1::Provider], target: &Target) -> Option<Cell> {
    let troubled = providers
        .iter()
        .filter_map(|provider| Some((provider, trouble(provider)?)));
    let troubled = Vec::from_iter(troubled);

    let next = match troubled[..] {
        [] => return None,
        [(only, _)] => target
            .in_workspace(&only.workspace)
            .aim(suggest!("explain {}", only.name)),
        _ => target.aim(suggest!("doctor")),
    };

    let named = troubled.iter().take(NAMED_MAX);
    let mut parts = Vec::from_iter(named.map(|(p, trouble)| format!("{} {trouble}", p.name)));
    if troubled.len() > NAMED_MAX {
        parts.push(format!("and {} more", troubled.len() - NAMED_MAX));
    }
    let text = format!("warning: {}; {next} shows what to do", parts.join(", "));
    Some(Cell::new(text, Tone::Warn))
}

/// What is wrong with a provider. A key that an API refuses has a warning of its own.
fn trouble(provider: &v1::Provider) -> Option<&'static str> {
    let mut credentials = provider.credentials.iter().filter(|c| c.refusal.is_none());
    let of_credential = credentials.find_map(|credential| match credential.verdict() {
        v1::Verdict::NeedsReauthorization => Some("needs a new login or secret"),
        v1::Verdict::Misconfigured => Some("is misconfigured"),
        v1::Verdict::Expired => Some("has expired"),
        v1::Verdict::Retrying | v1::Verdict::Throttled | v1::Verdict::InDoubt => {
            Some("has failed to get a new token")
        }
        _ => None,
    });

    let has_stopped_route = !provider.stopped_routes.is_empty();
    of_credential.or(has_stopped_route.then_some("has a route that does not work"))
}
