//! Tickets of an earlier session, and revocations.

use super::*;

/// A ticket of an earlier session of this replica, now in doubt.
fn left_behind(w: &World, ticket: TicketId) -> CredentialId {
    let id = left_running(w, ticket);
    w.cluster.apply(Command::ExpireTicket(ExpireTicket {
        credential: id.clone(),
        ticket,
    }));
    id
}

/// A ticket of an earlier session of this replica that has not expired.
fn left_running(w: &World, ticket: TicketId) -> CredentialId {
    let id = w.grant(1);
    let state = w.cluster.state();
    let credential = &state.credentials[&id];
    let (former, now) = (SessionId(66), SessionId(77));
    w.cluster.assign_all([credential.shard], former);
    let grant = w.cluster.apply(Command::GrantTicket(GrantTicket {
        credential: id.clone(),
        ticket,
        owner: ReplicaId(1),
        session: former,
        shard_epoch: w.cluster.state().shards[&credential.shard].epoch,
        epoch: credential.refresh.as_ref().unwrap().epoch,
        expected_generation: Generation(0),
        expected_attempt: Attempt(0),
        reason: Reason::First,
        budget_ms: 0,
        derived: None,
    }));
    grant.outcome.unwrap();
    w.cluster.assign_all([credential.shard], now);
    id
}

