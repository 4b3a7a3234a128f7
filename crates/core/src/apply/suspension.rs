//! Suspends expired sandboxes whose deletion has to [wait](crate::clock_changes).
//!
//! A suspended sandbox keeps its attachments, so that a correction of the clock can resume it. The
//! derived credentials that only suspended sandboxes have count as unused, and are not minted.

use super::Tx;
use crate::derived;
use crate::provider::Sandbox;
use crate::version::Feature;

impl Tx<'_> {
    /// Suspends the sandboxes that have expired, and resumes those whose expiry a correction of the
    /// clock has moved back into the future. Returns whether there were any.
    pub(super) fn update_suspensions(&mut self) -> bool {
        if !self.state.has(Feature::SuspendedSandboxes) {
            return false;
        }

        let outdated = self.state.outdated_suspensions(self.stamp.at);
        if outdated.is_empty() {
            return false;
        }

        for sandbox in &outdated {
            self.put_sandbox(Sandbox {
                is_suspended: !sandbox.is_suspended,
                ..Sandbox::clone(sandbox)
            });
        }
        self.update_unused(outdated.iter().map(AsRef::as_ref));
        true
    }

    /// Marks each derived credential of `sandboxes` as unused if, and only if, nobody needs its
    /// token.
    pub(super) fn update_unused<'s>(&mut self, sandboxes: impl IntoIterator<Item = &'s Sandbox>) {
        for id in sandboxes.into_iter().flat_map(derived::attached_to) {
            let is_unused = !derived::is_needed(self.state, &id);
            if let Ok(child) = self.credential(&id)
                && child.is_unused() != is_unused
            {
                self.set_unused(&child, is_unused);
            }
        }
    }
}
