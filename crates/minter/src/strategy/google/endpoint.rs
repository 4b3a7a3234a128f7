//! Decides whether a Google strategy may send its secrets to an endpoint.
//!
//! A credential file names its own endpoints. Whoever uploads one could thereby have a signed
//! assertion or the host's identity sent to any server, so such an endpoint has to be Google's, or
//! be allowed by an operator.

use evermint_core::mint::Failure;

use crate::context::Setup;
use crate::material::{FieldError, bad_material};

const NOT_GOOGLES: &str = "contains a token endpoint that does not belong to Google; set token_url, or add it to issuers.allow_endpoints";

/// A URL that a mint calls.
pub(super) struct Endpoint {
    pub(super) url: String,
    pub(super) source: Source,
}

/// Who has chosen an endpoint.
#[derive(Clone, Copy)]
pub(super) enum Source {
    /// It is the refresh's `token_url`, which is checked in the same way for all strategies.
    Configured,
    /// It is one of Google's own.
    Google,
    /// Only the credential file in the material `field` names it.
    UploadedFile { field: &'static str },
}

impl Endpoint {
    /// The token endpoint: the configured one, or else the one that the file in `field` names.
    /// `googles` are Google's names for it, and the first of them is the default.
    pub(super) fn for_tokens(
        setup: &Setup<'_>,
        field: &'static str,
        in_file: Option<String>,
        googles: &[&str],
    ) -> Self {
        if setup.config.token_url.is_empty() {
            return Self::from_file(field, in_file, googles);
        }

        Self {
            url: setup.config.token_url.clone(),
            source: Source::Configured,
        }
    }

    /// Like [`for_tokens`](Self::for_tokens), but ignores the configured endpoint.
    pub(super) fn from_file(
        field: &'static str,
        in_file: Option<String>,
        googles: &[&str],
    ) -> Self {
        match in_file {
            Some(url) if !googles.contains(&url.as_str()) => Self {
                url,
                source: Source::UploadedFile { field },
            },
            Some(_) | None => Self {
                url: googles[0].to_owned(),
                source: Source::Google,
            },
        }
    }

    /// Rejects an endpoint that only an uploaded file names.
    pub(super) fn check(&self, setup: &Setup<'_>) -> Result<(), FieldError> {
        match self.source {
            Source::Configured | Source::Google => Ok(()),
            Source::UploadedFile { .. } if setup.context.transport.rules.is_listed(&self.url) => {
                Ok(())
            }
            Source::UploadedFile { field } => Err(FieldError::new(field, NOT_GOOGLES)),
        }
    }

    /// Returns the URL for a mint. It is checked again, because the replica's settings may have
    /// changed since the refresh was configured.
    pub(super) fn into_checked_url(self, setup: &Setup<'_>) -> Result<String, Failure> {
        self.check(setup)
            .map_err(|error| bad_material(&error.field, &error.problem))?;
        Ok(self.url)
    }

    /// The URL, with the field that error messages name for it.
    pub(super) fn into_labelled(self) -> (&'static str, String) {
        match self.source {
            Source::Configured | Source::Google => ("token_url", self.url),
            Source::UploadedFile { field } => (field, self.url),
        }
    }
}
