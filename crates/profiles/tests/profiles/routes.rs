//! The routes of the built-in profiles, and the endpoints of their credentials.

use std::collections::BTreeMap;

use evermint_core::id::{
    CredentialKey, Name, Position, ProfileId, ProviderId, ProviderType, Workspace,
};
use evermint_core::profile::{Auth, Profile};
use evermint_core::provider::Provider;
use evermint_core::time::CalendarMs;
use evermint_profiles::catalog;

fn profile(id: &str) -> Profile {
    let id = ProfileId::new(id).unwrap();
    catalog().builtin_named(&id).unwrap().as_ref().clone()
}

fn config(entries: &[(&str, &str)]) -> BTreeMap<String, String> {
    let entries = entries.iter();
    entries
        .map(|(key, value)| ((*key).to_owned(), (*value).to_owned()))
        .collect()
}

#[test]
fn a_route_leads_where_settings_and_model_say() {
    let check =
        |id: &str, entries: &[(&str, &str)], model: &str, expected: Result<&str, &str>| match (
            profile(id).upstream(&config(entries), model, None),
            expected,
        ) {
            (Ok(upstream), Ok(url)) => assert_eq!(upstream.base_url, url),
            (Err(error), Err(part)) => assert!(error.to_string().contains(part), "{error}"),
            (got, expected) => panic!("{id} {entries:?}: {got:?}, not {expected:?}"),
        };
    check("openai", &[], "gpt", Ok("https://api.openai.com/v1"));
    check(
        "openai",
        &[("base_url", "https://proxy.test/v1/")],
        "gpt",
        Ok("https://proxy.test/v1"),
    );
    check(
        "openai",
        &[("OPENAI_BASE_URL", "ftp://proxy.test")],
        "gpt",
        Err("https URL"),
    );
    // The replica and the agent refuse a route with this mark outside of
    // `routes.allow_http_networks`.
    let plain = config(&[("OPENAI_BASE_URL", "http://proxy.test")]);
    assert!(
        profile("openai")
            .upstream(&plain, "gpt", None)
            .unwrap()
            .is_plain_http
    );
    check(
        "anthropic",
        &[],
        "claude",
        Ok("https://api.anthropic.com/v1"),
    );
    let p = ("project", "p-1");
    check(
        "google-vertex-ai",
        &[p],
        "google/gemini-2.5-pro",
        Ok(
            "https://us-central1-aiplatform.googleapis.com/v1/projects/p-1/locations/us-central1/endpoints/openapi",
        ),
    );
    check(
        "google-vertex-ai",
        &[p, ("region", "global")],
        "claude-sonnet-4",
        Ok(
            "https://aiplatform.googleapis.com/v1/projects/p-1/locations/global/publishers/anthropic/models",
        ),
    );
    check(
        "google-vertex-ai",
        &[p, ("VERTEX_AI_REGION", "eu"), ("publisher", "anthropic")],
        "some-model",
        Ok(
            "https://aiplatform.eu.rep.googleapis.com/v1/projects/p-1/locations/eu/publishers/anthropic/models",
        ),
    );
    check(
        "google-vertex-ai",
        &[],
        "claude-sonnet-4",
        Err("VERTEX_AI_PROJECT_ID"),
    );
    check(
        "google-vertex-ai",
        &[p, ("region", "evil.test/")],
        "x",
        Err("cannot contain the value of VERTEX_AI_REGION"),
    );
    check(
        "azure-openai",
        &[("resource", "mine")],
        "gpt",
        Ok("https://mine.openai.azure.com/openai/v1"),
    );
    for (given, expected) in [
        ("https://a.example/", "https://a.example/openai/v1"),
        ("https://a.example/mine", "https://a.example/mine"),
    ] {
        check("azure-openai", &[("endpoint", given)], "gpt", Ok(expected));
    }
    check("azure-openai", &[], "gpt", Err("AZURE_OPENAI_RESOURCE"));
    check("generic-oauth2", &[], "m", Err("BASE_URL"));
    check("github", &[], "m", Err("base URL for an inference API"));
}

