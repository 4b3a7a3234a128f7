//! Unmodified programs as clients of a cluster. The tests are in `../programs`, and
//! `tests/e2e/programs/install` puts the programs in place.
//!
//! | part | what it is |
//! | --- | --- |
//! | [`Service`] | git, a registry, a Kubernetes API and metrics behind TLS; it accepts only live tokens |
//! | [`Balancer`] | one address for all replicas, for programs that know only one |
//! | [`Worker`] | repeats a call, and keeps each failure |
//! | [`find`] | the path of a program |

mod balancer;
mod program;
mod service;

pub(crate) use balancer::Balancer;
pub(crate) use program::{Worker, find};
pub(crate) use service::Service;
