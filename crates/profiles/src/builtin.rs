//! The provider profiles that are compiled into the program, from the YAML files in `builtin/`.
//! Each describes one service: its credentials, how to get new tokens, and the hosts that may
//! receive them.

use std::sync::LazyLock;

use evermint_core::profile::catalog::Catalog;

/// A list of file names with their contents.
macro_rules! files {
    ($($name:literal)*) => {
        &[$(($name, include_str!(concat!("../builtin/", $name, ".yaml")))),*]
    };
}

/// The YAML texts of the built-in profiles by file name.
#[rustfmt::skip]
pub const FILES: &[(&str, &str)] = files![
    "adobe" "airtable" "anthropic" "asana" "atlassian" "auth0" "aws" "aws-bedrock" "azure-devops"
    "azure-management" "azure-openai" "bitbucket" "box" "calendly" "canva" "clickup" "cognito"
    "databricks" "datadog" "deepinfra" "discord" "docusign" "dropbox" "dynamics-365" "figma"
    "generic-oauth2" "github" "github-app" "github-user" "gitlab" "google-cloud" "google-vertex-ai"
    "google-workspace" "hubspot" "ibm-watsonx" "keycloak" "linear" "linkedin" "mcp" "microsoft-graph"
    "miro" "monday" "notion" "nvidia" "okta" "openai" "oracle-cloud" "pagerduty" "paypal" "pingone"
    "pipedrive" "quickbooks" "reddit" "salesforce" "sap-btp" "sentry" "servicenow" "shopify" "slack" "slack-user"
    "snowflake" "spotify" "square" "stripe" "twitch" "webex" "x" "xero" "zendesk" "zoho" "zoom"
];

static CATALOG: LazyLock<Catalog> = LazyLock::new(|| {
    let documents = FILES.iter().flat_map(|(_, text)| crate::read(text));
    Catalog::new(documents.filter_map(|document| document.profile))
});

/// The built-in profiles, which are parsed once. A test checks that all of them are valid.
pub fn catalog() -> Catalog {
    CATALOG.clone()
}
