//! A grant is revoked when its last holder leaves.

use evermint_core::command::{AttachProvider, CreateSandbox};
use evermint_core::granted::{Account, Granted};
use evermint_core::profile::revocation::Reach;
use evermint_core::shared_grant::GrantToken;
use evermint_core::spent::Fingerprint;

use super::revoking::{attempt_with, running};
use super::users::*;
use super::*;

/// One Salesforce id, as the issuer reports it and as release 0.1.8 has stored it.
const WHOLE: &str = "https://login.salesforce.com/id/00D1/0051";
const MASKED: &str = "[redacted]id/00D1/0051";
const OF_OTHER_ORG: &str = "https://login.salesforce.com/id/00D2/0051";

fn account(id: &str) -> Granted {
    Granted {
        account: Account::new(id, ""),
        ..Granted::default()
    }
}

fn bot(token: u64) -> Granted {
    Granted {
        token: Some(GrantToken::Access(Fingerprint(token))),
        ..Granted::default()
    }
}

#[test]
fn a_disconnect_revokes_only_what_nobody_else_depends_on() {
    // The number of running revocations after the first user has left, and after the second.
    for (reach, grants, expected) in [
        (None, [account(""), account("")], [1, 2]),
        (None, [account("a"), account("b")], [1, 2]),
        (None, [account("a"), account("a")], [0, 2]),
        (None, [account(WHOLE), account(MASKED)], [0, 2]),
        (None, [account(MASKED), account(WHOLE)], [0, 2]),
        (None, [account(MASKED), account(OF_OTHER_ORG)], [1, 2]),
        (Some(Reach::Account), [account("a"), account("a")], [0, 1]),
        (Some(Reach::Login), [account("a"), account("a")], [1, 2]),
        (Some(Reach::Login), [bot(1), bot(1)], [0, 1]),
        (None, [bot(1), bot(2)], [1, 2]),
    ] {
        let mut w = with_users(&grants);
        let mut template = material(&[]);
        template.config.revocation.reach = reach;
        w.done(Command::UpdateConnector(Box::new(UpdateConnector {
            template: Some(template),
            ..update(&w)
        })));

        let counts = [1, 2].map(|user| {
            leave(&mut w, user, false);
            running(&w).len()
        });
        assert_eq!(counts, expected, "{reach:?} {grants:?}");
    }
}

#[test]
fn a_retry_waits_for_a_user_who_has_connected_the_account_since() {
    let mut w = with_users(&[account("a")]);
    leave(&mut w, 1, false);
    attempt_with(&mut w, Some(failure(FailureClass::Transient)));

    import(&mut w, 2, &account("a"));
    attempt_with(&mut w, None);
    assert!(
        w.state.revocations.values().any(|r| r.work().is_some_and(
            |work| work.hold() == Some(evermint_core::revocation::Hold::SharedAccount)
        ))
    );

    leave(&mut w, 2, true);
    assert!(
        w.state.revocations.is_empty(),
        "no token stays once the last holder keeps the grant"
    );
}

#[test]
fn a_corrected_client_secret_retries_a_rejected_revocation_immediately() {
    let mut w = with_users(&[account("a")]);
    leave(&mut w, 1, false);
    for _ in 0..5 {
        attempt_with(&mut w, Some(invalid_client()));
    }
    assert!(running(&w)[0].work().unwrap().next_at() > w.now);

    let template = Some(material(&[("client_secret", "s-2")]));
    w.done(Command::UpdateConnector(Box::new(UpdateConnector {
        template,
        ..update(&w)
    })));
    assert!(running(&w)[0].work().unwrap().next_at() <= w.now);
}

#[test]
fn a_sandbox_follows_its_user_to_another_account_only_when_it_is_attached_again() {
    let missing = |w: &World, task: u128| {
        credential(w, 1).missing_grant_in(&w.state.sandboxes[&SandboxId(task)], w.now)
    };
    let start = |w: &mut World, task: u128| {
        w.done(Command::CreateSandbox(CreateSandbox {
            providers: vec![CONNECTOR],
            user: Some("u1".parse().unwrap()),
            ..CreateSandbox::new(SandboxId(task), format!("task-{task}").parse().unwrap())
        }));
    };

    for (first, second, is_other) in [("a", "b", true), ("a", "a", false), (MASKED, WHOLE, false)] {
        let mut w = with_users(&[account(first)]);
        start(&mut w, 1);
        leave(&mut w, 1, true);
        import(&mut w, 1, &account(second));
        start(&mut w, 2);

        let expected = is_other.then_some(MissingGrant::OtherAccount);
        assert_eq!(
            [missing(&w, 1), missing(&w, 2)],
            [expected, None],
            "{second}"
        );

        w.done(Command::AttachProvider(AttachProvider {
            sandbox: SandboxId(1),
            provider: CONNECTOR,
            expected_version: None,
        }));
        assert_eq!(missing(&w, 1), None);
    }
}
