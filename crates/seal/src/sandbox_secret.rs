//! The secret with which the programs of a sandbox authenticate to a shared agent.
//!
//! It contains the sandbox's id and token epoch, with an HMAC of both. So it need not be stored,
//! and stays the same through key rotations and a restore. Revoking the sandbox's tokens increments
//! the epoch, which changes the secret too.

use aws_lc_rs::constant_time::verify_slices_are_equal;
use evermint_core::audit::AuditDigest;
use evermint_core::id::SandboxId;
use evermint_core::provider::SANDBOX_SECRET_PREFIX;
use evermint_core::secret::Secret;

use crate::error::Error;
use crate::keyring::Keyring;

/// The secret of a sandbox for this token epoch. `salt` is the cluster's `Meta::secret_salt`.
///
/// # Errors
/// [`Error::NoDataKey`] if none is loaded.
pub fn derive(
    keyring: &Keyring,
    salt: AuditDigest,
    sandbox: SandboxId,
    epoch: u64,
) -> Result<Secret, Error> {
    let subject = format!("{SANDBOX_SECRET_PREFIX}{:032x}-{epoch}", sandbox.0);
    let hash = keyring.keyed_hash(&[b"evermint sandbox secret", &salt.0, subject.as_bytes()])?;
    let tag = u128::from_be_bytes(*hash.first_chunk().expect("a hash has 32 bytes"));
    Ok(Secret::from(format!("{subject}-{tag:032x}")))
}

/// The sandbox and the token epoch of a secret; `None` if it is not from this cluster.
///
/// # Errors
/// [`Error::NoDataKey`] if none is loaded.
pub fn verify(
    keyring: &Keyring,
    salt: AuditDigest,
    secret: &[u8],
) -> Result<Option<(SandboxId, u64)>, Error> {
    let Some((sandbox, epoch)) = subject(secret) else {
        return Ok(None);
    };
    let right = derive(keyring, salt, sandbox, epoch)?;
    Ok(verify_slices_are_equal(right.expose(), secret)
        .is_ok()
        .then_some((sandbox, epoch)))
}

fn subject(secret: &[u8]) -> Option<(SandboxId, u64)> {
    let mut parts = str::from_utf8(secret)
        .ok()?
        .strip_prefix(SANDBOX_SECRET_PREFIX)?
        .split('-');
    let sandbox = u128::from_str_radix(parts.next()?, 16).ok()?;
    Some((SandboxId(sandbox), parts.next()?.parse().ok()?))
}
