//! One command registers a provider with a minted credential, and its material is never served.

use std::io::{Read as _, Write as _};
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::Path;
use std::sync::atomic::{AtomicU32, Ordering};

use serde_json::Value;

use crate::test_env::{CommandResult, TestEnv, run_with_input};

/// The lines of a PEM key that are unique to it.
pub(crate) fn secret_lines(pem: &str) -> Vec<&str> {
    let lines = pem.lines().filter(|line| !line.starts_with("-----"));
    lines.filter(|line| line.len() > 20).collect()
}

/// Whether any file below `dir` contains one of these texts.
pub(crate) fn on_disk(dir: &Path, texts: &[&str]) -> Option<String> {
    for entry in std::fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            if let Some(found) = on_disk(&path, texts) {
                return Some(found);
            }
            continue;
        }
        let bytes = std::fs::read(&path).unwrap();
        let holds = |text: &&str| bytes.windows(text.len()).any(|w| w == text.as_bytes());
        if texts.iter().any(holds) {
            return Some(path.display().to_string());
        }
    }
    None
}

/// Everything that the API returns about a provider, its route and the sandbox.
pub(crate) fn everything(env: &TestEnv, provider: &str, sandbox: &str) -> String {
    let commands: [&[&str]; 10] = [
        &["provider", "get", provider],
        &["provider", "list", "-A"],
        &["provider", "refresh-status", provider],
        &["provider", "test", provider],
        &["inference", "get"],
        &["inference", "list"],
        &["sandbox", "get", sandbox],
        &["sandbox", "bundle", sandbox, "--reveal"],
        &["sandbox", "environment", sandbox, "--reveal"],
        &["audit"],
    ];
    let told = commands.map(|command| {
        let ran = env.run(&[command, &["-o=json"]].concat());
        format!("{command:?}: {}{}\n", ran.out, ran.err)
    });
    told.concat()
}

#[tokio::test(flavor = "multi_thread")]
async fn three_commands_lead_from_a_key_file_to_a_live_token() {
    let env = TestEnv::start().await;
    let account = env.issuer().service_account("robot@example.test").unwrap();
    let google = "https://oauth2.googleapis.com";
    env.write("sa.json", &account.key_file(google).to_string());

    // As operators write them, with dots.
    let mut create = env.command(&[
        "provider",
        "create",
        "my-vertex",
        "--type",
        "vertex",
        "--credential",
        "GOOGLE_SERVICE_ACCOUNT_JSON=@sa.json",
        "--config",
        "VERTEX_BASE_URL=https://us-east1-aiplatform.googleapis.com/v1/...",
    ]);
    let created = run_with_input(&mut create, "");
    assert_eq!(created.code, Some(0), "{created:#?}");
    for words in [
        "provider my-vertex created",
        "fresh",
        "VERTEX_AI_PROJECT_ID=evermint-test",
        "VERTEX_AI_REGION=us-east1",
    ] {
        assert!(created.out.contains(words), "{words}: {created:#?}");
    }
    let set = env.run_ok(&[
        "inference",
        "set",
        "--provider",
        "my-vertex",
        "--model",
        "claude-sonnet-5-5",
    ]);
    assert_eq!(set.err, "", "{set:#?}");
    let bundle = env.json(&["sandbox", "bundle", "agent-1", "--reveal"]);

    assert_eq!(bundle["problems"], serde_json::json!([]), "{bundle:#}");
    let route = &bundle["routes"][0];
    assert_eq!(
        route["base_url"],
        "https://us-east1-aiplatform.googleapis.com/v1/projects/evermint-test/locations/us-east1/publishers/anthropic/models"
    );
    let token = &route["token"]["values"]["VERTEX_AI_TOKEN"];
    let token = token.as_str().unwrap_or_else(|| panic!("{bundle:#}"));
    assert!(env.issuer().is_live(token), "{bundle:#}");
    let status = env.json(&["provider", "refresh-status", "my-vertex"]);
    assert_eq!(status["refreshes"][0]["verdict"], "fresh", "{status:#}");

    // The key is only in the operator's own file.
    let key = account.private_key_pem.expose();
    let lines = secret_lines(key);
    let mut told = everything(&env, "my-vertex", "agent-1");
    told.push_str(&format!("{created:?}{set:?}{bundle}"));
    assert!(told.contains("VERTEX_AI_TOKEN"), "{told}");
    for line in &lines {
        assert!(!told.contains(line), "the private key is in {told}");
    }
    assert_eq!(on_disk(&env.path().join("data"), &lines), None);
    assert!(
        on_disk(env.path(), &lines).is_some(),
        "the search finds nothing"
    );
    env.stop().await;
}

/// Simulates the issuers that are not plain OAuth issuers, and checks nothing.
pub(crate) struct Cloud;

/// A response: its status, content type and body.
pub(crate) type Answer = (&'static str, &'static str, String);

