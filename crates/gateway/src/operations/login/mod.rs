//! Logins on the pages that the cluster hosts, for the users of connectors and for operators.
//!
//! ```text
//! app or operator      browser                            cluster
//! creates a link ────▶ GET /connect/LINK ───────────────▶ Created → Opened; a cookie, and on to the issuer
//!                      GET /connect/callback?code=… ────▶ Opened → Returned; on to the return address
//! confirms ◀────────── RETURN_TO?confirmation=…           removed; the code goes to the credential, which mints
//! ```
//!
//! The code is not exchanged before the confirmation, so a link in the wrong hands creates no
//! grant.

pub(crate) mod address;
pub(crate) mod app;
pub(crate) mod browser;
pub(crate) mod deferred;
pub(crate) mod provider;
pub(crate) mod steps;

/// The beginning of the paths of all pages.
pub(crate) const PAGES: &str = "/connect/";

/// The page to which issuers redirect.
pub(crate) const CALLBACK: &str = "callback";
