//! The output and the exit status of a command are true for each object, also when a script repeats the command.

use evermint_issuer::{Client, Fault, Mode};
use serde_json::Value;

use crate::site::{Ran, Site};

fn run(site: &Site, line: &str) -> Ran {
    site.run(&Vec::from_iter(line.split(' ')))
}

#[track_caller]
fn done(site: &Site, line: &str) -> Ran {
    site.done(&Vec::from_iter(line.split(' ')))
}

/// Registers a provider whose client has the same name and the secret `one`.
fn create(site: &Site, name: &str, has_grant: bool, revoke_url: &str) {
    let grant = site.handle().seed(Client::new(name).secret("one"));
    let mut line = format!(
        "provider create {name} --type=generic-oauth2 --credential-key=TOKEN --config=client_id={name} \
         --credential=client_secret=one --token-url={} --revoke-url={revoke_url}",
        site.issuer.token_url()
    );
    if has_grant {
        line += &format!(
            " --credential=refresh_token={}",
            grant.refresh_token.expose()
        );
    }
    done(site, &line);
}

fn status(site: &Site, name: &str) -> Value {
    site.json(&["provider", "refresh", "status", name])["refreshes"][0].take()
}

/// The token that the sandbox with the provider's name gets.
fn token(site: &Site, name: &str) -> String {
    let bundle = site.json(&["sandbox", "bundle", name, "--reveal"]);
    bundle["credentials"][0]["token"]["values"]["TOKEN"]
        .as_str()
        .unwrap()
        .to_owned()
}

#[tokio::test(flavor = "multi_thread")]
async fn withdrawing_a_pending_secret_succeeds_however_often_it_is_repeated() {
    let site = Site::start().await;
    for (name, has_grant) in [("user", true), ("machine", false)] {
        create(&site, name, has_grant, &site.issuer.revoke_url());
        site.handle().fault(Fault::always(name, Mode::status(503)));

        let update = format!("provider update {name} --credential=client_secret");
        let configure = format!(
            "provider refresh configure {name} --credential-key=TOKEN --secret-material=client_secret"
        );
        for command in [update, configure] {
            for _ in 0..2 {
                let supplied = run(&site, &format!("{command}=two"));
                assert_eq!(supplied.code, Some(3), "{command}: {supplied:#?}");
            }
            assert!(
                run(&site, "doctor").out.contains("a change is pending"),
                "{command}"
            );

            let withdrawn = done(&site, &format!("{command}=one"));
            assert!(
                withdrawn.err.contains("withdraws it"),
                "{command}: {withdrawn:#?}"
            );
            assert_eq!(status(&site, name)["change_pending"], false);

            let repeated = done(&site, &format!("{command}=one"));
            assert!(
                !repeated.err.contains("withdraws it"),
                "{command}: {repeated:#?}"
            );
        }

        site.handle().clear_faults();
        done(&site, &format!("provider rotate {name} --wait"));
    }
    site.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_revocation_after_a_new_secret_includes_the_token_of_the_old_secret() {
    let site = Site::start().await;
    for (name, revoke) in [
        ("rotated", "rotate rotated --revoke=0s"),
        ("deleted", "delete deleted --revoke"),
    ] {
        create(&site, name, false, &site.issuer.revoke_url());
        done(&site, &format!("sandbox create {name} --provider {name}"));
        let leaked = token(&site, name);

        site.handle().register(Client::new(name).secret("two"));
        done(
            &site,
            &format!("provider update {name} --credential=client_secret=two"),
        );
        let replacement = token(&site, name);
        assert!(site.handle().is_live(&leaked) && leaked != replacement);

        done(&site, &format!("sandbox delete {name}"));
        let revoked = done(&site, &format!("provider {revoke} --wait"));
        assert!(
            !site.handle().is_live(&leaked) && !site.handle().is_live(&replacement),
            "{revoked:#?}"
        );
        assert!(!revoked.err.contains("warning"), "{revoked:#?}");
    }

    // Evermint does not keep a token that an ordinary mint has replaced.
    done(&site, "provider rotate rotated --wait");
    let revoked = done(&site, "provider rotate rotated --revoke=0s --wait");
    assert!(
        revoked.out.contains("(generation 4)") && revoked.err.contains("may stay valid"),
        "{revoked:#?}"
    );
    site.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_deletion_that_fails_for_one_object_reports_the_others() {
    let site = Site::start().await;
    create(&site, "crm", true, &site.issuer.revoke_url());
    done(
        &site,
        "provider create key --type=openai --credential=OPENAI_API_KEY=key",
    );
    create(&site, "last", true, &site.issuer.revoke_url());

    for first_line in ["provider crm deleted", "there was no provider crm"] {
        let ran = run(&site, "provider delete crm key last --revoke --wait");
        assert_eq!(ran.code, Some(1), "{ran:#?}");
        assert_eq!(
            ran.out,
            format!("{first_line}\ngrant of crm/TOKEN was revoked at the issuer\n")
        );
        assert!(
            ran.err.contains("provider key (not attempted: last)"),
            "{ran:#?}"
        );
    }

    done(&site, "sandbox create box --provider key");
    let ran = run(&site, "provider delete last key -o json");
    let reported: Value = serde_json::from_str(&ran.out).unwrap();
    assert_eq!(
        (ran.code, &reported["deletions"][0]["deleted"]),
        (Some(1), &true.into()),
        "{ran:#?}"
    );
    site.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_repeated_deletion_still_reports_a_grant_that_is_not_revoked() {
    let site = Site::start().await;
    // Port 1 on loopback has no listener.
    create(&site, "down", true, "http://127.0.0.1:1/revoke");
    create(
        &site,
        "refusing",
        true,
        &format!("{}/no-such-endpoint", site.issuer.url()),
    );

    for (line, code) in [
        ("provider delete down --revoke --wait=1s", 3),
        (
            "provider refresh delete refusing --credential-key=TOKEN --revoke --wait",
            1,
        ),
    ] {
        for _ in 0..2 {
            let ran = run(&site, line);
            assert!(
                ran.code == Some(code) && ran.out.contains("not revoked"),
                "{line}: {ran:#?}"
            );
        }
    }

    create(&site, "machine", false, "http://127.0.0.1:1/revoke");
    let rotated = run(&site, "provider rotate machine --revoke=0s --wait=10s");
    assert_eq!(rotated.code, Some(3), "{rotated:#?}");
    site.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_audit_trail_of_a_deleted_provider_is_found_by_its_last_name() {
    let site = Site::start().await;
    create(&site, "old", false, &site.issuer.revoke_url());
    create(&site, "other", false, &site.issuer.revoke_url());
    done(&site, "provider rename old crm");
    done(&site, "provider delete crm");

    let records = site.json(&["audit", "--provider=crm"])["records"].take();
    let records = records.as_array().unwrap();
    let events = Vec::from_iter(
        records
            .iter()
            .map(|record| record["command"].as_str().unwrap_or("mint")),
    );
    assert_eq!(
        events,
        [
            "create-provider",
            "configure-refresh",
            "mint",
            "rename-provider",
            "delete-provider"
        ]
    );
    assert_eq!(records[4]["by"]["who"], "admin-token:admin");

    assert_eq!(run(&site, "audit --provider=never").code, Some(1));
    site.stop().await;
}
