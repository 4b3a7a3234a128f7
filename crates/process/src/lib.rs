//! What the server, the command line and the demonstration each need as a process: exit codes,
//! standard streams, logs, signals, protected memory, and the values of options.
//!
//! `docs/concepts/README.md` defines the product's terms.

pub mod duration;
pub mod exit;
pub mod input;
mod log_queue;
pub mod logs;
pub mod memory;
pub mod otlp;
pub mod proxies;
pub mod stdio;
pub mod stop;
mod terminal_log;
