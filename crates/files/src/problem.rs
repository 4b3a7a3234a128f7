//! Errors that name a cause and contain no secret.

use std::io;
use std::path::Path;

/// Stands for the path in a command, until it is known.
const FILE: &str = "FILE";
/// A longer name is no path (`PATH_MAX` of Linux).
const PATH_MAX: usize = 4096;
/// Random text has at least this many letters and digits in a row; names of files rarely do.
const RANDOM_MIN: usize = 20;

/// What is wrong with some content, as the end of a sentence that begins with its name.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Problem(String);

impl Problem {
    pub(crate) fn new(text: impl Into<String>) -> Self {
        Self(text.into())
    }

    /// The problem, with the path in the command that solves it.
    pub fn with_path(&self, path: &Path) -> String {
        let path = shown(path);
        let quoted = shlex::try_quote(&path).unwrap_or(FILE.into());
        self.0.replace(FILE, &quoted)
    }
}

/// For messages such as `cannot read PATH: it is empty`.
impl From<Problem> for io::Error {
    fn from(problem: Problem) -> Self {
        Self::new(io::ErrorKind::InvalidData, format!("it {problem}"))
    }
}

/// A path for a message. Hides a secret that was given in place of its path, as in
/// `--kek-file "$(cat kek)"`.
pub fn shown(path: &Path) -> String {
    let name = path.display().to_string();
    let is_content = name.len() > PATH_MAX
        || name.contains('\n')
        || name.contains("-----BEGIN")
        || name.starts_with('{');

    // A random name in an existing directory, such as a temporary file, is a path. The root does
    // not count, because base64 can begin with a slash.
    let parent = path.parent().filter(|dir| dir.parent().is_some());
    let is_secret = is_content || is_random(&name) && !parent.is_some_and(Path::is_dir);
    if is_secret && !path.exists() {
        "(not shown: this looks like a secret, not like the path of a file)".to_owned()
    } else {
        name
    }
}

/// Whether the name looks like a random secret: padded base64, or a long run of letters and digits
/// that has a digit.
fn is_random(name: &str) -> bool {
    let is_base64 = |c: char| c.is_ascii_alphanumeric() || "+/=".contains(c);
    let is_run = |run: &str| run.len() >= RANDOM_MIN && run.contains(|c: char| c.is_ascii_digit());
    let is_padded = name.ends_with('=') && name.chars().all(is_base64);
    is_padded || name.split(|c: char| !c.is_ascii_alphanumeric()).any(is_run)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_secret_in_place_of_a_path_is_not_shown() {
        for secret in [
            "q3Zk/0m1Yx+9Vb/2Lr8TfWc4Hn7/JdPa6Se5UgXo1iA=",
            "9f86d081884c7d659a2feaa0c55ad015",
            "ghp_16C7e42F292c6912E7710c838347Ae178B4a",
            "-----BEGIN PRIVATE KEY----- MIIE",
            "{\"client_secret\": \"x\"}",
        ] {
            assert!(shown(secret.as_ref()).starts_with("(not shown"), "{secret}");
        }
        for path in ["kek", "/etc/evermint/admin-token-2026", "no/such/key.pem"] {
            assert_eq!(shown(path.as_ref()), path);
        }
    }

    #[test]
    fn a_command_has_the_path_as_a_shell_reads_it() {
        let problem = Problem::new("`cat FILE`");
        assert_eq!(problem.with_path("a/b.pem".as_ref()), "`cat a/b.pem`");
        assert_eq!(
            problem.with_path("it's a.pem".as_ref()),
            r#"`cat "it's a.pem"`"#
        );
    }
}
