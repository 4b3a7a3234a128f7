//! What each command that calls a cluster needs.

use anyhow::Result;

use crate::common::gateways::{ClientArgs, Gateways};
use crate::common::out::OutputFormat;
use crate::common::output_file::Inputs;

/// The cluster, the workspace and the output format of one command, from its global options.
pub struct ClientContext {
    /// The replicas that the command may call.
    pub gateways: Gateways,
    /// The workspace in which the command looks up names.
    pub workspace: String,
    /// The format of results.
    pub out: OutputFormat,
    /// The files of the global options, which no output may replace.
    pub(crate) inputs: Inputs,
}

impl ClientContext {
    /// The context of a client command.
    ///
    /// # Errors
    /// If an option is wrong.
    pub fn new(args: &ClientArgs) -> Result<Self> {
        Ok(Self {
            gateways: Gateways::new(args)?,
            workspace: args.workspace.clone(),
            out: args.output,
            inputs: Inputs::from_options(args),
        })
    }
}
