//! Secrets, keys, certificates, settings and profiles, in the forms in which people get and save
//! them.

use std::fs;
use std::path::Path;

use evermint_minter::EndpointOverride;
use jsonwebtoken::{Algorithm, DecodingKey, Validation};
use serde_json::{Value, json};

use crate::docs::shell;
use crate::registration::Cloud;
use crate::test_env::{TestEnv, program, run_with_input};

fn sh(dir: &Path, script: &str) -> String {
    let done = run_with_input(shell(dir, &[]).args(["-ec", script]), "");
    assert_eq!(done.code, Some(0), "{script}: {done:#?}");
    done.out
}

/// Saves a text file as `>` of Windows PowerShell does: in UTF-16, with a byte order mark and CRLF.
fn save_on_windows(path: &Path) {
    let text = fs::read_to_string(path).unwrap().replace('\n', "\r\n");
    let text = format!("\u{feff}{text}\r\n");
    let bytes: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
    fs::write(path, bytes).unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replica_and_its_clients_read_files_from_windows_and_from_openssl() {
    let mut env = TestEnv::start_with(
        Some("an-admin-token-that-is-long-enough"),
        |dir, settings| {
            // Self-signed with CA:TRUE, in DER.
            sh(
                dir,
                "openssl ecparam -genkey -name prime256v1 -out tls.key
             openssl req -x509 -key tls.key -subj /CN=replica -addext subjectAltName=IP:127.0.0.1 \
                 -addext basicConstraints=critical,CA:TRUE -outform DER -out tls.cer
             openssl x509 -inform DER -in tls.cer -text -out ca.pem
             printf 'the key \\n' > key",
            );
            for name in ["kek", "admin", "tls.key", "ca.pem", "key"] {
                save_on_windows(&dir.join(name));
            }
            settings.api_tls_cert = Some(dir.join("tls.cer"));
            settings.api_tls_key = Some(dir.join("tls.key"));
            settings.issuers_ca_files = vec![dir.join("ca.pem"), dir.join("tls.cer")];
        },
    )
    .await;
    env.url = env.url.replace("http:", "https:");
    let gateway = format!("--gateway={}", env.url);
    let with = |line: &'static str| {
        let tls = [gateway.as_str(), "--tls-ca=ca.pem"];
        line.split(' ').chain(tls).collect::<Vec<_>>()
    };
    env.run_until(&with("provider list"), |ran| ran.code == Some(0))
        .await;
    env.run_ok(&with(
        "provider create p --type=generic --credential=K=@key",
    ));
    let client = env.json(&with("client create c --provider=p --out=secret"));
    save_on_windows(&env.path().join("secret"));
    let mut read = with("credential env --provider=p --client-secret-file=secret --client-id");
    read.insert(5, client["client_id"].as_str().unwrap());
    assert_eq!(env.run_ok(&read).out, "K='the key'\n");
    env.write("two", "one\ntwo\n");
    let refused = env.run(&with("credential env --provider=p --token-file=two"));
    let is_named = refused.err.contains("several lines") && refused.err.contains("--token-file");
    assert!(is_named, "{refused:#?}");
    let as_client = env.run(&with(
        "provider list --client-cert=tls.cer --client-key=tls.key",
    ));
    assert!(as_client.err.contains("CA:FALSE"), "{as_client:#?}");
    env.stop().await;
}

/// The RSA key in `key.pem` as a JWK. The order of the numbers is that of RFC 8017 §A.1.2.
fn jwk(dir: &Path) -> Value {
    let numbers = sh(
        dir,
        "openssl rsa -in key.pem -traditional | openssl asn1parse | sed '1,2d; s/.*://' |
         while read hex; do printf %s $hex | basenc --base16 -d | basenc --base64url -w0; echo; done",
    );
    let mut jwk = json!({ "kty": "RSA", "kid": "key-1" });
    let names = ["n", "e", "d", "p", "q", "dp", "dq", "qi"];
    for (name, number) in names.into_iter().zip(numbers.lines()) {
        jwk[name] = number.trim_end_matches('=').into();
    }
    jwk
}

