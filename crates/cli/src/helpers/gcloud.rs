//! `evermint credential gcloud`: the response of an executable-sourced external account, version 1.
//! Google's libraries exchange the token for one of their own.
//!
//! The libraries read standard output and, in Python, standard error as one text. So an error is
//! also a response, and the exit code is 0: otherwise its message is not shown.

use std::path::Path;

use anyhow::Result;
use evermint_core::secret::Secret;
use evermint_process::{exit, stdio};
use serde_json::{Value, json};

use super::source::CredentialSource;
use crate::common::gateways::ClientArgs;
use crate::common::output_file::{Content, Inputs, OutputFile};
use crate::helpers::tokens::FetchedToken;

/// The kind of token that the configuration of the external account names.
const TOKEN_TYPE_VARIABLE: &str = "GOOGLE_EXTERNAL_ACCOUNT_TOKEN_TYPE";
/// The file in which the libraries look for a response before they run the executable.
const OUTPUT_FILE_VARIABLE: &str = "GOOGLE_EXTERNAL_ACCOUNT_OUTPUT_FILE";
const JWT_TOKEN_TYPE: &str = "urn:ietf:params:oauth:token-type:jwt";
const SAML2_TOKEN_TYPE: &str = "urn:ietf:params:oauth:token-type:saml2";

pub async fn run(source: &CredentialSource, client: &ClientArgs) -> Result<()> {
    let token_type =
        std::env::var(TOKEN_TYPE_VARIABLE).unwrap_or_else(|_| JWT_TOKEN_TYPE.to_owned());
    let answer = match source.token(client).await {
        Ok(token) => response(&token_type, &token),
        Err(error) => failure(&error),
    };

    // If the library asks for it, cache a successful response in its output file.
    let answer = match (
        std::env::var_os(OUTPUT_FILE_VARIABLE),
        answer["success"] == true,
    ) {
        (Some(path), true) => match save(path.as_ref(), &answer, &source.inputs(client)) {
            Ok(()) => answer,
            Err(error) => failure(&error),
        },
        _ => answer,
    };
    stdio::write(&format!("{answer}\n"))
}

fn response(token_type: &str, token: &FetchedToken) -> Value {
    let field = match token_type {
        SAML2_TOKEN_TYPE => "saml_response",
        _ => "id_token",
    };
    let mut response = json!({ "version": 1, "success": true, "token_type": token_type });
    response[field] = token.value().into();
    if let Some(end) = token.expires_at {
        response["expiration_time"] = end.as_second().into();
    }
    response
}

fn failure(error: &anyhow::Error) -> Value {
    let message = exit::in_one_line(error);
    json!({ "version": 1, "success": false, "code": "EVERMINT", "message": message })
}

fn save(path: &Path, response: &Value, inputs: &Inputs) -> Result<()> {
    let file = OutputFile::new(path, Content::Secret, inputs)?;
    file.write(Secret::from(response.to_string()).expose())
}
