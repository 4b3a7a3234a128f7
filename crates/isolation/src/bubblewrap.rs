//! Builds the command line of bubblewrap (`bwrap`), which creates the namespaces and mounts for an
//! isolated command, and explains why it fails on a machine.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::process::{Command, Stdio};

use crate::mounts::{Mount, Mounts};
use crate::{home, kernel, tools};

/// A shell script that starts bubblewrap with the seccomp filter in the file `$0` as descriptor 3,
/// and without this process's other open files.
///
/// It also makes bubblewrap ignore signals. Those sent to the process group are meant for the
/// command, which would be killed if bubblewrap exited.
const LAUNCH: &str = r#"trap '' HUP INT QUIT TERM USR1 USR2
for f in /proc/$$/fd/*; do [ "${f##*/}" -le 2 ] || eval "exec ${f##*/}<&-"; done
exec "$@" 3<"$0""#;

/// The options for every sandbox. Without `--cap-drop`, root could undo the mounts.
const NAMESPACES: &str =
    "--unshare-all --unshare-user --cap-drop ALL --die-with-parent --seccomp 3";

const APPARMOR_REMEDY: &str = "AppArmor restricts them on this system, as it does by default on Ubuntu 24.04. Allow them for \
    bubblewrap: echo 'abi <abi/4.0>, profile bwrap /usr/bin/bwrap flags=(unconfined) { userns, }' | \
    sudo tee /etc/apparmor.d/bwrap && sudo apparmor_parser -r /etc/apparmor.d/bwrap";

/// Kernel settings in `/proc/sys`, the value with which each prevents isolation, and the remedy.
const RESTRICTIONS: [(&str, &str, &str); 3] = [
    (
        "user/max_user_namespaces",
        "0",
        "Enable them: sudo sysctl user.max_user_namespaces=15000",
    ),
    (
        "kernel/unprivileged_userns_clone",
        "0",
        "Enable them: sudo sysctl kernel.unprivileged_userns_clone=1",
    ),
    (
        "kernel/apparmor_restrict_unprivileged_userns",
        "1",
        APPARMOR_REMEDY,
    ),
];

/// Why commands cannot be isolated on this machine.
#[derive(Debug, thiserror::Error)]
#[error("{problem}; {remedy}")]
pub struct Unavailable {
    /// What failed.
    pub problem: String,
    /// What the user can do about it.
    pub remedy: String,
}

impl Unavailable {
    fn new(problem: impl ToString, remedy: &str) -> Self {
        Self {
            problem: problem.to_string(),
            remedy: remedy.to_owned(),
        }
    }

    /// bubblewrap has exited before it started the command.
    pub(crate) fn after_failure(problem: &str) -> Self {
        let remedy = remedy(Path::new("/proc/sys"));
        Self::new(
            problem,
            &format!("bubblewrap needs user namespaces. {remedy}"),
        )
    }
}

fn remedy(settings: &Path) -> &'static str {
    for (name, restricted, remedy) in RESTRICTIONS {
        if fs::read_to_string(settings.join(name)).is_ok_and(|value| value.trim() == restricted) {
            return remedy;
        }
    }
    "Inside a container, its seccomp or AppArmor profile may forbid them"
}

/// The program that bubblewrap starts.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum FirstProgram {
    /// [`enter`](crate::enter), which adds a mount, and drops its capabilities before it starts the
    /// command.
    Enter,
    /// Any other program. It gets no capabilities.
    Unprivileged,
}

/// The command line up to the program that bubblewrap starts. `scratch` is a private directory.
pub(crate) fn command(
    mounts: &Mounts,
    working_dir: &Path,
    scratch: &Path,
    first: FirstProgram,
) -> Result<Command, Unavailable> {
    if !cfg!(target_os = "linux") {
        return Err(Unavailable::new(
            "isolation needs Linux",
            "use a container instead",
        ));
    }
    let bwrap = tools::find_trusted("bwrap", mounts).ok_or_else(|| {
        Unavailable::new("bwrap is not in the PATH", "install the package bubblewrap")
    })?;

    let filter = scratch.join("filter");
    let program = kernel::seccomp_filter()
        .map_err(|error| Unavailable::new(error, "use a container instead"))?;
    fs::write(&filter, program).map_err(|error| Unavailable::new(error, "check TMPDIR"))?;

    // Only bash can close file descriptors above 9. `SHLVL` makes it act as a nested shell, because
    // otherwise it reads `~/.bashrc` if its input is a socket.
    let mut command =
        Command::new(tools::find_trusted("bash", mounts).unwrap_or_else(|| "/bin/sh".into()));
    command
        .env_clear()
        .env("SHLVL", "1")
        .args(["-c", LAUNCH])
        .arg(filter);
    command.arg(&bwrap).args(NAMESPACES.split(' '));

    // `enter` needs this capability for its mounts. A setuid bubblewrap refuses the option.
    if first == FirstProgram::Enter && bwrap.metadata().is_ok_and(|file| file.mode() & 0o4000 == 0)
    {
        command.args(["--cap-add", "CAP_SYS_ADMIN"]);
    }

    command
        .args(mounts.arguments())
        .arg("--chdir")
        .arg(working_dir);
    Ok(command)
}

/// Starts an empty sandbox to check that commands can be isolated on this machine.
///
/// # Errors
/// The problem and its remedy.
pub fn check_isolation() -> Result<(), Unavailable> {
    let scratch = tempfile::tempdir().map_err(|error| Unavailable::new(error, "check TMPDIR"))?;
    let mut mounts = Mounts::new(&home::user_home());

    // As in a real run, this rules out a `bwrap` from the project.
    if let Ok(dir) = std::env::current_dir()
        && !mounts.is_too_broad(&dir)
        && !mounts.shows(&dir)
    {
        mounts.bind(mounts.checkout_of(&dir).unwrap_or(&dir), Mount::Write);
    }

    let output = command(&mounts, Path::new("/"), scratch.path(), FirstProgram::Enter)?
        .args(["/bin/sh", "-c", ":"])
        .stdin(Stdio::null())
        .output()
        .map_err(|error| Unavailable::new(error, "install bash"))?;
    if !output.status.success() {
        return Err(Unavailable::after_failure(
            String::from_utf8_lossy(&output.stderr).trim(),
        ));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_apparmor_profile_is_suggested_only_where_the_restriction_is_on() {
        let settings = tempfile::tempdir().unwrap();
        fs::create_dir(settings.path().join("kernel")).unwrap();

        for (value, is_suggested) in [("1\n", true), ("0\n", false)] {
            fs::write(
                settings
                    .path()
                    .join("kernel/apparmor_restrict_unprivileged_userns"),
                value,
            )
            .unwrap();
            assert_eq!(
                remedy(settings.path()).contains("apparmor_parser"),
                is_suggested
            );
        }
    }
}
