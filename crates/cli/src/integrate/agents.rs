//! Generates the configuration files of coding agents that run under `evermint agent run`. These
//! files hold the settings that environment variables cannot provide.

use anyhow::Result;
use serde_json::{Value, json};

/// The URL at which the Evermint agent serves model calls. Unlike its IP address and port, it is
/// the same in each run.
const INFERENCE_URL: &str = "https://inference.local/v1";

/// The variables that lead a server in Python or Node through the Evermint agent. Its host passes on
/// only a few variables, apart from those that its settings name.
const PROXY_VARIABLES: [&str; 6] = [
    "HTTPS_PROXY",
    "NO_PROXY",
    "SSL_CERT_FILE",
    "REQUESTS_CA_BUNDLE",
    "NODE_EXTRA_CA_CERTS",
    "NODE_OPTIONS",
];

/// A coding agent. `docs/guides/agents` has the steps for each.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CodingAgent {
    ClaudeCode,
    Codex,
    GeminiCli,
    Opencode,
}

/// A remote MCP server, and the variable with the placeholder of its token.
pub(super) struct McpServer<'a> {
    pub(super) name: &'a str,
    pub(super) url: &'a str,
    pub(super) variable: &'a str,
}

impl CodingAgent {
    /// The file into which the configuration belongs.
    pub(super) fn file(self) -> &'static str {
        match self {
            Self::ClaudeCode => ".mcp.json",
            Self::Codex => "~/.codex/config.toml",
            Self::GeminiCli => "~/.gemini/settings.json",
            Self::Opencode => "opencode.json",
        }
    }

    /// The configuration that sends model calls to the routes; `None` if variables are always
    /// enough.
    pub(super) fn models(self, model: Option<&str>) -> Option<Value> {
        let mut settings = match self {
            Self::ClaudeCode => return None,
            Self::Codex => json!({
                "model_provider": "evermint",
                "model_providers": {
                    "evermint": {"name": "Evermint", "base_url": INFERENCE_URL, "wire_api": "responses"},
                },
            }),
            Self::GeminiCli => json!({"security": {"auth": {"selectedType": "gemini-api-key"}}}),
            Self::Opencode => {
                // A name that no route has selects the default route.
                let model = model.unwrap_or("default");
                json!({
                    "model": format!("evermint/{model}"),
                    "provider": {"evermint": {
                        "name": "Evermint",
                        "npm": "@ai-sdk/openai-compatible",
                        "options": {"baseURL": INFERENCE_URL},
                        "models": {model: {}},
                    }},
                })
            }
        };
        match (self, model) {
            (Self::Codex, Some(model)) => settings["model"] = json!(model),
            (Self::GeminiCli, Some(model)) => settings["model"] = json!({"name": model}),
            _ => {}
        }
        Some(settings)
    }

    /// The configuration that sends the placeholder to an MCP server, instead of starting a login.
    pub(super) fn mcp(self, server: &McpServer<'_>) -> Value {
        let &McpServer {
            name,
            url,
            variable,
        } = server;
        let bearer = |reference: String| json!({"Authorization": format!("Bearer {reference}")});
        match self {
            Self::ClaudeCode | Self::GeminiCli => json!({"mcpServers": {name: {
                "type": "http", "url": url, "headers": bearer(format!("${{{variable}}}")),
            }}}),
            Self::Codex => {
                json!({"mcp_servers": {name: {"url": url, "bearer_token_env_var": variable}}})
            }
            Self::Opencode => json!({"mcp": {name: {
                "type": "remote", "url": url, "oauth": false, "headers": bearer(format!("{{env:{variable}}}")),
            }}}),
        }
    }

    /// The configuration of a stdio MCP server that calls its API with the placeholder in `variable`.
    pub(super) fn stdio_mcp(
        self,
        name: &str,
        program: &str,
        args: &[String],
        variable: &str,
    ) -> Value {
        let variables = Vec::from_iter([variable].into_iter().chain(PROXY_VARIABLES));
        match self {
            Self::ClaudeCode | Self::GeminiCli => {
                let references = variables
                    .iter()
                    .map(|name| ((*name).to_owned(), json!(format!("${{{name}}}"))));
                let env = serde_json::Map::from_iter(references);
                json!({"mcpServers": {name: {"command": program, "args": args, "env": env}}})
            }
            Self::Codex => {
                json!({"mcp_servers": {name: {"command": program, "args": args, "env_vars": variables}}})
            }
            // opencode passes on its whole environment.
            Self::Opencode => {
                let command =
                    Vec::from_iter([program].into_iter().chain(args.iter().map(String::as_str)));
                json!({"mcp": {name: {"type": "local", "command": command}}})
            }
        }
    }

    /// Writes `settings` in the format of [`file`](Self::file).
    pub(super) fn serialize(self, settings: &Value) -> Result<String> {
        Ok(match self {
            Self::Codex => toml::to_string(settings)?,
            _ => serde_json::to_string_pretty(settings)? + "\n",
        })
    }
}
