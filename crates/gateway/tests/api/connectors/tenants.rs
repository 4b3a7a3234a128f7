//! One connector for users of many tenants.

use super::*;

async fn world(kind: &str, settings: &[(&str, &str)]) -> World {
    let config_of_app = strings(&[&[("client_id", "the-app")], settings].concat());
    let connector = v1::CreateConnectorRequest {
        r#type: kind.to_owned(),
        config: config_of_app,
        refresh: None,
        ..request("calendar")
    };
    World::with(connector, config()).await
}

async fn link(w: &World, config: Value) -> (StatusCode, Value) {
    w.by(
        &w.app,
        Method::POST,
        "/v1/connectors/calendar/links",
        json!({"user": "ann", "config": config}),
    )
    .await
}

#[tokio::test]
async fn the_login_page_and_the_token_endpoint_are_those_of_the_users_tenant() {
    for (kind, config, host) in [
        ("zendesk", json!({"subdomain": "acme"}), "acme.zendesk.com"),
        (
            "servicenow",
            json!({"instance": "acme"}),
            "acme.service-now.com",
        ),
        (
            "snowflake",
            json!({"account": "xy1.us-east-2.aws"}),
            "xy1.us-east-2.aws.snowflakecomputing.com",
        ),
        ("okta", json!({"org": "acme"}), "acme.okta.com"),
        ("salesforce", json!({}), "login.salesforce.com"),
        (
            "salesforce",
            json!({"domain": "acme--uat.sandbox"}),
            "acme--uat.sandbox.my.salesforce.com",
        ),
    ] {
        let (w, mut browser) = (world(kind, &[]).await, Browser::default());
        let link = done(link(&w, config).await);
        let link = link["url"].as_str().unwrap();
        assert_eq!(
            browser.get(&w.harness, link).await.location().host_str(),
            Some(host)
        );
        done(
            w.confirm("ann", &browser.log_in(&w.harness, link, "good").await)
                .await,
        );
        let state = w.harness.cluster.committed();
        let config = &state
            .connection_credentials()
            .next()
            .unwrap()
            .refresh
            .as_ref()
            .unwrap()
            .config;
        assert!(
            config.token_url.starts_with(&format!("https://{host}/")),
            "{config:?}"
        );
        assert!(config.fixed_urls.contains(&config.token_url));
    }
}

#[tokio::test]
async fn an_imported_url_also_gives_the_host_of_the_users_api() {
    for (kind, setting, host, host_setting) in [
        (
            "salesforce",
            "instance_url",
            "acme.my.salesforce.com",
            "SALESFORCE_API_HOST",
        ),
        (
            "zoho",
            "ZOHO_API_DOMAIN",
            "www.zohoapis.eu",
            "ZOHO_API_HOST",
        ),
    ] {
        let w = world(kind, &[]).await;
        let config = json!({setting: format!("https://{host}")});
        let grant =
            json!({"user": "ann", "refresh_token": "rt", "config": config, "account_name": "Ann"});
        let path = "/v1/connectors/calendar/connections:import";
        done(
            w.admin(Method::POST, path, json!({"grants": [grant]}))
                .await,
        );

        let state = w.harness.cluster.committed();
        let id = state.connection_credentials().next().unwrap().id.provider;
        assert_eq!(state.providers[&id].user_settings()[host_setting], host);
    }
}

#[tokio::test]
async fn no_link_or_import_sends_the_apps_secret_outside_of_the_profiles_hosts() {
    for (kind, fixed, config) in [
        ("zendesk", &[][..], json!({})),
        ("zendesk", &[], json!({"subdomain": ""})),
        ("zendesk", &[], json!({"subdomain": "other.example/"})),
        (
            "zendesk",
            &[],
            json!({"subdomain": "a", "authorization_endpoint": "https://other.example"}),
        ),
        (
            "zendesk",
            &[("subdomain", "acme")],
            json!({"ZENDESK_SUBDOMAIN": "other"}),
        ),
        ("salesforce", &[], json!({"domain": "other.example#"})),
        (
            "salesforce",
            &[],
            json!({"instance_url": "https://other.example"}),
        ),
        (
            "okta",
            &[],
            json!({"org": "a", "custom_domain": "other.example"}),
        ),
        (
            "okta",
            &[],
            json!({"org": "a", "api_host": "other.example"}),
        ),
        ("gitlab", &[], json!({"gitlab_host": "other.example"})),
    ] {
        let w = world(kind, fixed).await;
        refused(link(&w, config.clone()).await, 400, "invalid-argument");
        let body = json!({"grants": [{"user": "ann", "refresh_token": "rt", "config": config}]});
        refused(
            w.admin(
                Method::POST,
                "/v1/connectors/calendar/connections:import",
                body,
            )
            .await,
            400,
            "invalid-argument",
        );
    }
}

#[tokio::test]
async fn a_link_of_another_tenant_ends_when_the_operator_chooses_one() {
    let w = world("zendesk", &[]).await;
    let link = done(link(&w, json!({"subdomain": "other"})).await);
    let confirmation = Browser::default()
        .log_in(&w.harness, link["url"].as_str().unwrap(), "good")
        .await;
    let body = json!({"config": {"subdomain": "acme"}, "credentials": {"client_secret": {"value": "new"}}});
    done(
        w.admin(Method::PATCH, "/v1/connectors/calendar", body)
            .await,
    );
    refused(w.confirm("ann", &confirmation).await, 409, "link-invalid");
}
