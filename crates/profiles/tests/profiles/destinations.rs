//! Offers the credential of each built-in profile to its own host, to the vendor's default host,
//! and to the host of another customer.

use std::collections::{BTreeMap, BTreeSet};

use evermint_core::destinations::ProviderDestinations;
use evermint_core::id::{CredentialKey, Position, ProviderId, Workspace};
use evermint_core::profile::Profile;
use evermint_core::profile::binding::Binding;
use evermint_core::profile::refresh::RefreshRequest;
use evermint_core::provider::Provider;
use evermint_core::time::CalendarMs;
use evermint_profiles::{catalog, read, write};

/// The type with an optional `/KEY`, what the user has entered, the hosts that get the credential,
/// and those that must not. The user's company is Acme, and Globex is another customer.
#[rustfmt::skip]
const ROWS: &[(&str, &str, &str, &str)] = &[
    ("adobe", "", "ims.adobe.io", ""),
    ("airtable", "", "api.airtable.com", ""),
    ("anthropic", "", "api.anthropic.com", ""),
    ("anthropic", "base_url=https://llm.acme.example", "llm.acme.example", "api.anthropic.com"),
    ("asana", "", "app.asana.com", ""),
    ("atlassian", "", "api.atlassian.com", "globex.atlassian.net"),
    ("auth0", "tenant=acme", "acme.us.auth0.com", "auth0.com globex.us.auth0.com"),
    ("aws", "", "s3.us-east-1.amazonaws.com sts.eu-west-1.amazonaws.com", ""),
    ("aws-bedrock/AWS_BEARER_TOKEN_BEDROCK", "region=eu-west-1", "bedrock-runtime.eu-west-1.amazonaws.com", "bedrock-runtime.us-east-1.amazonaws.com globex.s3.amazonaws.com"),
    ("aws-bedrock/AWS_BEARER_TOKEN_BEDROCK", "base_url=https://llm.acme.example", "llm.acme.example", "bedrock-runtime.us-east-1.amazonaws.com"),
    ("aws-bedrock/AWS_SECRET_ACCESS_KEY", "base_url=https://llm.acme.example", "", "llm.acme.example bedrock-runtime.us-east-1.amazonaws.com"),
    ("azure-devops", "", "dev.azure.com acme.visualstudio.com", ""),
    ("azure-management", "", "management.azure.com", ""),
    ("azure-management", "token_url=https://login.microsoftonline.us/t", "management.usgovcloudapi.net", "management.azure.com management.chinacloudapi.cn"),
    ("azure-openai", "resource=acme", "acme.openai.azure.com acme-eu.openai.azure.com", "api.openai.com"),
    ("azure-openai", "token_url=https://login.chinacloudapi.cn/t", "acme.openai.azure.cn", "acme.openai.azure.com"),
    ("azure-openai/AZURE_OPENAI_API_KEY", "", "acme.openai.azure.com", "api.openai.com"),
    ("azure-openai/AZURE_OPENAI_API_KEY", "resource=Acme", "acme.openai.azure.com acme.services.ai.azure.com acme.cognitiveservices.azure.com", "globex.openai.azure.com globex.services.ai.azure.com"),
    ("azure-openai/AZURE_OPENAI_API_KEY", "endpoint=https://acme.openai.azure.us", "acme.openai.azure.us", "acme.openai.azure.com globex.openai.azure.us"),
    ("azure-openai/AZURE_OPENAI_API_KEY", "endpoint=https://acme.azure-api.net", "acme.azure-api.net", "acme.openai.azure.com globex.azure-api.net"),
    ("azure-openai/AZURE_OPENAI_API_KEY", "resource=acme AZURE_OPENAI_DOMAIN=azure.com", "acme.openai.azure.com acme.services.ai.azure.com", "acme.openai.azure.us acme.cognitiveservices.azure.cn"),
    ("azure-openai/EU_KEY", "resource=acme", "acme.openai.azure.com", "globex.openai.azure.com"),
    ("azure-openai/EU_KEY", "resource=acme server.EU_KEY=https://acme-eu.openai.azure.com", "acme-eu.openai.azure.com", "acme.openai.azure.com globex.openai.azure.com"),
    ("azure-openai/AZURE_OPENAI_API_KEY", "resource=acme allow_vendor_hosts=false", "acme.openai.azure.com", "globex.openai.azure.com acme.openai.azure.us"),
    ("azure-openai", "token_url=https://login.microsoftonline.us/t", "acme.openai.azure.us acme.services.ai.azure.us", "acme.services.ai.azure.com"),
    ("bitbucket", "", "api.bitbucket.org bitbucket.org", ""),
    ("box", "", "api.box.com upload.box.com", "globex.app.box.com"),
    ("calendly", "", "api.calendly.com", ""),
    ("canva", "", "api.canva.com", ""),
    ("clickup", "", "api.clickup.com", ""),
    ("cognito", "domain=acme region=us-east-1 api_host=api.acme.example", "api.acme.example", "globex.auth.us-east-1.amazoncognito.com"),
    ("databricks", "workspace=dbc-1", "dbc-1.cloud.databricks.com", "accounts.cloud.databricks.com dbc-2.cloud.databricks.com"),
    ("datadog", "", "api.datadoghq.com api.datadoghq.eu", "globex.datadoghq.com"),
    ("deepinfra", "", "api.deepinfra.com", ""),
    ("deepinfra", "base_url=https://llm.acme.example", "llm.acme.example", "api.deepinfra.com"),
    ("discord", "", "discord.com", ""),
    ("docusign", "base_uri=https://na3.docusign.net", "na3.docusign.net eu.docusign.net account.docusign.com", "account-d.docusign.com"),
    ("dropbox", "", "api.dropboxapi.com content.dropboxapi.com", ""),
    ("dynamics-365", "param.scope=https://acme.crm4.dynamics.com/.default", "acme.crm4.dynamics.com acme.api.crm4.dynamics.com", "globex.crm4.dynamics.com acme.crm.dynamics.com"),
    ("dynamics-365", "param.scope=https://api.businesscentral.dynamics.com/.default", "api.businesscentral.dynamics.com", ""),
    ("dynamics-365", "param.scope=https://acme.api.crm.dynamics.cn/.default", "acme.crm.dynamics.cn acme.api.crm.dynamics.cn", "globex.crm.dynamics.cn"),
    ("dynamics-365", "param.scope=https://globaldisco.crm.dynamics.com/.default", "globaldisco.crm.dynamics.com disco.crm4.dynamics.com", ""),
    ("figma", "", "api.figma.com", ""),
    ("github", "GITHUB_HOST=git.acme.example", "git.acme.example raw.git.acme.example", "github.com api.github.com"),
    ("gemini", "", "generativelanguage.googleapis.com", "globex.storage.googleapis.com"),
    ("generic-oauth2", "api_host=api.acme.example base_url=https://llm.acme.example", "api.acme.example llm.acme.example", "api.openai.com"),
    ("github", "", "api.github.com github.com api.githubcopilot.com", "globex.github.io globex.ghe.com"),
    ("github-app", "", "api.github.com raw.githubusercontent.com", "globex.ghe.com"),
    ("github-app", "GH_HOST=GitHub.com", "api.github.com github.com", ""),
    ("github-app", "GH_HOST=git.acme.example", "git.acme.example", "api.github.com github.com raw.githubusercontent.com npm.pkg.github.com"),
    ("github-app", "GH_HOST=notgithub.com", "notgithub.com", "api.github.com"),
    ("github-app", "GH_HOST=git.acme.example allow_vendor_hosts=true", "git.acme.example api.github.com", ""),
    ("github-app", "GH_HOST=mirror.acme.example token_url=", "mirror.acme.example api.github.com", ""),
    ("github-app", "token_url=https://git.acme.example/api/v3", "", "api.github.com"),
    ("github-app", "token_url=https://proxy.acme.example/github", "api.github.com", "proxy.acme.example"),
    ("github-app", "GH_HOST=acme.ghe.com token_url=https://api.acme.ghe.com", "api.acme.ghe.com copilot-api.acme.ghe.com", "api.globex.ghe.com api.githubcopilot.com"),
    ("github-app", "token_url=http://127.0.0.1:8080/api/v3", "api.github.com", ""),
    ("github-user", "github_host=git.acme.example", "raw.git.acme.example uploads.git.acme.example", "pages.git.acme.example api.githubcopilot.com"),
    ("github-user", "", "api.github.com api.githubcopilot.com", ""),
    ("github-user", "github_host=git.acme.example", "git.acme.example", "api.github.com github.com"),
    ("gitlab", "", "gitlab.com", "globex.gitlab.io"),
    ("gitlab", "gitlab_host=git.acme.example", "git.acme.example", "gitlab.com"),
    ("google-cloud", "", "storage.googleapis.com", "globex.storage.googleapis.com globex.run.app"),
    ("google-vertex-ai", "region=us-east5", "us-east5-aiplatform.googleapis.com aiplatform.googleapis.com", "storage.googleapis.com"),
    ("google-vertex-ai", "base_url=https://llm.acme.example", "llm.acme.example", "aiplatform.googleapis.com"),
    ("google-workspace", "", "gmail.googleapis.com sheets.googleapis.com", "globex.appspot.com"),
    ("hubspot", "", "api.hubapi.com", ""),
    ("huggingface", "", "huggingface.co router.huggingface.co", "globex.hf.space globex.endpoints.huggingface.cloud"),
    ("ibm-watsonx", "region=eu-de", "eu-de.ml.cloud.ibm.com us-south.ml.cloud.ibm.com", ""),
    ("ibm-watsonx", "base_url=https://cpd.acme.example", "cpd.acme.example", "us-south.ml.cloud.ibm.com"),
    ("keycloak", "host=id.acme.example realm=r api_host=api.acme.example", "api.acme.example", ""),
    ("linear", "", "api.linear.app", ""),
    ("linkedin", "", "api.linkedin.com", ""),
    ("mcp", "host=mcp.acme.example", "mcp.acme.example", ""),
    ("microsoft-graph", "", "graph.microsoft.com", "globex.sharepoint.com"),
    ("microsoft-graph", "token_url=https://login.microsoftonline.us/t", "graph.microsoft.us dod-graph.microsoft.us", "graph.microsoft.com microsoftgraph.chinacloudapi.cn"),
    ("miro", "", "api.miro.com", ""),
    ("monday", "", "api.monday.com", "globex.monday.com"),
    ("notion", "", "api.notion.com", ""),
    ("nvidia", "", "integrate.api.nvidia.com", ""),
    ("nvidia", "base_url=https://nim.acme.example", "nim.acme.example", "integrate.api.nvidia.com"),
    ("okta", "org=acme custom_domain=id.acme.example", "acme.okta.com id.acme.example", "okta.com globex.okta.com"),
    ("openai", "", "api.openai.com eu.api.openai.com", "globex.openai.azure.com"),
    ("openai", "base_url=https://llm.acme.example/v1/chat/completions", "llm.acme.example", "api.openai.com eu.api.openai.com"),
    ("openai", "base_url=http://llm.acme.example:443", "", "llm.acme.example api.openai.com"),
    ("openai", "base_url=https://localhost", "", "localhost api.openai.com"),
    ("openrouter", "", "openrouter.ai", "api.openai.com"),
    ("oracle-cloud", "identity_domain=idcs-1", "idcs-1.identity.oraclecloud.com acme.integration.ocp.oraclecloud.com", ""),
    ("pagerduty", "", "api.pagerduty.com api.eu.pagerduty.com", "globex.pagerduty.com"),
    ("paypal", "host=api-m.sandbox.paypal.com", "api-m.sandbox.paypal.com", "api-m.paypal.com"),
    ("pingone", "auth_host=auth.pingone.com.au api_host=api.acme.example", "api.pingone.com.au api.acme.example", ""),
    ("pipedrive", "", "api.pipedrive.com acme.pipedrive.com", ""),
    ("pipedrive", "api_domain=https://acme.pipedrive.com", "acme.pipedrive.com acme-renamed.pipedrive.com api.pipedrive.com", ""),
    ("quickbooks", "", "quickbooks.api.intuit.com", ""),
    ("reddit", "", "oauth.reddit.com", ""),
    ("salesforce", "domain=acme", "acme.my.salesforce.com", "login.salesforce.com globex.my.salesforce.com"),
    ("sap-btp", "subdomain=acme region=eu10 api_host=acme.cfapps.eu10.hana.ondemand.com", "acme.cfapps.eu10.hana.ondemand.com", "globex.cfapps.eu10.hana.ondemand.com"),
    ("sentry", "", "sentry.io de.sentry.io", "globex.sentry.io"),
    ("servicenow", "instance=acme", "acme.service-now.com", "globex.service-now.com"),
    ("shopify", "shop=acme", "acme.myshopify.com", "globex.myshopify.com"),
    ("slack", "", "slack.com files.slack.com", "globex.slack.com"),
    ("slack-user", "", "slack.com", "globex.slack.com"),
    ("snowflake", "account=acme-one", "acme-one.snowflakecomputing.com", "globex-one.snowflakecomputing.com"),
    ("spotify", "", "api.spotify.com", ""),
    ("square", "host=connect.squareupsandbox.com", "connect.squareupsandbox.com", "connect.squareup.com"),
    ("stripe", "", "api.stripe.com files.stripe.com", ""),
    ("twitch", "", "api.twitch.tv", ""),
    ("webex", "", "webexapis.com", "globex.webex.com"),
    ("x", "", "api.x.com", ""),
    ("xero", "", "api.xero.com", ""),
    ("zendesk", "subdomain=acme", "acme.zendesk.com", "globex.zendesk.com"),
    ("zoho", "", "www.zohoapis.com www.zohoapis.eu", ""),
    ("zoho", "accounts_host=accounts.zohocloud.ca", "www.zohoapis.ca", ""),
    ("zoom", "", "api.zoom.us", "globex.zoom.us"),
];

