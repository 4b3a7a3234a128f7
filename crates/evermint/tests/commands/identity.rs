//! Operators log in with a certificate, or with a token that is replaced while a command runs.

use std::collections::BTreeMap;
use std::io::{BufRead as _, BufReader, Read as _};
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use evermint::settings::Settings;
use evermint_minter::CommandLine;
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
};

use crate::test_env::{CommandResult, TestEnv, run_with_input};

/// An authority for operators.
struct TestCa {
    pem: String,
    issuer: Issuer<'static, KeyPair>,
}

impl TestCa {
    fn new() -> Self {
        let mut params = CertificateParams::new(vec![]).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let key = KeyPair::generate().unwrap();
        let pem = params.self_signed(&key).unwrap().pem();
        let issuer = Issuer::new(params, key);
        Self { pem, issuer }
    }

    /// Writes a certificate for `name` and its key.
    fn sign(&self, dir: &Path, name: &str) {
        let mut params = CertificateParams::new(vec![]).unwrap();
        params.distinguished_name.push(DnType::CommonName, name);
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        let key = KeyPair::generate().unwrap();
        let certificate = params.signed_by(&key, &self.issuer).unwrap();
        std::fs::write(dir.join(format!("{name}.pem")), certificate.pem()).unwrap();
        std::fs::write(dir.join(format!("{name}.key")), key.serialize_pem()).unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_operator_is_known_by_a_certificate() {
    let (ours, theirs) = (TestCa::new(), TestCa::new());
    let tls = Path::new(env!("CARGO_MANIFEST_DIR")).join("../gateway/tests/tls");
    let mut env = TestEnv::start_without_auth(|dir, settings| {
        let ca = dir.join("operators-ca.pem");
        std::fs::write(&ca, &ours.pem).unwrap();
        ours.sign(dir, "alice");
        ours.sign(dir, "bob");
        theirs.sign(dir, "mallory");
        *settings = Settings {
            api_tls_cert: Some(tls.join("server.pem")),
            api_tls_key: Some(tls.join("server.key")),
            api_client_ca: Some(ca),
            api_client_roles: vec!["cn:alice=admin".parse().unwrap()],
            ..settings.clone()
        };
    })
    .await;
    let ca = format!("--tls-ca={}", tls.join("server.pem").display());
    env.url = env.url.replace("http://127.0.0.1", "https://localhost");
    let gateway = format!("--gateway={}", env.url);
    let list = |caller: &[&str]| -> CommandResult {
        let args = [&["provider", "list", &ca, &gateway][..], caller].concat();
        run_with_input(&mut env.command(&args), "")
    };
    let by = ["--client-cert=alice.pem", "--client-key=alice.key"];
    let started = std::time::Instant::now();
    while list(&by).code != Some(0) {
        assert!(
            started.elapsed() < crate::test_env::TIMEOUT,
            "{:#?}",
            list(&by)
        );
        tokio::time::sleep(Duration::from_millis(100)).await;
    }

    let other_ca = env.run(&["provider", "list", "--tls-ca=operators-ca.pem", &gateway]);
    assert!(other_ca.err.contains("set --tls-ca"), "{other_ca:#?}");

    // The environment variable has the same effect.
    let mut from_environment = env.command(&["provider", "list", &ca, &gateway]);
    from_environment.env("EVERMINT_CLIENT_CERT", "alice.pem");
    from_environment.env("EVERMINT_CLIENT_KEY", "alice.key");
    assert_eq!(run_with_input(&mut from_environment, "").code, Some(0));

    for (caller, code, words) in [
        (&[][..], 1, "--client-cert"),
        (
            &["--client-cert=bob.pem", "--client-key=bob.key"],
            1,
            "role",
        ),
        (
            &["--client-cert=mallory.pem", "--client-key=mallory.key"],
            1,
            "",
        ),
        (
            &["--client-cert=alice.pem", "--client-key=bob.key"],
            1,
            "client certificate",
        ),
        (
            &["--client-cert=alice.pem", "--client-key=gone.key"],
            1,
            "gone.key",
        ),
        (&["--client-cert=alice.pem"], 2, "--client-key"),
    ] {
        let refused = list(caller);
        assert_eq!(refused.code, Some(code), "{caller:?}: {refused:#?}");
        assert!(refused.err.contains(words), "{caller:?}: {refused:#?}");
    }
    let plain = [
        &["provider", "list", "--gateway=http://localhost:1"][..],
        &by,
    ]
    .concat();
    let refused = run_with_input(&mut env.command(&plain), "");
    assert_eq!(refused.code, Some(2), "{refused:#?}");
    assert!(refused.err.contains("use https"), "{refused:#?}");
    env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_workspace_uses_only_the_commands_and_token_files_that_are_for_it() {
    let authority = TestCa::new();
    let tls = Path::new(env!("CARGO_MANIFEST_DIR")).join("../gateway/tests/tls");
    let command = |workspaces: &[&str]| CommandLine {
        command: vec!["/bin/echo".to_owned(), r#"{"token":"t"}"#.to_owned()],
        env: BTreeMap::new(),
        inherit_env: Vec::new(),
        account: None,
        workspaces: workspaces
            .iter()
            .map(|name| (*name).to_owned().try_into().unwrap())
            .collect(),
    };
    let env = TestEnv::start_without_auth(|dir, settings| {
        let ca = dir.join("operators-ca.pem");
        std::fs::write(&ca, &authority.pem).unwrap();
        for name in ["team", "home", "ops"] {
            authority.sign(dir, name);
        }
        let own = dir.join("team-a").display().to_string();
        for name in ["home", "team-a"] {
            std::fs::create_dir(dir.join(name)).unwrap();
            std::fs::write(dir.join(name).join("token"), "a.b.c").unwrap();
        }
        *settings = Settings {
            api_tls_cert: Some(tls.join("server.pem")),
            api_tls_key: Some(tls.join("server.key")),
            api_client_ca: Some(ca),
            api_client_roles: ["team=editor@team-a", "home=editor@default", "ops=editor@*"]
                .map(|rule| format!("cn:{rule}").parse().unwrap())
                .to_vec(),
            exec_commands: BTreeMap::from([
                ("theirs".to_owned(), command(&["team-a"])),
                ("vault".to_owned(), command(&["default"])),
            ]),
            issuers_token_file_dirs: vec![
                dir.join("home").into(),
                format!("{own}=team-a").parse().unwrap(),
            ],
            ..settings.clone()
        };
    })
    .await;
    let port = env.url.rsplit(':').next().unwrap();
    let gateway = format!("--gateway=https://localhost:{port}");
    let ca = format!("--tls-ca={}", tls.join("server.pem").display());
    let run = |caller: &str, workspace: &str, args: &[&str]| -> CommandResult {
        let cert = format!("--client-cert={caller}.pem");
        let key = format!("--client-key={caller}.key");
        let workspace = format!("--workspace={workspace}");
        let access = [&*gateway, &ca, &cert, &key, &workspace];
        run_with_input(&mut env.command(&[args, &access].concat()), "")
    };
    for workspace in ["team-a", "default"] {
        let create = ["provider", "create", "p", "--type=generic-oauth2"];
        let started = std::time::Instant::now();
        while run("ops", workspace, &create).code != Some(0) {
            assert!(started.elapsed() < crate::test_env::TIMEOUT);
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }
    let configure = |caller: &str, workspace: &str, strategy: &str, material: &[String]| {
        let strategy = format!("--strategy={strategy}");
        let url = if strategy.ends_with("exec") {
            String::new()
        } else {
            format!("--token-url={}", env.issuer.token_url())
        };
        let material = material.iter().map(|m| format!("--material={m}"));
        let given: Vec<String> = material.chain([strategy, url]).collect();
        let given = given
            .iter()
            .map(String::as_str)
            .filter(|arg| !arg.is_empty());
        let args = ["provider", "refresh-config", "p", "--credential-key=TOKEN"];
        let args: Vec<&str> = args.into_iter().chain(given).collect();
        run(caller, workspace, &args)
    };
    for (caller, workspace, command, directory, is_allowed) in [
        ("team", "team-a", "vault", "home", false),
        ("team", "team-a", "theirs", "team-a", true),
        ("home", "default", "theirs", "team-a", false),
        ("home", "default", "vault", "home", true),
        ("ops", "team-a", "vault", "home", true),
    ] {
        let file = env.path().join(directory).join("token");
        let assertion = [
            "client_id=crm".to_owned(),
            format!("client_assertion_file={}", file.display()),
        ];
        for ran in [
            configure(caller, workspace, "exec", &[format!("command={command}")]),
            configure(caller, workspace, "oauth2-client-credentials", &assertion),
        ] {
            let what = format!("{caller} {command} {directory}: {ran:#?}");
            // The issuer takes no assertions from this client, so the trial of an allowed file
            // fails there.
            let is_used = ran.code == Some(0) || ran.out.contains("invalid_client");
            assert_eq!(is_used, is_allowed, "{what}");
            let refused = ["does not exist", "must be below"];
            let is_named = refused.iter().any(|words| ran.err.contains(words));
            assert_eq!(is_named, !is_allowed, "{what}");
        }
    }
    env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watch_goes_on_with_the_token_that_took_the_place_of_its_own() {
    let env = TestEnv::start().await;
    env.run_ok(&["sandbox", "create", "agent-1"]);
    let token = |lifetime: &str, out: &str| {
        let issue = ["sandbox", "token", "agent-1", lifetime, "--out", out];
        env.run_ok(&issue);
        std::fs::read_to_string(env.path().join(out)).unwrap()
    };
    let first = token("--ttl=8s", "first");
    env.write("kept", &first);
    let watch = |file: &str| {
        let file = format!("--admin-token-file={file}");
        let mut command = env.command(&[&file, "sandbox", "watch", "agent-1", "--count=2"]);
        command
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        let mut child = command.spawn().unwrap();
        let mut out = BufReader::new(child.stdout.take().unwrap());
        let mut line = String::new();
        out.read_line(&mut line).unwrap();
        assert!(!line.is_empty(), "it has a bundle");
        (child, out)
    };
    let ((kept, _kept_out), (mut lost, _lost_out)) = (watch("kept"), watch("first"));
    let next = token("--ttl=10m", "next");
    env.write("beside", &next);
    std::fs::rename(env.path().join("beside"), env.path().join("kept")).unwrap();

    // The other file still has the first token, which has expired.
    let ended = lost.wait().unwrap();
    let mut told = String::new();
    lost.stderr
        .take()
        .unwrap()
        .read_to_string(&mut told)
        .unwrap();
    assert_eq!(ended.code(), Some(1), "{told}");
    assert!(told.contains("the token has expired"), "{told}");

    env.run_ok(&[
        "provider",
        "create",
        "p",
        "--type=generic",
        "--credential=A_KEY=env:HOME",
    ]);
    env.run_ok(&["sandbox", "attach", "agent-1", "p"]);
    let ended = kept.wait_with_output().unwrap();
    assert!(ended.status.success(), "{ended:?}");
    env.stop().await;
}
