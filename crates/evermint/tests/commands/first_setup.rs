//! Mistakes and ordinary spellings at the set-up of a provider, which would otherwise show only when
//! a program fails.

use crate::test_env::{TestEnv, run_with_input};

#[tokio::test(flavor = "multi_thread")]
async fn a_script_that_forgets_the_key_of_its_type_gets_a_warning() {
    let env = TestEnv::start().await;
    for (name, kind, warning) in [
        ("a", "anthropic", Some("has no ANTHROPIC_API_KEY")),
        ("b", "datadog", Some("has no DD_APP_KEY")),
        // Its credential is added by a login or a refresh.
        ("c", "generic-oauth2", None),
    ] {
        let created = env.run_ok(&["provider", "create", name, "--type", kind]);
        match warning {
            Some(text) => assert!(created.err.contains(text), "{created:#?}"),
            None => assert!(!created.err.contains("warning"), "{created:#?}"),
        }
    }
    env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_file_in_the_home_directory_is_read_and_a_path_without_its_at_sign_is_refused() {
    let env = TestEnv::start().await;
    env.write("key.txt", "made-up");
    for (name, value, code) in [("a", "@~/key.txt", 0), ("b", "key.txt", 2)] {
        let credential = format!("--credential=OPENAI_API_KEY={value}");
        let mut command = env.command(&["provider", "create", name, "--type=openai", &credential]);
        let created = run_with_input(command.env("HOME", env.path()), "");

        assert_eq!(created.code, Some(code), "{created:#?}");
        let names_remedy = created.err.contains("OPENAI_API_KEY=@FILE");
        assert_eq!(names_remedy, code != 0, "{created:#?}");
    }
    env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_settings_for_a_second_account_use_its_renamed_variable() {
    let env = TestEnv::start().await;
    let run = |line: &str| env.run_ok(&Vec::from_iter(line.split(' ')));
    for name in ["work", "personal"] {
        run(&format!(
            "provider create {name} --type mcp --config MCP_HOST=mcp.example.com \
             --credential MCP_ACCESS_TOKEN=made-up"
        ));
    }
    run("sandbox create box --provider work");
    run("sandbox attach box personal --variable MCP_ACCESS_TOKEN=PERSONAL_TOKEN");

    for (name, variable) in [("work", "MCP_ACCESS_TOKEN"), ("personal", "PERSONAL_TOKEN")] {
        let printed = run(&format!("integrate codex --provider {name}"));
        let setting = format!("bearer_token_env_var = \"{variable}\"");
        assert!(printed.out.contains(&setting), "{printed:#?}");
    }
    env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_profile_may_quote_its_port() {
    let env = TestEnv::start().await;
    env.write(
        "profile.yaml",
        "{id: crm, endpoints: [{host: crm.example, port: \"8443\"}]}",
    );
    env.run_ok(&["provider", "profile", "import", "profile.yaml"]);

    let exported = env.run_ok(&["provider", "profile", "export", "crm"]);
    assert!(exported.out.contains("port: 8443"), "{exported:#?}");
    env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn gh_is_sent_to_a_companys_server_only_if_the_program_has_no_other() {
    let env = TestEnv::start().await;
    let run = |line: &str| env.cli().run(line).succeeds();
    run(
        "provider create work --type github --credential GITHUB_TOKEN=one --config github_host=git.corp.example",
    );
    run("provider create public --type github --credential GITHUB_TOKEN=two");
    run("sandbox create both --provider work");
    run("sandbox attach both public --variable GITHUB_TOKEN=PUBLIC_TOKEN");
    let host = |option| {
        env.run_ok(&["agent", "run", option, "--", "sh", "-c", "echo $GH_HOST"])
            .out
    };

    assert_eq!(host("--provider=work").trim(), "git.corp.example");
    assert_eq!(host("--sandbox=both").trim(), "");
    env.write(".env", "GH_HOST=other.corp.example\n");
    assert_eq!(host("--provider=work").trim(), "");
    env.stop().await;
}

/// Runs a command on a new terminal, and types the first argument at its prompt. With `ahead`, it
/// types a line immediately. Prints the screen, and whether the terminal shows input afterwards.
const TYPIST_PY: &str = r#"
import contextlib, os, pty, signal, sys, termios
pid, terminal = pty.fork()
if pid == 0:
    os.execvp(sys.argv[2], sys.argv[2:])
signal.alarm(60)
if sys.argv[1] == "ahead":
    os.write(terminal, b"piped-key\n")
screen = b""
with contextlib.suppress(OSError):
    while text := os.read(terminal, 4096):
        screen += text
        if screen.endswith(b"later): "):
            os.write(terminal, sys.argv[1].encode() + b"\n")
print(screen.decode(), "echo:", bool(termios.tcgetattr(terminal)[3] & termios.ECHO))
sys.exit(os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]))
"#;

#[tokio::test(flavor = "multi_thread")]
async fn a_person_at_a_terminal_is_asked_for_the_key_and_a_script_there_is_not() {
    const PROMPT: &str = "ANTHROPIC_API_KEY (hidden";
    const WARNING: &str = "has no ANTHROPIC_API_KEY";
    let env = TestEnv::start().await;
    env.write("typist.py", TYPIST_PY);
    let variables = [
        ("EVERMINT_GATEWAY", env.url.clone()),
        ("EVERMINT_ADMIN_TOKEN_FILE", "admin".to_owned()),
    ];
    let screen = |typed: &str, command: &str| {
        let line = format!("python3 typist.py '{typed}' {command}");
        let mut shell = crate::docs::shell(env.path(), &variables);
        run_with_input(shell.args(["-ec", &line]), "")
            .succeeds()
            .out
    };

    let typed = screen(" typed-key ", "evermint provider create a --type anthropic");
    assert!(
        typed.contains(PROMPT) && typed.contains("echo: True"),
        "{typed}"
    );
    assert!(
        !typed.contains("typed-key") && !typed.contains(WARNING),
        "{typed}"
    );
    env.run_ok(&["sandbox", "create", "box", "--provider=a"]);
    let bundle = env.json(&["sandbox", "bundle", "box", "--reveal"]);
    assert!(bundle.to_string().contains(r#""typed-key""#), "{bundle}");

    let skipped = screen("", "evermint provider create b --type anthropic");
    assert!(
        skipped.contains(PROMPT) && skipped.contains(WARNING),
        "{skipped}"
    );

    // `echo KEY | ssh -tt` delivers the key before the prompt.
    let ahead = screen("ahead", "evermint provider create d --type anthropic");
    assert!(!ahead.contains(WARNING), "{ahead}");

    let script = screen(
        "",
        "sh -ec 'evermint provider create c --type anthropic; true'",
    );
    assert!(
        !script.contains(PROMPT) && script.contains(WARNING),
        "{script}"
    );
    env.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_file_that_looks_right_is_refused_with_its_cause() {
    let env = TestEnv::start().await;
    for (command, text, cause) in [
        (
            "apply -f",
            "set:\u{a0}team\nproviders: []\n",
            "no-break space (U+00A0) in line 1",
        ),
        (
            "provider profile lint",
            "id:\u{a0}crm\ncategory: data\n",
            "no-break space (U+00A0) in line 1",
        ),
        (
            "doctor --config",
            "data_dir =\u{a0}'data'\n",
            "has a no-break space",
        ),
        (
            "doctor --config",
            "[backup]\nkeep = '7'\n",
            "a whole number, without quotes",
        ),
        (
            "doctor --config",
            "insecure_loopback = 'true'\n",
            "true or false, without quotes",
        ),
    ] {
        env.write("file", text);
        let ran = env.cli().run(format!("{command} file").as_str());
        let code = if command == "apply -f" { 2 } else { 1 };
        assert_eq!(ran.code, Some(code), "{ran:#?}");
        assert!(
            format!("{}{}", ran.out, ran.err).contains(cause),
            "{ran:#?}"
        );
    }
    env.stop().await;
}