/// The endpoints of a credential. `token_url` and `param.scope` belong to its refresh.
pub(crate) fn endpoints(credential: &str, entered: &str) -> Vec<Binding> {
    let (id, key) = credential.split_once('/').unwrap_or((credential, ""));
    let profile = catalog()
        .builtin_named(&id.parse().unwrap())
        .unwrap()
        .clone();
    let key =
        CredentialKey::new(key).unwrap_or_else(|_| profile.credentials[0].env_vars[0].clone());

    let pairs = entered
        .split_whitespace()
        .map(|pair| pair.split_once('=').unwrap());
    let (mut material, config): (BTreeMap<_, _>, BTreeMap<_, _>) = pairs
        .map(|(name, value)| (name.to_owned(), value.to_owned()))
        .partition(|(name, _)| name == "token_url" || name == "param.scope");
    let refresh = (!material.is_empty()).then(|| {
        let token_url = material.remove("token_url").unwrap_or_default();
        let request = RefreshRequest {
            material,
            ..RefreshRequest::default()
        };
        let mut refresh = profile
            .plan(&profile.credentials[0].refresh[0], &config, request)
            .config;
        refresh.token_url = token_url;
        refresh
    });

    let provider = Provider {
        id: ProviderId(1),
        workspace: Workspace::default_workspace(),
        name: "acme".parse().unwrap(),
        kind: id.parse().unwrap(),
        config,
        credentials: vec![key.clone()],
        servers: Default::default(),
        version: 1,
        created_at: CalendarMs(0),
        touched: Position(0),
        labels: BTreeMap::new(),
        set: String::new(),
        connector: None,
        connection: None,
    };
    let destinations_with = |profile: &Profile| {
        let refreshes = refresh
            .iter()
            .map(|refresh| (key.clone(), refresh))
            .collect();
        ProviderDestinations::new(&catalog(), Some(profile), &provider, refreshes, []).for_key(&key)
    };
    let destinations = destinations_with(&profile);

    // Neither a copy with another name nor one from an earlier release has other destinations.
    let mut copy = read(&write(&profile)).remove(0).profile.unwrap();
    copy.id = "copy".parse().unwrap();
    assert_eq!(destinations_with(&copy), destinations, "{credential}");
    copy.id = profile.id.clone();
    copy.servers.clear();
    assert_eq!(destinations_with(&copy), destinations, "{credential}");

    assert_eq!(
        destinations.route_only(),
        [],
        "{credential} lists a host that gets nothing"
    );
    destinations.endpoints
}

