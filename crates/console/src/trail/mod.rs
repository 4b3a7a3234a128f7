//! The pages that read the audit trail. They need the role of `ListAudit`.

pub(crate) mod audit;
mod chart;
pub(crate) mod plots;
