//! The workspaces whose editors may use a command or a token file of the replicas' configuration.

use std::path::PathBuf;
use std::str::FromStr;

use evermint_core::id::Workspace;
use serde::{Deserialize, Serialize};

/// One workspace, or `*` for all. By default, the workspace `default`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, derive_more::Display)]
#[serde(try_from = "String", into = "String")]
pub enum AllowedWorkspace {
    /// All workspaces.
    #[display("*")]
    All,
    /// Only the named workspace.
    One(Workspace),
}

/// The text is neither `*` nor the name of a workspace.
#[derive(Debug, thiserror::Error)]
#[error("{name:?} is not a workspace: {reason}")]
pub struct NotAWorkspace {
    name: String,
    reason: <Workspace as FromStr>::Err,
}

impl AllowedWorkspace {
    /// Whether editors of `workspace` are allowed; `None` is an editor of all workspaces.
    pub(crate) fn allows(&self, workspace: Option<&Workspace>) -> bool {
        match self {
            Self::All => true,
            Self::One(allowed) => workspace.is_none_or(|w| w == allowed),
        }
    }
}

impl Default for AllowedWorkspace {
    fn default() -> Self {
        Self::One(Workspace::default_workspace())
    }
}

impl FromStr for AllowedWorkspace {
    type Err = NotAWorkspace;

    fn from_str(text: &str) -> Result<Self, NotAWorkspace> {
        match text {
            "*" => Ok(Self::All),
            name => {
                let workspace = name.parse().map(Self::One);
                workspace.map_err(|error| NotAWorkspace {
                    name: name.to_owned(),
                    reason: error,
                })
            }
        }
    }
}

evermint_core::string_conversions!(AllowedWorkspace);

/// A directory with token files: `DIR` for the workspace `default`, `DIR=WORKSPACE` for another
/// one, and `DIR=*` for all.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, derive_more::Display)]
#[display("{}={workspace}", path.display())]
#[serde(try_from = "String", into = "String")]
pub struct TokenDirectory {
    /// The directory.
    pub path: PathBuf,
    pub(crate) workspace: AllowedWorkspace,
}

impl From<PathBuf> for TokenDirectory {
    fn from(path: PathBuf) -> Self {
        Self {
            path,
            workspace: AllowedWorkspace::default(),
        }
    }
}

impl FromStr for TokenDirectory {
    type Err = NotAWorkspace;

    fn from_str(text: &str) -> Result<Self, NotAWorkspace> {
        let Some((path, workspace)) = text.rsplit_once('=') else {
            return Ok(PathBuf::from(text).into());
        };
        Ok(Self {
            path: path.into(),
            workspace: workspace.parse()?,
        })
    }
}

evermint_core::string_conversions!(TokenDirectory);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_is_for_the_default_workspace_unless_it_names_another() {
        for (text, written, team) in [
            ("/run/tokens", "/run/tokens=default", false),
            ("/run/a=team-a", "/run/a=team-a", true),
            ("/run/a=b=*", "/run/a=b=*", true),
        ] {
            let directory: TokenDirectory = text.parse().unwrap();
            let workspace = Workspace::new("team-a").unwrap();
            assert_eq!(directory.workspace.allows(Some(&workspace)), team, "{text}");
            assert!(directory.workspace.allows(None), "{text}");
            assert_eq!(String::from(directory), written);
        }
        assert!("/run/a=team a".parse::<TokenDirectory>().is_err());
    }
}
