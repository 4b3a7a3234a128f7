//! Classifies git settings by whether they can make git run a program. An isolated command could
//! use such a setting in a repository to escape from its sandbox, the next time that the user runs
//! git.
//!
//! git and its extensions keep adding such settings. So the command's own changes are kept only if
//! they are on an allowlist (`is_harmless`). A change that may be the user's is reverted only if it
//! is known to run a program (`can_run_command`).

use std::collections::{BTreeMap, BTreeSet};

/// Settings that neither run a command nor hold a secret. `section.*` covers a whole section, and
/// `section.*.name` covers a name in any subsection.
#[rustfmt::skip]
const PREFERENCES: &[&str] = &[
    "advice.*", "am.*", "apply.*", "author.*", "branch.autosetupmerge", "branch.autosetuprebase", "branch.sort", "checkout.*",
    "color.*", "column.*", "commit.cleanup", "commit.verbose", "committer.*", "core.abbrev", "core.autocrlf",
    "core.commentchar", "core.compression", "core.eol", "core.filemode", "core.ignorecase", "core.logallrefupdates",
    "core.precomposeunicode", "core.preloadindex", "core.quotepath", "core.safecrlf", "core.symlinks", "core.untrackedcache",
    "core.whitespace", "diff.algorithm", "diff.colormoved", "diff.context", "diff.mnemonicprefix", "diff.noprefix",
    "diff.renamelimit", "diff.renames", "diff.submodule", "feature.*", "fetch.all", "fetch.parallel", "fetch.prune",
    "fetch.prunetags", "fetch.recursesubmodules", "format.pretty", "format.signoff", "gc.auto", "grep.*", "http.postbuffer",
    "i18n.*", "index.*", "init.defaultbranch", "log.abbrevcommit", "log.date", "log.decorate", "log.follow",
    "maintenance.auto", "maintenance.strategy", "merge.autostash", "merge.conflictstyle", "merge.ff", "merge.log", "pack.*",
    "pretty.*", "pull.ff", "pull.rebase", "push.autosetupremote", "push.default", "push.followtags", "rebase.*", "rerere.*",
    "stash.*", "status.*", "submodule.recurse", "tag.sort", "user.email", "user.name", "user.useconfigonly",
];

/// What git, Git LFS, gh and editors record in a repository during everyday work.
#[rustfmt::skip]
const BOOKKEEPING: &[&str] = &[
    "branch.*.description", "branch.*.gh-merge-base", "branch.*.github-pr-base-branch", "branch.*.github-pr-owner-number",
    "branch.*.merge", "branch.*.rebase", "branch.*.vscode-merge-base", "commit.gpgsign", "core.bare",
    "core.repositoryformatversion", "core.sparsecheckout", "core.sparsecheckoutcone", "extensions.objectformat",
    "extensions.refstorage", "extensions.relativeworktrees", "extensions.worktreeconfig", "lfs.*.access",
    "lfs.*.locksverify", "lfs.repositoryformatversion", "remote.*.fetch", "remote.*.gh-resolved",
    "remote.*.partialclonefilter", "remote.*.promisor", "remote.*.prune", "remote.*.tagopt", "submodule.*.active",
    "submodule.*.branch", "submodule.active",
];

/// Settings whose value is the name or the address of another repository.
#[rustfmt::skip]
const REMOTES: &[&str] = &[
    "branch.*.pushremote", "branch.*.remote", "remote.*.pushurl", "remote.*.url", "remote.pushdefault", "submodule.*.url",
];

