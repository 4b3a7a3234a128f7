//! The simulation finds every planted defect, as a violation of the right guarantee, within a
//! limited number of seeds.

#![allow(
    clippy::print_stdout,
    reason = "the test reports the seed of each defect"
)]

use evermint_sim::{Config, Mutant, World};

/// Maximum number of seeds for one defect.
const SEEDS_MAX: u64 = 2_000;

/// Searches only if `known_seed`, which found the defect last time, does not find it.
fn is_caught(mutant: Mutant, known_seed: u64) {
    let promise = mutant.breaks();
    for seed in [known_seed].into_iter().chain(0..SEEDS_MAX) {
        let run = World::new(Config::derive(seed), Some(mutant)).run();
        if run.is_err_and(|(broken, _)| broken.promise == promise) {
            assert!(
                World::new(Config::derive(seed), None).run().is_ok(),
                "seed {seed} fails without the mutant too"
            );
            if seed != known_seed {
                println!("{mutant:?} is found by seed {seed}; make that its known seed");
            }
            return;
        }
    }
    panic!("{mutant:?} is not found by {promise} in {SEEDS_MAX} seeds");
}

#[test]
fn an_owner_that_skips_its_deadline_is_caught() {
    is_caught(Mutant::SkipDeadline, 1);
}

#[test]
fn an_expiry_that_follows_a_wall_clock_is_caught() {
    is_caught(Mutant::ExpireByWallClock, 67);
}

#[test]
fn a_result_under_a_replaced_ticket_is_caught() {
    is_caught(Mutant::AcceptReplacedTicket, 35);
}

#[test]
fn a_reassignment_that_does_not_wait_for_tickets_is_caught() {
    is_caught(Mutant::ReassignWithoutWaiting, 30);
}

#[test]
fn a_rotation_that_does_not_reach_the_parent_is_caught() {
    is_caught(Mutant::ForgetLentRotation, 0);
}

#[test]
fn a_journal_that_is_forgotten_is_caught() {
    is_caught(Mutant::ForgetJournal, 0);
}

#[test]
fn a_ticket_that_is_granted_twice_is_caught() {
    is_caught(Mutant::NoAttemptCheck, 8);
}

#[test]
fn a_request_that_is_not_announced_is_caught() {
    is_caught(Mutant::SendUnannounced, 0);
}

#[test]
fn an_answer_that_is_not_journalled_is_caught() {
    is_caught(Mutant::CommitUnjournalled, 26);
}

#[test]
fn a_bundle_older_than_one_that_was_seen_is_caught() {
    is_caught(Mutant::IgnoreMinGeneration, 10);
}

#[test]
fn a_token_that_other_replicas_do_not_know_is_caught() {
    is_caught(Mutant::ServeUnsettled, 22);
}

#[test]
fn staleness_by_a_clock_that_stands_still_is_caught() {
    is_caught(Mutant::StalenessByMonotonicClock, 39);
}

#[test]
fn a_sandbox_that_gets_as_many_mints_as_it_asks_for_is_caught() {
    is_caught(Mutant::ForgetEarly, 0);
}

#[test]
fn stamps_by_the_leaders_own_wall_clock_are_caught() {
    is_caught(Mutant::StampByOwnWall, 14);
}

#[test]
fn a_replica_that_leaves_with_a_vote_that_is_needed_is_caught() {
    is_caught(Mutant::LeaveBeforeCommit, 390);
}

#[test]
fn a_feature_level_that_an_old_replica_does_not_know_is_caught() {
    is_caught(Mutant::RaiseLevelEarly, 4);
}

#[test]
fn a_gamble_at_the_moment_in_which_a_majority_comes_back_is_caught() {
    is_caught(Mutant::GambleAtOnce, 5);
}

#[test]
fn a_grant_that_is_replaced_without_a_trial_is_caught() {
    is_caught(Mutant::ReplaceWithoutTrial, 1);
}

#[test]
fn a_spent_token_that_is_not_remembered_is_caught() {
    is_caught(Mutant::ForgetSpentTokens, 3);
}

#[test]
fn a_removal_that_does_not_wait_for_mints_is_caught() {
    is_caught(Mutant::RemoveWhileMinting, 0);
}

#[test]
fn settings_that_do_not_wait_for_their_grant_are_caught() {
    is_caught(Mutant::EditBeforeTrial, 1);
}

#[test]
fn a_revocation_that_gives_up_in_an_outage_is_caught() {
    is_caught(Mutant::GiveUpRevocation, 2);
}

#[test]
fn a_replaced_grant_that_stays_valid_is_caught() {
    is_caught(Mutant::ForgetReplacedGrant, 3);
}

#[test]
fn a_revocation_that_ends_the_newer_grant_is_caught() {
    is_caught(Mutant::RevokeReplacedAtOnce, 3);
}

#[test]
fn an_event_that_is_dropped_is_caught() {
    is_caught(Mutant::DropRefusedEvent, 2);
}

#[test]
fn a_late_response_that_is_refused_is_caught() {
    is_caught(Mutant::RefuseLateResponse, 36);
}
