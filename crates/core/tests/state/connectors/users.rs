//! A connector with several users. User `n` has the provider id `n`.

use evermint_core::command::{CommitMint, FailMint, GrantTicket};
use evermint_core::credential::{Credential, Reason};
use evermint_core::granted::Granted;
use evermint_core::mint::{Failure, FailureKind};

use super::*;

pub(super) fn with_users(grants: &[Granted]) -> World {
    let mut w = with_connector();
    for (user, granted) in (1..).zip(grants) {
        import(&mut w, user, granted);
    }
    w
}

pub(super) fn import(w: &mut World, user: u128, granted: &Granted) {
    import_all(w, &[user], granted);
}

pub(super) fn import_all(w: &mut World, users: &[u128], granted: &Granted) {
    let grant = |user: &u128| ImportedGrant {
        id: ProviderId(*user),
        user: format!("u{user}").parse().unwrap(),
        refresh_token: sealed("imported"),
        unused_ms: 0,
        settings: BTreeMap::new(),
        config: None,
        granted: granted.clone().stored(),
    };
    w.done(Command::ImportConnections(ImportConnections {
        connector: CONNECTOR,
        grants: users.iter().map(grant).collect(),
    }));
}

pub(super) fn credential(w: &World, provider: u128) -> &Credential {
    &w.state.credentials[&CredentialId {
        provider: ProviderId(provider),
        ..token()
    }]
}

pub(super) fn leave(w: &mut World, user: u128, keeps_grant: bool) {
    w.done(Command::DeleteConnection(DeleteConnection {
        id: ProviderId(user),
        material: BTreeMap::new(),
        keeps_grant,
        endpoint: None,
    }));
}

pub(super) fn invalid_client() -> Failure {
    Failure {
        kind: FailureKind::InvalidClient,
        ..failure(FailureClass::ConfigRefused)
    }
}

/// Runs one mint of a user. `issuer` gets the client secret that the ticket selects, and may refuse
/// it.
pub(super) fn mint_at(w: &mut World, user: u128, issuer: impl Fn(&str) -> Option<Failure>) {
    w.wait(1);
    let own = credential(w, user).clone();
    let ticket = TicketId(w.state.meta.position.0.into());
    w.done(Command::GrantTicket(GrantTicket {
        credential: own.id.clone(),
        ticket,
        owner: REPLICA,
        session: SESSION,
        shard_epoch: w.state.shards[&own.shard].epoch,
        epoch: own.refresh.as_ref().unwrap().epoch,
        expected_generation: own.generation,
        expected_attempt: own.attempt,
        reason: Reason::Due,
        budget_ms: 0,
        derived: None,
    }));

    let template = credential(w, CONNECTOR.0);
    let amended = credential(w, user)
        .ticket()
        .unwrap()
        .amendment
        .and_then(|asked| template.amended(asked));
    let Command::CommitMint(commit) = w.commit(ticket.0, "rotated") else {
        unreachable!()
    };
    let result = match issuer(client_secret(amended.as_ref().unwrap_or(template))) {
        Some(failure) => Command::FailMint(FailMint {
            credential: own.id,
            ticket,
            failure,
        }),
        None => Command::CommitMint(CommitMint {
            credential: own.id,
            ..commit
        }),
    };
    w.done(result);
}

pub(super) fn client_secret(template: &Credential) -> &str {
    str::from_utf8(&template.refresh.as_ref().unwrap().material["client_secret"].ciphertext)
        .unwrap()
}
