//! The key with which a shared agent reports the calls of a sandbox.
//!
//! A task's last calls are usually reported after its sandbox was deleted, when the state no longer
//! has its name. So the key contains everything that identifies the record, with an HMAC that any
//! replica can verify.

use aws_lc_rs::constant_time::verify_slices_are_equal;
use evermint_core::provider::Sandbox;

use crate::error::Error;
use crate::keyring::Keyring;

/// The sandbox that a valid key belongs to.
#[derive(Debug)]
#[allow(missing_docs, reason = "the fields are those of `Sandbox`")]
pub struct ReportedSandbox<'a> {
    pub workspace: &'a str,
    pub name: &'a str,
    pub id: &'a str,
    pub created_at: u64,
    /// Empty if no backend has created it.
    pub backend: &'a str,
}

/// Creates the report key of a sandbox: `workspace/name/id/created_at/tag`, with the id of its
/// backend before the tag if it has one.
///
/// # Errors
/// [`Error::NoDataKey`] if none is loaded.
pub fn derive(keyring: &Keyring, sandbox: &Sandbox) -> Result<String, Error> {
    let Sandbox {
        workspace,
        name,
        id,
        created_at,
        backend,
        ..
    } = sandbox;
    let subject = format!("{workspace}/{name}/{id}/{}", created_at.0);

    match backend {
        Some(backend) => sign(keyring, &format!("{subject}/{backend}")),
        None => sign(keyring, &subject),
    }
}

/// Checks a report key, and returns its sandbox. `None` if the key is not from this cluster.
pub fn verify<'a>(keyring: &Keyring, key: &'a str) -> Option<ReportedSandbox<'a>> {
    let (subject, _) = key.rsplit_once('/')?;
    let expected = sign(keyring, subject).ok()?;
    verify_slices_are_equal(expected.as_bytes(), key.as_bytes()).ok()?;

    let mut parts = subject.split('/');
    Some(ReportedSandbox {
        workspace: parts.next()?,
        name: parts.next()?,
        id: parts.next()?,
        created_at: parts.next()?.parse().ok()?,
        backend: parts.next().unwrap_or_default(),
    })
}

fn sign(keyring: &Keyring, subject: &str) -> Result<String, Error> {
    let hash = keyring.keyed_hash(&[b"evermint report key", subject.as_bytes()])?;
    let tag = u128::from_be_bytes(*hash.first_chunk().expect("a hash has 32 bytes"));
    Ok(format!("{subject}/{tag:032x}"))
}
