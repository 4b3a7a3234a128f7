//! The settings of a replica: the documented file contains the defaults, and the priority of
//! sources is right.

use std::collections::BTreeSet;
use std::path::Path;

use evermint::settings::{NAMES, Settings, TEST_BUILD};

fn example() -> String {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../deploy/evermint.toml");
    std::fs::read_to_string(path).expect("it is there")
}

/// Names of the settings in a file, also of those that are commented out.
fn names(text: &str) -> Vec<String> {
    let mut section = String::new();
    let mut names = Vec::new();
    for line in text.lines() {
        if let Some(name) = line.strip_prefix('[').and_then(|l| l.strip_suffix(']')) {
            section = format!("{name}_");
            continue;
        }
        let line = line.strip_prefix("# ").unwrap_or(line);
        let Some((key, value)) = line.split_once(" = ") else {
            continue;
        };
        let is_key = key.chars().all(|c| c.is_ascii_lowercase() || c == '_');
        if section == "cluster_" {
            // One setting with the names that the cluster uses.
            names.retain(|name| name != "cluster");
            names.push("cluster".to_owned());
        } else if is_key && !value.is_empty() {
            names.push(format!("{section}{key}"));
        }
    }
    names
}

#[test]
fn the_example_file_is_the_defaults_with_the_paths_of_the_systemd_unit() {
    let unit = include_str!("../../../../deploy/evermint.service");
    let path_after = |flag: &str| {
        unit.split_whitespace()
            .skip_while(|word| *word != flag)
            .nth(1)
            .unwrap()
    };
    let expected = Settings {
        data_dir: path_after("--data-dir").into(),
        kek_file: Some(path_after("--kek-file").into()),
        ..Settings::default()
    };
    assert_eq!(Settings::from_toml(&example()).unwrap(), expected);
}

#[test]
fn the_example_file_has_every_setting_once() {
    let found = names(&example());
    let unique: BTreeSet<&str> = found.iter().map(String::as_str).collect();
    assert_eq!(unique.len(), found.len(), "{found:?}");
    assert_eq!(unique, NAMES.iter().copied().collect::<BTreeSet<_>>());
}

#[test]
fn commented_settings_of_the_example_file_are_valid() {
    let all: String = example()
        .lines()
        .map(|line| match line.strip_prefix("# ") {
            Some(rest) if !names(rest).is_empty() => format!("{rest}\n"),
            Some(_) | None => format!("{line}\n"),
        })
        .collect();
    let settings = Settings::from_toml(&all).unwrap();
    assert_eq!(settings.kek_file, Some("/etc/evermint/kek".into()));
}

#[test]
fn every_setting_has_a_comment_in_the_example_file() {
    let text = example();
    let lines: Vec<&str> = text.lines().collect();
    for (i, line) in lines.iter().enumerate() {
        if names(line).is_empty() {
            continue;
        }
        // Settings with a common comment follow it together.
        let above = lines[..i].iter().rev().find(|l| names(l).is_empty());
        assert!(above.is_some_and(|l| l.starts_with("# ")), "{line}");
    }
}

#[test]
fn an_unknown_setting_is_refused_by_its_name() {
    for (text, named) in [
        ("data_dri = \"x\"", "data_dri"),
        ("[api]\nlisen = \"x\"", "lisen in [api]"),
        ("[apis]\nlisten = \"x\"", "section [apis]"),
        ("[api]\nlisten = \"nowhere\"", "api_listen"),
        ("max_staleness = \"5\"", "max_staleness"),
        ("leave = \"yes\"", "leave"),
        ("data_dir = ", "1"),
        ("[cluster]\nticket_tl = \"1m\"", "a changed setting"),
        ("[cluster]\nshards = 0", "shards must be"),
        ("[cluster]\nticket_ttl = \"soon\"", "ticket_ttl"),
    ] {
        let error = format!("{:#}", Settings::from_toml(text).unwrap_err());
        assert!(error.contains(named), "{text}: {error}");
    }
}

fn check(text: &str) -> Result<(), String> {
    let text = format!("{text}\n[kek]\nfile = \"K\"\n");
    let checked = Settings::from_toml(&text).expect("it parses").check();
    checked.map_err(|error| format!("{error:#}"))
}

const TLS: &str = "api_tls_cert = \"c\"\napi_tls_key = \"k\"\n";
const TOKEN: &str = "admin_token_file = \"t\"\n";
const LOOPBACK: &str = "insecure_loopback = true\n";

