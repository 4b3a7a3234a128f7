//! The output of `evermint client` about one OAuth client.

use std::path::PathBuf;

use evermint_proto::v1;
use evermint_report::clients;
use evermint_report::page::{Form, Page};
use serde::Serialize;

use crate::common::out::Render;

/// The answer of `client create`, `get` and `rotate`. It is not `Debug`, because it may contain the
/// secret.
#[derive(Serialize)]
pub struct ClientView {
    client_id: String,
    /// Only the answer that creates it has the secret.
    #[serde(skip_serializing_if = "String::is_empty")]
    client_secret: String,
    /// The file with the secret, if it was written to one.
    #[serde(skip_serializing_if = "Option::is_none")]
    client_secret_file: Option<PathBuf>,
    client: v1::Client,
    position: u64,
}

impl ClientView {
    /// `secret` is empty if there is no new one.
    pub fn new(client: Option<v1::Client>, secret: String, position: u64) -> Self {
        let client = client.unwrap_or_default();
        Self {
            client_id: client.id.clone(),
            client_secret: secret,
            client_secret_file: None,
            client,
            position,
        }
    }

    /// Names the file with the secret.
    pub fn with_file(self, path: PathBuf) -> Self {
        Self {
            client_secret_file: Some(path),
            ..self
        }
    }
}

impl Render for ClientView {
    fn render(&self, page: &mut Page) {
        let mut fields = vec![("client_id", self.client_id.as_str().into())];
        if !self.client_secret.is_empty() {
            fields.push(("client_secret", self.client_secret.as_str().into()));
        }
        if let Some(path) = &self.client_secret_file {
            fields.push(("client_secret", format!("in {}", path.display()).into()));
        }
        fields.extend(clients::fields(&self.client, page));
        if page.form() == Form::Short && !self.client_secret.is_empty() {
            fields.retain(|(name, _)| *name != "auth method");
        }

        page.filled_fields(fields);
        if !self.client_secret.is_empty() {
            page.line("store the secret now: it is not shown again");
        }
    }
}
