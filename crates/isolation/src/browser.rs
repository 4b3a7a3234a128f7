//! Makes Chromium, Chrome and Edge in the sandbox trust the CA with which the Evermint agent
//! intercepts their HTTPS requests.
//!
//! They read no environment variable for that, so the sandbox gets a file with the `CACertificates`
//! policy.

use std::path::Path;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;

use crate::error::Error;
use crate::mounts::{Mount, Mounts};
use crate::paths::entries;
use evermint_environment::files::{CERTIFICATES, PublicFiles};

const POLICY_DIRECTORIES: [&str; 4] = [
    "/etc/chromium/policies/managed",
    "/etc/opt/chrome/policies/managed",
    "/etc/opt/chrome_for_testing/policies/managed",
    "/etc/opt/edge/policies/managed",
];

/// Writes the policy, and mounts it into the policy directories.
pub(crate) fn trust_agent(files: &PublicFiles, mounts: &mut Mounts) -> Result<(), Error> {
    let pem = files.read(CERTIFICATES)?;
    let certificates: Vec<_> = CertificateDer::pem_slice_iter(&pem)
        .flatten()
        .map(|der| STANDARD.encode(der))
        .collect();
    let policy = serde_json::json!({ "CACertificates": certificates });
    let policy = files.write("browser-policy.json", policy.to_string().as_bytes())?;

    for dir in POLICY_DIRECTORIES.map(Path::new) {
        let Some(existing) = dir.ancestors().find(|dir| dir.is_dir()) else {
            continue;
        };

        // Skip a browser that has no directory in `/etc`, and one whose directory is reached
        // through a link.
        if existing == Path::new("/etc")
            || !existing.canonicalize().is_ok_and(|real| real == existing)
        {
            continue;
        }

        if mounts.shows(existing) {
            make_extensible(existing, mounts);
        }
        mounts.insert(
            dir.join("evermint.json"),
            Mount::Read(policy.clone().into()),
        );
    }
    Ok(())
}

/// A read-only directory has no room for a new mount point. This replaces it with a tmpfs that has
/// the same entries.
fn make_extensible(dir: &Path, mounts: &mut Mounts) {
    for path in entries(dir).map(|entry| entry.path()) {
        match path.read_link() {
            Ok(target) => mounts.insert(path, Mount::Link(target)),
            Err(_) if mounts.shows(&path) => mounts.bind(&path, Mount::Read),
            Err(_) => {}
        }
    }
    mounts.insert(dir, Mount::Tmpfs);
}
