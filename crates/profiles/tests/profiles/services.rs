//! The services as their sources describe them: token endpoints of tenants and clouds, hosts of the
//! APIs, and logins.
//!
//! The sources of a service are in its profile. Write a row from them, never from the profile.

use std::collections::BTreeMap;

use evermint_core::id::ProfileId;
use evermint_core::profile::Profile;
use evermint_core::profile::login::RedirectKind::{self, Https, Localhost, LoopbackIp};
use evermint_core::profile::login::ValueSource;
use evermint_core::profile::refresh::{Plan, RefreshRequest};
use evermint_core::strategy::Strategy::{
    self, OAuth2ClientCredentials as Client, OAuth2JwtBearer, OAuth2RefreshToken as User,
};
use evermint_profiles::{catalog, read};

fn profile(id: &str) -> Profile {
    let id = ProfileId::new(id).unwrap();
    catalog().builtin_named(&id).unwrap().as_ref().clone()
}

/// Parses `name=value name=value`.
fn pairs(text: &str) -> BTreeMap<String, String> {
    let pairs = text.split_whitespace().map(|p| p.split_once('=').unwrap());
    pairs.map(|(k, v)| (k.to_owned(), v.to_owned())).collect()
}

/// The refresh of a provider with these values, which are settings unless the profile has none of
/// the name.
fn plan(id: &str, strategy: Strategy, values: &str) -> Plan {
    let profile = profile(id);
    let is_setting = |name: &str| profile.config.iter().any(|key| key.is_called(name));
    let (settings, material) = pairs(values).into_iter().partition(|(k, _)| is_setting(k));
    assert_eq!(profile.check_config(&settings), [], "{id} {values}");
    let request = RefreshRequest {
        material,
        ..RefreshRequest::default()
    };
    let spec = profile.refresh_spec(None, strategy).unwrap();
    profile.plan(spec, &settings, request)
}

/// Whether a sandbox may send the token to a host.
fn allows(id: &str, settings: &str, host: &str) -> bool {
    let bindings = profile(id).bindings(&pairs(settings));
    bindings.iter().any(|b| match b.host.split_once('.') {
        Some(("*", domain)) => host.split_once('.').is_some_and(|(_, own)| own == domain),
        Some(("**", domain)) => host.ends_with(&format!(".{domain}")),
        _ => b.host == host,
    })
}

