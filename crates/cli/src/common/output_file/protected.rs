//! Recognizes keys, settings and backups by their content. A command that calls a cluster does not
//! know the options of its replicas.

use std::fs::File;
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};

use derive_more::Display;
use evermint_core::secret::Secret;
use evermint_files::{PrivateKey, TEXT_MAX, decode, read_text};
use evermint_seal::{FileAccess, Kek};

use super::FileId;
use crate::context::prepared::{ADMIN_TOKEN, CA_CERTIFICATE, RCLONE_CONFIG};
use crate::personal::ReplicaDirectory;

/// How every version of a backup begins.
const BACKUP_MAGIC: &[u8] = b"EVMBACK";

/// The length of a key-encryption key that is not encoded.
const RAW_KEK_LEN: usize = 32;

/// The sizes of a key file: raw, and as a line of base64 or hex.
const KEK_FILE_SIZES: [u64; 3] = [32, 45, 65];

/// The top-level keys of a replica's settings, and of the contexts.
#[rustfmt::skip]
const SETTINGS_KEYS: &[&str] = &[
    "admin", "admin_token_file", "api", "audit", "backup", "bootstrap_expect", "cluster", "console", "contexts", "data_dir",
    "exec", "insecure_loopback", "insecure_network", "issuers", "join_token_file", "kek", "leave", "limit", "log", "login",
    "max_staleness", "memory", "oidc", "peer", "peers", "raft", "routes", "shutdown_delay", "store", "trace",
];

/// What a command is going to write.
#[derive(Clone, Copy)]
pub(crate) enum Content<'a> {
    /// A token or a secret in one of Evermint's own formats, none of which looks like a key.
    Secret,
    /// The value of a credential, which can look like anything.
    Credential {
        value: &'a [u8],
        /// The names of the cluster's key-encryption keys, as far as they are known.
        cluster_keks: &'a [String],
    },
    Backup,
    /// JSON lines that are appended.
    Log,
}

/// The kinds of files that are not replaced.
#[derive(Clone, Copy, Debug, Display, PartialEq, Eq)]
pub(super) enum Protected {
    #[display("a key-encryption key or an admin token")]
    Kek,
    #[display("a private key")]
    PrivateKey,
    #[display("Evermint's settings")]
    Settings,
    #[display("a backup")]
    Backup,
    #[display("an export of the audit trail")]
    AuditExport,
}

/// The kind of the file at `path`, unless it may be an earlier version of `content`.
pub(super) fn find(path: &Path, content: Content<'_>) -> Option<Protected> {
    let Ok(start) = read_start(path) else {
        // The key of another user can be replaced without the right to read it.
        let size = path.metadata().ok()?.len();
        return KEK_FILE_SIZES.contains(&size).then_some(Protected::Kek);
    };
    let old = start.expose();

    // A replica would accept 32 bytes of prose as a raw key, but random bytes are not UTF-8.
    let is_prose = old.len() == RAW_KEK_LEN && str::from_utf8(old).is_ok();
    if let Some(name) = kek_name(path) {
        let may_be_output = match content {
            Content::Credential {
                value,
                cluster_keks,
            } => {
                // `keygen` and `openssl rand` end a key with a line break, and a token has none.
                let has_token_form = old.is_ascii() && !old.ends_with(b"\n");
                let is_same_token = old.trim_ascii() == value.trim_ascii();
                (is_prose || is_same_token || has_token_form) && !cluster_keks.contains(&name)
            }
            Content::Secret | Content::Backup | Content::Log => is_prose,
        };
        return (!may_be_output || is_configured_kek(path)).then_some(Protected::Kek);
    }

    if is_among(path, settings_files(path)) || is_of_prepared_cluster(path) {
        return Some(Protected::Settings);
    }
    let kind = recognize(old)?;
    let may_be_output = match content {
        Content::Secret => false,
        Content::Credential { value, .. } => {
            recognize(value) == Some(kind) && old.ends_with(b"\n") == value.ends_with(b"\n")
        }
        Content::Backup => kind == Protected::Backup,
        // A program can put any text into the record of its calls.
        Content::Log => kind != Protected::AuditExport && old.starts_with(b"{\""),
    };
    (!may_be_output).then_some(kind)
}