#[test]
fn plain_text_and_calls_without_a_token_are_for_loopback_and_only_if_asked_for() {
    let api = "api_listen = \"192.0.2.1:7443\"\n";
    let peer = "peer_listen = \"192.0.2.1:7444\"\n";
    let network: &[&str] = if TEST_BUILD {
        &[]
    } else {
        &["has no TLS", "asks for no token", "no mutual TLS"]
    };
    for (given, wrong) in [
        (vec![], &["has no TLS", "asks for no token"][..]),
        (vec![TLS], &["asks for no token"]),
        (vec![TOKEN], &["has no TLS"]),
        (vec![TLS, TOKEN], &[]),
        (vec![TLS, TOKEN, api, peer], &[]),
        (vec![LOOPBACK], &[]),
        (vec![LOOPBACK, TLS, TOKEN], &[]),
        (
            vec![LOOPBACK, api],
            &["192.0.2.1:7443 has no TLS", "asks for no token"],
        ),
        (vec![LOOPBACK, api, TLS, TOKEN], &[]),
        (vec![LOOPBACK, peer], &["192.0.2.1:7444 has no mutual TLS"]),
        (vec![LOOPBACK, peer, "join_token_file = \"j\"\n"], &[]),
        // Only in test builds.
        (vec!["insecure_network = true\n", api, peer], network),
    ] {
        let checked = check(&given.concat());
        assert_eq!(checked.is_ok(), wrong.is_empty(), "{given:?}: {checked:?}");
        for word in wrong {
            let error = checked.as_ref().unwrap_err();
            assert!(error.contains(word), "{given:?}: {error}");
        }
    }
}

#[test]
fn an_advertised_address_that_others_cannot_reach_gets_a_warning() {
    for (name, listen, advertise, expected) in [
        ("peer", "0.0.0.0:7444", "0.0.0.0:7444", "cannot connect"),
        ("api", "[::]:7443", "https://[::]:7443", "cannot connect"),
        ("peer", "127.0.0.1:7444", "192.0.2.1:7444", "only this host"),
        (
            "api",
            "127.0.0.1:7443",
            "https://a.example",
            "only this host",
        ),
        ("api", "127.0.0.1:7443", "https://localhost:7443", ""),
        ("peer", "0.0.0.0:7444", "a.example:7444", ""),
    ] {
        let text = format!("{name}_listen = \"{listen}\"\n{name}_advertise = \"{advertise}\"\n");
        let warnings = Settings::from_toml(&text).unwrap().address_warnings();
        assert_eq!(warnings.is_empty(), expected.is_empty(), "{text}");
        assert!(warnings.concat().contains(expected), "{warnings:?}");
    }
}

#[test]
fn the_address_of_a_peer_may_be_a_url() {
    let text = "peers = [\"https://a.example:7444/\", \"b.example:7444\"]\n\
                peer_advertise = \"https://c.example:7444\"\n";
    let settings = Settings::from_toml(text).unwrap();
    assert_eq!(settings.peers, ["a.example:7444", "b.example:7444"]);
    assert_eq!(settings.peer_advertise.unwrap(), "c.example:7444");
}

#[test]
fn settings_that_do_not_go_together_are_refused() {
    let files = "peer_tls_ca = \"a\"\npeer_tls_cert = \"c\"\npeer_tls_key = \"k\"\n";
    for (extra, wrong) in [
        ("api_tls_cert = \"c\"", "belong together"),
        ("peer_tls_ca = \"c\"", "belong together"),
        ("kek_command = [\"c\"]", "exclude each other"),
        ("api_listen = \"0.0.0.0:1\"", "api_advertise"),
        ("peer_listen = \"[::]:1\"", "peer_advertise"),
    ] {
        let error = check(&format!("{LOOPBACK}{extra}")).unwrap_err();
        assert!(error.contains(wrong), "{extra}: {error}");
    }
    check(&format!("{TLS}{TOKEN}{files}")).unwrap();
}

#[test]
fn the_page_of_limits_has_every_limit_with_its_default() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/reference/limits.md");
    let page = std::fs::read_to_string(path).unwrap();
    let told: Vec<(String, String)> = page
        .lines()
        .filter_map(|line| {
            let mut cells = line.strip_prefix("| `limit.")?.split(" | ");
            let name = cells.next()?.trim_end_matches('`');
            Some((format!("limit_{name}"), cells.next()?.to_owned()))
        })
        .collect();
    let defaults = toml::Table::try_from(Settings::default()).unwrap();
    let limits = NAMES.iter().filter(|name| name.starts_with("limit_"));
    let expected: Vec<(String, String)> = limits
        .map(|name| {
            let default = match defaults.get(*name) {
                Some(toml::Value::String(text)) => text.clone(),
                Some(value) => value.to_string(),
                None => "derived".to_owned(),
            };
            ((*name).to_owned(), default)
        })
        .collect();
    assert_eq!(told, expected);
}
