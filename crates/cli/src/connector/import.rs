//! `evermint connector import`: takes over the grants of a connector's users from another system.
//!
//! The whole file is validated first, and then sent in batches. It contains refresh tokens, so
//! errors report line numbers and field names, but never values.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::path::PathBuf;

use anyhow::{Context, Result};
use clap::Args;
use evermint_core::cluster_ca::sha256;
use evermint_core::connector::UserId;
use evermint_core::field::FieldError;
use evermint_core::login_material::{LoginAccessToken, LoginMaterial};
use evermint_core::time::CalendarMs;
use evermint_process::exit::usage;
use evermint_process::stdio::note;
use evermint_proto::v1;
use evermint_report::page::absolute;
use prost::Message as _;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::common::context::ClientContext;
use crate::common::prompt::ProgressLine;
use crate::common::value::moment;

pub(super) const EXAMPLES: &str = r#"Each line of FILE is a JSON object. The fields last_used_at, config, scope, account and account_name are optional:
  {"user": "u-1042", "refresh_token": "…", "last_used_at": "2026-07-16T00:00:00Z", "config": {"realm_id": "42"}}
For a user without a refresh token, set access_token instead, and expires_at if that token expires.

Stop the system that has refreshed these tokens first: many issuers revoke a grant whose refresh token
is used twice. Users who have a connection, or were disconnected, are skipped, so the command may be repeated."#;

/// The largest file, in bytes.
const FILE_MAX: usize = 1 << 30;
/// The most grants in one request.
const BATCH_MAX: usize = 500;
/// The most bytes in one request. The cluster stores up to 1 MiB at a time, which includes what it
/// adds to each grant. A request beyond the API's limit would not be read at all.
const BATCH_BYTES_MAX: usize = 3 << 18;

#[derive(Args, Debug)]
pub struct ImportArgs {
    /// The connector's name.
    connector: String,
    /// The grants as JSON Lines; - for standard input.
    file: PathBuf,
}

/// The fields of a [`Line`] that are texts.
const TEXT_FIELDS: [&str; 8] = [
    "user",
    "refresh_token",
    "access_token",
    "expires_at",
    "last_used_at",
    "scope",
    "account",
    "account_name",
];

/// One line of the file, which `connector export` writes too.
#[derive(Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Line {
    pub user: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub refresh_token: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub access_token: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub expires_at: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_used_at: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub scope: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub account: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub account_name: Option<String>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub config: BTreeMap<String, String>,
}

/// Why a [`Line`] has no usable token. The text continues "line N ".
#[derive(Debug, thiserror::Error)]
enum TokenFieldError {
    #[error("has no refresh_token")]
    NoToken,
    #[error("has an access_token with invalid characters")]
    InvalidAccessToken,
    #[error("needs an expires_at such as 2026-07-16T00:00:00Z")]
    InvalidExpiry,
}

impl Line {
    /// A line with the stored material of a grant.
    pub fn from_material(material: &str) -> Self {
        match LoginMaterial::parse(&material.into()) {
            LoginMaterial::AccessToken(LoginAccessToken { token, expires_at }) => Self {
                access_token: token.expose_str().map(str::to_owned),
                expires_at: expires_at.map(|at| absolute(at.0)),
                ..Self::default()
            },
            LoginMaterial::RefreshToken(_) | LoginMaterial::Code(_) => Self {
                refresh_token: Some(material.to_owned()),
                ..Self::default()
            },
        }
    }

    /// The reverse of [`from_material`](Self::from_material).
    fn material(&self) -> Result<String, TokenFieldError> {
        let [refresh, access] = [&self.refresh_token, &self.access_token]
            .map(|token| token.as_ref().filter(|t| !t.is_empty()));
        match (refresh, access) {
            (Some(token), _) => Ok(token.clone()),
            (None, Some(token)) if token.bytes().all(|b| b.is_ascii_graphic()) => {
                let end = self.expires_at.as_deref().map(moment).transpose();
                let end = end.map_err(|_| TokenFieldError::InvalidExpiry)?;
                let material = LoginMaterial::AccessToken(LoginAccessToken {
                    token: token.as_str().into(),
                    expires_at: end.map(CalendarMs),
                });
                Ok(material
                    .encode()
                    .expose_str()
                    .unwrap_or_default()
                    .to_owned())
            }
            (None, Some(_)) => Err(TokenFieldError::InvalidAccessToken),
            (None, None) => Err(TokenFieldError::NoToken),
        }
    }
}

