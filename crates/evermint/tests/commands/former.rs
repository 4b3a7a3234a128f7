//! Options and settings of release 0.1.0.

use evermint::settings::{PeerTls, Settings, former};

use crate::test_env::program;

fn load(text: &str) -> Settings {
    Settings::from_toml(text).unwrap()
}

#[test]
fn a_former_setting_acts_as_its_successor() {
    for (old, new) in [
        ("[raft]\nelection_min = '2s'", "[raft]\nelection = '2s'"),
        (
            "raft_election_min = '2s'\nraft_election = '3s'",
            "raft_election = '3s'",
        ),
        (
            "[issuers]\nstand_ins = ['https://idp.example.com/token=http://127.0.0.1:9/token']",
            "[issuers]\nendpoint_overrides = ['https://idp.example.com/token=http://127.0.0.1:9/token']",
        ),
    ] {
        assert_ne!(load(new), Settings::default());
        assert_eq!(load(old), load(new), "{old}");
    }
    let cluster = load("cluster_shards = 8\ncluster_doubt_wait = '7s'").cluster;
    assert_eq!((cluster.shards, cluster.doubt_wait_ms), (8, 7_000));
    let settings = load("insecure_loopback = true\n[peer]\ntls = 'built-in'");
    assert_eq!(settings.peer_tls(), PeerTls::BuiltIn);
}

#[test]
fn a_former_setting_with_a_fixed_value_has_one_warning() {
    let settings = load("init = true\n[limit]\nstreams = 9\n[upstream]\n");
    let [warning] = &settings.former.warnings()[..] else {
        panic!("{:?}", settings.former.warnings());
    };
    assert!(warning.contains("limit_streams has no effect"), "{warning}");
}

#[test]
fn plain_text_between_replicas_is_refused_under_its_former_name_too() {
    let text = "api_tls_cert = 'c'\napi_tls_key = 'k'\nadmin_token_file = 't'\nkek_file = 'k'\n";
    load(text).check().unwrap();
    let error = load(&format!("{text}peer_tls = 'off'")).check();
    assert!(error.unwrap_err().to_string().contains("no mutual TLS"));
}

#[test]
fn settings_of_an_upstream_gateway_name_the_token_endpoint() {
    for name in ["gateway", "ca", "id", "token_key", "token_kid"] {
        let in_file = Settings::from_toml(&format!("[upstream]\n{name} = 'x'")).unwrap_err();
        let flag = format!("--upstream-{}=x", name.replace('_', "-"));
        let as_flag = program().args(["serve", &flag]).output().unwrap();
        let variable = format!("EVERMINT_UPSTREAM_{}", name.to_uppercase());
        let as_variable = program().arg("serve").env(variable, "x").output().unwrap();
        for error in [
            in_file.to_string().into_bytes(),
            as_flag.stderr,
            as_variable.stderr,
        ] {
            let error = String::from_utf8(error).unwrap();
            assert!(error.contains("token endpoint /oauth2/token"), "{error}");
        }
    }
}

#[test]
fn no_help_shows_a_former_option_and_the_upgrade_page_has_each() {
    let page = include_str!("../../../../docs/guides/migration.md");
    for command in ["serve", "doctor", "support-bundle", "dev"] {
        let help = program().args([command, "--help"]).output().unwrap();
        let help = String::from_utf8(help.stdout).unwrap();
        let words: Vec<&str> = help.split([' ', '[', '\n']).collect();
        assert!(words.contains(&"--help"), "{help}");
        for name in former::NAMES.iter().chain(&["once", "port_base"]) {
            let flag = format!("--{}", name.replace('_', "-"));
            assert!(!words.contains(&flag.as_str()), "{command} {flag}");
            let is_listed = page.contains(&format!("`{name}`")) || page.contains(&flag);
            assert!(is_listed, "docs/guides/migration.md lacks {name}");
        }
    }
}
