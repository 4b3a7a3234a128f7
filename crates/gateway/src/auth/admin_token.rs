//! The admin token, which can be replaced while the server runs.

use std::fmt;
use std::sync::{Arc, PoisonError, RwLock};

use aws_lc_rs::constant_time::verify_slices_are_equal;
use evermint_core::cluster_ca::sha256;
use evermint_core::secret::Secret;

/// The digest of the admin token. Clones share it, so the token can change while the server runs.
#[derive(Clone)]
pub struct AdminToken(Arc<RwLock<[u8; 32]>>);

impl AdminToken {
    /// Hashes the token.
    pub fn new(token: &Secret) -> Self {
        Self(Arc::new(RwLock::new(sha256(token.expose()))))
    }

    /// Replaces the token. The old one is refused from now on, and its streams end.
    pub fn replace(&self, token: &Secret) {
        let mut digest = self.0.write().unwrap_or_else(PoisonError::into_inner);
        *digest = sha256(token.expose());
    }

    /// Refuses every token until the next [`replace`](Self::replace).
    pub fn end(&self) {
        // No token has this digest.
        *self.0.write().unwrap_or_else(PoisonError::into_inner) = [0; 32];
    }

    /// The login of a caller who presents `token`; `None` if it is not the admin token.
    pub(super) fn log_in(&self, token: &[u8]) -> Option<AdminLogin> {
        let presented = sha256(token);
        self.has_digest(&presented).then(|| AdminLogin {
            token: self.clone(),
            presented,
        })
    }

    /// SHA-256 of the current token. Only other replicas may see it, because a weak token can be
    /// guessed from it.
    pub fn digest(&self) -> [u8; 32] {
        *self.0.read().unwrap_or_else(PoisonError::into_inner)
    }

    /// Compares in constant time.
    fn has_digest(&self, presented: &[u8; 32]) -> bool {
        verify_slices_are_equal(&self.digest(), presented).is_ok()
    }
}

impl fmt::Debug for AdminToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("AdminToken(…)")
    }
}

/// A login by the admin token. It ends when the token is replaced.
#[derive(Clone)]
pub struct AdminLogin {
    token: AdminToken,
    presented: [u8; 32],
}

impl AdminLogin {
    pub(super) fn has_ended(&self) -> bool {
        !self.token.has_digest(&self.presented)
    }
}

impl PartialEq for AdminLogin {
    fn eq(&self, other: &Self) -> bool {
        self.presented == other.presented
    }
}

impl Eq for AdminLogin {}

impl fmt::Debug for AdminLogin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("AdminLogin(…)")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn debug_output_does_not_contain_the_admin_token() {
        let token = AdminToken::new(&Secret::from("hunter2"));
        assert_eq!(format!("{token:?}"), "AdminToken(…)");
        assert_eq!(
            format!("{:?}", token.log_in(b"hunter2")),
            "Some(AdminLogin(…))"
        );
    }
}
