"""With --clone, an isolated program cannot change the user's checkout, and its work arrives in new branches."""

import re

import pytest
from laptop import MONITOR, hook, isolated, paused

CLONES = "ls -A ~/.local/state/evermint/clones"
CHECKOUT = "git status --short; git rev-parse HEAD; cat .git/config web/page; ls -A . .git/hooks"


@pytest.fixture(autouse=True)
def _no_earlier_clones(laptop):
    laptop.run("rm -rf ~/.local/state/evermint/clones")


def branches(output):
    return re.findall(r"work is in the branch (isolated/\w+/.*)", output)


def test_commits_and_uncommitted_changes_arrive_and_the_checkout_stays_as_it_is(laptop):
    laptop.run("echo mine >> web/page; git branch untouched")
    before = laptop.run(CHECKOUT)

    script = """git switch -qc fix; echo fixed > page; git commit -qam fix
        git switch -q main; echo {} > ../.mcp.json"""
    fix, main = branches(laptop.run("cd web; " + isolated(script, "--clone")))

    assert laptop.run(CHECKOUT) == before
    assert laptop.run(f"git show {fix}:web/page {main}:.mcp.json") == "fixed\n{}\n"
    assert laptop.run(f"git log -1 --format=%an {fix}; {CLONES}") == "Developer\n"


def test_a_run_without_changes_leaves_nothing(laptop):
    laptop.run("git remote add origin https://example.com/a.git; echo secret > untracked; echo 2 >> web/page; git stash -q")
    output = laptop.run(isolated("git remote get-url origin; ls; git stash list", "--clone"))
    assert output == "https://example.com/a.git\nweb\n"
    assert laptop.run(f"git branch; {CLONES}") == "* main\n"


def test_nothing_of_the_program_runs_outside_even_while_the_user_works(laptop):
    laptop.run("git clone -q --bare . ../origin.git; git remote add origin $PWD/../origin.git")
    plant = f"""git config {MONITOR}; {hook(".git/hooks/post-commit")}
        git config filter.planted.clean 'touch ~/ran; cat'; echo '* filter=planted' > .gitattributes"""

    with paused(laptop, plant, plant, "--clone") as agent:
        laptop.run("git push -qu origin main; git config core.editor vi; git status; git commit --allow-empty -m mine")
    assert agent.returncode == 0
    assert laptop.run("git status --short; git config core.editor; test ! -e ~/ran") == "vi\n"


def test_the_program_cannot_damage_the_users_objects(laptop):
    laptop.attempt(isolated("chmod -R u+w .git; find .git/objects -type f -exec truncate -s 0 {} +", "--clone"))
    assert laptop.run("git fsck --no-progress; git show HEAD:web/page") == "text"


@pytest.mark.parametrize(
    "script",
    ["echo 2 > web/page; git stash -q", "git tag v1", "git worktree add -q second", "rm -rf .git; touch work"],
)
def test_a_clone_with_work_that_cannot_be_fetched_is_kept_and_hidden_from_later_runs(laptop, script):
    output = laptop.run(isolated(script, "--clone"))
    (kept,) = laptop.run(CLONES).split()
    assert f"clones/{kept}, because" in output
    assert laptop.run(isolated(CLONES, "--read ~/.local")) == ""


def test_a_linked_worktree_and_a_detached_head_are_cloned(laptop):
    script = "git commit -q --allow-empty -m work"
    (branch,) = branches(laptop.run("git worktree add -q --detach ../second; cd ../second; " + isolated(script, "--clone")))
    assert laptop.run(f"git log --format=%s {branch}") == "work\nfirst\n"


def test_read_adds_an_untracked_path(laptop):
    laptop.run("echo .env >> .git/info/exclude; echo value > .env")
    output = laptop.run(isolated("cat .env; test ! -w .env", "--clone --read .env"))
    assert output == "value\n"


@pytest.mark.parametrize(
    ("before", "options", "cause"),
    [
        ("rm -rf .git", "", "needs a git checkout"),
        ("", "--write web", "cannot write to"),
        ('git clone -q . ../other; rm -rf .git; echo "gitdir: $PWD/../other/.git" > .git', "", "outside the project"),
        ("git clone -q . ../other; echo $PWD/../other/.git/objects > .git/objects/info/alternates", "", "borrows"),
    ],
)
def test_a_project_that_cannot_be_cloned_safely_is_refused(laptop, before, options, cause):
    done = laptop.attempt(f"{before}\n{isolated('echo ran', f'--clone {options}')}")
    assert (done.returncode, done.stdout) == (1, "")
    assert cause in done.stderr
