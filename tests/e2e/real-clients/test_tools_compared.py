"""Everyday commands give the same results outside and inside the sandbox, in the home that ./install-home has built."""

import os
import shutil
import subprocess

import pytest
from laptop import isolated, new_laptop
from sandbox import HERE

SECRET = "planted-" + "secret"
NPM_TOKEN = f"//registry.example.com/:_authToken={SECRET}\n"
PIP_INDEX = f"[global]\nindex-url = https://user:{SECRET}@pypi.example.com/simple\n"
CONDA_CHANNEL = f"channels: [https://conda.example.com/t/{SECRET}/main]\n"
# Each tool's documentation names these places for its credentials.
SECRETS = {
    ".cargo/config.toml": f'[registry]\ntoken = "{SECRET}"\n',
    ".cargo/credentials.toml": f'[registry]\ntoken = "{SECRET}"\n',
    ".condarc": CONDA_CHANNEL,
    ".config/git/credentials": f"https://user:{SECRET}@example.com\n",
    ".config/pip/pip.conf": PIP_INDEX,
    ".local/share/keyrings/login.keyring": SECRET,
    ".local/share/pipx/venvs/pyflakes/pip.conf": PIP_INDEX,
    ".local/share/uv/credentials/credentials.toml": f"# {SECRET}\n",
    ".npm-global/etc/npmrc": NPM_TOKEN,
    ".npmrc": NPM_TOKEN,
    ".nvm/versions/node/v22/etc/npmrc": NPM_TOKEN,
    ".ssh/id_ed25519": SECRET,
    "miniforge3/.condarc": CONDA_CHANNEL,
    "miniforge3/envs/data/.condarc": CONDA_CHANNEL,
    "miniforge3/envs/data/conda-meta/state": f'{{"env_vars": {{"KEY": "{SECRET}"}}}}',
}
SEARCH_PATH = [".local/bin", ".npm-global/bin", ".nvm/versions/node/v22/bin", "miniforge3/condabin"]
LOCAL = "--no-index --find-links wheels"

CLONE = """git init -q ../seed; cd ../seed; mkdir web; echo 1 > web/a; echo 1 > top; git add .; git commit -qm first
    git branch topic; git clone -q --bare . ../remote.git; cd ../project; git clone -q ../remote.git ."""
SUBMODULE = f"{CLONE}; git -c protocol.file.allow=always submodule add -q ~/work/remote.git part; git commit -qm part"
COMMIT = "echo 2 > new; touch .env; git add -A; git st -s; git commit -qm work; git log --format='%an %ae %s' --stat"
PACKAGE = """mkdir dep; echo '{"name": "dep", "version": "1.0.0"}' > dep/package.json; echo 'console.log(7)' > dep/index.js
    echo '{"scripts": {"go": "node -r dep -p process.version"}, "dependencies": {"dep": "file:dep"}}' > package.json"""
CRATE = r"""printf '[workspace]\n[package]\nname = "a"\nedition = "2024"' > Cargo.toml
    mkdir src; echo 'fn main() { println!("7") }' > src/main.rs"""
UV_PROJECT = f"""uv init -q --bare --python 3.13; uv venv -q --managed-python; grep -q share/uv .venv/pyvenv.cfg
    uv pip install -q {LOCAL} six"""

# What the user has done before, and the commands to compare.
CASES = {
    "git-commit": (CLONE, COMMIT),
    "git-subdirectory": (f"{CLONE}; cd web", f"{COMMIT}; git mv a ../b; git stash -q; git status -s"),
    "git-worktree": (
        f"{CLONE}; git worktree add -q ../second; cd ../second/web",
        f"{COMMIT}; git push -qu origin HEAD",
    ),
    "git-in-submodule": (f"{SUBMODULE}; cd part", f"{COMMIT}; git switch -q topic"),
    "git-submodule-update": (
        f"{SUBMODULE}; git clone -q . ../fresh; cd ../fresh",
        "git -c protocol.file.allow=always submodule update -q --init; cat part/top",
    ),
    "git-branches": (
        CLONE,
        f"""git switch -q topic; git switch -qc 'fix/a#"b'; {COMMIT}; git push -qu origin HEAD; git branch -m renamed
        git fetch -q; git pull -q; git branch -qd topic; git remote add fork git@example.com:a/b.git; git status -sb""",
    ),
    "git-maintenance": (
        f"{CLONE}; git worktree add -q ../second; git worktree add -q old; mkdir old/.vscode",
        "git worktree remove old; git worktree add -q inner; git worktree prune; git gc -q; git fsck; ls .git/worktrees",
    ),
    "git-hooks": (f"{CLONE}; echo 'echo > hooked' > .git/hooks/pre-commit; chmod +x .git/hooks/*", f"{COMMIT}; ls"),
    "git-husky": (f"{CLONE}; husky; echo 'touch hooked' > .husky/pre-commit", f"husky; {COMMIT}; ls hooked"),
    "git-copies": (CLONE, "mkdir copy; cp -a .git copy; git -C copy remote remove origin; git remote"),
    "git-init": ("", f"git init -q; git config --global user.name; {COMMIT}"),
    "python-venv": ("", f"python3 -m venv v; v/bin/pip install -q {LOCAL} six; v/bin/pip freeze"),
    "python-outside-venv": (
        f"uv venv -q --python 3.13 ../v; . ../v/bin/activate; uv pip install -q {LOCAL} six",
        "python -c 'import six, ssl; print(six)'",
    ),
    "pip-user": ("", "pipx --version"),
    "pipx": ("", "pyflakes --version"),
    "uv-tool": ("", "pycodestyle --version"),
    "uv-run": (UV_PROJECT, "uv run -q --offline python -c 'import six, sys; print(six, sys.version)'"),
    "uv-new": ("", f"{UV_PROJECT}; uv pip freeze"),
    "npm": (PACKAGE, "npm install --offline --silent; npm run --silent go; npm --version; semver -i 1.2.3"),
    "pnpm": (PACKAGE, "pnpm install --offline --silent; pnpm --silent go"),
    # The check for a newer yarn runs in the background, and warns only if it fails before yarn exits.
    "yarn": (PACKAGE, "echo disable-self-update-check true > .yarnrc; yarn --offline --silent; yarn --silent go"),
    "cargo": (CRATE, "cargo run -q --offline; rustc --version; rustup show active-toolchain"),
    "conda": ("", "conda list -n data --export; conda run -n data jq -n 1+1"),
    "conda-activated": (". ~/miniforge3/bin/activate", "python -c 'import sqlite3, ssl, sys; print(sys.prefix)'"),
}
# Always runs outside, to compare what the commands have left behind.
AFTERWARDS = """if git rev-parse 2>/dev/null; then git status -sb; git branch -a; git config --local --list | sort; fi
    find ~/work -name '*.quarantined-*'"""


