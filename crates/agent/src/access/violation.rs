//! A rule that a request violates, and what the user can do to allow the request.

use evermint_core::access::WEBSOCKET;
use evermint_core::suggest;
use evermint_core::suggestion::quoted;
use http::StatusCode;
use percent_encoding::percent_decode_str;

use super::AccessRequest;
use super::read_code::Prospect;
use crate::error_response::ErrorResponse;

/// A longer path or name of a tool is not repeated in a remedy, in bytes.
const QUOTED_MAX: usize = 200;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Violation {
    /// Where the rule is from, and what it says. It contains nothing of the request.
    pub(crate) rule: String,
    /// Whether the rule only records violations, so that the request is sent anyway.
    pub(crate) is_audit: bool,
    pub(crate) kind: ViolationKind,
    /// Set if the access level `read-code` may allow the request, in place of `read-only`.
    pub(super) with_read_code: Option<Prospect>,
    source: Source,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ViolationKind {
    /// The request is only missing from the allowed methods, paths or models.
    Unlisted,
    /// It matches this deny rule.
    Denied(String),
    /// This MCP tool is missing from the allowed ones.
    UnlistedTool(String),
    /// A deny rule matches this MCP tool.
    DeniedTool(String),
    /// Only these revisions of MCP are allowed.
    Revision(Vec<String>),
    Other,
}

/// What a rule belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Source {
    Attachment,
    Route,
    Profile,
}

impl Violation {
    /// [`of`](Self::of) completes it.
    pub(super) fn new(kind: ViolationKind, rule: String, is_audit: bool) -> Self {
        Self {
            rule,
            is_audit,
            kind,
            with_read_code: None,
            source: Source::Profile,
        }
    }

    pub(super) fn of(self, source: Source) -> Self {
        let name = match source {
            Source::Attachment => "attachment",
            Source::Route => "route",
            Source::Profile => "profile",
        };
        Self {
            rule: format!("{name}: {}", self.rule),
            source,
            ..self
        }
    }

    /// The error for the program. `what` names the request, as in "this WebSocket".
    pub(crate) fn refusal(&self, provider: &str, what: &str) -> ErrorResponse {
        let alternative = match self.with_read_code {
            Some(Prospect::Allows) => "; the access level read-code allows it",
            Some(Prospect::AllowsIfItReads) => {
                "; the access level read-code allows it if it only reads"
            }
            None => "",
        };
        let text = format!(
            "a rule of provider {provider} refuses {what} ({}){alternative}",
            self.rule
        );
        let mut refusal = ErrorResponse::new(StatusCode::FORBIDDEN, "rule-refused", text);
        if let ViolationKind::Revision(supported) = &self.kind {
            refusal.mcp_revisions.clone_from(supported);
        }
        refusal
    }

    /// Whether the options with which the provider is attached decide about the request.
    pub(crate) fn is_of_attachment(&self) -> bool {
        self.source == Source::Attachment
    }

    /// How to allow the request; `None` if no option does. `path` is its path without secrets.
    pub(crate) fn remedy(
        &self,
        provider: &str,
        request: &AccessRequest<'_>,
        path: &str,
    ) -> Option<String> {
        let option = |name: &str, value: &str| {
            let value = format!("{provider}:{value}");
            format!("--{name} {}", shell_word(&value))
        };

        Some(match (self.source, &self.kind) {
            (_, ViolationKind::Other) => return None,
            (Source::Profile, _) | (_, ViolationKind::Revision(_)) => {
                "change the rules in the provider's profile".to_owned()
            }
            (Source::Route, _) => format!(
                "give its model a route with {}, or set the routes with --no-limit-models",
                suggest!("inference set NAME --provider {} --model MODEL", provider)
            ),
            (Source::Attachment, ViolationKind::Denied(rule)) => {
                format!("remove --deny {}", shell_word(rule))
            }
            (Source::Attachment, ViolationKind::DeniedTool(tool)) => {
                format!(
                    "remove the --deny-tool that matches {}",
                    literal(tool, "it")
                )
            }
            (Source::Attachment, ViolationKind::UnlistedTool(tool)) => {
                format!("add {}", option("allow-tool", literal(tool, "TOOL")))
            }
            (Source::Attachment, ViolationKind::Unlisted) => {
                // The recorded path differs if the request has a secret in its path.
                let path = if path == request.uri.path() && is_literal_path(path) {
                    path
                } else {
                    "/PATH"
                };
                let allow = |method: &str| option("allow", &format!("{method} {path}"));
                let mut options = allow(literal(request.method.as_str(), "METHOD"));
                if request.is_upgrade {
                    options = format!("{options} {}", allow(WEBSOCKET));
                }
                if let Some(transfer) = git_transfer_path(path, request.uri.query()) {
                    options = format!("{options} {}", option("allow", &format!("POST {transfer}")));
                }

                if path.ends_with("/graphql") {
                    options += " (that path takes every query and change that the token may make, \
                                whatever the other rules say; the access level read-code takes \
                                only queries)";
                }

                let read_code = option("access", "read-code");
                match self.with_read_code {
                    Some(Prospect::Allows) => format!("use {read_code}"),
                    Some(Prospect::AllowsIfItReads) => {
                        format!("use {read_code} if it only reads, or else add {options}")
                    }
                    None => format!("add {options}"),
                }
            }
        })
    }
}

/// git begins a fetch or a push by listing the references. Returns the path of the request that
/// follows, which the rules have to allow too.
fn git_transfer_path(path: &str, query: Option<&str>) -> Option<String> {
    let repository = path.strip_suffix("/info/refs")?;
    let service = query?.strip_prefix("service=")?;
    let is_transfer = ["git-upload-pack", "git-receive-pack"].contains(&service);
    is_transfer.then(|| format!("{repository}/{service}"))
}

/// A program's text, if it can be part of a rule that matches only this text. The user will paste the
/// rule, so the program must not get a wildcard into it.
fn literal<'a>(text: &'a str, otherwise: &'a str) -> &'a str {
    if !text.is_empty() && text.len() <= QUOTED_MAX && text.bytes().all(is_plain) {
        text
    } else {
        otherwise
    }
}

/// The check of [`literal`] for a path, which may have more punctuation, as in `/indexes('a')/$count`.
/// Rules are decoded before they are matched, so an escaped wildcard is a wildcard too.
fn is_literal_path(path: &str) -> bool {
    (1..=QUOTED_MAX).contains(&path.len())
        && path
            .bytes()
            .all(|byte| is_plain(byte) || b"()',$!&".contains(&byte))
        && !percent_decode_str(path).any(|byte| b"*?[".contains(&byte))
}

fn is_plain(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || b"/._-:@~%+=".contains(&byte)
}

/// Quotes a rule for a shell. Apostrophes are easier to read in double quotes, which are used if a shell
/// would expand nothing in them.
fn shell_word(rule: &str) -> String {
    if rule.contains('\'') && !rule.contains(['"', '$', '`', '\\', '!']) {
        format!("\"{rule}\"")
    } else {
        quoted(rule).into_owned()
    }
}
