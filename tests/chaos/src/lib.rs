//! Chaos tests: clusters of real `evermint serve` processes with seeded faults, checked from
//! outside. `README.md` says how to run them and lists the results.
//!
//! | part | contents |
//! | --- | --- |
//! | [`run`] | one run from start to end: read this first |
//! | [`world`] | shared data: places, network, issuers, and their current state |
//! | [`place`], [`net`], [`issuer_proxy`] | replica processes, the network between them, and proxies to the issuers |
//! | [`operator`], [`load`] | operators' calls, each recorded with its outcome |
//! | [`users`], [`webhook`] | users who log in by links and disconnect; the app that receives their events |
//! | [`sandbox`] | readers that record the bundles they receive |
//! | [`programs`] | users' programs behind the real clients, and the API that they call |
//! | [`nemesis`] | faults, one file for each family |
//! | [`failpoint`], [`disk`] | failpoints at which a replica stops; disks whose power can be cut |
//! | `availability` | the schedule that injects every kind of fault on a minority at a time |
//! | [`campaign`] | a given number of faults of selected kinds, and a table of them |
//! | [`check`] | checks of the history, one file for each guarantee |
//! | [`report`] | counts, failovers, timeline and result, as text and HTML |
//! | [`history`] | the recorded events: every call, read, issuer request and fault, one line each |
//!
//! A *place* is a numbered slot for one replica, with its addresses and its directory. It outlasts
//! the processes and the Raft ids that a run starts there. A *nemesis* injects one kind of fault,
//! as in Jepsen.

mod availability;
pub mod campaign;
pub mod check;
pub mod disk;
pub mod error;
pub mod failpoint;
pub mod finale;
pub mod history;
pub mod issuer_proxy;
pub mod load;
pub mod nemesis;
pub mod net;
pub mod operator;
pub mod place;
pub mod programs;
pub mod report;
pub mod rng;
pub mod run;
pub mod sandbox;
pub mod settings;
pub mod spawn;
pub mod start;
pub mod tool;
pub mod users;
pub mod watcher;
pub mod webhook;
pub mod world;