@pytest.fixture(scope="module")
def laptop(site, tmp_path_factory):
    # These mounts exist only in the suite's namespace, and keep the installed home as it is.
    home, layers = HERE / "home", tmp_path_factory.mktemp("layers")
    subprocess.run(["mount", "-t", "tmpfs", "tmpfs", layers], check=True)
    for name in "upper", "work":
        (layers / name).mkdir()
    options = f"lowerdir={home},upperdir={layers}/upper,workdir={layers}/work"
    subprocess.run(["mount", "-t", "overlay", "-o", options, "overlay", home], check=True)

    with new_laptop(site, home) as laptop:
        laptop.variables["PATH"] = ":".join([*(f"{home}/{name}" for name in SEARCH_PATH), laptop.variables["PATH"]])
        laptop.variables["GIT_CEILING_DIRECTORIES"] = str(home)
        laptop.start_working()
        laptop.run(f"""PIP_NO_INDEX=1 PIP_FIND_LINKS=~/wheels UV_OFFLINE=1 UV_FIND_LINKS=~/wheels pipx install pyflakes
            uv tool install --python 3.13 {LOCAL} pycodestyle
            git config --global alias.st status; git config --global http.extraHeader 'Authorization: {SECRET}'
            git config --global url.https://{SECRET}@example.com/.insteadOf https://example.com/""")
        install_rust(laptop)
        laptop.write(".config/git/ignore", ".env\nwheels\n")
        for name, text in SECRETS.items():
            laptop.write(name, text)
        yield laptop


def install_rust(laptop):
    """Gives the user the rustup and the toolchain that build this project."""
    toolchain = subprocess.check_output(["rustc", "--print", "sysroot"], text=True).strip()
    name = os.path.basename(toolchain)
    shutil.copy(shutil.which("rustup"), laptop.home / ".cargo/bin")
    laptop.run(f"mkdir -p .rustup/toolchains/{name}; ln -s rustup .cargo/bin/cargo; ln -s rustup .cargo/bin/rustc")
    subprocess.run(["mount", "--bind", "-o", "ro", toolchain, laptop.home / ".rustup/toolchains" / name], check=True)
    laptop.run(f"rustup default {name}")


@pytest.mark.parametrize("case", CASES)
def test_commands_give_the_same_result_inside(laptop, case):
    before, commands = CASES[case]

    def result(script):
        done = laptop.attempt(f"""rm -rf work; mkdir -p work/project work/remote.git; cd work/project
            {before if "git" in case else f"cp -r ~/wheels .; {before}"}
            touch ~/work/started
            {script}
            {AFTERWARDS}""")
        assert done.returncode == 0
        return done

    outside = result(commands)
    inside = result(isolated(commands, "--write ~/work/remote.git"))
    assert outside.stdout.strip()
    assert inside.stdout == outside.stdout
    assert inside.stderr == outside.stderr
    changed = laptop.run(
        r"find . -mindepth 1 \( -path ./work -o -path ./.evermint \) -prune -o -cnewer work/started -print"
    )
    # The temporary home was below these.
    assert set(changed.split()) <= {"./.local/state", "./.local/state/evermint", "./.local/state/evermint/homes"}


def test_the_secrets_beside_the_tools_are_hidden_and_the_tools_are_read_only(laptop):
    # The pattern does not match the command line that contains it.
    search = f"{{ cd; cat {' '.join(SECRETS)} 2>/dev/null || true; git config --list; env; }} | grep -o 'planted-[s]ecret' | wc -l"
    assert int(laptop.run(search)) == len(SECRETS) + 2

    start = "mkdir -p work/empty; cd work/empty; . ~/miniforge3/bin/activate data; "
    assert laptop.run(start + isolated(search)) == "0\n"
    assert laptop.run(start + isolated("find ~ -path ~/work/empty -prune -o -type f -writable -print")) == f"{laptop.home}/.gitconfig\n"
