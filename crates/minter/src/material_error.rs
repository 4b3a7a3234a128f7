//! The ways in which one item of material can be invalid.

use evermint_core::profile::google_file::GoogleFileType;
use evermint_files::Problem;

/// Maximum length of one item of material in bytes.
pub const MATERIAL_MAX: usize = 64 * 1024;

/// What is wrong with an item of material.
///
/// The text completes a sentence that begins with the item's name, as in "client_secret is empty".
/// It never quotes a value that can be secret.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum MaterialError {
    // Any item.
    #[error("is missing")]
    Missing,
    #[error("is empty")]
    Empty,
    #[error("is longer than {MATERIAL_MAX} bytes")]
    TooLong,
    #[error("is not UTF-8 text")]
    NotUtf8,
    #[error("begins or ends with white space; remove it")]
    SurroundingSpace,
    #[error("contains a line break or another control character")]
    ControlCharacter,
    #[error("is given twice, as public and as secret material")]
    GivenTwice,
    #[error("must be given as a secret")]
    GivenAsPublic,

    // The format of an item.
    /// The value is not the kind of thing that the field holds, such as "a whole number".
    #[error("is not {expected}")]
    WrongKind { expected: &'static str },
    /// The value breaks a rule about its length, range or characters.
    #[error("must be {rule}")]
    BreaksRule { rule: &'static str },
    #[error("must be {}", .0.join(" or "))]
    NotOneOf(&'static [&'static str]),
    #[error("is not a URL: {0}")]
    InvalidUrl(url::ParseError),
    /// Keeps only the position, because the parser's message could quote a secret.
    #[error("is not {expected} (line {line}, column {column})")]
    InvalidJson {
        expected: &'static str,
        line: usize,
        column: usize,
    },
    #[error("is not between {min} and {max} seconds")]
    LifetimeOutOfRange { min: u32, max: u32 },
    #[error("is not allowed in an HTTP header")]
    InvalidHeaderValue,
    #[error("{scope:?} contains {character:?}, which is not allowed in a scope")]
    InvalidScope { scope: String, character: char },

    // Keys, certificates and assertions.
    #[error(transparent)]
    UnreadableKeyOrCertificate(#[from] Problem),
    #[error(
        "is not a supported private key for assertions: use RSA, EC (P-256 or P-384) or Ed25519"
    )]
    UnsupportedKey,
    #[error("is not an RSA private key")]
    NotRsaKey,
    #[error("{algorithm} does not match this key")]
    AlgorithmMismatch { algorithm: String },
    #[error("needs an RSA private key")]
    CertificateWithoutRsaKey,
    #[error("does not belong to the private key")]
    CertificateMismatch,
    #[error("must not contain {0}, which has its own field")]
    ReservedClaim(&'static str),

    // Google's credential files.
    #[error("does not have the type {}{}", expected.name, strategy_hint(*found))]
    WrongFileType {
        expected: GoogleFileType,
        found: Option<GoogleFileType>,
    },
    #[error("contains {} {field} that {problem}", indefinite_article(field))]
    InvalidFileField {
        field: &'static str,
        problem: Box<MaterialError>,
    },
    #[error(
        "takes its token from {description} (credential_source.{field}), which is not allowed; keep the token in a file"
    )]
    ForbiddenTokenSource {
        field: &'static str,
        description: &'static str,
    },

    // The restrictions of a token of GitHub or AWS.
    #[error("contains no repository")]
    NoRepository,
    #[error("contains more than {max} repositories")]
    TooManyRepositories { max: usize },
    #[error("contains {0:?}: write names without their owner")]
    InvalidRepositoryName(String),
    #[error("contains {permission:?} with a level other than read, write or admin")]
    UnknownPermissionLevel { permission: String },
    #[error("must be at most {max} ARNs, separated by commas")]
    InvalidPolicyArns { max: usize },
}

impl MaterialError {
    /// Attributes this problem to one field of a credential file.
    pub(crate) fn in_file_field(self, field: &'static str) -> Self {
        Self::InvalidFileField {
            field,
            problem: Box::new(self),
        }
    }
}

/// Names the strategy that accepts the file which was given.
fn strategy_hint(found: Option<GoogleFileType>) -> String {
    match found {
        Some(kind) => format!("; use it with {}", kind.strategy),
        None => String::new(),
    }
}

fn indefinite_article(noun: &str) -> &'static str {
    if noun.starts_with(['a', 'e', 'i', 'o']) {
        "an"
    } else {
        "a"
    }
}