async fn journal(w: &World, id: &CredentialId, ticket: TicketId, progress: Progress) {
    let journal = Arc::new(Journal::open(w.dir.path().join("journal")).unwrap());
    let entry = JournalEntry {
        credential: id.clone(),
        ticket,
        granted: Position(1),
        progress,
    };
    journal.write(entry).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn an_answer_in_the_journal_is_handed_in_after_a_restart() {
    let w = World::new([mints()]);
    let ticket = TicketId(5);
    let id = left_behind(&w, ticket);
    let keyring = w.cluster.keyring();
    let seal = |context, text: &str| keyring.seal(&context, &Secret::from(text)).unwrap();
    let mint = SealedMint {
        outputs: BTreeMap::from([(id.key.clone(), seal(Context::value(&id, &id.key), "saved"))]),
        lifetime_ms: Some(3_600_000),
        new_material: BTreeMap::from([(
            "refresh_token".to_owned(),
            seal(Context::material(&id, "refresh_token"), "rt-saved"),
        )]),
        material_lifetimes_ms: BTreeMap::new(),
        spent: None,
        unused: None,
        is_unchanged: false,
        excess: None,
        settings: Default::default(),
        granted: None,
    };
    journal(&w, &id, ticket, Progress::Response(mint)).await;
    let tree = w.tree().await;
    w.generation(&id, 1).await;
    assert_eq!(w.minter.orders().len(), 0);
    w.generation(&id, 2).await;
    assert_eq!(w.presented(), ["rt-saved"]);
    assert!(tree.shutdown(Duration::from_secs(60)).await);
    assert_eq!(w.journal().await, []);
}

#[tokio::test(start_paused = true)]
async fn a_ticket_stays_in_doubt_if_the_journal_is_from_before_its_session() {
    let w = World::new([mints()]);
    Journal::open(w.dir.path().join("journal"))
        .unwrap()
        .begin(SessionId(55))
        .unwrap();
    let id = left_behind(&w, TicketId(5));
    let tree = w.tree().await;
    w.generation(&id, 1).await;
    let records = format!("{:?}", w.cluster.state().audit);
    assert!(
        records.contains("InDoubt") && !records.contains("Abandoned"),
        "{records}"
    );
    assert!(tree.shutdown(Duration::from_secs(60)).await);
}

#[tokio::test(start_paused = true)]
async fn a_ticket_that_the_journal_does_not_know_is_given_back() {
    let w = World::new([mints()]);
    Journal::open(w.dir.path().join("journal"))
        .unwrap()
        .begin(SessionId(66))
        .unwrap();
    let ticket = TicketId(5);
    let id = left_behind(&w, ticket);
    let tree = w.tree().await;
    w.until("abandoned", &id, |c| {
        c.settled
            .as_ref()
            .is_some_and(|s| s.ticket == ticket && s.end == TicketEnd::Abandoned)
    })
    .await;
    w.generation(&id, 1).await;
    assert!(tree.shutdown(Duration::from_secs(60)).await);
}

#[tokio::test(start_paused = true)]
async fn a_request_that_may_have_been_sent_is_not_given_back() {
    let w = World::new([mints()]);
    let ticket = TicketId(5);
    let id = left_behind(&w, ticket);
    journal(&w, &id, ticket, Progress::Sending).await;
    let tree = w.tree().await;
    w.generation(&id, 1).await;

    // The journal proves that nobody has the response, so the retry need not wait for it.
    let records = format!("{:?}", w.cluster.state().audit);
    assert!(
        records.contains("InDoubt") && !records.contains("Abandoned"),
        "{records}"
    );
    assert!(tree.shutdown(Duration::from_secs(60)).await);
}

#[tokio::test(start_paused = true)]
async fn a_restarted_owner_waits_only_for_the_issuer_to_finish_its_request() {
    let w = World::new([mints()]);
    let ticket = TicketId(5);
    let id = left_running(&w, ticket);
    journal(&w, &id, ticket, Progress::Sending).await;
    let since = w.cluster.now();

    let tree = w.tree().await;
    w.generation(&id, 1).await;

    let waited = w.cluster.now().since(since).as_secs();
    assert!((10..15).contains(&waited), "{waited} s");
    assert!(tree.shutdown(Duration::from_secs(60)).await);
}

#[tokio::test(start_paused = true)]
async fn a_copy_of_the_disk_does_not_end_the_ticket_of_the_original() {
    let w = World::new([mints()]);
    let journal = Journal::open(w.dir.path().join("journal")).unwrap();
    journal.begin(SessionId(55)).unwrap();
    let id = left_running(&w, TicketId(5));

    let tree = w.tree().await;
    tokio::time::sleep(Duration::from_secs(59)).await;

    assert!(w.cluster.state().credentials[&id].ticket().is_some());
    assert!(tree.shutdown(Duration::from_secs(60)).await);
}

/// Configures a grant that can be revoked, and mints once.
async fn revocable(w: &World) -> CredentialId {
    let id = w.grant(1);
    w.generation(&id, 1).await;
    id
}

/// Waits until every revocation has ended.
async fn told(w: &World) -> End {
    let ended = |s: &State| match &s.revocations.values().next()?.stage {
        Stage::Ended(ended) => Some(ended.end.clone()),
        Stage::Open(_) => None,
    };
    w.cluster.until("an end", ended).await
}

#[tokio::test(start_paused = true)]
async fn an_issuer_is_told_with_the_newest_tokens_and_again_if_it_cannot() {
    let w = World::new([mints()]);
    let tree = w.tree().await;
    let credential = revocable(&w).await;
    w.minter
        .refuse_revocations([failure(FailureClass::Transient)]);
    let answer = w.cluster.apply(Command::RevokeRefresh(RevokeRefresh {
        credential: credential.clone(),
    }));
    answer.outcome.unwrap();
    assert_eq!(told(&w).await, End::Revoked);
    let expected = Revoked {
        credential,
        grant: Some("rt-1".to_owned()),
        tokens: vec!["token-1".to_owned()],
    };
    assert_eq!(w.minter.revoked(), [expected.clone(), expected]);
    assert!(tree.shutdown(Duration::from_secs(60)).await);
}

#[tokio::test(start_paused = true)]
async fn a_mint_under_way_is_finished_and_what_it_brings_is_revoked() {
    let slow = Script::Mint {
        after: Duration::from_secs(5),
        lifetime: LIFETIME,
    };
    let w = World::new([mints(), slow]);
    let tree = w.tree().await;
    let credential = revocable(&w).await;
    let rotate = Command::RotateCredential(RotateCredential {
        credential: credential.clone(),
    });
    w.cluster.apply(rotate).outcome.unwrap();
    w.until("a ticket", &credential, |c| c.ticket().is_some())
        .await;
    tokio::time::sleep(Duration::from_secs(1)).await;
    let provider = Command::RevokeProvider(RevokeProvider { id: ProviderId(1) });
    w.cluster.apply(provider).outcome.unwrap();
    assert_eq!(told(&w).await, End::Revoked);
    let revoked = w.minter.revoked();
    assert_eq!(revoked.len(), 1);
    assert_eq!(revoked[0].grant.as_deref(), Some("rt-2"));
    assert_eq!(revoked[0].tokens, ["token-1", "token-2"]);
    assert!(tree.shutdown(Duration::from_secs(60)).await);
    assert_eq!(w.journal().await, []);
}

#[tokio::test(start_paused = true)]
async fn an_answer_of_an_earlier_session_is_revoked_with_the_rest() {
    let w = World::new([mints()]);
    let ticket = TicketId(5);
    let id = left_behind(&w, ticket);
    let keyring = w.cluster.keyring();
    let value = Context::value(&id, &id.key);
    let late = keyring.seal(&value, &Secret::from("late")).unwrap();
    let mint = SealedMint {
        outputs: BTreeMap::from([(id.key.clone(), late)]),
        lifetime_ms: None,
        new_material: BTreeMap::new(),
        material_lifetimes_ms: BTreeMap::new(),
        spent: None,
        unused: None,
        is_unchanged: false,
        excess: None,
        settings: Default::default(),
        granted: None,
    };
    journal(&w, &id, ticket, Progress::Response(mint)).await;
    let provider = Command::RevokeProvider(RevokeProvider { id: ProviderId(1) });
    w.cluster.apply(provider).outcome.unwrap();
    let tree = w.tree().await;
    assert_eq!(told(&w).await, End::Revoked);
    let revoked = w.minter.revoked();
    assert_eq!(revoked.last().unwrap().tokens, ["late"]);
    assert!(tree.shutdown(Duration::from_secs(60)).await);
}

#[tokio::test(start_paused = true)]
async fn a_ticket_that_reaches_its_owner_late_is_used_only_if_half_of_its_time_is_left() {
    for (percent_elapsed, attempts) in [(10, 1), (60, 2)] {
        let w = World::new([mints()]);
        let id = w.grant(1);

        // The leader grants the ticket, but the log entry does not reach this replica yet.
        w.cluster.hold();
        let tree = w.tree().await;
        tokio::time::sleep(Duration::from_secs(1)).await;
        let state = w.cluster.committed();
        let ticket = state.credentials[&id].ticket().unwrap();
        assert_eq!(w.minter.orders().len(), 0);

        let budget = Duration::from_millis(ticket.ttl_ms - state.settings().ticket_margin_ms);
        w.cluster.push_clock(budget * percent_elapsed / 100);
        w.cluster.release();

        w.generation(&id, 1).await;
        assert_eq!(w.minter.orders().len(), 1);
        assert_eq!(
            w.cluster.state().credentials[&id].attempt,
            Attempt(attempts)
        );
        assert!(tree.shutdown(Duration::from_secs(60)).await);
    }
}
