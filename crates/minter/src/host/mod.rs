//! Commands and token files on a replica's host.

pub(crate) mod allowed_commands;
pub(crate) mod allowed_workspaces;
pub(crate) mod cloud_tool;
pub(crate) mod command;
pub(crate) mod saved_login;
pub(crate) mod token_file;
