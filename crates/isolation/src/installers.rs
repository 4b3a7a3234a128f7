//! A table of where common installers put their tools, what those need in order to run, and which
//! files beside them hold secrets.
//!
//! An isolated command does not see the user's home, but needs the compilers and runtimes that are
//! installed there. `tools.rs` mounts them by this table.
//!
//! Paths are relative to an installation's root. `*` stands for every entry of a directory, and `.`
//! for the root itself.

pub(crate) struct Installer {
    pub(crate) location: Location,
    /// Mounted read-only. Everything else in the root stays invisible.
    pub(crate) needs: &'static [&'static str],
    /// Hidden even if a needed directory, or a system directory such as `/opt`, contains them.
    pub(crate) secrets: &'static [&'static str],
    /// Installed runtimes and environments, which can hold [`PREFIX_SECRETS`] just like the root.
    pub(crate) prefixes: &'static [&'static str],
}

pub(crate) enum Location {
    /// A directory in the user's home, unless the environment variable names another. The variable
    /// is empty if there is none.
    Home {
        default: &'static str,
        variable: &'static str,
    },
    /// The parent of a directory with programs, if it has this entry.
    Marked(&'static str),
}

/// The registry settings that pip, npm and conda read from an installation, and conda's stored
/// variables and download log.
#[rustfmt::skip]
pub(crate) const PREFIX_SECRETS: &[&str] = &[
    ".condarc", ".mambarc", "conda-meta/state", "condarc", "condarc.d", "etc/conda/activate.d/env_vars.sh", "etc/npmrc",
    "pip.conf", "pkgs/urls", "pkgs/urls.txt",
];

/// These variables also locate a cache, which has to be writable. The command does not get them,
/// and uses its own home.
pub(crate) const CACHE_VARIABLES: [&str; 5] = [
    "BUN_INSTALL",
    "CARGO_HOME",
    "GOPATH",
    "GRADLE_USER_HOME",
    "PNPM_HOME",
];

/// Where conda's installers suggest to install, relative to the home directory.
pub(crate) const CONDA_ROOTS: [&str; 4] = ["anaconda3", "mambaforge", "miniconda3", "miniforge3"];

#[rustfmt::skip]
pub(crate) const INSTALLERS: &[Installer] = &[
    // Python: pip --user, pipx, uv, Poetry, Pipenv, PDM, Hatch, Rye, pyenv and virtual environments
    home(".local", "PYTHONUSERBASE", &["lib"]),
    home(".local/share/pipx", "PIPX_HOME", &["shared", "venvs"]).prefixes(&["venvs/*"]).secrets(&["venvs/*/pipx_metadata.json"]),
    home(".local/pipx", "", &["shared", "venvs"]).prefixes(&["venvs/*"]).secrets(&["venvs/*/pipx_metadata.json"]),
    home(".local/share/uv/python", "UV_PYTHON_INSTALL_DIR", &["*"]).prefixes(&["*"]),
    home(".local/share/uv/tools", "UV_TOOL_DIR", &["*"]).prefixes(&["*"]),
    home(".local/share/pypoetry", "POETRY_HOME", &["bin", "python", "venv"]).secrets(&["auth.toml"]),
    home(".local/share/pdm", "", &["python", "venv"]),
    home(".local/share/hatch", "", &["pythons"]),
    home(".rye", "RYE_HOME", &["py", "self", "shims", "tools"]).secrets(&["config.toml", "credentials"]),
    home(".pyenv", "PYENV_ROOT", &["bin", "completions", "libexec", "plugins", "pyenv.d", "shims", "version", "versions"])
        .prefixes(&["versions/*", "versions/*/envs/*"]),
    home(".cache/pypoetry/virtualenvs", "POETRY_VIRTUALENVS_PATH", &["*"]).prefixes(&["*"]),
    home(".local/share/virtualenvs", "", &["*"]).prefixes(&["*"]),
    marked("pyvenv.cfg", &["bin", "etc/jupyter", "include", "lib", "lib64", "pyvenv.cfg", "share"]).secrets(&["bin/postactivate"]),

    // conda, mamba and pixi
    marked("conda-meta", &[
        "aarch64-conda-linux-gnu", "bin", "compiler_compat", "conda-meta", "condabin", "envs", "etc", "fonts", "go", "include",
        "lib", "lib64", "libexec", "sbin", "share", "shell", "ssl", "targets", "x86_64-conda-linux-gnu",
    ]).prefixes(&["envs/*"]),
    home(".conda", "", &["envs/*"]).prefixes(&["envs/*"]),
    home("micromamba", "MAMBA_ROOT_PREFIX", &["envs/*"]).prefixes(&["envs/*"]),
    home(".local/share/mamba", "", &["envs/*"]).prefixes(&["envs/*"]),
    home(".pixi", "PIXI_HOME", &["bin", "envs"]).prefixes(&["envs/*"]).secrets(&["config.toml"]),

    // JavaScript: nvm, fnm, Volta, nodenv, pnpm, Yarn, Corepack, Bun, Deno, and the browsers of
    // test tools
    home(".nvm", "NVM_DIR", &["alias", "nvm-exec", "nvm.sh", "versions"]).prefixes(&["versions/node/*"]),
    home(".local/share/fnm", "FNM_DIR", &["aliases", "fnm", "node-versions"]).prefixes(&["node-versions/*/installation"]),
    home(".volta", "VOLTA_HOME", &["bin", "layout.v3", "layout.v4", "tools"]).prefixes(&["tools/image/node/*"]).secrets(&["hooks.json"]),
    home(".nodenv", "NODENV_ROOT", &["bin", "libexec", "nodenv.d", "plugins", "shims", "version", "versions"]).prefixes(&["versions/*"]),
    home(".local/share/pnpm", "PNPM_HOME", &[".tools", "global", "nodejs"]).secrets(&["store", "global/*/.npmrc"]),
    home(".config/yarn", "", &["global/node_modules"]),
    home(".cache/node/corepack", "COREPACK_HOME", &["lastKnownGood.json", "v1/*/*"]),
    home(".bun", "BUN_INSTALL", &["bin", "install/global/node_modules"]),
    home(".deno", "DENO_INSTALL", &["bin"]),
    home(".cache/ms-playwright", "PLAYWRIGHT_BROWSERS_PATH", &[
        "*/INSTALLATION_COMPLETE", "*/chrome-headless-shell-linux64", "*/chrome-linux", "*/chrome-linux64", "*/ffmpeg-linux",
        "*/firefox",
    ]),
    home(".cache/puppeteer", "PUPPETEER_CACHE_DIR", &["*/*"]),

    // Rust and Go
    home(".rustup", "RUSTUP_HOME", &["settings.toml", "toolchains/*", "update-hashes"]),
    home(".cargo", "CARGO_HOME", &["bin", "env"]).secrets(&["config", "config.toml", "credentials", "credentials.toml"]),
    home("go", "GOPATH", &["bin"]),
    marked("pkg/tool", &["VERSION", "api", "bin", "go.env", "lib", "misc", "pkg", "src"]),

    // Java, Ruby, .NET and Haskell
    home(".sdkman", "SDKMAN_DIR", &["candidates"]),
    home(".gradle", "GRADLE_USER_HOME", &["jdks/*"]).secrets(&["gradle.properties"]),
    marked("lib/jvm.cfg", &["bin", "conf", "include", "jmods", "lib", "release"]).secrets(&["conf/management/jmxremote.password"]),
    marked("bin/m2.conf", &["bin", "boot", "conf/logging", "lib"]),
    home(".rbenv", "RBENV_ROOT", &["bin", "libexec", "plugins", "rbenv.d", "shims", "version", "versions"]).secrets(&["vars"]),
    home(".rvm", "", &["bin", "environments", "gems", "rubies", "wrappers"]),
    home(".gem", "", &["ruby"]).secrets(&["credentials"]),
    home(".local/share/gem", "", &["ruby"]).secrets(&["credentials"]),
    home(".dotnet", "DOTNET_ROOT", &["dotnet", "host", "packs", "sdk", "sdk-manifests", "shared", "templates", "tools"]).secrets(&["corefx"]),
    home(".ghcup", "", &["bin", "ghc", "hls"]),

    // Managers for several languages: asdf, mise and Homebrew
    home(".tool-versions", "", &["."]),
    home(".asdf", "ASDF_DATA_DIR", &["bin", "installs", "lib", "plugins", "shims", "version.txt"]).prefixes(&["installs/*/*"]),
    home(".local/share/mise", "MISE_DATA_DIR", &["installs", "plugins", "shims"]).prefixes(&["installs/*/*"]),
    marked("Cellar", &["Cellar", "bin", "include", "lib", "opt", "sbin", "share"]).secrets(&["etc/homebrew/brew.env"]),

    // Claude Code's own installers
    home(".local/share/claude", "", &["versions"]),
    home(".claude/local", "", &["."]),

    // Anything else that was installed with a prefix, or that works like pyenv. `share` is left
    // out, because `~/.local/share` holds keyrings and the data of applications.
    marked("bin", &["bin", "include", "lib", "lib64", "libexec"]),
    marked("shims", &["installs", "libexec", "version", "versions"]),
];

/// An installer with a known location.
const fn home(
    default: &'static str,
    variable: &'static str,
    needs: &'static [&'static str],
) -> Installer {
    Installer {
        location: Location::Home { default, variable },
        needs,
        secrets: &[],
        prefixes: &[],
    }
}

/// An installer whose root can be anywhere, and is recognized by the entry `marker`.
const fn marked(marker: &'static str, needs: &'static [&'static str]) -> Installer {
    Installer {
        location: Location::Marked(marker),
        needs,
        secrets: &[],
        prefixes: &[],
    }
}

impl Installer {
    const fn secrets(self, secrets: &'static [&'static str]) -> Self {
        Self { secrets, ..self }
    }

    const fn prefixes(self, prefixes: &'static [&'static str]) -> Self {
        Self { prefixes, ..self }
    }
}
