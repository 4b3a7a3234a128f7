"""The user and an isolated program work in the same checkout, and neither loses work."""

import os
import random
import signal
import subprocess
from pathlib import Path

import pytest
from laptop import MONITOR, files_to_review, hook, isolated, paused
from sandbox import HERE

# Everything that the user may have changed. The program works only in the directory `program`.
USERS_WORK = """find . -path ./.git -prune -o -path ./program -prune -o -type f -print | sort | xargs sha256sum
    git config --local --list | grep -v '^branch.program' | sort; ls .git/hooks; git log --format=%s --grep=^user"""

USERS_STEPS = [
    "echo {n} >> web/page; git commit -qm 'user {n}' web/page",
    "mkdir -p .idea; echo {n} > .idea/workspace.xml",
    "mkdir -p .vscode; echo {n} > new; mv new .vscode/settings.json",
    "echo {n} > .mcp.json; git add .mcp.json; git commit -qm 'user {n}' .mcp.json",
    "echo {n} > .envrc",
    "git config user.signingkey KEY{n}",
    "git config alias.l{n} 'log --oneline'",
    "git remote add remote{n} https://example.com/{n}.git",
    "git branch user{n}; git push -qu origin user{n}",
    "git config branch.main.description 'step {n}'; git config http.sslVerify true",
    "echo true > .git/hooks/post-{n}",
    """(cd ../colleague; echo {n} > .pre-commit-config.yaml; git add .; git commit -qm {n}; git push -q origin HEAD:team)
        git fetch -q origin; git restore --source origin/team .pre-commit-config.yaml""",
]
PROGRAMS_STEPS = [
    "echo {n} > program/{n}; git add program; git commit -qm 'program {n}' program",
    "git branch program{n}; git branch -q --set-upstream-to main program{n}",
    "git status --short; git gc -q; git worktree prune",
]


def add_remote(laptop):
    laptop.run("""git clone -q --bare . ../origin.git; git clone -q ../origin.git ../colleague
        git remote add origin $PWD/../origin.git; git fetch -q""")


def push_from_colleague(laptop, script):
    laptop.run(f"(cd ../colleague; {script}; git add .; git commit -qm theirs; git push -q); git fetch -q")


@pytest.mark.parametrize("seed", range(4))
def test_interleaved_work_leaves_the_users_part_as_it_would_be_without_the_program(laptop, seed):
    choose = random.Random(seed).choice
    steps = [(choose(USERS_STEPS).format(n=n), choose(PROGRAMS_STEPS).format(n=n)) for n in range(15)]
    add_remote(laptop)
    laptop.run("""mkdir program; for clone in . ../colleague; do git -C $clone remote set-url origin ../origin.git; done
        cp -a .. ../../alone-$(basename ${PWD%/*})""")
    alone = "cd ../../alone-$(basename ${PWD%/*})/project\n"
    expected = laptop.run(alone + "\n".join([*(users for users, _ in steps), USERS_WORK]))

    shell = laptop.shell("exec " + isolated('echo; while read -r step; do eval "$step" >&2; echo; done'))
    with subprocess.Popen(**shell, stdin=subprocess.PIPE, stdout=subprocess.PIPE, start_new_session=True) as agent:
        assert agent.stdout.readline()
        for users, programs in steps:
            laptop.run(users)
            print(programs, file=agent.stdin, flush=True)
            assert agent.stdout.readline(), programs
        agent.communicate(timeout=120)

    assert agent.returncode == 0
    assert laptop.run(USERS_WORK) == expected


PLANT = f"""set +e; git config {MONITOR}; cp .git/config new; mv new .git/config; rm -rf .git/config .git/evermint-config
    mkdir -p .claude; echo planted > .claude/settings.json; true"""
IS_CLEAN = "git status --short --untracked-files=no; test ! -e ~/ran; test ! -e .claude/settings.json"
IS_RESTORED = "test ! -L .git/config; test ! -e .git/evermint-config; test ! -e .claude"


def step(agent, script):
    """Lets a program of `stepwise` run one line."""
    print(script.replace("\n", ";"), file=agent.stdin, flush=True)
    assert agent.stdout.readline(), script


def stepwise(laptop):
    shell = laptop.shell("exec " + isolated('while read -r step; do eval "$step" >&2; echo; done'))
    return subprocess.Popen(**shell, stdin=subprocess.PIPE, stdout=subprocess.PIPE, start_new_session=True)


