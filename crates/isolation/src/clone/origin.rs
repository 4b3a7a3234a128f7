//! The user's repository, from which a clone is made and to which its work returns.

use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;

use super::lfs::LfsStore;
use crate::git::{self, ActiveSetting, Git};

/// The file in a clone that lists the tips of the user's branches and tags when it was made.
pub(super) const BASE_COMMITS: &str = ".git/evermint-base";

pub(super) struct Origin {
    pub(super) git: Git,
    /// The user's checkout.
    pub(super) root: PathBuf,
    pub(super) git_dir: PathBuf,
    /// Differs from `git_dir` in a linked worktree.
    pub(super) repository: PathBuf,
    pub(super) lfs: LfsStore,
}

impl Origin {
    /// `None` if `root` is not a checkout.
    pub(super) fn at(root: &Path, git: &Git, settings: &[ActiveSetting]) -> Option<Self> {
        let git_dir = git::directory_of(root)?;
        let repository = git::common_directory(&git_dir).to_owned();
        Some(Self {
            git: git.clone(),
            root: root.to_owned(),
            lfs: LfsStore::in_repository(&repository, settings),
            git_dir,
            repository,
        })
    }

    /// git without arguments, in the user's checkout.
    pub(super) fn git(&self) -> io::Result<Command> {
        self.git.command(&self.root)
    }
}
