//! `evermint credential env`: a token as environment variables.

use anyhow::Result;

use super::{CredentialSource, quoted};
use crate::gateways::ClientArgs;
use crate::out;
use crate::tokens::FetchedToken;

const EXAMPLES: &str = "\
Examples:
  evermint credential env --provider crm > crm.env
      For `docker run --env-file`, EnvironmentFile= of systemd, and dotenv libraries.
  eval \"$(evermint credential env --provider prod --export)\"
      Sets AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY and AWS_SESSION_TOKEN in this shell.";

#[derive(clap::Args, Debug)]
#[command(after_help = EXAMPLES)]
pub struct EnvArgs {
    #[command(flatten)]
    source: CredentialSource,
    /// Put `export` before each variable, for `eval` in a shell.
    #[arg(long)]
    export: bool,
}

impl EnvArgs {
    pub(super) async fn run(self, client: &ClientArgs) -> Result<()> {
        let prefix = if self.export { "export " } else { "" };
        out::write(&variables(prefix, &self.source.token(client).await?))
    }
}

/// A line for each value. Values that a shell would change are quoted.
pub(super) fn variables(prefix: &str, token: &FetchedToken) -> String {
    let lines = token.values.keys().map(|name| {
        let value = token.get(name).unwrap_or_default();
        format!("{prefix}{name}={}\n", quoted(value))
    });
    lines.collect()
}
