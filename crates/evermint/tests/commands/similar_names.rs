//! Static credentials whose names resemble those of material.

use crate::test_env::{TestEnv, run_with_input};

#[tokio::test(flavor = "multi_thread")]
async fn a_further_credential_needs_its_option_and_every_export_applies() {
    let env = TestEnv::start().await;
    let run = |line: &str| env.run(&Vec::from_iter(line.split(' ')));
    env.create_crm_with_secret("crm-secret");

    for (command, is_accepted, said) in [
        (
            "provider create cf-access --type generic --credential CF_ACCESS_CLIENT_SECRET=env:HOME",
            true,
            "",
        ),
        (
            "provider update crm --credential CRM_REFRESH_TOKEN=env:HOME",
            false,
            "--add-credential CRM_REFRESH_TOKEN",
        ),
        (
            "provider update crm --credential clientSecret=env:HOME",
            false,
            "client_secret",
        ),
    ] {
        let ran = run(command);
        assert!(
            (ran.code == Some(0)) == is_accepted && ran.err.contains(said),
            "{command}: {ran:?}"
        );
    }

    for (workspace, key) in [
        ("acme", "ACME_CRM_CLIENT_SECRET"),
        ("empty", "clientSecret"),
    ] {
        env.run_ok(&[
            "provider",
            "update",
            "crm",
            &format!("--add-credential={key}=x"),
        ]);
        let export = env.run_ok(&["export"]).out;

        let mut apply = env.command(&["apply", "-f", "-", "--workspace", workspace]);
        for variable in export
            .lines()
            .filter_map(|line| line.trim().strip_prefix("env: "))
        {
            apply.env(variable, "crm-secret");
        }
        let applied = run_with_input(&mut apply, &export);
        assert_eq!(applied.code, Some(0), "{export}{applied:?}");
        assert!(
            run(&format!("provider get crm --workspace {workspace}"))
                .out
                .contains(key)
        );
    }
    env.stop().await;
}
