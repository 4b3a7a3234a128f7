//! `evermint credential env`: a token as environment variables.
//!
//! The readers of such files disagree. A shell needs quotes; docker keeps them as a part of the
//! value; python-dotenv has escapes of its own, also within single quotes.

use anyhow::Result;
use clap::ValueEnum;
use evermint_core::suggestion::quoted;
use evermint_process::exit::advised;
use evermint_process::stdio;
use evermint_process::stdio::note;

use super::source::CredentialSource;
use crate::common::gateways::ClientArgs;
use crate::common::hints::hint;
use crate::helpers::tokens::FetchedToken;

const EXAMPLES: &str = "\
Examples:
  evermint credential env --provider crm > crm.env
      For a shell, EnvironmentFile= of systemd, and dotenv libraries.
  evermint credential env --provider crm --format docker > crm.env
      For `docker run --env-file`, which takes no quotes.
  eval \"$(evermint credential env --provider prod --export)\"
      Sets AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY and AWS_SESSION_TOKEN in this shell.";

#[derive(clap::Args, Debug)]
#[command(after_help = EXAMPLES)]
pub struct EnvArgs {
    #[command(flatten)]
    source: CredentialSource,
    /// Put `export` before each variable, for `eval` in a shell.
    #[arg(long, conflicts_with = "format")]
    export: bool,
    /// The program that reads the output. The default works for all of them with most tokens, and
    /// warns about tokens for which it does not.
    #[arg(long, value_enum, value_name = "FORMAT")]
    format: Option<EnvFormat>,
}

/// The syntax of a file with variables.
#[derive(Clone, Copy, Debug, ValueEnum)]
pub(super) enum EnvFormat {
    /// A POSIX shell, and EnvironmentFile= of systemd.
    Shell,
    /// `docker run --env-file`.
    Docker,
    /// python-dotenv.
    Dotenv,
}

impl EnvArgs {
    pub async fn run(self, client: &ClientArgs) -> Result<()> {
        let token = self.source.token(client).await?;
        if self.export {
            let line = |(name, value)| format!("export {name}={}\n", quoted(value));
            return stdio::write(&values(&token).map(line).collect::<String>());
        }
        if self.format.is_none() {
            warn_of_misreading_programs(&token);
        }
        stdio::write(&variables(self.format.unwrap_or(EnvFormat::Shell), &token)?)
    }
}

fn values(token: &FetchedToken) -> impl Iterator<Item = (&str, &str)> {
    let names = token.values.keys();
    names.map(|name| (name.as_str(), token.get(name).unwrap_or_default()))
}

/// A line for each value.
///
/// # Errors
/// If the format cannot express a value.
pub(super) fn variables(format: EnvFormat, token: &FetchedToken) -> Result<String> {
    let line = |(name, value)| match format.encode(value) {
        Ok(value) => Ok(format!("{name}={value}\n")),
        Err(why) => Err(advised(
            format!("{name} cannot be written in this format: {why}"),
            format!(
                "write the value alone, with {}",
                hint!("credential file --provider PROVIDER --out FILE")
            ),
        )),
    };
    values(token).map(line).collect()
}

/// Warns if a value needs shell quoting, which docker or python-dotenv would misread.
pub(super) fn warn_of_misreading_programs(token: &FetchedToken) {
    for (name, value) in values(token).filter(|(_, value)| !is_bare(value)) {
        let dotenv_reads_it_correctly = !value.contains("${")
            && !value.contains('\r')
            && (fits_single_quotes(value) || !value.contains(['$', '`']));
        let readers = if dotenv_reads_it_correctly {
            "`docker run --env-file` would keep; for docker, use --format docker"
        } else {
            "docker and python-dotenv would misread; for them, use --format docker or dotenv"
        };
        note(&format!("warning: {name} needs quotes, which {readers}"));
    }
}

/// Why a format cannot express a value.
#[derive(Debug, thiserror::Error)]
enum EncodeError {
    #[error("it contains a zero byte")]
    ZeroByte,
    #[error("it has several lines")]
    SeveralLines,
    #[error("dotenv would expand the ${{ in it")]
    Expansion,
}

impl EnvFormat {
    /// Quotes and escapes a value, so that the reader of this format gets it back unchanged.
    fn encode(self, value: &str) -> Result<String, EncodeError> {
        match self {
            _ if value.contains('\0') => Err(EncodeError::ZeroByte),
            Self::Docker if value.contains(['\n', '\r']) => Err(EncodeError::SeveralLines),
            Self::Dotenv if value.contains("${") => Err(EncodeError::Expansion),
            Self::Docker => Ok(value.to_owned()),
            _ if is_bare(value) => Ok(value.to_owned()),
            _ if fits_single_quotes(value) => Ok(format!("'{value}'")),
            Self::Shell => Ok(format!("\"{}\"", escaped(value, "\\\"$`"))),
            Self::Dotenv => {
                let value = escaped(value, "\\\"").replace('\r', "\\r");
                Ok(format!("\"{value}\""))
            }
        }
    }
}

/// Whether every reader takes the value without quotes. In an assignment, a shell expands no
/// patterns and no braces, and `~` only at the start and after a colon.
fn is_bare(value: &str) -> bool {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "_-./:@%+=,!*?^~[]{}".contains(c);
    value.chars().all(is_plain) && !value.starts_with(['~', '=']) && !value.contains(":~")
}

/// Whether a shell and python-dotenv read the same within single quotes.
fn fits_single_quotes(value: &str) -> bool {
    !value.contains(['\'', '\r']) && !value.contains("\\\\") && !value.ends_with('\\')
}

fn escaped(value: &str, special: &str) -> String {
    let escape = |c: char| special.contains(c).then_some('\\').into_iter().chain([c]);
    value.chars().flat_map(escape).collect()
}
