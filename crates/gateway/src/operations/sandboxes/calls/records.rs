//! Shares this replica's store of call histories between its operations and the other replicas.

use std::sync::{Arc, Mutex};

use evermint_core::port::StateView;
use evermint_runtime::lock;
use prost::Message as _;
use tokio::sync::Semaphore;

use super::history::CallHistory;
use super::store::CallStore;
use crate::ports::ClusterControl;

/// Maximum number of reports that are being sent to other replicas. Further ones are stored only at
/// this replica.
const SHARING_MAX: usize = 1_024;

/// The calls that one replica knows.
pub(crate) struct CallRecords {
    pub(crate) store: Arc<Mutex<CallStore>>,
    pub(super) sharing: Arc<Semaphore>,
}

impl CallRecords {
    /// Creates an empty store, and registers the handler for the messages of other replicas.
    pub(crate) fn new(control: &dyn ClusterControl, view: &Arc<dyn StateView>) -> Self {
        let store = Arc::new(Mutex::new(CallStore::new(view.wall())));
        let shared = Arc::clone(&store);
        // The replica keeps the handler, which therefore must not keep the replica.
        let view = Arc::downgrade(view);
        control.answer_shares(Box::new(move |message| {
            match CallHistory::decode(message) {
                // A message without an id is a query. Any other is a report to store.
                Ok(wanted) if wanted.id.is_empty() => lock(&shared).get(&wanted).encode_to_vec(),
                Ok(report) => {
                    if let Some(view) = view.upgrade() {
                        lock(&shared).add(report, view.wall());
                    }
                    Vec::new()
                }
                Err(_) => Vec::new(),
            }
        }));

        Self {
            store,
            sharing: Arc::new(Semaphore::new(SHARING_MAX)),
        }
    }
}