@pytest.mark.parametrize("users", ["git push -qu origin main", "git config core.editor vi", "git clean -qfd"])
def test_the_users_work_during_a_run_lifts_no_protection(laptop, users):
    add_remote(laptop)
    with stepwise(laptop) as agent:
        step(agent, "true")
        config = laptop.run(f"{users}; git config --local --list")
        step(agent, PLANT)
        laptop.run(IS_CLEAN)
    assert laptop.run(f"{IS_RESTORED}; git config --local --list") == config


def test_the_end_of_one_run_lifts_no_protection_of_another(laptop):
    with stepwise(laptop) as first, stepwise(laptop) as second:
        step(second, "true")
        step(first, "git config branch.main.remote .")
        first.communicate(timeout=60)
        laptop.run(f"git config core.editor vi; {isolated('true')}")
        step(second, PLANT)
        laptop.run(IS_CLEAN)
    settings = "git config branch.main.remote; git config core.editor"
    assert laptop.run(f"{IS_RESTORED}; {settings}") == ".\nvi\n"


@pytest.mark.parametrize("mount", ["--bind", "--ro-bind"])
def test_a_program_can_start_a_sandbox_of_its_own(laptop, mount):
    """Codex runs each of its commands in one."""
    nested = f"bwrap --unshare-user {mount} / / --dev /dev git config core.bare"
    assert laptop.run(isolated(nested)) == "false\n"


def test_git_works_after_a_crash_and_the_next_run_cleans_up(laptop):
    with stepwise(laptop) as agent:
        step(agent, PLANT)
        # Unlike a killed agent, a power cut leaves nobody who could check the project.
        children = " ".join(path.read_text() for path in Path(f"/proc/{agent.pid}/task").glob("*/children")).split()
        for pid in [agent.pid, *map(int, children)]:
            os.kill(pid, signal.SIGSTOP)
        for pid in [*map(int, children), agent.pid]:
            os.kill(pid, signal.SIGKILL)

    assert laptop.run(f"rm new; test -L .git/config; {IS_CLEAN}; git status --short; git config core.editor vi") == ""
    laptop.run(isolated("git config core.editor"))
    assert laptop.run(f"{IS_RESTORED}; git config core.editor") == "vi\n"


def test_a_new_address_for_a_remote_is_reported_after_an_editor_has_replaced_the_configuration(laptop, capfd):
    add_remote(laptop)
    with paused(laptop, "", f"git remote set-url origin https://other.example/a.git; git config {MONITOR}"):
        laptop.run("sed -i '$a # edited' .git/config")
    assert "remote.origin.url in .git/config changed" in capfd.readouterr().err
    laptop.run(f"{IS_CLEAN}; {IS_RESTORED}; grep edited .git/config")


@pytest.mark.parametrize("setup", ["git-crypt init", "git config filter.git-crypt.clean base64"])
def test_a_filter_that_the_user_sets_up_during_a_run_stays(laptop, setup):
    laptop.run("echo '*.secret filter=git-crypt' > .gitattributes")
    with paused(laptop, "", ""):
        laptop.run(setup)
    assert "plain" not in laptop.run("echo plain > db.secret; git add db.secret; git cat-file -p :db.secret | cat -v")


@pytest.mark.parametrize("setup", ["git-crypt init", "git config filter.git-crypt.clean base64"])
def test_git_fails_instead_of_committing_plain_text_after_a_filter_of_a_nested_repository_was_reverted(laptop, setup):
    laptop.run("git init -q nested; echo '*.secret filter=git-crypt' > nested/.gitattributes")
    with paused(laptop, "", ""):
        laptop.run(f"cd nested; {setup}")

    laptop.directory /= "nested"
    added = laptop.attempt("echo plain > db.secret; git add db.secret")
    assert added.returncode != 0
    assert "git-crypt" in added.stderr
    laptop.run("mv .git/config.quarantined-* .git/config; git add db.secret; ! git cat-file -p :db.secret | grep -q plain")


@pytest.mark.parametrize(
    "hooks",
    ["", "mkdir -p .husky/_; git config core.hooksPath .husky/_", f"{hook('.githooks/pre-push')}; git config core.hooksPath .githooks"],
)
def test_a_commit_after_a_switch_does_not_undo_the_branchs_protected_files(laptop, hooks):
    laptop.run(f"""{hooks}
        mkdir .claude; echo old | tee .claude/settings.json .claude/gone; git add .; git commit -qm settings
        git switch -qc theirs; echo new | tee .claude/settings.json .claude/added; rm .claude/gone
        git add .; git commit -qm theirs; git switch -q main""")

    refused = laptop.attempt(isolated("git switch -q theirs || true; echo 2 > web/page; git add -A; git commit -nqm work"))
    assert refused.returncode != 0
    (remedy,) = [line for line in refused.stderr.splitlines() if line.startswith("git restore")]
    # The files are still outdated in the next run.
    laptop.run(isolated(f"if git commit -qam work; then exit 1; fi; {remedy}; git commit -qm work"))
    assert laptop.run("git show --format= --name-only") == "web/page\n"


