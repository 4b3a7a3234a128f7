//! Errors of keys and sealed values.

use std::path::PathBuf;

use evermint_core::secret::DataKeyId;

/// An error of this crate. Contains no keys and no plaintext.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The KEK file cannot be read.
    #[error("cannot read the KEK from {path}: {cause}")]
    KekFile {
        /// The file.
        path: PathBuf,
        /// The error of the operating system.
        cause: std::io::Error,
    },
    /// The KEK file is readable by its group or by others.
    #[error(
        "the KEK file {path} may be read by others (mode {mode:04o}); run `chmod 600 {path}`, \
         or set kek_any_mode (--kek-any-mode) if the file is on a read-only volume"
    )]
    KekFileOpen {
        /// The file.
        path: PathBuf,
        /// The permission bits.
        mode: u32,
    },
    /// The environment variable is not set.
    #[error(
        "the environment variable {0} is not set; it must hold the KEK: 32 bytes in base64 or hex"
    )]
    KekVariable(String),
    /// The KEK command failed.
    #[error("the KEK command {program} {problem}; run it manually as the replica's user")]
    KekCommand {
        /// The program, without its arguments.
        program: String,
        /// The problem, as the end of a sentence.
        problem: String,
    },
    /// The KEK has the wrong format.
    #[error(
        "{origin} contains no KEK: {problem}; expected 32 random bytes in base64 or hex \
         (create them with `openssl rand -base64 32`)"
    )]
    KekMalformed {
        /// The source of the KEK.
        origin: String,
        /// Contains no part of the key.
        problem: &'static str,
    },
    /// The data key was wrapped with another KEK.
    #[error(
        "data key {} was wrapped with KEK {expected}, but this replica has KEK {got}; give \
         it KEK {expected}, as its only KEK (kek_file, _env or _command) or, during a KEK rotation, as the \
         former one (kek_former_file, _env or _command)",
        data_key.0
    )]
    WrongKek {
        /// The key that cannot be unwrapped.
        data_key: DataKeyId,
        /// The name of the KEK that wrapped the data key.
        expected: String,
        /// The names of this replica's KEKs.
        got: String,
    },
    /// The KEK is right, but the wrapped data key does not authenticate.
    #[error("data key {} is damaged; restore it from a backup", .0.0)]
    DamagedDataKey(DataKeyId),
    /// No data key was loaded yet: the cluster is not bootstrapped, or its state has not arrived.
    #[error("no data key is loaded; bootstrap the cluster, or wait until its state has arrived")]
    NoDataKey,
    /// The data key of a value is unknown: this replica's state is behind, or the value belongs to
    /// another cluster.
    #[error("data key {} is not loaded; wait until this replica's state is up to date", .0.0)]
    UnknownDataKey(DataKeyId),
    /// The value was modified, or was sealed for another place.
    #[error("cannot decrypt {0}: it was modified, or encrypted for a different record")]
    Refused(String),
    /// The operating system provided no random bytes.
    #[error("the operating system provided no random bytes")]
    NoRandomness,
}