#[test]
fn tenants_sandboxes_and_regions_have_their_token_endpoints_and_api_hosts() {
    // The last column says whether the vendor owns the domain; otherwise an admin has to allow it.
    #[rustfmt::skip]
    let rows = [
        ("salesforce", Client, "domain=acme", "acme.my.salesforce.com", "/services/oauth2/token", true),
        ("salesforce", Client, "domain=acme--uat.sandbox", "acme--uat.sandbox.my.salesforce.com", "/services/oauth2/token", true),
        ("salesforce", User, "domain=acme-dev-ed.develop", "acme-dev-ed.develop.my.salesforce.com", "/services/oauth2/token", true),
        ("snowflake", User, "account=xy12345.us-east-2.aws", "xy12345.us-east-2.aws.snowflakecomputing.com", "/oauth/token-request", true),
        ("databricks", Client, "workspace=adb-123.4 domain=azuredatabricks.net", "adb-123.4.azuredatabricks.net", "/oidc/v1/token", true),
        ("databricks", Client, "workspace=123.4 domain=gcp.databricks.com", "123.4.gcp.databricks.com", "/oidc/v1/token", true),
        ("paypal", Client, "host=api-m.sandbox.paypal.com", "api-m.sandbox.paypal.com", "/v1/oauth2/token", true),
        ("square", User, "host=connect.squareupsandbox.com", "connect.squareupsandbox.com", "/oauth2/token", true),
        ("docusign", User, "auth_host=account-d.docusign.com", "account-d.docusign.com", "/oauth/token", true),
        ("okta", User, "org=acme domain=oktapreview.com", "acme.oktapreview.com", "/oauth2/default/v1/token", true),
        ("okta", User, "org=acme authorization_server=org", "acme.okta.com", "/oauth2/v1/token", true),
        ("okta", Client, "org=acme custom_domain=id.acme.example", "id.acme.example", "/oauth2/default/v1/token", false),
        ("auth0", Client, "domain=acme.auth0.com", "acme.auth0.com", "/oauth/token", false),
        ("gitlab", User, "", "gitlab.com", "/oauth/token", true),
        ("gitlab", User, "gitlab_host=gitlab.com", "gitlab.com", "/oauth/token", true),
        ("gitlab", User, "gitlab_host=git.acme.example", "git.acme.example", "/oauth/token", false),
        ("github-user", User, "github_host=git.acme.example", "git.acme.example", "/login/oauth/access_token", false),
    ];
    for (id, strategy, settings, host, path, is_vendors) in rows {
        let config = plan(id, strategy, settings).config;
        assert_eq!(config.token_url, format!("https://{host}{path}"));
        let is_fixed = config.fixed_urls.contains(&config.token_url);
        assert_eq!(is_fixed, is_vendors, "{id} {settings}");
        assert!(allows(id, settings, host), "{id} {settings}");
    }
    #[rustfmt::skip]
    let regions = [
        ("zoho", "accounts_host=accounts.zoho.jp", "accounts.zoho.jp", "www.zohoapis.jp"),
        ("zoho", "accounts_host=accounts.zoho.com.cn", "accounts.zoho.com.cn", "www.zohoapis.com.cn"),
        ("zoho", "accounts_host=accounts.zohocloud.ca", "accounts.zohocloud.ca", "www.zohoapis.ca"),
        ("zoho", "accounts_host=accounts.zoho.sa", "accounts.zoho.sa", "sandbox.zohoapis.sa"),
        ("pingone", "environment_id=abfba8f6-49eb-49f5-a5d9-80ad5c98f9f6 auth_host=auth.pingone.com.au", "auth.pingone.com.au", "api.pingone.com.au"),
        ("quickbooks", "", "oauth.platform.intuit.com", "sandbox-quickbooks.api.intuit.com"),
        ("docusign", "auth_host=account-d.docusign.com", "account-d.docusign.com", "demo.docusign.net"),
        ("okta", "org=acme API_HOST=api.acme.example", "acme.okta.com", "api.acme.example"),
        ("auth0", "tenant=acme API_HOST=api.acme.example", "acme.us.auth0.com", "api.acme.example"),
        ("cognito", "custom_domain=id.acme.example API_HOST=api.acme.example", "id.acme.example", "api.acme.example"),
    ];
    for (id, settings, issuer, api) in regions {
        let url = plan(id, User, settings).config.token_url;
        assert!(url.starts_with(&format!("https://{issuer}/")), "{url}");
        assert!(allows(id, settings, api), "{id} {settings}");
    }
}

#[test]
fn a_token_is_not_for_the_hosts_of_another_tenant() {
    for (id, settings, host) in [
        ("gitlab", "gitlab_host=git.acme.example", "gitlab.com"),
        ("salesforce", "domain=a--uat.sandbox", "a.my.salesforce.com"),
        ("paypal", "", "api-m.sandbox.paypal.com"),
    ] {
        assert!(!allows(id, settings, host), "{id} {settings}");
    }
    for domain in ["a.example/", "a.example#", "a@b", "a:1", "a..b", ".a"] {
        let settings = pairs(&format!("domain={domain}"));
        assert_ne!(profile("salesforce").check_config(&settings), []);
        assert_eq!(profile("salesforce").bindings(&settings), []);
    }
}

#[test]
fn a_national_cloud_of_microsoft_has_its_own_scope() {
    const US: &str = "login.microsoftonline.us";
    const CHINA: &str = "login.partner.microsoftonline.cn";
    #[rustfmt::skip]
    let rows = [
        ("microsoft-graph", "login.microsoftonline.com", "graph.microsoft.com"),
        ("microsoft-graph", US, "graph.microsoft.us"),
        ("microsoft-graph", CHINA, "microsoftgraph.chinacloudapi.cn"),
        ("azure-management", US, "management.usgovcloudapi.net"),
        ("azure-management", "login.chinacloudapi.cn", "management.chinacloudapi.cn"),
        ("azure-openai", US, "cognitiveservices.azure.us"),
        ("azure-openai", CHINA, "cognitiveservices.azure.cn"),
    ];
    for (id, authority, resource) in rows {
        let values = format!("tenant_id=t authority_host={authority}");
        let config = plan(id, Client, &values).config;
        let url = format!("https://{authority}/t/oauth2/v2.0/token");
        let scope = format!("https://{resource}/.default");
        assert_eq!((config.token_url, &config.scopes[0]), (url, &scope));
        let own = format!("acme.{resource}");
        assert!(allows(id, "", resource) || allows(id, "", &own), "{id}");
        if id == "microsoft-graph" {
            let scopes = plan(id, User, &values).login.scopes;
            assert_eq!(scopes, ["offline_access", scope.as_str()]);
        }
    }
}