impl Cloud {
    /// Starts a server that answers each request with the result of `answer`.
    pub(crate) fn start(answer: impl Fn(&str) -> Answer + Send + 'static) -> SocketAddr {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let address = listener.local_addr().unwrap();
        std::thread::spawn(move || {
            for mut stream in listener.incoming().map_while(Result::ok) {
                let mut request = Vec::new();
                let mut buffer = [0; 4096];
                // Read the head, and as much of the body as `Content-Length` says.
                let body_at =
                    |r: &[u8]| r.windows(4).position(|w| w == b"\r\n\r\n").map(|at| at + 4);
                let is_whole = |r: &[u8]| {
                    body_at(r).is_some_and(|at| {
                        let head = String::from_utf8_lossy(&r[..at]).to_ascii_lowercase();
                        let length = head.split("content-length: ").nth(1);
                        let length = length.and_then(|l| l.lines().next()?.trim().parse().ok());
                        r.len() >= at + length.unwrap_or(0)
                    })
                };
                while !is_whole(&request) {
                    match stream.read(&mut buffer) {
                        Ok(n @ 1..) => request.extend(&buffer[..n]),
                        Ok(0) | Err(_) => break,
                    }
                }
                let (status, kind, body) = answer(&String::from_utf8_lossy(&request));
                // A client that has disconnected reports its own error.
                let _ = write!(
                    stream,
                    "HTTP/1.1 {status}\r\ncontent-type: {kind}\r\ncontent-length: {}\r\nconnection: close\r\n\r\n{body}",
                    body.len()
                );
            }
        });
        address
    }

