//! Values that people store by mistake in place of an API key.

use crate::test_env::TestEnv;

#[tokio::test(flavor = "multi_thread")]
async fn a_text_replaces_a_key_for_a_header_only_if_its_key_is_evident() {
    let env = TestEnv::start().await;
    let run = |line: &str| env.run(&Vec::from_iter(line.split(' ')));
    run("provider create llm --type openai --credential OPENAI_API_KEY=sk-first").succeeds();
    run("sandbox create box --provider llm").succeeds();

    let mut stored = "sk-first";
    for (text, expected) in [
        ("sk-plain\r\n\n", Ok("sk-plain")),
        ("\"sk-quoted\"\n", Ok("sk-quoted")),
        ("export OPENAI_API_KEY='sk-line'\n", Ok("sk-line")),
        ("OPENAI_API_KEY='sk-work' # work\n", Ok("sk-work")),
        ("sv=2022-11-02&sig=QUJD", Ok("sv=2022-11-02&sig=QUJD")),
        ("QUJDREVGRw==", Ok("QUJDREVGRw==")),
        (
            "sk-made-up\nurl: platform.openai.com\n",
            Err("several lines"),
        ),
        ("STRIPE_KEY=sk_live_made_up\n", Err("another variable")),
        (
            "op://Work/OpenAI/credential",
            Err("--from-command 'op read"),
        ),
        ("[add --reveal to see it]", Err("a bracket")),
        ("null\n", Err("a missing value")),
    ] {
        env.write("key", text);
        let ran = run("provider update llm --credential OPENAI_API_KEY=@key");
        match expected {
            Ok(key) => stored = key,
            Err(problem) => assert!(ran.err.contains(problem), "{text}: {ran:#?}"),
        }

        let bundle = env.json(&["sandbox", "bundle", "box", "--reveal"]);
        let values = &bundle["credentials"][0]["token"]["values"];
        assert_eq!(values["OPENAI_API_KEY"], stored, "{text}: {ran:#?}");
    }

    // No header carries the key of a provider without a host.
    env.write("key", "first line\nsecond line\n");
    run("provider create notes --type generic --credential NOTES=@key").succeeds();
    env.stop().await;
}
