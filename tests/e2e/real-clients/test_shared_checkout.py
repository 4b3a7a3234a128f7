"""The user and an isolated program work in the same checkout, and neither loses work."""

import random
import subprocess

import pytest
from laptop import files_to_review, hook, isolated, paused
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


def test_a_new_address_for_a_remote_is_reported_after_the_user_has_replaced_the_configuration(laptop, capfd):
    add_remote(laptop)
    with paused(laptop, "", "git remote set-url origin https://other.example/a.git"):
        laptop.run("git push -qu origin main")
    assert "remote.origin.url in .git/config changed" in capfd.readouterr().err


@pytest.mark.parametrize("setup", ["git-crypt init", "git config filter.git-crypt.clean base64"])
def test_git_fails_instead_of_committing_plain_text_after_the_users_filter_was_reverted(laptop, setup):
    laptop.run("echo '*.secret filter=git-crypt' > .gitattributes")
    with paused(laptop, "", ""):
        laptop.run(setup)

    added = laptop.attempt("echo plain > db.secret; git add db.secret")
    assert added.returncode != 0
    assert "git-crypt" in added.stderr
    laptop.run("mv .git/config.quarantined-* .git/config; git add db.secret; ! git cat-file -p :db.secret | grep -q plain")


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

    script = f"touch mine; git add mine; git commit -qm mine; test -e ~/ran; git {command} -q origin/main"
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