#[test]
fn docusigns_assertion_is_for_the_account_server() {
    for (settings, audience) in [
        ("", "account.docusign.com"),
        ("auth_host=account-d.docusign.com", "account-d.docusign.com"),
    ] {
        let material = plan("docusign", OAuth2JwtBearer, settings).config.material;
        assert_eq!(material["assertion_audience"], audience);
    }
}

#[test]
fn material_in_the_token_endpoint_is_read_back_from_the_variant_that_it_fits() {
    let okta = profile("okta");
    let spec = okta.refresh_spec(None, User).unwrap();
    for (url, expected) in [
        (
            "https://a.okta.com/oauth2/aus1/v1/token",
            "OKTA_AUTHORIZATION_SERVER=aus1",
        ),
        ("https://a.okta.com/oauth2/v1/token", ""),
    ] {
        assert_eq!(spec.placed_in(url), pairs(expected), "{url}");
    }
}

#[test]
fn issuers_that_need_a_scope_get_no_request_without_one() {
    for (id, settings) in [
        ("adobe", ""),
        ("oracle-cloud", "identity_domain=idcs-1"),
        ("pagerduty", ""),
    ] {
        let errors = plan(id, Client, settings).errors;
        assert!(errors.iter().any(|e| e.field == "scopes"), "{id}");
    }
}

/// A custom authorization server of Okta answers a request without `scope` with its default scopes.
#[test]
fn an_issuer_with_default_scopes_needs_none() {
    let errors = plan("okta", Client, "org=acme").errors;
    assert!(errors.iter().all(|e| e.field != "scopes"), "{errors:?}");
}

#[test]
fn a_login_uses_a_redirect_uri_that_the_service_accepts() {
    const NO_ADDRESS: &[RedirectKind] = &[LoopbackIp];
    const NO_NAME: &[RedirectKind] = &[Localhost];
    const NO_HTTP: &[RedirectKind] = &[LoopbackIp, Localhost];
    // What the service refuses in production, and whether it compares the port.
    for (id, refused, compares_port) in [
        ("atlassian", &[][..], true),
        ("box", &[], true),
        ("cognito", &[], true),
        ("discord", &[], true),
        ("dropbox", &[], true),
        ("linear", &[], true),
        ("hubspot", NO_ADDRESS, true),
        ("salesforce", NO_ADDRESS, true),
        ("xero", NO_ADDRESS, true),
        ("microsoft-graph", NO_ADDRESS, false),
        ("canva", NO_NAME, true),
        ("spotify", NO_NAME, false),
        ("calendly", NO_HTTP, true),
        ("quickbooks", NO_HTTP, true),
        ("square", NO_HTTP, true),
        ("slack", NO_HTTP, false),
    ] {
        let profile = profile(id);
        let rules = &profile.refresh_spec(None, User).unwrap().login;
        assert!(!refused.contains(&rules.redirect_kinds()[0]), "{id}");
        assert!(rules.redirect_kinds().contains(&Https), "{id}");
        assert!(rules.has_exact_port || !compares_port, "{id}");
    }
}

