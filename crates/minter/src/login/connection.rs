//! Finds the settings that a login reveals about its user, such as a tenant id or an instance URL.
//!
//! The profile says where each one is: in the redirect, in the token response, or in the response
//! of an API. It also validates them later.

use std::collections::BTreeMap;

use evermint_core::mint::{Failure, FailureClass};
use evermint_core::profile::login::{ConnectionValue, ValueSource};
use evermint_core::secret::Secret;
use http::Method;
use serde_json::Value;
use url::Url;

use super::retry::Retries;
use crate::context::Attempt;
use crate::failure;
use crate::failure::classify::Proof;
use crate::failure::redact::Redactor;
use crate::http::transport::{IssuerRequest, IssuerResponse, NoAnswer};
use crate::oauth::response::UnusableResponse;

/// The candidates for each setting. The value at the profile's path is first, followed by those of
/// other list items.
pub(super) type Found = BTreeMap<String, Vec<String>>;

/// The values in the query of a redirect.
pub(super) fn in_redirect(wanted: &[ConnectionValue], redirected: &Url) -> Found {
    let here = wanted.iter().filter(|w| w.source == ValueSource::Redirect);
    let found = here.filter_map(|wanted| {
        let mut query = redirected.query_pairs();
        let (_, value) = query.find(|(name, value)| *name == wanted.field && !value.is_empty())?;
        Some((wanted.setting.clone(), vec![value.into_owned()]))
    });
    found.collect()
}

/// The values in the response with the access token `token`, and in the answers of APIs that take
/// it.
pub(super) async fn after_token(
    attempt: &Attempt<'_>,
    wanted: &[ConnectionValue],
    answer: &IssuerResponse,
    token: &Secret,
) -> Result<Found, Failure> {
    // Each API is called only once. The key `None` stands for the token response.
    let mut documents: BTreeMap<Option<&String>, Value> = BTreeMap::new();
    let mut found = Found::new();
    for wanted in wanted {
        let url = match &wanted.source {
            ValueSource::Redirect => continue,
            ValueSource::Token => None,
            ValueSource::Api(url) => Some(url),
        };
        let document = match (documents.remove(&url), url) {
            (Some(known), _) => known,
            (None, None) => json(answer).unwrap_or_default(),
            (None, Some(url)) => fetch(attempt, url, token)
                .await
                .map_err(|failure| Failure {
                    cause: format!("cannot read {url}: {}", failure.cause),
                    remedy: format!("log in again, or add --config {}=VALUE", wanted.setting),
                    ..failure
                })?,
        };

        let path: Vec<&str> = wanted.field.split('.').collect();
        found.insert(wanted.setting.clone(), values_at(&document, &path));
        documents.insert(url, document);
    }
    Ok(found)
}

async fn fetch(attempt: &Attempt<'_>, url: &str, token: &Secret) -> Result<Value, Failure> {
    let redactor = Redactor::new([token]);
    let rules = &attempt.context.transport.rules;
    if let Err(refused) = rules.admit(url, &attempt.config.fixed_urls) {
        let classifier = attempt.classifier(&redactor, Proof::Static);
        return Err(classifier.no_answer(NoAnswer::Refused(refused)));
    }

    let mut retries = Retries::default();
    loop {
        let request = IssuerRequest::bare(Method::GET, url).bearer(token.expose());
        let request = request.map_err(|_| {
            failure::new(
                FailureClass::UnknownRefusal,
                "the access token is not allowed in a header",
                "",
            )
        })?;
        let failure = match attempt.call(request, &redactor, Proof::Static, json).await {
            Ok(document) => return Ok(document),
            Err(failure) => failure,
        };
        if !retries.wait_for_retry(&failure, &*attempt.deadline).await {
            return Err(failure);
        }
    }
}

fn json(answer: &IssuerResponse) -> Result<Value, UnusableResponse> {
    if !answer.status.is_success() {
        return Err(UnusableResponse::Refusal);
    }
    let body = answer.body.as_ref();
    let parsed = body.and_then(|body| serde_json::from_slice(body).ok());
    parsed.ok_or(UnusableResponse::Problem("a body that is not JSON"))
}

/// The texts and numbers at a path. An index into a list does not exclude the other items, but only
/// puts its own first: for `sites.1.id`, the result has the id of every site, starting with the
/// second.
fn values_at(value: &Value, path: &[&str]) -> Vec<String> {
    match (value, path) {
        (Value::String(text), []) if !text.is_empty() => vec![text.clone()],
        (Value::Number(number), []) => vec![number.to_string()],
        (Value::Object(fields), [name, rest @ ..]) => {
            let field = fields.get(*name);
            field.map_or_else(Vec::new, |field| values_at(field, rest))
        }
        (Value::Array(items), [index, rest @ ..]) => {
            let Some(index) = index.parse::<usize>().ok().filter(|i| *i < items.len()) else {
                return Vec::new();
            };
            let (before, from) = items.split_at(index);
            let items = from.iter().chain(before);
            items.flat_map(|item| values_at(item, rest)).collect()
        }
        _ => Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_finds_its_value_first_and_those_of_the_other_items_after_it() {
        let document = serde_json::json!({"sites": [{"id": "a"}, {"id": 7}], "none": null});
        let at = |path: &str| values_at(&document, &path.split('.').collect::<Vec<_>>());
        assert_eq!(at("sites.0.id"), ["a", "7"]);
        assert_eq!(at("sites.1.id"), ["7", "a"]);
        for path in ["sites.2.id", "sites.id", "sites", "none", "other"] {
            assert!(at(path).is_empty(), "{path}");
        }
    }
}
