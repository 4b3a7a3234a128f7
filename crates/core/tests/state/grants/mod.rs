//! G13: no command of an operator loses a grant, and retries in doubt come in time.

mod changes;
mod late_responses;
mod losses;
mod plans;
mod retries;

use evermint_core::command::Command;
use evermint_core::credential::Refresh;
use evermint_core::spent::{Fingerprint, REFRESH_TOKEN};

use crate::support::World;

/// The fingerprint of the token `rt-N` is N.
fn fingerprint(token: &str) -> Fingerprint {
    Fingerprint(token.trim_start_matches("rt-").parse().unwrap())
}

impl World {
    fn refresh(&self) -> &Refresh {
        self.token().refresh.as_ref().unwrap()
    }

    fn stored(&self, name: &str) -> &str {
        std::str::from_utf8(&self.refresh().material[name].ciphertext).unwrap()
    }

    /// The commit of a mint that has exchanged the token `spent` for `new`.
    fn rotation(&self, ticket: u128, spent: &str, new: &str) -> Command {
        let mut command = self.commit(ticket, new);
        if let Command::CommitMint(commit) = &mut command {
            commit.mint.spent = Some(fingerprint(spent));
        }
        command
    }

    /// One mint, which exchanges the stored token for `new`.
    fn mint(&mut self, ticket: u128, new: &str) {
        self.wait(1);
        self.done(self.claim(ticket));
        self.done(self.rotation(ticket, self.stored(REFRESH_TOKEN), new));
    }
}
