//! Narrowings that spare the grant, and retries in doubt that somebody waits for.

use evermint_core::credential::Early;
use evermint_core::granted::Granted;

use super::*;

/// A mint for the parent or under its ticket, whose answer names these scopes.
fn mint(w: &mut World, id: &CredentialId, scopes: &str) {
    let ticket = u128::from(w.state.meta.position.0);
    w.done(w.claim_for(id, ticket, id.key.is_derived()));
    let mut commit = w.answer_for(id, ticket, &format!("t{ticket}"));
    let scopes = Some(scopes.to_owned().into());
    commit.mint.granted = Granted {
        scopes,
        ..Granted::default()
    }
    .stored();
    w.done(Command::CommitMint(commit));
}

fn world() -> World {
    let mut w = World::unminted(Strategy::OAuth2RefreshToken);
    mint(&mut w, &token(), "read write");
    w
}

/// Sandbox 1 has a narrowed token, and the mint after it has shown these scopes.
fn after_a_task(left: &str) -> (World, CredentialId) {
    let mut w = world();
    let child = w.narrowed(1, "read");
    mint(&mut w, &child, "read");
    assert!(is_due_soon(&w) && !w.token().can_mint_for_children());
    mint(&mut w, &token(), left);
    (w, child)
}

fn is_due_soon(w: &World) -> bool {
    w.token().due().unwrap().0.since(w.now).as_secs() < 3
}

#[test]
fn tasks_in_a_row_share_one_token_until_it_is_due() {
    let (mut w, child) = after_a_task("read write");
    for task in 2..20 {
        w.done(delete(task - 1));
        assert_eq!(w.state.credentials[&child].due(), None);
        assert_eq!(w.narrowed(task, "read"), child);
        assert!(w.of_sandbox(task).due().unwrap().0 > w.now);
    }
    w.done(delete(19));
    w.wait(3_000_000);
    assert_ne!(w.narrowed(20, "read"), child);
    assert_eq!(w.state.credentials.len(), 2);
}

#[test]
fn a_spare_token_ends_with_its_grant() {
    let (id, credential) = (ProviderId(1), token());
    for (end, revocations) in [
        (Command::DeleteProvider(DeleteProvider { id }), 0),
        (Command::RevokeProvider(RevokeProvider { id }), 2),
        (Command::RevokeRefresh(RevokeRefresh { credential }), 2),
    ] {
        let (mut w, child) = after_a_task("read write");
        w.done(delete(1));
        w.done(end);
        assert!(!w.state.credentials.contains_key(&child));
        assert_eq!(w.state.revocations.len(), revocations);
    }
}

#[test]
fn no_task_gets_a_token_from_before_a_suspected_leak() {
    let revoke = Command::RevokeSandboxTokens(RevokeSandboxTokens { id: SandboxId(1) });
    let rotate = Command::RotateCredential(RotateCredential {
        credential: token(),
    });
    for [first, second] in [[revoke, delete(1)], [delete(1), rotate]] {
        let (mut w, child) = after_a_task("read write");
        w.done(first);
        w.done(second);
        assert_ne!(w.narrowed(2, "read"), child);
    }
}

#[test]
fn an_intact_grant_is_checked_once() {
    let (mut w, _) = after_a_task("read write");
    let other = w.narrowed(2, "write");
    mint(&mut w, &other, "write");
    assert!(!is_due_soon(&w));
    assert_eq!(w.token().verdict(w.now), Verdict::Fresh);
}

#[test]
fn a_grant_that_has_shrunk_says_so_and_no_task_shrinks_the_next_one() {
    let (mut w, child) = after_a_task("read");
    mint(&mut w, &token(), "read");
    let health = w.token().refresh.as_ref().unwrap().health();
    assert_eq!(health.verdict, Verdict::NeedsReauthorization);
    assert!(health.cause.contains("scopes write:"), "{health:?}");
    assert!(w.token().has_working_grant());

    w.configure(Strategy::OAuth2RefreshToken, ReplayPolicy::Strict);
    mint(&mut w, &token(), "read write");
    assert_eq!(w.token().verdict(w.now), Verdict::Fresh);
    assert_eq!(w.of_sandbox(1).verdict(w.now), Verdict::Misconfigured);
    assert!(w.propose(w.claim_for(&child, 1, true)).is_err());
}

#[test]
fn whoever_waits_brings_a_retry_forward_once_no_journal_has_the_answer() {
    let waiters: [fn(&mut World); 3] = [
        |w| drop(w.narrowed(1, "read")),
        |w| {
            w.done(Command::RotateCredential(RotateCredential {
                credential: token(),
            }))
        },
        |w| {
            w.done(Command::MintEarly(MintEarly {
                credential: token(),
                generation: w.token().generation,
                early: Early::Rejected,
            }))
        },
    ];
    let lose: fn(&mut World) = |w| w.done(w.fail(1, FailureClass::Unclear));
    for [first, second] in waiters
        .into_iter()
        .flat_map(|waits| [[waits, lose], [lose, waits]])
    {
        let mut w = world();
        w.done(w.claim(1));
        w.done(w.expire(1));
        first(&mut w);
        assert!(!is_due_soon(&w) && w.propose(w.claim(2)).is_err());
        second(&mut w);
        assert!(is_due_soon(&w));
        w.done(w.claim(2));
    }
}