#[test]
fn a_credential_goes_only_to_the_hosts_at_which_it_is_valid() {
    for (credential, entered, valid, foreign) in ROWS {
        let endpoints = endpoints(credential, entered);
        let gets_it = |host: &str| {
            let request = Binding::of_url(&format!("https://{host}/v1/models")).unwrap();
            endpoints.iter().any(|endpoint| endpoint.covers(&request))
        };

        for host in valid.split_whitespace() {
            assert!(gets_it(host), "{credential} {entered}: not sent to {host}");
        }
        for host in foreign.split_whitespace().chain(["api.globex.example"]) {
            assert!(!gets_it(host), "{credential} {entered}: sent to {host}");
        }
    }
}

#[test]
fn every_built_in_profile_has_a_row() {
    let tested = ROWS
        .iter()
        .map(|row| row.0.split('/').next().unwrap().to_owned());
    let built_in = BTreeSet::from_iter(catalog().builtin().map(|profile| profile.id.to_string()));
    assert_eq!(BTreeSet::from_iter(tested), built_in);
}

#[test]
fn a_server_rule_that_could_not_work_is_refused() {
    for (rule, wrong_field) in [
        ("{}", None),
        (
            "{when: {url: ['{a}.crm.example']}, replaces: [crm.example], hosts: ['{a}.crm.example']}",
            None,
        ),
        ("{when: {region: [eu]}}", Some("when")),
        ("{when: {token_url: ['https://id.example']}}", Some("when")),
        ("{when: {url: ['{a}-eu.crm.example']}}", Some("when")),
        ("{replaces: ['*.crm.example']}", Some("replaces")),
        ("{hosts: [a.crm.example]}", Some("replaces")),
        (
            "{replaces: [crm.example], hosts: ['{a}.crm.example']}",
            Some("hosts"),
        ),
        (
            "{replaces: [crm.example], route_domain: 'a.example/b'}",
            Some("route_domain"),
        ),
    ] {
        let document = read(&format!("id: crm\nservers: [{rule}]")).remove(0);
        let mut fields = document.findings.iter().map(|finding| &finding.error.field);
        assert_eq!(
            fields.find_map(|field| field.strip_prefix("servers[0].")),
            wrong_field,
            "{rule}"
        );
        assert_eq!(document.profile.is_some(), wrong_field.is_none(), "{rule}");
    }
}

