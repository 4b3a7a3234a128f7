//! Names of environment variables that providers must not set. Programs take code, libraries,
//! configuration files or proxies from these, so a value in one of them runs code in a sandbox or
//! redirects its traffic.

/// Names, in upper case. Programs read some of them in lower case, too.
#[rustfmt::skip]
const FORBIDDEN: &[&str] = &[
    // Shells and the programs that they start.
    "BASHOPTS", "BASH_ENV", "BROWSER", "CDPATH", "EDITOR", "ENV", "EXINIT", "FCEDIT", "HOME", "IFS",
    "LESS", "LESSCLOSE", "LESSOPEN", "MANPAGER", "PAGER", "PATH", "PROMPT_COMMAND", "PS0", "PS1",
    "PS2", "PS4", "RSYNC_RSH", "SHELL", "SHELLOPTS", "SVN_SSH", "TAR_OPTIONS", "VIMINIT", "VISUAL",
    "XDG_CONFIG_HOME", "ZDOTDIR", "ZIPOPT",
    // The C library.
    "GCONV_PATH", "GETCONF_DIR", "HOSTALIASES", "LOCALDOMAIN", "LOCPATH", "NLSPATH", "RES_OPTIONS",
    // Interpreters and runtimes.
    "BUN_OPTIONS", "CLASSPATH", "DOTNET_ADDITIONAL_DEPS", "DOTNET_STARTUP_HOOKS",
    "ELIXIR_ERL_OPTIONS", "ERL_AFLAGS", "ERL_FLAGS", "ERL_ZFLAGS", "GRADLE_OPTS", "JAVA_OPTS",
    "JAVA_TOOL_OPTIONS", "JDK_JAVA_OPTIONS", "JRUBY_OPTS", "LUA_CPATH", "LUA_INIT", "LUA_PATH",
    "MAVEN_OPTS", "NODE_EXTRA_CA_CERTS", "NODE_OPTIONS", "NODE_PATH",
    "NODE_TLS_REJECT_UNAUTHORIZED", "PERL5DB", "PERL5LIB", "PERL5OPT", "PERLLIB", "PHPRC",
    "PHP_INI_SCAN_DIR", "PYTHONBREAKPOINT", "PYTHONHOME", "PYTHONINSPECT", "PYTHONPATH",
    "PYTHONSTARTUP", "PYTHONUSERBASE", "PYTHONWARNINGS", "RUBYLIB", "RUBYOPT", "R_ENVIRON",
    "R_PROFILE", "_JAVA_OPTIONS",
    // Build tools.
    "BUNDLE_GEMFILE", "CARGO_ENCODED_RUSTFLAGS", "CARGO_HOME", "CC", "CXX", "GNUMAKEFLAGS", "GOENV",
    "GOFLAGS", "MAKEFILES", "MAKEFLAGS", "NPM_CONFIG_GIT", "NPM_CONFIG_NODE_OPTIONS",
    "NPM_CONFIG_PREFIX", "NPM_CONFIG_SCRIPT_SHELL", "NPM_CONFIG_SHELL", "RUSTC",
    "RUSTC_WORKSPACE_WRAPPER", "RUSTC_WRAPPER", "RUSTFLAGS",
    // Git, SSH and the command lines of clouds, which run what their configuration names.
    "AWS_CONFIG_FILE", "GIT_ASKPASS", "GIT_EDITOR", "GIT_EXEC_PATH", "GIT_EXTERNAL_DIFF",
    "GIT_PAGER", "GIT_PROXY_COMMAND", "GIT_SEQUENCE_EDITOR", "GIT_SSH", "GIT_SSH_COMMAND",
    "GIT_TEMPLATE_DIR", "GOOGLE_EXTERNAL_ACCOUNT_ALLOW_EXECUTABLES", "KUBECONFIG", "SSH_ASKPASS",
    "SUDO_ASKPASS",
    // Proxies and trust.
    "ALL_PROXY", "CURL_CA_BUNDLE", "CURL_HOME", "HTTPS_PROXY", "HTTP_PROXY", "NO_PROXY",
    "OPENSSL_CONF", "OPENSSL_ENGINES", "OPENSSL_MODULES", "REQUESTS_CA_BUNDLE", "SSL_CERT_DIR",
    "SSL_CERT_FILE",
];

/// Forbidden prefixes of names: dynamic linkers, exported shell functions, .NET profilers, Git's
/// configuration, and Evermint's own settings.
#[rustfmt::skip]
const FORBIDDEN_PREFIXES: &[&str] = &[
    "BASH_FUNC_", "CORECLR_", "COR_", "DYLD_", "EVERMINT_", "GIT_CONFIG", "LD_",
];

/// Whether a provider must not set the environment variable `name`.
pub fn is_forbidden(name: &str) -> bool {
    let name = name.to_ascii_uppercase();
    FORBIDDEN.contains(&name.as_str())
        || FORBIDDEN_PREFIXES
            .iter()
            .any(|prefix| name.starts_with(prefix))
}