#[test]
fn a_login_has_the_parameters_that_the_service_requires() {
    for (id, pkce, separator, parameters) in [
        ("linkedin", false, " ", ""),
        ("square", false, " ", "session=false"),
        ("slack", false, ",", ""),
        ("linear", true, ",", ""),
        ("airtable", true, " ", ""),
        ("canva", true, " ", ""),
        ("x", true, " ", ""),
        ("zoho", true, ",", "access_type=offline prompt=consent"),
        ("auth0", true, " ", "audience=https://api.example"),
        ("atlassian", true, " ", "audience=api.atlassian.com"),
        ("dropbox", true, " ", "token_access_type=offline"),
        ("reddit", true, " ", "duration=permanent"),
    ] {
        let values = match id {
            "auth0" => "tenant=acme audience=https://api.example",
            _ => "",
        };
        let login = plan(id, User, values).login;
        assert_eq!(!login.rules.refuses_pkce, pkce, "{id}");
        let own = Some(login.rules.scope_separator.as_str()).filter(|s| !s.is_empty());
        assert_eq!(own.unwrap_or(" "), separator, "{id}");
        let query = login.authorization_endpoint.split_once('?');
        let mut sent = pairs(&query.unwrap_or_default().1.replace('&', " "));
        sent.extend(login.rules.parameters);
        for (name, value) in pairs(parameters) {
            assert_eq!(sent.get(&name), Some(&value), "{id}");
        }
    }
}

#[test]
fn values_of_the_connection_reach_the_sandbox() {
    let api = |url: &str| ValueSource::Api(url.to_owned());
    #[rustfmt::skip]
    let rows = [
        ("quickbooks", ValueSource::Redirect, "realmId", "9341453474484455"),
        ("salesforce", ValueSource::Token, "instance_url", "https://acme--uat.sandbox.my.salesforce.com"),
        ("zoho", ValueSource::Token, "api_domain", "https://www.zohoapis.eu"),
        ("zoho", ValueSource::Token, "api_domain", "https://api.zoho.eu"),
        ("pipedrive", ValueSource::Token, "api_domain", "https://acme.pipedrive.com"),
        ("atlassian", api("https://api.atlassian.com/oauth/token/accessible-resources"), "0.id", "1324a887-45db-1bf4-1e99-ef0ff456d421"),
        ("xero", api("https://api.xero.com/connections"), "0.tenantId", "70784a63-d24b-46a9-a4db-0e70a274b056"),
        ("docusign", api("https://account.docusign.com/oauth/userinfo"), "accounts.0.base_uri", "https://na3.docusign.net"),
    ];
    for (id, source, field, value) in rows {
        let profile = profile(id);
        let values = if id == "salesforce" { "domain=a" } else { "" };
        let connection = plan(id, User, values).login.rules.connection;
        let mut settings = BTreeMap::new();
        for wanted in &connection {
            if wanted.source != source || wanted.field != field {
                continue;
            }
            let store = |value: &str| {
                profile.connection_setting(wanted, &[value.to_owned()], &BTreeMap::new())
            };
            assert!(store("https://other.example").is_err(), "{id}");
            settings.insert(wanted.setting.clone(), store(value).unwrap().unwrap());
        }
        let environment = profile.environment(&settings);
        assert!(environment.values().any(|v| v == value), "{id}");
        if let Some(host) = value.strip_prefix("https://") {
            let settings: Vec<_> = settings.iter().map(|(k, v)| format!("{k}={v}")).collect();
            assert!(allows(id, &settings.join(" "), host), "{id}");
        }
    }
}

#[test]
fn a_variant_cannot_leave_the_domain_and_no_secret_reaches_a_sandbox() {
    let text = "
id: crm
credentials:
  - name: token
    env_vars: [T]
    refresh:
      strategy: oauth2-client-credentials
      token_url: https://crm.example/token
      material_env_vars: {client_secret: SECRET}
      variants:
        - {when: {tenant: ['*']}, token_url: 'https://{tenant}.example/token'}
        - {when: {cloud: [us]}, token_url: 'http://us.crm.example/token'}
        - {scopes: [a]}
      material: [{name: client_secret, secret: true}]
config: [{name: tenant, format: subdomain}]
endpoints: [{host: crm.example, port: 443}]
";
    let findings = &read(text)[0].findings;
    let mut fields: Vec<_> = findings.iter().map(|f| &f.error.field[23..]).collect();
    fields.sort_unstable();
    let expected = [
        "material_env_vars",
        "variants[0].token_url",
        "variants[1].token_url",
        "variants[1].when",
        "variants[2].when",
    ];
    assert_eq!(fields, expected);
}