#[test]
fn an_app_without_a_secret_sends_none() {
    let texts = |pairs: &[(&str, &str)]| {
        BTreeMap::from_iter(
            pairs
                .iter()
                .map(|(name, value)| ((*name).to_owned(), (*value).to_owned())),
        )
    };
    for id in ["x", "cognito"] {
        let profile = catalog()
            .builtin_named(&id.parse().unwrap())
            .unwrap()
            .clone();
        let request = RefreshRequest {
            material: texts(&[("client_id", "app")]),
            secrets: [("refresh_token".to_owned(), "made-up".into())].into(),
            ..RefreshRequest::default()
        };
        let settings = texts(&[("domain", "acme"), ("region", "us-east-1")]);
        let plan = profile.plan(
            profile.credentials[0].refresh.last().unwrap(),
            &settings,
            request,
        );

        assert!(plan.errors.is_empty(), "{id}: {:?}", plan.errors);
        assert!(!plan.config.material.contains_key("client_auth"), "{id}");
    }
}

#[test]
fn a_key_of_watsonx_goes_to_the_iam_of_its_own_cloud() {
    let catalog = catalog();
    let profile = catalog
        .builtin_named(&"ibm-watsonx".parse().unwrap())
        .unwrap();
    for (server, iam) in [
        ("eu-de.ml.cloud.ibm.com", "iam.cloud.ibm.com"),
        ("wxai.ibmforusgov.com", "private.platform.ibmforusgov.com"),
        (
            "private.internal.wxai.ibmforusgov.com",
            "private.platform.ibmforusgov.com",
        ),
        (
            "wxai.prep.ibmforusgov.com",
            "private.platform.prep.ibmforusgov.com",
        ),
    ] {
        let settings = BTreeMap::from([("base_url".to_owned(), format!("https://{server}"))]);
        let spec = &profile.credentials[0].refresh[0];
        let url = profile
            .plan(spec, &settings, RefreshRequest::default())
            .config
            .token_url;
        assert!(
            url.split('/').nth(2).unwrap().ends_with(iam),
            "{server}: {url}"
        );
    }
}
