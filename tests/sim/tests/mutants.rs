//! The simulation finds every planted defect, as a violation of the right guarantee, within a
//! limited number of seeds.

use evermint_sim::{Config, Mutant, World};

/// Maximum number of seeds for one defect.
const SEEDS_MAX: u64 = 2_000;

fn is_caught(mutant: Mutant) {
    let promise = mutant.breaks();
    for seed in 0..SEEDS_MAX {
        let run = World::new(Config::derive(seed), Some(mutant)).run();
        if run.is_err_and(|(broken, _)| broken.promise == promise) {
            return;
        }
    }
    panic!("{mutant:?} is not found by {promise} in {SEEDS_MAX} seeds");
}

#[test]
fn an_owner_that_skips_its_deadline_is_caught() {
    is_caught(Mutant::SkipDeadline);
}

#[test]
fn an_expiry_that_follows_a_wall_clock_is_caught() {
    is_caught(Mutant::ExpireByWallClock);
}

#[test]
fn a_result_under_a_replaced_ticket_is_caught() {
    is_caught(Mutant::AcceptReplacedTicket);
}

#[test]
fn a_reassignment_that_does_not_wait_for_tickets_is_caught() {
    is_caught(Mutant::ReassignWithoutWaiting);
}

#[test]
fn a_rotation_that_does_not_reach_the_parent_is_caught() {
    is_caught(Mutant::ForgetLentRotation);
}

#[test]
fn a_journal_that_is_forgotten_is_caught() {
    is_caught(Mutant::ForgetJournal);
}

#[test]
fn a_ticket_that_is_granted_twice_is_caught() {
    is_caught(Mutant::NoAttemptCheck);
}

#[test]
fn a_request_that_is_not_announced_is_caught() {
    is_caught(Mutant::SendUnannounced);
}

#[test]
fn an_answer_that_is_not_journalled_is_caught() {
    is_caught(Mutant::CommitUnjournalled);
}

#[test]
fn a_bundle_older_than_one_that_was_seen_is_caught() {
    is_caught(Mutant::IgnoreMinGeneration);
}

#[test]
fn a_token_that_other_replicas_do_not_know_is_caught() {
    is_caught(Mutant::ServeUnsettled);
}

#[test]
fn staleness_by_a_clock_that_stands_still_is_caught() {
    is_caught(Mutant::StalenessByMonotonicClock);
}

#[test]
fn a_sandbox_that_gets_as_many_mints_as_it_asks_for_is_caught() {
    is_caught(Mutant::ForgetEarly);
}

#[test]
fn stamps_by_the_leaders_own_wall_clock_are_caught() {
    is_caught(Mutant::StampByOwnWall);
}

#[test]
fn a_replica_that_leaves_with_a_vote_that_is_needed_is_caught() {
    is_caught(Mutant::LeaveBeforeCommit);
}

#[test]
fn a_feature_level_that_an_old_replica_does_not_know_is_caught() {
    is_caught(Mutant::RaiseLevelEarly);
}

#[test]
fn a_gamble_at_the_moment_in_which_a_majority_comes_back_is_caught() {
    is_caught(Mutant::GambleAtOnce);
}

#[test]
fn a_grant_that_is_replaced_without_a_trial_is_caught() {
    is_caught(Mutant::ReplaceWithoutTrial);
}

#[test]
fn a_spent_token_that_is_not_remembered_is_caught() {
    is_caught(Mutant::ForgetSpentTokens);
}

#[test]
fn a_removal_that_does_not_wait_for_mints_is_caught() {
    is_caught(Mutant::RemoveWhileMinting);
}

#[test]
fn settings_that_do_not_wait_for_their_grant_are_caught() {
    is_caught(Mutant::EditBeforeTrial);
}

#[test]
fn a_revocation_that_gives_up_in_an_outage_is_caught() {
    is_caught(Mutant::GiveUpRevocation);
}

#[test]
fn a_replaced_grant_that_stays_valid_is_caught() {
    is_caught(Mutant::ForgetReplacedGrant);
}

#[test]
fn a_revocation_that_ends_the_newer_grant_is_caught() {
    is_caught(Mutant::RevokeReplacedAtOnce);
}

#[test]
fn an_event_that_is_dropped_is_caught() {
    is_caught(Mutant::DropRefusedEvent);
}

#[test]
fn a_late_response_that_is_refused_is_caught() {
    is_caught(Mutant::RefuseLateResponse);
}