    /// A test environment whose replica sends all issuer requests to such a server.
    pub(crate) async fn test_env() -> TestEnv {
        let tokens = AtomicU32::new(0);
        let cloud = Self::start(move |request| {
            let n = tokens.fetch_add(1, Ordering::Relaxed);
            if request.contains("Action=AssumeRole") {
                let xml = format!(
                    "<AssumeRoleResponse><AssumeRoleResult><Credentials>\
                     <AccessKeyId>ASIAMINTED{n}</AccessKeyId>\
                     <SecretAccessKey>minted-secret-{n}</SecretAccessKey>\
                     <SessionToken>minted-session-{n}</SessionToken>\
                     <Expiration>2100-01-01T00:00:00Z</Expiration>\
                     </Credentials></AssumeRoleResult></AssumeRoleResponse>"
                );
                ("200 OK", "text/xml", xml)
            } else if request.contains("/access_tokens") {
                let json = format!(
                    r#"{{"token": "ghs_minted{n}", "expires_at": "2100-01-01T00:00:00Z"}}"#
                );
                ("201 Created", "application/json", json)
            } else {
                let json = format!(
                    r#"{{"access_token": "minted-{n}", "token_type": "Bearer", "expires_in": 3600}}"#
                );
                ("200 OK", "application/json", json)
            }
        });
        TestEnv::start_without_auth(|_, settings| {
            let allowed =
                ["idp.example.com", "github.example.com"].map(|host| host.parse().unwrap());
            settings.issuers_allow_endpoints.extend(allowed);
            for endpoint in [
                "https://login.microsoftonline.com/contoso.example/oauth2/v2.0/token",
                "https://iam.cloud.ibm.com/identity/token",
                "https://sts.us-east-1.amazonaws.com/",
                "https://api.github.com/app/installations/42/access_tokens",
                "https://github.example.com/api/v3/app/installations/42/access_tokens",
                "https://idp.example.com/oauth2/token",
            ] {
                let path = endpoint.splitn(4, '/').nth(3).unwrap();
                let replacement = format!("{endpoint}=http://{cloud}/{path}");
                settings
                    .issuers_endpoint_overrides
                    .push(replacement.parse().unwrap());
            }
        })
        .await
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_key_that_the_issuer_refuses_registers_nothing() {
    let env = TestEnv::start().await;
    let known = env.issuer().service_account("robot@example.test").unwrap();
    let foreign = evermint_issuer::ServiceAccount::generate("foreign@example.test").unwrap();
    let google = "https://oauth2.googleapis.com";
    env.write("wrong.json", &foreign.key_file(google).to_string());
    // Written by Windows PowerShell.
    let right: Vec<u8> = format!("\u{feff}{}\r\n", known.key_file(google))
        .encode_utf16()
        .flat_map(u16::to_le_bytes)
        .collect();
    std::fs::write(env.path().join("right.json"), right).unwrap();
    let create = |file: &str| {
        let credential = format!("GOOGLE_APPLICATION_CREDENTIALS={file}");
        let args = [
            "provider",
            "add",
            "--type=vertex",
            "--name=v",
            "--credential",
        ];
        env.run(&[&args[..], &[&credential]].concat())
    };
    let refused = create("wrong.json");
    assert_eq!(refused.code, Some(1), "{refused:#?}");
    assert!(refused.err.contains("nothing was changed"), "{refused:#?}");
    let list = env.json(&["provider", "list"]);
    assert_eq!(list["providers"], serde_json::json!([]));

    let created = create("right.json");
    assert_eq!(created.code, Some(0), "{created:#?}");

    // The same check applies to a new key; a valid one is accepted at once.
    let update = |file: &str| {
        let credential = format!("GOOGLE_SERVICE_ACCOUNT_JSON=@{file}");
        env.run(&["provider", "update", "v", "--credential", &credential])
    };
    let refused = update("wrong.json");
    assert_eq!(refused.code, Some(1), "{refused:#?}");
    let generation = |env: &TestEnv| -> Value {
        env.json(&["provider", "refresh-status", "v"])["refreshes"][0]["generation"].clone()
    };
    assert_eq!(generation(&env), 1);
    let updated = update("right.json");
    assert_eq!(updated.code, Some(0), "{updated:#?}");
    assert_eq!(generation(&env), 2);
    env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_long_lived_secret_is_served_only_if_that_is_asked_for() {
    let env = TestEnv::start().await;
    let account = env.issuer().service_account("robot@example.test").unwrap();
    let google = "https://oauth2.googleapis.com";
    env.write("sa.json", &account.key_file(google).to_string());
    let create = |more: &[&str]| -> CommandResult {
        let args = ["provider", "create", "v", "--type=vertex"];
        env.run(&[&args[..], &["--credential=VERTEX_AI_TOKEN=@sa.json"], more].concat())
    };
    let refused = create(&[]);
    assert_eq!(refused.code, Some(1), "{refused:#?}");
    assert!(!refused.err.contains("BEGIN"), "{refused:#?}");
    // The suggested command works.
    let (_, advice) = refused.err.split_once('`').unwrap();
    let (advice, _) = advice.split_once('`').unwrap();
    let advice = advice.replace("@FILE", "@sa.json");
    let words: Vec<&str> = advice.split(' ').skip(1).collect();
    let created = env.run_ok(&words);
    assert!(created.out.contains("fresh"), "{created:#?}");
    env.run_ok(&["provider", "delete", "v"]);

    let allowed = create(&["--allow-long-lived"]);
    assert_eq!(allowed.code, Some(0), "{allowed:#?}");
    assert!(allowed.out.contains("static"), "{allowed:#?}");
    env.stop().await;
}

/// The Azure CLI writes a certificate and its private key into one file, and users give that file
/// for the certificate.
#[tokio::test(flavor = "multi_thread")]
async fn a_private_key_beside_a_certificate_is_never_stored_in_clear_text() {
    let env = Cloud::test_env().await;
    let account = env.issuer().service_account("robot@example.test").unwrap();
    let pem = account.private_key_pem.expose();
    let key = rcgen::KeyPair::from_pem(pem).unwrap();
    let certificate = rcgen::CertificateParams::new(vec!["app".to_owned()]).unwrap();
    let certificate = certificate.self_signed(&key).unwrap().pem();
    env.write("both.pem", &format!("{pem}{certificate}"));

    let created = env.run_ok(&[
        "provider",
        "create",
        "graph",
        "--type=microsoft-graph",
        "--config=AZURE_TENANT_ID=contoso.example",
        "--config=AZURE_CLIENT_ID=app",
        "--credential=AZURE_CLIENT_CERTIFICATE_PATH=both.pem",
    ]);
    assert!(created.out.contains("fresh"), "{created:#?}");
    let configured = env.run_ok(&[
        "provider",
        "refresh-config",
        "graph",
        "--credential-key=MS_GRAPH_ACCESS_TOKEN",
        "--material=tenant_id=contoso.example",
        "--material=client_id=app",
        "--material=client_certificate=@both.pem",
        "--secret-material=client_private_key=@both.pem",
        "--wait",
    ]);
    assert!(configured.out.contains("minted"), "{configured:#?}");
    let secret = secret_lines(pem);
    let data = env.path().join("data");
    assert_eq!(on_disk(&data, &secret), None);
    let public = secret_lines(&certificate);
    assert!(
        on_disk(&data, &public[..1]).is_some(),
        "the certificate is public"
    );
    env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_login_without_a_client_says_how_to_give_it() {
    let env = TestEnv::start().await;
    for (kind, expected) in [
        (
            "calendly",
            "client_id is missing; client_secret is missing: give --config CALENDLY_CLIENT_ID=VALUE --credential CALENDLY_CLIENT_SECRET=@FILE",
        ),
        ("figma", "the profile has no endpoint for a login"),
    ] {
        let login = env.run(&["provider", "login", "mine", "--type", kind]);
        assert!(login.err.contains(expected), "{login:?}");
    }
    env.stop().await;
}