pub(super) async fn import(args: ImportArgs, client: &ClientContext) -> Result<()> {
    let bytes = if args.file.as_os_str() == "-" {
        evermint_files::read_from(std::io::stdin().lock(), FILE_MAX)
    } else {
        evermint_files::read(&args.file, FILE_MAX)
    };
    let bytes =
        bytes.with_context(|| format!("cannot read {}", evermint_files::shown(&args.file)))?;
    let text =
        evermint_files::decode(&bytes).map_err(|problem| usage(problem.with_path(&args.file)))?;
    drop(bytes);
    let (line_numbers, grants): (Vec<_>, Vec<_>) = parse(&text)?.into_iter().unzip();
    drop(text);

    let (count, mut done) = (grants.len(), 0);
    let mut total = v1::ImportConnectionsResponse::default();
    let mut line = ProgressLine::default();
    let mut batches = VecDeque::from(split_into_batches(grants));
    while let Some(mut grants) = batches.pop_front() {
        line.bar("users", done, count);
        let stopped = format!("the import stopped after {done} of {count} users");
        let request = v1::ImportConnectionsRequest {
            workspace: client.workspace.clone(),
            connector: args.connector.clone(),
            grants: grants.clone(),
        };
        let answer = client.gateways.checked(request).await;

        // Only the cluster knows its limits, and how much the connector's settings add to each grant.
        if let Ok(Err(errors)) = &answer
            && errors
                .iter()
                .any(|error| matches!(error.field.as_str(), "grants" | "request"))
            && grants.len() > 1
        {
            batches.push_front(grants.split_off(grants.len() / 2));
            batches.push_front(grants);
            continue;
        }

        let answer = answer
            .and_then(|answer| answer.map_err(|errors| at_lines(&errors, &line_numbers[done..])))
            .context(stopped)?;
        done += grants.len();
        total.imported += answer.imported;
        total.skipped += answer.skipped;
        total.position = answer.position;
    }
    drop(line);

    let (imported, skipped) = (total.imported, total.skipped);
    client.out.show_as(&total, |page| {
        page.line(format!(
            "{imported} imported, {skipped} skipped because they have a connection or were \
             disconnected"
        ));
    })
}

/// Converts the cluster's errors about a batch, such as `grants[3].user`, to errors about lines of
/// the file.
fn at_lines(errors: &[FieldError], line_numbers: &[usize]) -> anyhow::Error {
    let with_line_number = |error: &FieldError| {
        let (index, field) = error.field.strip_prefix("grants[")?.split_once("].")?;
        Some(format!(
            "line {}: {field} {}",
            line_numbers.get(index.parse::<usize>().ok()?)?,
            error.problem
        ))
    };
    let problems: Vec<_> = errors
        .iter()
        .map(|error| with_line_number(error).unwrap_or_else(|| error.to_string()))
        .collect();
    anyhow::anyhow!(problems.join("\n  "))
}

/// Says why a line cannot be parsed. The messages of serde are not used, because they may quote a
/// secret.
fn explain_invalid_line(text: &str) -> String {
    let fields = match serde_json::from_str(text) {
        Ok(Value::Object(fields)) => fields,
        Ok(_) => return "is not a JSON object".to_owned(),
        Err(error) => return format!("is not valid JSON (column {})", error.column()),
    };
    let wrong = fields
        .iter()
        .find_map(|(name, value)| match (name.as_str(), value) {
            (known, value) if TEXT_FIELDS.contains(&known) => {
                let fits = value.is_string() || (value.is_null() && known != "user");
                (!fits).then(|| format!("has a {name} that is not a text in quotes"))
            }
            ("config", Value::Object(values)) if values.values().all(Value::is_string) => None,
            ("config", _) => {
                Some("has a config that is not an object of texts in quotes".to_owned())
            }
            _ => {
                let is_word =
                    name.len() <= 20 && name.bytes().all(|b| b.is_ascii_alphabetic() || b == b'_');
                let shown = if is_word {
                    format!(" {name}")
                } else {
                    String::new()
                };
                Some(format!(
                    "has an unknown field{shown}; there are {} and config",
                    TEXT_FIELDS.join(", ")
                ))
            }
        });

    let missing = ["user", "refresh_token"]
        .into_iter()
        .find(|name| !fields.contains_key(*name));
    wrong
        .or(missing.map(|name| format!("has no {name}")))
        .unwrap_or_else(|| "has a field twice".to_owned())
}

