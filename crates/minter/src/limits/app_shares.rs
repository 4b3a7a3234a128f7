//! Keeps one OAuth app from taking all of an issuer's *slots*, the simultaneous requests that
//! `issuers.concurrency` allows. A mint needs a [`Share`] before it may wait for a slot.
//!
//! Requests that hang hold their slots until the deadline, and no circuit breaker opens before
//! that. So the last eighth of the slots is reserved: it goes only to an app that has no request
//! running, or that gets responses and has less than half of the slots.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use evermint_core::id::Workspace;
use evermint_core::requester::Requester;
use tokio::sync::Notify;

use crate::limits::queue::UrgencyQueue;

/// The running requests of all apps at one issuer.
#[derive(Debug)]
pub(crate) struct AppShares {
    slots: usize,
    usage: Mutex<Usage>,
    released: Notify,
}

/// A workspace, and the hash of a token endpoint and a client id.
type App = (Workspace, u64);

#[derive(Debug, Default)]
struct Usage {
    total: usize,
    /// The apps with a running or a waiting request.
    apps: HashMap<App, AppUsage>,
}

#[derive(Debug, Default)]
struct AppUsage {
    running: usize,
    /// Whether the app's latest finished request got a response other than a server error.
    gets_responses: bool,
    /// The mints that wait for a share. They must not block the issuer's own queue.
    queue: Weak<UrgencyQueue>,
}

/// One request's right to compete for a slot.
#[derive(Debug)]
pub(crate) struct Share {
    shares: Arc<AppShares>,
    app: App,
}

impl AppShares {
    pub(crate) fn new(slots: usize) -> Self {
        Self {
            slots,
            usage: Mutex::default(),
            released: Notify::new(),
        }
    }

    /// Takes a share for one request; `None` if the requester's app has to wait.
    pub(crate) fn try_take(self: &Arc<Self>, requester: &Requester) -> Option<Share> {
        let app = app_of(requester);
        let mut usage = self.usage();
        if !self.has_room(&usage, &app) {
            return None;
        }

        usage.total += 1;
        usage.apps.entry(app.clone()).or_default().running += 1;
        Some(Share {
            shares: Arc::clone(self),
            app,
        })
    }

    /// The queue of the requester's app. Only its head should call [`room`](Self::room).
    pub(crate) fn queue(&self, requester: &Requester) -> Arc<UrgencyQueue> {
        let mut usage = self.usage();
        let app_usage = usage.apps.entry(app_of(requester)).or_default();
        let queue = app_usage.queue.upgrade().unwrap_or_default();
        app_usage.queue = Arc::downgrade(&queue);
        queue
    }

    /// Waits until [`try_take`](Self::try_take) would succeed.
    pub(crate) async fn room(&self, requester: &Requester) {
        let app = app_of(requester);
        loop {
            let released = self.released.notified();
            if self.has_room(&self.usage(), &app) {
                return;
            }
            released.await;
        }
    }

    fn has_room(&self, usage: &Usage, app: &App) -> bool {
        let Some(app_usage) = usage.apps.get(app) else {
            return true;
        };
        let reserved = self.slots / 8;
        let has_unreserved_slot = usage.total + reserved < self.slots;
        let may_use_reserve = app_usage.running == 0
            || (app_usage.gets_responses && app_usage.running < self.slots / 2);
        has_unreserved_slot || may_use_reserve
    }

    fn usage(&self) -> MutexGuard<'_, Usage> {
        self.usage.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Share {
    /// Records how the app's latest request has ended.
    pub(crate) fn set_responded(&self, has_responded: bool) {
        if let Some(app_usage) = self.shares.usage().apps.get_mut(&self.app) {
            app_usage.gets_responses = has_responded;
        }
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        let mut usage = self.shares.usage();
        usage.total -= 1;
        if let Some(app_usage) = usage.apps.get_mut(&self.app) {
            app_usage.running -= 1;
        }
        usage
            .apps
            .retain(|_, app_usage| app_usage.running > 0 || app_usage.queue.upgrade().is_some());
        self.shares.released.notify_waiters();
    }
}

fn app_of(requester: &Requester) -> App {
    (requester.workspace.clone(), requester.app)
}
