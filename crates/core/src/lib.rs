//! The domain of Evermint: types, the replicated state, and the function that changes it.
//!
//! `docs/concepts/README.md` defines the product's terms.
//!
//! This crate does no IO and reads no clocks or random numbers. They are part of a
//! [`Command`](command::Command) or a [`Stamp`](time::Stamp), so the same log results in the same
//! state on every replica and in every simulation.
//!
//! Start reading at [`state::State`] (the replicated data), [`apply::apply`] (its changes) and
//! [`invariant`] (the rules for every step). [`schedule`] decides due times, [`placement`] the
//! owners of credentials, and [`bundle`] the data for sandboxes. [`profile`] describes provider
//! types. [`port`] contains the traits that other crates implement.

// The commands, the function that applies them, provider types, and the traits that other crates
// implement.
pub mod apply;
pub mod command;
pub mod port;
pub mod profile;

// The `evermint` commands that messages suggest.
pub mod suggestion;

// These folders group the other modules. A module's public path does not include its folder.
mod objects;
mod rules;
mod stored;
mod values;

use objects::indexes;
pub use objects::{
    assertion, attachment, audit, backend, client, cluster_ca, cluster_issuer, connector,
    credential, custody, granted, idempotency, identity, identity_index, involved, key_server,
    keys, kind, mint, person, provider, revocation, sandbox_index, settings, signing, state,
    webhook,
};
pub use rules::{
    amendment, backoff, bundle, change, client_secrets, clock_changes, derived, destinations,
    doubt, environment, failover, forwarding, invariant, lineage, losses, material_expiry,
    placement, priority, refresh, refused_key, refused_token, removal, renewal, requester,
    schedule, shared_grant, spent, superseded, tickets,
};
pub use stored::{encoding, legacy_causes, record, stored_changes, version};
pub use values::{
    access, cause, duration, field, hosts, id, key_command, labels, login_material, network,
    origin, proxy, secret, small_map, strategy, time, timing, upstream, variable, wildcard,
};
use values::{intern, merge};