#[test]
fn the_shape_of_a_call_follows_from_the_profile() {
    let vertex = profile("google-vertex-ai");
    let settings = config(&[("project", "p-1")]);
    let claude = vertex.upstream(&settings, "claude-sonnet-4", None).unwrap();
    assert!(claude.model_in_path);
    assert_eq!(claude.request_path.as_deref(), Some(":rawPredict"));
    assert_eq!(claude.protocols, ["anthropic_messages"]);
    let gemini = vertex.upstream(&settings, "google/gemini", None).unwrap();
    assert!(!gemini.model_in_path);
    assert_eq!(gemini.request_path.as_deref(), Some("/chat/completions"));

    let azure = profile("azure-openai");
    let settings = config(&[("resource", "mine")]);
    let auth = |key: &str| {
        let key = CredentialKey::new(key).unwrap();
        azure.upstream(&settings, "gpt", Some(&key)).unwrap().auth
    };
    let bearer = Auth::Bearer {
        header: String::new(),
    };
    let api_key = Auth::Header {
        name: "api-key".to_owned(),
        prefix: String::new(),
    };
    assert_eq!(auth("AZURE_OPENAI_API_KEY"), api_key);
    assert_eq!(auth("AZURE_OPENAI_AD_TOKEN"), bearer);
    // A name that the operator chose is the first credential with another name.
    assert_eq!(auth("MY_TOKEN"), bearer);
}

#[test]
fn credentials_are_bound_to_the_hosts_that_settings_name() {
    let generic = profile("generic-oauth2");
    assert!(generic.bindings(&config(&[])).is_empty());
    assert!(generic.bindings(&config(&[("api_host", "a/b")])).is_empty());
    let [binding] = generic
        .bindings(&config(&[("api_host", "API.Example.com")]))
        .try_into()
        .unwrap();
    assert_eq!(
        (binding.host.as_str(), binding.port),
        ("api.example.com", 443)
    );

    // From PLATFORM_URLS_MAP of IBM's SDK.
    let watsonx = profile("ibm-watsonx").bindings(&config(&[]));
    for host in [
        "api.dataplatform.cloud.ibm.com",
        "api.*.dataplatform.cloud.ibm.com",
        "api.*.dai.cloud.ibm.com",
    ] {
        assert!(watsonx.iter().any(|b| b.host == host), "{host}");
    }

    let vertex = profile("google-vertex-ai");
    let settings = config(&[("project", "p-1"), ("region", "europe-west4")]);
    let plain = vertex.environment(&settings);
    let region = CredentialKey::new("CLOUD_ML_REGION").unwrap();
    assert_eq!(plain[&region], "europe-west4");
    assert!(
        vertex
            .bindings(&settings)
            .iter()
            .all(|b| b.host.ends_with("googleapis.com"))
    );
}

#[test]
fn a_base_url_of_the_profiles_own_form_becomes_settings() {
    let check = |id: &str, given: &[(&str, &str)], expected: &[(&str, &str)]| {
        let mut settings = config(given);
        profile(id).unfold_base_url(&mut settings);
        assert_eq!(settings, config(expected), "{id} {given:?}");
    };
    let vertex = "google-vertex-ai";
    let region = ("VERTEX_AI_REGION", "us-east1");
    let project = ("VERTEX_AI_PROJECT_ID", "p-1");
    let host = "https://us-east1-aiplatform.googleapis.com";
    for path in ["", "/", "/v1", "/v1/...", "/v1/…"] {
        check(
            vertex,
            &[("VERTEX_BASE_URL", &format!("{host}{path}"))],
            &[region],
        );
    }
    for path in [
        "/v1/projects/p-1",
        "/v1/projects/p-1/locations/us-east1/publishers/anthropic/models",
        "/v1/projects/p-1/locations/us-east1/publishers/anthropic/models/claude:rawPredict",
        "/v1/projects/p-1/locations/us-east1/endpoints/openapi",
    ] {
        let url = format!("{host}{path}");
        check(
            vertex,
            &[("GOOGLE_VERTEX_AI_BASE_URL", &url)],
            &[project, region],
        );
    }
    let given = [("base_url", host), ("region", "eu")];
    check(vertex, &given, &[("region", "eu")]);
    let global = "https://aiplatform.googleapis.com/v1";
    check(
        vertex,
        &[("base_url", global)],
        &[("VERTEX_AI_REGION", "global")],
    );
    // Another API, and a proxy: the URL counts as it is.
    let beta = format!("{host}/v1beta1/projects/p-2/locations/us-east1/endpoints/openapi");
    check(
        vertex,
        &[("base_url", &beta)],
        &[("base_url", &beta), region],
    );
    let proxy = [("base_url", "https://proxy.example/v1/")];
    check(vertex, &proxy, &proxy);
    check("openai", &proxy, &proxy);

    check(
        "azure-openai",
        &[("AZURE_OPENAI_ENDPOINT", "https://mine.openai.azure.com/")],
        &[("AZURE_OPENAI_RESOURCE", "mine")],
    );
    check(
        "aws-bedrock",
        &[(
            "base_url",
            "https://bedrock-runtime.eu-central-1.amazonaws.com",
        )],
        &[("AWS_REGION", "eu-central-1")],
    );
}

