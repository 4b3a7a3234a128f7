//! A request to one of the endpoints from which cloud SDKs fetch credentials, and the check of the
//! key that protects them.

use http::HeaderMap;

use crate::metadata::MetadataProblem;

pub(crate) struct MetadataRequest<'a> {
    pub(crate) path: &'a str,
    pub(crate) query: Option<&'a str>,
    pub(crate) headers: &'a HeaderMap,
}

impl MetadataRequest<'_> {
    pub(crate) fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name)?.to_str().ok()
    }

    /// The raw value of a query parameter.
    pub(crate) fn parameter(&self, name: &str) -> Option<&str> {
        let pairs = self.query?.split('&');
        pairs
            .filter_map(|pair| pair.split_once('='))
            .find(|(n, _)| *n == name)
            .map(|(_, v)| v)
    }

    /// The value of a query parameter; empty if there is none.
    pub(crate) fn decoded_parameter(&self, name: &str) -> String {
        let raw = self.parameter(name).unwrap_or_default();
        let decoded = percent_encoding::percent_decode_str(raw).decode_utf8_lossy();
        decoded.into_owned()
    }
}

/// Checks the key that a request presents against the endpoint's key, in constant time.
pub(crate) fn check_key(presented: Option<&str>, key: &str) -> Result<(), MetadataProblem> {
    let presented = presented.unwrap_or_default();
    aws_lc_rs::constant_time::verify_slices_are_equal(presented.as_bytes(), key.as_bytes())
        .map_err(|_| MetadataProblem::Unauthorized)
}
