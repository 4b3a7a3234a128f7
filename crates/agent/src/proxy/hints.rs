//! Helps the user understand why a program's request failed or got no token.
//!
//! It logs each warning only once, and remembers the hosts that were blocked, so that the command
//! line can suggest the options that would allow them.

use std::collections::BTreeSet;
use std::sync::Mutex;

use evermint_client::{Credential, Snapshot};
use evermint_core::destinations::{ALLOW_VENDOR_HOSTS, listed};
use evermint_core::suggest;
use evermint_core::suggestion::Target;
use evermint_runtime::lock;

use crate::proxy::target::ProxyTarget;

/// Warnings that are logged for one sandbox.
const HINTS_MAX: usize = 16;

/// Blocked hosts that are remembered for one sandbox.
const BLOCKED_MAX: usize = 32;

/// The longest DNS name with a port, in bytes.
const ENDPOINT_MAX: usize = 260;

/// What kept a program from reaching a host.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum BlockedBy {
    /// The agent's list of allowed hosts.
    AgentHosts,
    /// The list of allowed hosts that is stored with the sandbox.
    SandboxHosts,
    /// The host is this machine, link-local or a metadata service.
    LocalAddress,
}

#[derive(Default)]
pub(crate) struct Hints {
    warned: Mutex<BTreeSet<String>>,
    blocked: Mutex<BTreeSet<(BlockedBy, String)>>,
}

impl Hints {
    /// Remembers a blocked host, in the form in which an option would have to name it.
    pub(crate) fn record_blocked(&self, endpoint: &ProxyTarget, cause: BlockedBy) {
        // Listing a loopback address with --allow-host would not be enough.
        let cause = match cause {
            BlockedBy::AgentHosts if endpoint.is_loopback() => BlockedBy::LocalAddress,
            other => other,
        };

        let endpoint = endpoint.to_string();
        let host = if cause == BlockedBy::LocalAddress {
            endpoint.as_str()
        } else {
            endpoint.strip_suffix(":443").unwrap_or(&endpoint)
        };

        // The user will paste this into a shell, so the program must not get a wildcard or a
        // command into it.
        let is_plain = host
            .bytes()
            .all(|b| b.is_ascii_alphanumeric() || b".-_:[]".contains(&b))
            && !host.starts_with('-')
            && host.len() <= ENDPOINT_MAX;

        let mut blocked = lock(&self.blocked);
        if is_plain && blocked.len() < BLOCKED_MAX {
            blocked.insert((cause, host.to_owned()));
        }
    }

    pub(crate) fn blocked(&self, cause: BlockedBy) -> Vec<String> {
        let blocked = lock(&self.blocked);
        blocked
            .iter()
            .filter(|(by, _)| *by == cause)
            .map(|(_, host)| host.clone())
            .collect()
    }

    /// Logs a warning, unless it has been logged before.
    pub(crate) fn warn_once(&self, text: &str) {
        let mut warned = lock(&self.warned);
        if warned.len() < HINTS_MAX && warned.insert(text.to_owned()) {
            tracing::warn!("{text}");
        }
    }
}

/// Explains why a vendor's host does not get a key, if the reason is that the key is used with a
/// third party's model gateway.
pub(crate) fn withheld(
    snapshot: &Snapshot,
    endpoint: &ProxyTarget,
    target: &Target,
) -> Option<String> {
    let credential = snapshot.credentials().find(|c| {
        c.login_required().is_none() && c.is_withheld_from(&endpoint.host, endpoint.port)
    })?;
    let provider = credential.provider();

    // The setting would release all keys of the provider, and also to the vendor's other customers.
    let has_other_keys = snapshot
        .credentials()
        .filter(|c| c.provider() == provider)
        .count()
        > 1;
    let is_wildcard = endpoint.host.split_once('.').is_some_and(|(_, domain)| {
        credential.is_withheld_from(&format!("another-customer.{domain}"), endpoint.port)
    });
    let remedy = if has_other_keys || is_wildcard {
        suggest!(
            "inference set NAME --provider {} --credential-key {} --model MODEL --url URL",
            provider,
            credential.key()
        )
    } else {
        suggest!(
            "provider update {} --config {}=true",
            provider,
            ALLOW_VENDOR_HOSTS
        )
    };
    Some(format!(
        "{} does not get {}, because that is used with a model gateway or another server; if this \
         host may see it too, run {}",
        endpoint.host,
        credential.key(),
        target.aim(remedy)
    ))
}

/// Lists the endpoints that get a credential, for a message.
pub(crate) fn endpoints(credential: Credential<'_>) -> String {
    format!(
        "provider {} has the endpoints [{}]; for another host, attach another provider, or \
         correct the address in its settings or its profile",
        credential.provider(),
        listed(credential.endpoints())
    )
}
