//! Computes the environment of a program that the Evermint agent does not start, such as one in a
//! container.
//!
//! The agent cannot write files for such a program, or see the variables that it already has. So
//! `write_program_files` writes one directory in advance, which the operator makes available to
//! every program, and the variables point into it.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use evermint_client::Snapshot;
use evermint_files::certificates_pem;

use crate::address::AgentAddress;
use crate::files::{BUNDLE, FileError, PublicFiles};
use crate::place::Choices;
use crate::variables::{Variables, placeholders};
use crate::{gateway_urls, git, java, models, rivals, runtimes, tls_proxy};

const GIT_CONFIG: &str = "gitconfig";

/// An agent as such a program sees it.
pub struct RemoteAgent<'a> {
    /// Scheme, host and port.
    pub url: &'a str,
    /// The secret of the program's sandbox, if the agent asks for it.
    pub secret: Option<&'a str>,
    /// Where the program has the files of [`write_program_files`]. Without them, it does not trust
    /// the agent.
    pub files: Option<&'a str>,
}

impl RemoteAgent<'_> {
    /// The program's variables. Those that the agent adds need no quotes, so that Docker and a
    /// shell read them alike.
    pub fn environment(&self, snapshot: &Snapshot) -> BTreeMap<String, String> {
        let agent = AgentAddress {
            url: self.url,
            secret: self.secret,
        };
        let mut variables = Variables::new(BTreeMap::new(), placeholders(snapshot));
        rivals::set_aliases(&mut variables, snapshot, |_, _| true);
        crate::tool_hosts::configure(&mut variables, snapshot, None);
        runtimes::use_proxy(&mut variables, &agent);
        if let Some(dir) = self.files {
            runtimes::name_files(&mut variables, dir);
            git::configure_by_file(&mut variables, snapshot, format!("{dir}/{GIT_CONFIG}"));
        }
        gateway_urls::configure(&mut variables, snapshot, &agent);
        models::configure(&mut variables, snapshot, &agent, &Choices::default(), false);

        let mut variables = variables.into_set();
        if let Some(dir) = self.files
            && self.url.starts_with("https://")
        {
            tls_proxy::trust(&mut variables, dir);
        }
        variables
    }
}

/// Writes the files for the programs of an agent with these CA certificates, and returns the
/// absolute path of `dir`. They have no secret, and are the same for all sandboxes.
///
/// # Errors
/// If a file cannot be written, or the certificates are not valid.
pub fn write_program_files(dir: &Path, certificates: &[u8]) -> Result<PathBuf, FileError> {
    let certificates = evermint_files::certificates(certificates)
        .map_err(|e| FileError::new(dir, format!("the agent's CA {e}")))?;
    let files = PublicFiles::create(dir)?;
    files.trust(&certificates_pem(&certificates))?;
    files.write(GIT_CONFIG, include_bytes!("gitconfig"))?;
    tls_proxy::write_hashed(&files, &certificates)?;
    runtimes::write_node_module(&files)?;
    java::write_store(&files, &files.read(BUNDLE)?)?;
    Ok(files.dir)
}