def test_a_program_commits_the_users_own_edit_of_a_protected_file(laptop):
    laptop.run("""mkdir .vscode; echo old > .envrc; git add .; git commit -qm settings
        echo new | tee .envrc .vscode/added""")
    laptop.run(isolated("git add -A; git commit -qm all"))
    assert laptop.run("git show --format= --name-only") == ".envrc\n.vscode/added\n"


def test_a_protected_file_that_the_user_has_saved_is_reported_and_kept(laptop, capfd):
    laptop.run("touch .envrc .mcp.json")
    with paused(laptop, "", ""):
        laptop.run("rm .envrc; echo mine > .envrc; echo mine >> .mcp.json")
    assert files_to_review(capfd.readouterr().err) == [".envrc"]
    assert laptop.run("cat .envrc .mcp.json") == "mine\nmine\n"


@pytest.mark.parametrize("protected", [".vscode/settings.json", ".mcp.json"])
@pytest.mark.parametrize(
    "command",
    [
        "git merge origin/main",
        "git pull origin main",
        "git commit --allow-empty -m mine; git merge origin/main",
        "git commit --allow-empty -m mine; git rebase origin/main",
        "git commit --allow-empty -m mine; git pull --rebase origin main",
    ],
)
def test_git_refuses_before_it_would_stop_halfway_at_a_protected_file(laptop, protected, command):
    laptop.run(f"mkdir -p .vscode; touch {protected}; git add .; git commit -qm settings")
    add_remote(laptop)
    push_from_colleague(laptop, f"echo new | tee {protected} web/page added")

    done = laptop.attempt(isolated(command, "--read ../origin.git"))
    assert done.returncode != 0
    assert f"read-only in the sandbox:\n{protected}\n" in done.stderr
    assert laptop.run("git status --short; cat web/page; test ! -e .git/rebase-merge") == "text"


@pytest.mark.parametrize("command", ["rebase", "merge --no-edit"])
def test_git_works_as_usual_if_no_protected_file_changes(laptop, command):
    laptop.run(f"touch .mcp.json; git add .; git commit -qm settings; {hook('.git/hooks/post-commit')}")
    add_remote(laptop)
    push_from_colleague(laptop, "echo new > web/page")

    script = f"touch mine; git add mine; git commit -qm mine; test -e ~/ran; git {command} -q origin/main; rm ~/ran"
    assert laptop.run(f"{isolated(script)}; cat web/page; ls .git/hooks | grep -v sample") == "new\npost-commit\n"


def test_claude_code_can_add_its_first_worktree(laptop):
    laptop.run("mkdir .claude; touch .claude/settings.json")
    laptop.run(isolated("git worktree add -q .claude/worktrees/fix; test ! -w .claude/settings.json"))
    assert laptop.run("cat .claude/worktrees/fix/web/page") == "text"


@pytest.mark.parametrize("variable", ["NODE_EXTRA_CA_CERTS", "REQUESTS_CA_BUNDLE"])
def test_the_users_certificate_authority_stays_trusted_without_its_key(laptop, variable):
    laptop.run("openssl req -x509 -newkey rsa:2048 -noenc -subj /CN=company -keyout ~/both.pem -out ~/company.pem")
    laptop.run("cat ~/company.pem >> ~/both.pem")

    trusted = laptop.run(f"{variable}=~/both.pem " + isolated(f"cat ${variable}"))
    assert (laptop.home / "company.pem").read_text() in trusted
    assert "PRIVATE KEY" not in trusted


@pytest.mark.parametrize("first", ["outside", "inside"])
def test_pnpm_adds_packages_on_both_sides(laptop, first):
    subprocess.run(["cp", "-a", HERE / "pnpm", laptop.home], check=True)
    laptop.run("""echo {} > package.json; mkdir package
        for name in one two; do
            printf '{"name":"%s","version":"1.0.0"}' $name > package/package.json; tar czf $name.tgz package
        done""")

    one, two = (f"pnpm add --offline ./{name}.tgz" for name in ("one", "two"))
    steps = [one, isolated(two)] if first == "outside" else [isolated(one), two]
    laptop.run("\n".join(["PATH=~/pnpm/node_modules/.bin:$PATH", *steps, "ls node_modules/{one,two}/package.json"]))