/// An issuer that takes only assertions for `audience` by the key `key-1` of the client `app`, as
/// in <https://developer.okta.com/docs/guides/implement-oauth-for-okta-serviceapp/main/>.
fn issuer_for(audience: &'static str, public: &str) -> EndpointOverride {
    let key = DecodingKey::from_rsa_pem(public.as_bytes()).unwrap();
    let mut rules = Validation::new(Algorithm::RS256);
    rules.set_audience(&[audience]);
    rules.set_issuer(&["app"]);
    let address = Cloud::start(move |request| {
        let mut form = request.split(['&', '\n']);
        let assertion = form.find_map(|field| field.strip_prefix("client_assertion="));
        let read = jsonwebtoken::decode::<Value>(assertion.unwrap_or_default(), &key, &rules);
        let (status, body) = if read.is_ok_and(|t| t.header.kid.as_deref() == Some("key-1")) {
            (
                "200 OK",
                json!({ "access_token": "at", "expires_in": 3600 }),
            )
        } else {
            ("401 Unauthorized", json!({ "error": "invalid_client" }))
        };
        (status, "application/json", body.to_string())
    });
    format!("{audience}=http://{address}/").parse().unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_mints_with_its_private_key_in_any_form() {
    let env = TestEnv::start_without_auth(|dir, settings| {
        let public = sh(
            dir,
            "openssl genrsa -out key.pem 2048; openssl pkey -in key.pem -outform DER -out key.der
             openssl pkcs12 -export -nocerts -inkey key.pem -passout pass: -out key.p12
             openssl pkey -in key.pem -pubout",
        );
        settings.issuers_allow_endpoints = vec!["idp.test".parse().unwrap()];
        settings.issuers_endpoint_overrides = vec![
            issuer_for("https://org.okta.com/oauth2/v1/token", &public),
            issuer_for("https://own.okta.com/oauth2/aus1/v1/token", &public),
            issuer_for("https://idp.test/token", &public),
        ];
    })
    .await;
    let key = jwk(env.path());
    let mut other = key.clone();
    (other["kid"], other["d"]) = ("key-0".into(), "AQAB".into());
    env.write("key.json", &key.to_string());
    env.write("set.json", &json!({ "keys": [key, other] }).to_string());
    let create = |name: &str, file: &str, more: &str| {
        let key = format!("--credential=client_private_key=@{file}");
        let line =
            format!("provider create {name} --config=client_id=app --scope=read {key} {more}");
        env.run(&line.split(' ').collect::<Vec<_>>())
    };
    let okta = "--type=okta --config=org=org";
    let named = "--type=okta --config=org=org --config=client_key_id=key-1";
    let custom = "--type=okta --config=org=own --config=authorization_server=aus1";
    let generic = "--type=generic-oauth2 --token-url=https://idp.test/token";
    for (name, file, more) in [
        ("pem", "key.pem", named),
        ("der", "key.der", named),
        ("set", "set.json", named),
        ("jwk", "key.json", okta),
        ("custom", "key.json", custom),
        ("generic", "key.json", generic),
    ] {
        let created = create(name, file, more);
        assert!(created.out.contains("fresh"), "{name}: {created:#?}");
    }
    for (file, told) in [
        ("key.p12", "`openssl pkcs12 -in key.p12 -nodes"),
        ("set.json", "2 private keys"),
        ("key.pem", "invalid_client"),
    ] {
        let refused = create("refused", file, okta);
        assert!(refused.err.contains(told), "{refused:#?}");
    }
    let served = env.run(&[
        "provider",
        "create",
        "p",
        "--type=okta",
        "--credential=K=@key.pem",
    ]);
    let advice = "--config OKTA_CLIENT_ID=VALUE --credential OKTA_PRIVATE_KEY=@FILE --gateway";
    assert!(served.err.contains(advice), "{served:#?}");
    env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn public_keys_and_profiles_are_read_in_their_usual_forms() {
    let env = TestEnv::start().await;
    sh(
        env.path(),
        "openssl req -x509 -newkey rsa:2048 -nodes -keyout key.pem -subj /CN=c -outform DER -out c.cer",
    );
    let mut key = jwk(env.path());
    key.as_object_mut().unwrap().remove("d");
    env.write("jwks.json", &json!({ "keys": [key] }).to_string());
    env.run_ok(&[
        "provider",
        "create",
        "p",
        "--type=generic",
        "--credential=K=v",
    ]);
    let create = |file| {
        env.run(&[
            "client",
            "create",
            file,
            "--provider=p",
            "--public-key",
            file,
        ])
    };
    for file in ["c.cer", "jwks.json"] {
        assert_eq!(create(file).code, Some(0), "{file}");
    }
    let refused = create("key.pem");
    assert!(refused.err.contains("-in key.pem -pubout"), "{refused:#?}");

    let yaml = "id: mine\ndisplay_name: Mine\ncredentials:\n  - {name: key, env_vars: [KEY], required: TRUE}\n";
    save_on_windows(env.write("mine.yaml", yaml).as_ref());
    env.run_ok(&["provider", "profile", "import", "mine.yaml"]);
    let exported = env.run_ok(&["provider", "profile", "export", "mine"]);
    assert!(exported.out.contains("required: true"), "{exported:#?}");
    env.stop().await;
}

#[test]
fn no_message_repeats_a_secret_or_a_huge_value() {
    const SECRET: &str = "q3Zk0m1Yx9Vb2Lr8TfWc4Hn7JdPa6Se5UgXo1iAhunt=";
    let dir = tempfile::tempdir().unwrap();
    let long = |length| format!("data_dir = \"{}\"", "x".repeat(length));
    for (settings, told) in [
        (long(2 << 20), "more than 1048576 bytes"),
        (long(500_000), "data_dir is 500000 bytes long"),
        (format!("{} = 1", "x".repeat(500_000)), "a name is longer"),
        (format!("\n{SECRET}\n"), "line 2, column"),
        (format!("kek_command = \"echo {SECRET}\""), "kek_command"),
        (
            format!("insecure_loopback = true\nkek_file = \"{SECRET}\""),
            "looks like a secret",
        ),
    ] {
        fs::write(dir.path().join("settings"), settings).unwrap();
        // Nothing listens there.
        let gateway = format!("--gateway=http://127.0.0.1:{}", evermint_ports::free_port());
        let mut doctor = program();
        doctor.args(["doctor", "--config=settings", "--deadline=1s", &gateway]);
        let done = run_with_input(doctor.current_dir(&dir), "");
        let all = done.out + &done.err;
        assert!(all.len() < 5_000, "{told}: {} bytes", all.len());
        let all = all.split_whitespace().collect::<Vec<_>>().join(" ");
        assert!(all.contains(told) && !all.contains("hunt"), "{told}: {all}");
    }
}