/// The name that `evermint keys status` would show for the file, if it has the form of a key.
pub(crate) fn kek_name(path: &Path) -> Option<String> {
    if !path.is_file() {
        return None;
    }
    Some(Kek::from_file(path, FileAccess::Any).ok()?.name())
}

/// Whether a file begins like a backup.
pub(crate) fn is_backup(path: &Path) -> bool {
    read_start(path).is_ok_and(|start| start.expose().starts_with(BACKUP_MAGIC))
}

fn read_start(path: &Path) -> io::Result<Secret> {
    let start = evermint_files::read_from(File::open(path)?.take(TEXT_MAX as u64), TEXT_MAX)?;
    Ok(Secret::new(start.to_vec()))
}

fn recognize(bytes: &[u8]) -> Option<Protected> {
    if bytes.starts_with(BACKUP_MAGIC) {
        return Some(Protected::Backup);
    }

    let first_line = bytes.split(|byte| *byte == b'\n').next()?;
    let record: serde_json::Value = serde_json::from_slice(first_line).unwrap_or_default();
    if ["number", "previous", "digest"]
        .iter()
        .all(|field| record[field].is_string())
    {
        return Some(Protected::AuditExport);
    }

    // The label also covers the keys that Evermint cannot use, such as encrypted ones.
    let text = decode(bytes).unwrap_or_default();
    if text.contains("PRIVATE KEY-----") || PrivateKey::parse(bytes, None).is_ok() {
        return Some(Protected::PrivateKey);
    }

    let table: toml::Table = text.parse().ok()?;
    SETTINGS_KEYS
        .iter()
        .any(|key| table.contains_key(*key))
        .then_some(Protected::Settings)
}

/// The settings that a replica on this machine may use, including those beside `path`.
fn settings_files(path: &Path) -> Vec<PathBuf> {
    let mut files = Vec::from_iter(replica_directories(path).map(|dir| dir.settings_file()));
    files.extend(std::env::var_os("EVERMINT_CONFIG").map(PathBuf::from));
    files
}

/// Whether it is one of the files in a cluster's directory that cannot be recognized by its content.
fn is_of_prepared_cluster(path: &Path) -> bool {
    let real = path.canonicalize().unwrap_or_default();
    let has_name = real.ends_with(RCLONE_CONFIG) || real.ends_with(CA_CERTIFICATE);
    has_name && real.with_file_name(ADMIN_TOKEN).exists()
}

fn replica_directories(path: &Path) -> impl Iterator<Item = ReplicaDirectory> {
    let real = path.canonicalize().unwrap_or_default();
    [
        super::directory(path),
        super::directory(&real),
        Path::new("."),
        Path::new("/etc/evermint"),
    ]
    .map(ReplicaDirectory::at)
    .into_iter()
    .chain(ReplicaDirectory::personal())
}

/// Whether a file has the usual name of the key, or the settings or a variable name it as one.
fn is_configured_kek(path: &Path) -> bool {
    let mut keys = Vec::from_iter(replica_directories(path).map(|dir| dir.kek_file()));
    for variable in ["EVERMINT_KEK_FILE", "EVERMINT_KEK_FORMER_FILE"] {
        keys.extend(std::env::var_os(variable).map(PathBuf::from));
    }

    for file in settings_files(path).iter().filter(|file| file.is_file()) {
        let text = read_text(file, TEXT_MAX).unwrap_or_default();
        let settings: toml::Table = text.parse().unwrap_or_default();
        for name in ["file", "former_file"] {
            if let Some(key) = settings.get("kek").and_then(|kek| kek.get(name)?.as_str()) {
                keys.push(super::directory(file).join(key));
            }
        }
    }
    is_among(path, keys)
}

fn is_among(path: &Path, others: Vec<PathBuf>) -> bool {
    let id = FileId::from_path(path);
    others
        .into_iter()
        .any(|other| FileId::from_path(&other) == id)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_part_of_the_documented_settings_is_recognized() {
        let documented: toml::Table = include_str!("../../../../../deploy/evermint.toml")
            .parse()
            .unwrap();
        assert!(documented.len() > 20);
        for entry in documented {
            let text = toml::to_string(&toml::Table::from_iter([entry])).unwrap();
            assert_eq!(
                recognize(text.as_bytes()),
                Some(Protected::Settings),
                "{text}"
            );
        }
    }
}