/// The settings of git-config(1) and Git LFS that name a program, or a place with more settings or
/// hooks.
#[rustfmt::skip]
const COMMANDS: &[&str] = &[
    "alias.*", "branch.*.mergeoptions", "browser.*.cmd", "browser.*.path", "core.alternaterefscommand", "core.askpass",
    "core.editor", "core.fsmonitor", "core.gitproxy", "core.hookspath", "core.pager", "core.sshcommand", "core.worktree",
    "credential.helper", "credential.*.helper", "diff.external", "diff.*.command", "diff.*.textconv", "difftool.*.cmd",
    "difftool.*.path", "filter.*", "gc.recentobjectshook", "gpg.program", "gpg.*.program", "gpg.ssh.defaultkeycommand",
    "guitool.*.cmd", "hook.*", "imap.tunnel", "include.path", "includeif.*", "init.templatedir", "instaweb.*",
    "interactive.difffilter", "lfs.customtransfer.*", "lfs.extension.*", "man.*.cmd", "man.*.path", "merge.*.driver",
    "mergetool.*.cmd", "mergetool.*.path", "pager.*", "protocol.allow", "protocol.ext.allow", "pull.octopus", "pull.twohead",
    "remote.*.receivepack", "remote.*.uploadpack", "remote.*.vcs", "sendemail.*cmd", "sendemail.*smtpserver",
    "sequence.editor", "submodule.*.update", "tar.*.command", "trailer.*.cmd", "trailer.*.command",
    "uploadpack.packobjectshook",
];

/// The values that `git lfs install` writes.
const LFS_FILTER: [&str; 4] = [
    "git-lfs clean -- %f",
    "git-lfs smudge -- %f",
    "git-lfs filter-process",
    "true",
];

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Setting {
    /// `section.name` or `section.subsection.name`. git lists the section and the name in lower
    /// case.
    pub(crate) key: String,
    pub(crate) value: String,
}

impl Setting {
    pub(crate) fn new(key: impl Into<String>, value: impl Into<String>) -> Self {
        Self {
            key: key.into(),
            value: value.into(),
        }
    }

    /// Parses an entry of `git config --list --null`.
    pub(super) fn from_listing(entry: &str) -> Self {
        let (key, value) = entry.split_once('\n').unwrap_or((entry, "true"));
        Self::new(key, value)
    }

    /// Whether the key matches one of `patterns`, each of which has at most one `*`.
    pub(crate) fn is_any(&self, patterns: &[&str]) -> bool {
        patterns
            .iter()
            .any(|pattern| match pattern.split_once('*') {
                Some((start, end)) => self
                    .key
                    .strip_prefix(start)
                    .is_some_and(|rest| rest.ends_with(end)),
                None => self.key == *pattern,
            })
    }

    /// Whether the setting is one of `PREFERENCES`, an alias for a single git command without
    /// arguments, or the standard filter of Git LFS.
    pub(super) fn is_preference(&self) -> bool {
        let is_plain_word =
            |word: &str| word.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-');
        let is_abbreviation = self.is_any(&["alias.*"]) && is_plain_word(&self.value);

        self.is_any(PREFERENCES) || is_abbreviation || self.is_lfs_filter()
    }

    /// Whether `git lfs install` writes this setting.
    pub(crate) fn is_lfs_filter(&self) -> bool {
        self.is_any(&["filter.lfs.*"]) && LFS_FILTER.contains(&self.value.as_str())
    }

    /// Whether the setting cannot make git run a command. `all` are the settings of its file.
    pub(crate) fn is_harmless(&self, all: &[Self]) -> bool {
        if !self.names_remote() {
            return self.is_preference() || self.is_any(BOOKKEEPING);
        }

        // git takes an unknown name for a path, and a push to a path runs the hooks there.
        let url_key = format!("remote.{}.url", self.value);
        let is_known_name = self.value == "." || all.iter().any(|setting| setting.key == url_key);
        is_network_url(&self.value) || (is_known_name && !self.key.ends_with("url"))
    }

    /// Whether a setting that is not [harmless](Self::is_harmless) is known to make git run a
    /// program.
    pub(crate) fn can_run_command(&self) -> bool {
        // A push to a path runs the hooks there.
        if self.names_remote() {
            return true;
        }

        // It only makes git fail without the filter.
        if self.is_any(&["filter.*.required"]) && self.value == "true" {
            return false;
        }

        let is_switch = ["true", "false"].contains(&self.value.as_str());
        let is_switch = is_switch && self.is_any(&["core.fsmonitor", "pager.*"]);

        // Such an alias does nothing until the user calls it by a name that git does not have
        // itself.
        let is_git_alias = self.is_any(&["alias.*"]) && !self.value.starts_with(['!', '-']);
        self.is_any(COMMANDS) && !is_switch && !is_git_alias
    }

