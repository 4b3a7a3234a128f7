//! New tokens for sandboxes and joining replicas.

use std::path::PathBuf;

use anyhow::Result;
use evermint_core::secret::Secret;
use evermint_proto::json::Date;
use evermint_report::page::{Page, absolute};
use serde::Serialize;

use crate::common::out::Render;
use crate::common::output_file::OutputFile;

/// The answer of `sandbox token` and `cluster join-token`. It is not `Debug`, because it contains
/// the token.
#[derive(Serialize)]
pub struct IssuedToken {
    /// `None` for a join token.
    #[serde(skip_serializing_if = "Option::is_none")]
    sandbox: Option<String>,
    /// `None` if the token is in `file`.
    #[serde(skip_serializing_if = "Option::is_none")]
    token: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    file: Option<PathBuf>,
    expires_at: Date,
}

impl IssuedToken {
    /// Writes the token to the file `out`, or keeps it to show it.
    pub(crate) fn new(
        sandbox: Option<String>,
        token: String,
        expires_at_ms: u64,
        out: Option<OutputFile>,
    ) -> Result<Self> {
        let mut token = Some(token);
        if let Some(file) = &out {
            file.write(Secret::from(token.take().unwrap_or_default()).expose())?;
        }
        Ok(Self {
            sandbox,
            token,
            file: out.map(|file| file.path().to_owned()),
            expires_at: Date(expires_at_ms),
        })
    }
}

impl Render for IssuedToken {
    /// Only the token, so that scripts can use the output; otherwise the name of its file.
    fn render(&self, page: &mut Page) {
        if let Some(token) = &self.token {
            page.line(token.as_str());
        }
        if let Some(file) = &self.file {
            let name = match &self.sandbox {
                Some(sandbox) => format!("the token of sandbox {sandbox}"),
                None => "the join token for one replica".to_owned(),
            };
            page.line(format!(
                "{name} is in {} and expires at {}",
                file.display(),
                absolute(self.expires_at.0)
            ));
        }
    }
}
