//! The two client secrets of a refresh. A mint falls back to one if the issuer rejects the other.

use std::collections::BTreeMap;

use crate::secret::Secret;

/// The name of the client secret in a refresh's material.
pub const SECRET: &str = "client_secret";

/// The name of a second secret, which may be stored before the issuer accepts it.
pub const NEXT: &str = "client_secret_next";

/// Records which of the two the issuer accepted last. Only mints write it.
pub const IN_USE: &str = "client_secret_in_use";

/// Removes the second secret from `tested`, the material of a request that tests a change, if only
/// the first secret differs from the `stored` material. A success with the second secret would hide
/// a mistake in the first.
pub fn remove_fallback(tested: &mut BTreeMap<String, Secret>, stored: &BTreeMap<String, Secret>) {
    let is_changed =
        |name: &str| tested.get(name).map(Secret::expose) != stored.get(name).map(Secret::expose);
    if is_changed(SECRET) && !is_changed(NEXT) {
        tested.remove(NEXT);
    }
}