/// The grants with their lines. Errors never quote a line, because it contains a secret.
fn parse(text: &str) -> Result<Vec<(usize, v1::ImportedGrant)>> {
    let (mut grants, mut users, mut tokens) = (Vec::new(), BTreeSet::new(), BTreeSet::new());
    let mut has_name_without_id = false;
    if text.trim_start().starts_with('[') {
        return Err(usage(
            "the input is a JSON array, but each user has to be an object on a line of its own; \
             convert it with `jq -c '.[]' FILE`; nothing was imported",
        ));
    }
    for (number, text) in (1..)
        .zip(text.lines())
        .filter(|(_, t)| !t.trim().is_empty())
    {
        let wrong = |problem: &str| usage(format!("line {number} {problem}; nothing was imported"));
        let line: Line =
            serde_json::from_str(text).map_err(|_| wrong(&explain_invalid_line(text)))?;
        let refresh_token = line.material().map_err(|error| wrong(&error.to_string()))?;
        if !users.insert(line.user.clone()) {
            return Err(wrong("repeats the user of an earlier line"));
        }
        if let Err(problem) = line.user.parse::<UserId>() {
            return Err(wrong(&format!("has a user that {problem}")));
        }

        // The cluster finds duplicates only within one request, so check the whole file here.
        if !tokens.insert(sha256(refresh_token.as_bytes())) {
            return Err(wrong("repeats the refresh token of an earlier line"));
        }

        has_name_without_id |= line.account.is_none() && line.account_name.is_some();
        let last_used = line.last_used_at.as_deref().map(moment).transpose();
        grants.push((
            number,
            v1::ImportedGrant {
                user: line.user,
                refresh_token,
                scopes: line
                    .scope
                    .iter()
                    .flat_map(|text| text.split_whitespace())
                    .map(str::to_owned)
                    .collect(),
                account: line.account.unwrap_or_default(),
                account_name: line.account_name.unwrap_or_default(),
                last_used_at_ms: last_used
                    .map_err(|_| wrong("needs a last_used_at such as 2026-07-16T00:00:00Z"))?,
                config: line.config,
            },
        ));
    }
    if has_name_without_id {
        note("warning: an account_name is not stored unless its line also has an account");
    }
    if grants.is_empty() {
        Err(usage("the file has no grants"))
    } else {
        Ok(grants)
    }
}

/// Splits the grants into requests that stay within [`BATCH_MAX`] and [`BATCH_BYTES_MAX`].
fn split_into_batches(grants: Vec<v1::ImportedGrant>) -> Vec<Vec<v1::ImportedGrant>> {
    let (mut batches, mut bytes) = (Vec::<Vec<_>>::new(), 0);
    for grant in grants {
        let size = grant.encoded_len();
        bytes += size;
        match batches.last_mut() {
            Some(last) if last.len() < BATCH_MAX && bytes <= BATCH_BYTES_MAX => last.push(grant),
            Some(_) | None => {
                bytes = size;
                batches.push(vec![grant]);
            }
        }
    }
    batches
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_names_its_line_and_its_cause_but_no_value() {
        for (line, cause) in [
            (
                r#"{"user": 7, "refresh_token": "canary"}"#,
                "a user that is not a text",
            ),
            (
                r#"{"user": "a", "refreshToken": "canary"}"#,
                "unknown field refreshToken",
            ),
            (
                r#"{"user": "a", "refresh_token": "r", "config": "canary"}"#,
                "a config",
            ),
            (r#"{"refresh_token": "canary"}"#, "has no user"),
            ("a,canary", "not valid JSON"),
        ] {
            let said = parse(&format!("\n{line}")).unwrap_err().to_string();
            assert!(
                said.starts_with("line 2 ") && said.contains(cause) && !said.contains("canary"),
                "{said}"
            );
        }
        let refused = at_lines(
            &[FieldError::new("grants[1].user", "is wrong")],
            &[501, 503],
        );
        assert_eq!(refused.to_string(), "line 503: user is wrong");
    }
}