#[test]
fn calls_carry_a_credential_that_goes_into_a_request() {
    let bedrock = profile("aws-bedrock");
    let keys = ["AWS_ACCESS_KEY_ID", "AWS_BEARER_TOKEN_BEDROCK", "MY_TOKEN"];
    let keys = keys.map(|key| CredentialKey::new(key).unwrap());
    let [signing, bearer, own] = &keys;
    let of = |credentials: &[&CredentialKey]| Provider {
        id: ProviderId(1),
        workspace: Workspace::default_workspace(),
        name: Name::new("p").unwrap(),
        kind: ProviderType::new("aws-bedrock").unwrap(),
        config: BTreeMap::new(),
        credentials: credentials.iter().map(|key| (*key).clone()).collect(),
        servers: Default::default(),
        version: 1,
        created_at: CalendarMs(0),
        touched: Position(0),
        labels: Default::default(),
        set: String::new(),
        connector: None,
        connection: None,
    };
    let both = of(&[signing, bearer]);
    assert_eq!(bedrock.credential_of_calls(&both), Ok(Some(bearer)));
    assert_eq!(bedrock.credential_of_calls(&of(&[own])), Ok(None));
    // Agents make an API key from it.
    assert_eq!(
        bedrock.credential_of_calls(&of(&[signing])),
        Ok(Some(signing))
    );
    let problem = bedrock.credential_of_calls(&of(&[])).unwrap_err();
    assert!(problem.to_string().contains("AWS_BEARER_TOKEN_BEDROCK"));
}

#[test]
fn each_form_of_a_model_name_leads_to_the_api_that_serves_it() {
    const RUNTIME: &str = "bedrock-runtime.us-east-1.amazonaws.com/anthropic/v1";
    const VERTEX: &str = "/publishers/anthropic/models";
    #[rustfmt::skip]
    let rows = [
        ("aws-bedrock", "us.anthropic.claude-sonnet-5-5", RUNTIME),
        ("aws-bedrock", "global.anthropic.claude-haiku-4-5-20251001-v1:0", RUNTIME),
        ("aws-bedrock", "arn:aws:bedrock:us-east-1:111122223333:inference-profile/us.anthropic.claude-sonnet-5-5", RUNTIME),
        ("aws-bedrock", "anthropic.claude-sonnet-5-5", "bedrock-mantle.us-east-1.api.aws/anthropic/v1"),
        ("aws-bedrock", "openai.gpt-oss-120b-1:0", "/openai/v1"),
        ("google-vertex-ai", "claude-haiku-4-5@20251001", VERTEX),
        ("google-vertex-ai", "publishers/anthropic/models/claude-sonnet-5-5", VERTEX),
        ("google-vertex-ai", "google/gemini-2.5-flash", "/endpoints/openapi"),
        ("azure-openai", "claude-sonnet-5-5", "acme.services.ai.azure.com/anthropic/v1"),
        ("azure-openai", "gpt-5", "acme.openai.azure.com/openai/v1"),
    ];

    let settings = config(&[("project", "acme"), ("resource", "acme")]);
    for (id, model, end) in rows {
        let url = profile(id)
            .upstream(&settings, model, None)
            .unwrap()
            .base_url;
        assert!(url.ends_with(end), "{model}: {url}");
    }
}
