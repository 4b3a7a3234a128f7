//! Makes git authenticate through the Evermint agent, at the hosting services for which the sandbox
//! has a credential.
//!
//! git does not read tokens from variables, so it gets a credential helper for each host. The
//! helper returns the credential's placeholder as the password, and the agent replaces that with
//! the real token.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use evermint_client::Snapshot;

use crate::variables::{Variables, placeholders};

/// Configuration as from `git -c`, which takes precedence over all files. It is one variable,
/// unlike `GIT_CONFIG_COUNT`: agents that hide variables named `*KEY*` from their tools would break
/// every git command.
const PARAMETERS: &str = "GIT_CONFIG_PARAMETERS";

/// The most bytes of `~/.netrc` that are read.
const NETRC_MAX: usize = 1 << 20;

/// A word in the name of a token's variable, and the user name that its service expects with the
/// token.
const USERS: [(&str, &str); 9] = [
    ("GITHUB", "x-access-token"),
    ("GH", "x-access-token"),
    ("GITLAB", "oauth2"),
    ("BITBUCKET", "x-token-auth"),
    ("DEVOPS", "oauth2"),
    ("GITEA", "oauth2"),
    ("FORGEJO", "oauth2"),
    ("HF", "oauth2"),
    ("GIT", "oauth2"),
];

/// The login at a host, which has its port unless that is 443.
struct Login {
    host: String,
    user: &'static str,
    placeholder: String,
}

/// Adds a credential helper for each host of these credentials. `proxy` is the URL of the agent.
pub(crate) fn configure(variables: &mut Variables, snapshot: &Snapshot, proxy: &str) {
    let mut settings: Vec<String> = Vec::new();
    let logins = logins(variables, snapshot);
    let netrc = variables
        .inherited("HOME")
        .map(|home| format!("{home}/.netrc"));
    let netrc = netrc.and_then(|file| evermint_files::read_text(file.as_ref(), NETRC_MAX).ok());
    let netrc = netrc.as_ref().map_or("", |text| text.as_str());
    for Login {
        host,
        user,
        placeholder,
    } in &logins
    {
        // The helper is a shell command. A placeholder has no characters that a shell interprets.
        let helper = format!(
            "!f() {{ if [ $1 = get ]; then echo username={user}; echo password={placeholder}; fi; }}; f"
        );
        // The empty value removes the user's helpers, which would store the placeholder.
        settings.push(format!("'credential.https://{host}.helper='"));
        settings.push(format!("'credential.https://{host}.helper={helper}'"));
        settings.push(format!("'http.https://{host}.proxy={proxy}'"));

        // git prefers a login in that file to any helper, but not to a header.
        let name = host.split(':').next().unwrap_or(host);
        if netrc
            .split_whitespace()
            .any(|word| word == name || word == "default")
        {
            let login = STANDARD.encode(format!("{user}:{placeholder}"));
            settings.push(format!(
                "'http.https://{host}.extraHeader=Authorization: Basic {login}'"
            ));
        }

        // Over SSH, git would use the user's own key.
        if !logins
            .iter()
            .any(|other| host.ends_with(&format!(".{}", other.host)))
        {
            let prefixes = ssh_prefixes(host).into_iter();
            settings.extend(prefixes.map(|ssh| format!("'url.https://{host}/.insteadOf={ssh}'")));
        }
    }
    if !settings.is_empty() {
        variables.append(PARAMETERS, &settings.join(" "));
    }
}

/// The beginnings of the SSH remotes at a git host, which may have a port.
pub fn ssh_prefixes(host: &str) -> Vec<String> {
    if host.contains('*') {
        return Vec::new();
    }
    let name = host.split(':').next().unwrap_or(host);
    vec![
        format!("git@{name}:"),
        format!("git@{name}:/"),
        format!("ssh://git@{name}/"),
        format!("ssh://git@{name}:22/"),
        format!("git+ssh://git@{name}/"),
        // GitHub, GitLab and Bitbucket offer these for networks that block port 22.
        format!("ssh://git@ssh.{name}:443/"),
        format!("ssh://git@altssh.{name}:443/"),
    ]
}

/// Like `configure`, for variables that are written to an env file and so cannot contain quotes.
/// The helper is in the git configuration `file`, and reads the logins from a variable.
pub(crate) fn configure_by_file(variables: &mut Variables, snapshot: &Snapshot, file: String) {
    let logins = logins(variables, snapshot);
    let logins: Vec<_> = logins
        .iter()
        .map(|l| format!("{}={}={}", l.host, l.user, l.placeholder))
        .collect();
    if !logins.is_empty() {
        variables.set("GIT_CONFIG_SYSTEM", file);
        variables.set("GIT_AGENT_LOGINS", logins.join(","));
    }
}

/// The hosts at which git gets a token of the sandbox, with their ports unless those are 443.
pub fn git_hosts(snapshot: &Snapshot) -> Vec<String> {
    let mut variables = Variables::new(BTreeMap::new(), placeholders(snapshot));
    let logins = logins(&mut variables, snapshot);
    logins.into_iter().map(|login| login.host).collect()
}

/// One login for each host. Also sets the variable from which gh takes the token of an Enterprise
/// Server.
fn logins(variables: &mut Variables, snapshot: &Snapshot) -> Vec<Login> {
    let mut logins: Vec<Login> = Vec::new();
    for credential in snapshot.credentials() {
        let is_named = |word: &str| credential.key().split('_').any(|part| part == word);
        let user = USERS.iter().find(|(word, _)| is_named(word));
        let placeholder = variables.own(credential.key()).map(str::to_owned);
        let (Some(&(_, user)), Some(placeholder)) = (user, placeholder) else {
            continue;
        };
        for endpoint in credential.endpoints() {
            let host = match endpoint.port {
                443 => endpoint.host.clone(),
                port => format!("{}:{port}", endpoint.host),
            };
            let is_in = |domain| format!(".{}", endpoint.host).ends_with(domain);
            if !is_host_for_git(&endpoint.host)
                || is_in(".githubcopilot.com")
                || logins.iter().any(|login| login.host == host)
            {
                continue;
            }
            if user == "x-access-token" && !is_in(".github.com") && !is_in(".githubusercontent.com")
            {
                variables.impose("GH_ENTERPRISE_TOKEN", placeholder.as_str());
            }
            logins.push(Login {
                host,
                user,
                placeholder: placeholder.clone(),
            });
        }
    }
    logins
}

/// Whether git's URL patterns can express a host pattern: they have `*` only for a whole label.
fn is_host_for_git(host: &str) -> bool {
    let is_name = |label: &str| {
        label
            .bytes()
            .all(|b| b.is_ascii_alphanumeric() || b == b'-')
    };
    host.split('.').all(|label| label == "*" || is_name(label))
}