    /// Whether the value is the name or the address of another repository.
    pub(crate) fn names_remote(&self) -> bool {
        self.is_any(REMOTES)
    }
}

/// Accepts `https://…`, `ssh://…` and `host:path`, but no path and no remote helper such as
/// `ext::`.
fn is_network_url(url: &str) -> bool {
    let Some((start, rest)) = url.split_once(':') else {
        return false;
    };
    if let Some(address) = rest.strip_prefix("//") {
        return ["https", "http", "ssh", "git"].contains(&start) && !address.starts_with('-');
    }

    let is_host = start
        .bytes()
        .all(|b| b.is_ascii_alphanumeric() || b"@._-".contains(&b));
    is_host && !start.starts_with('-') && !rest.starts_with([':', '-'])
}

/// The keys that were added, changed or removed.
pub(crate) fn changed_keys<'a>(before: &'a [Setting], after: &'a [Setting]) -> BTreeSet<&'a str> {
    let mut values: BTreeMap<&str, [Vec<&str>; 2]> = BTreeMap::new();
    for (side, settings) in [before, after].into_iter().enumerate() {
        for setting in settings {
            values.entry(&setting.key).or_default()[side].push(&setting.value);
        }
    }

    values.retain(|_, [before, after]| before != after);
    values.into_keys().collect()
}

/// Writes settings in the syntax of a configuration file.
pub(crate) fn format<'a>(settings: impl IntoIterator<Item = &'a Setting>) -> String {
    let escape = |text: &str| {
        text.replace('\\', "\\\\")
            .replace('"', "\\\"")
            .replace('\n', "\\n")
    };
    let mut text = String::new();
    let mut current_section = "";

    for setting in settings {
        let Some((section, name)) = setting.key.rsplit_once('.') else {
            continue;
        };
        if section != current_section {
            current_section = section;
            text += &match section.split_once('.') {
                Some((section, subsection)) => format!("[{section} \"{}\"]\n", escape(subsection)),
                None => format!("[{section}]\n"),
            };
        }

        let needs_quotes = setting
            .value
            .contains(|c: char| c.is_whitespace() || "#;".contains(c));
        let quote = if needs_quotes { "\"" } else { "" };
        text += &format!("\t{name} = {quote}{}{quote}\n", escape(&setting.value));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    /// git-config(1) and gitremote-helpers(7) say which of these run a command.
    #[test]
    fn settings_that_can_run_a_command_are_not_harmless() {
        let all = [Setting::new(
            "remote.origin.url",
            "https://example.com/a.git",
        )];
        for (key, value, expected) in [
            ("branch.fix/a.b.remote", "origin", true),
            ("remote.fork.url", "git@example.com:a/b.git", true),
            ("filter.lfs.process", "git-lfs filter-process", true),
            ("alias.st", "status", true),
            ("alias.st", "-c core.pager=x log", false),
            ("alias.st", "!x", false),
            ("branch.main.remote", "directory", false),
            ("branch.main.mergeoptions", "-s x", false),
            ("core.fsmonitor", "x", false),
            ("diff.algorithm.textconv", "x", false),
            ("filter.lfs.process", "x", false),
            ("include.path", "x", false),
            ("remote.fork.uploadpack", "x", false),
            ("remote.fork.url", "ext::x", false),
            ("remote.fork.url", "./a:b", false),
            ("remote.fork.url", "file:///a", false),
            ("remote.fork.url", "origin", false),
            ("submodule.a.update", "!x", false),
        ] {
            assert_eq!(
                Setting::new(key, value).is_harmless(&all),
                expected,
                "{key} = {value}"
            );
        }
    }
}
