"""With --clone, an isolated program cannot change the user's checkout, and its work arrives in new branches."""

import re
import signal

import pytest
from laptop import MONITOR, hook, isolated, paused

CLONES = "ls ~/.local/state/evermint/clones"
CHECKOUT = "git status --short; git rev-parse HEAD; cat .git/config web/page; ls -A . .git/hooks"


@pytest.fixture(autouse=True)
def _no_earlier_clones(laptop):
    laptop.run("rm -rf ~/.local/state/evermint/clones ~/.local/state/evermint/homes")


def branches(output):
    return re.findall(r"work is in the branch (isolated/[\w.]+/.*)", output)


def in_clone(laptop, script, options=""):
    """Runs a script in the clone named `task`."""
    done = laptop.attempt(isolated(script, f"--clone task {options}"))
    assert done.returncode == 0
    return done


def test_commits_and_uncommitted_changes_arrive_and_the_checkout_stays_as_it_is(laptop):
    laptop.run("echo mine >> web/page; git branch untouched")
    before = laptop.run(CHECKOUT)

    script = """git switch -qc fix; echo fixed > page; git commit -qam fix
        git switch -q main; echo {} > ../.mcp.json"""
    fix, main = branches(laptop.run("cd web; " + isolated(script, "--clone")))

    assert laptop.run(CHECKOUT) == before
    assert laptop.run(f"git show {fix}:web/page {main}:.mcp.json") == "fixed\n{}\n"
    assert laptop.run(f"git log -1 --format=%an {fix}") == "Developer\n"


def test_a_run_without_changes_adds_no_branch(laptop):
    laptop.run("git remote add origin https://example.com/a.git; echo secret > untracked; echo 2 >> web/page; git stash -q")
    done = in_clone(laptop, "git remote get-url origin; ls; git stash list")
    assert done.stdout == "https://example.com/a.git\nweb\n"
    assert "uncommitted changes and ignored files are not in it" in done.stderr
    assert laptop.run("git branch") == "* main\n"


def test_nothing_of_the_program_runs_outside_even_while_the_user_works(laptop):
    laptop.run("git clone -q --bare . ../origin.git; git remote add origin $PWD/../origin.git")
    plant = f"""git config {MONITOR}; {hook(".git/hooks/post-commit")}; {hook(".git/hooks/reference-transaction")}
        git config filter.planted.clean 'touch ~/ran; cat'; echo '* filter=planted' > .gitattributes"""

    with paused(laptop, plant, plant, "--clone task") as agent:
        laptop.run("git push -qu origin main; git config core.editor vi; git status; git commit --allow-empty -m mine")
    assert agent.returncode == 0

    in_clone(laptop, "echo again > web/page")
    inside = laptop.attempt("cd ~/.local/state/evermint/clones/*; " + isolated("touch new", "--clone"))
    assert "is a clone already" in inside.stderr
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
    assert f"clones/{kept}\n" in output
    assert laptop.run(isolated(f"{CLONES} -A", "--read ~/.local")) == ""


def test_a_linked_worktree_and_a_detached_head_are_cloned(laptop):
    script = "git commit -q --allow-empty -m work"
    (branch,) = branches(laptop.run("git worktree add -q --detach ../second; cd ../second; " + isolated(script, "--clone")))
    assert laptop.run(f"git log --format=%s {branch}") == "work\nfirst\n"


def test_read_adds_an_untracked_path(laptop):
    laptop.run("echo .env >> .git/info/exclude; echo value > .env")
    assert in_clone(laptop, "cat .env; test ! -w .env", "--read .env").stdout == "value\n"
    assert laptop.run("git branch") == "* main\n"


@pytest.mark.parametrize(
    ("before", "options", "cause"),
    [
        ("rm -rf .git", "", "needs a git checkout"),
        ("find .git/objects -type f -delete", "", "fatal: "),
        ("", "--write web", "cannot write to"),
        ('git clone -q . ../other; rm -rf .git; echo "gitdir: $PWD/../other/.git" > .git', "", "outside the project"),
        ("git clone -q . ../other; echo $PWD/../other/.git/objects > .git/objects/info/alternates", "", "borrows"),
    ],
)
def test_a_project_that_cannot_be_cloned_safely_is_refused(laptop, before, options, cause):
    done = laptop.attempt(f"{before}\n{isolated('echo ran', f'--clone {options}')}")
    assert (done.returncode, done.stdout) == (1, "")
    assert cause in done.stderr


def test_a_path_of_read_is_ignored_only_in_that_run(laptop):
    laptop.run("echo value > local.env")
    in_clone(laptop, "echo /own >> .git/info/exclude", "--read web --read local.env")
    in_clone(laptop, "test ! -e local.env; touch own web/new")
    assert laptop.run("git diff --name-only ...isolated/task/main") == "web/new\n"


def test_a_file_that_git_crypt_would_encrypt_is_neither_committed_nor_exported(laptop):
    laptop.run("""git-crypt init; echo '*.secret filter=git-crypt' > .gitattributes; echo old | tee a.secret b.secret
        git add .; git commit -qm secrets""")
    script = """echo plain | tee new.secret a.secret; touch b.secret; git status; git diff
        if git add new.secret || git commit -qam all; then exit 1; fi
        git add b.secret; echo 1 > committed; git add committed; git commit -qm work; echo 2 > web/page"""

    messages = in_clone(laptop, script).stderr
    assert re.findall(r"(\S+) is only in the clone", messages) == ["new.secret", "a.secret"]
    assert laptop.run("git diff --name-only ...isolated/task/main") == "committed\nweb/page\n"
    assert in_clone(laptop, "cat new.secret a.secret").stdout == "plain\nplain\n"


def test_each_plain_clone_is_fresh_and_the_printed_directions_work(laptop):
    output = laptop.run(isolated("echo first > note", "--clone"))
    laptop.run(isolated("test ! -e note", "--clone"))
    laptop.run(isolated("grep first note", re.search(r"with (--clone \w+)", output)[1]))

    laptop.run(re.search("rm -rf .*", output)[0])
    assert len(laptop.run(CLONES).split()) == 1


def test_the_next_run_finds_the_clone_as_the_program_left_it(laptop):
    state = "git status --short --ignored --branch; git branch -v; git stash list; git tag; git diff --cached"
    work = """echo 2 > web/page; git stash -q; git tag v1; git init -q nested; git switch -q --detach
        echo built > .gitignore; touch built staged; git add staged; rm web/page"""
    first = in_clone(laptop, f"{work}; {state}")

    assert in_clone(laptop, state).stdout == first.stdout
    assert "nested/" in first.stderr
    assert laptop.run("git ls-tree -r --name-only isolated/task/detached-head") == ".gitignore\nstaged\n"


def test_the_user_can_merge_after_each_run(laptop):
    for n, ending in enumerate(["", "", "git add -A; git commit -qm work", "", "git commit -qam more"]):
        assert branches(in_clone(laptop, f"echo {n} > note; {ending}").stderr) == ["isolated/task/main"]
        merge = "git commit -q --allow-empty -m mine; git merge -q --no-edit isolated/task/main"
        assert laptop.run(f"{merge}; cat note") == f"{n}\n"

    in_clone(laptop, "true")
    assert laptop.run("git branch --no-merged") == ""


@pytest.mark.parametrize(
    ("users", "programs"),
    [
        ("git switch -q isolated/task/main", ""),
        ("git switch -q isolated/task/main; git commit -q --allow-empty -m mine; git switch -q main", ""),
        ("rm -rf ~/.local/state/evermint/clones/*", ""),
        ("", "git commit -q --amend -m reworded"),
    ],
)
def test_a_delivered_branch_is_never_overwritten(laptop, users, programs):
    in_clone(laptop, "echo 1 > web/page; git commit -qam one")
    before = laptop.run(f"{users}\ngit rev-parse isolated/task/main")

    (branch,) = branches(in_clone(laptop, f"echo 2 > web/page; {programs}").stderr)
    assert laptop.run(f"git rev-parse isolated/task/main; git show {branch}:web/page") == f"{before}2\n"


def test_the_work_arrives_after_the_user_has_pruned_the_commit_that_it_started_from(laptop):
    in_clone(laptop, "true")
    laptop.run("git commit -q --amend -m other; git reflog expire --expire=now --all; git gc -q --prune=now")
    in_clone(laptop, "echo work > note")
    assert laptop.run("git show isolated/task/main:note") == "work\n"


def test_a_repository_without_commits_gets_the_work(laptop):
    laptop.run("rm -rf .git; git init -q")
    for n in 1, 2:
        in_clone(laptop, f"echo {n} >> note")
    assert laptop.run("git show isolated/task/main:note") == "1\n2\n"


def test_one_run_uses_a_clone_at_a_time_and_a_killed_one_loses_nothing(laptop):
    with paused(laptop, "echo work > note; touch .git/index.lock", "", "--clone task") as agent:
        second = laptop.attempt(isolated("echo ran", "--clone task"))
        assert (second.returncode, second.stdout) == (1, "")
        assert "another run is using the clone" in second.stderr
        laptop.run(isolated("test ! -e note", "--clone other"))
        agent.send_signal(signal.SIGKILL)

    in_clone(laptop, "git add note")
    assert laptop.run("git show isolated/task/main:note") == "work\n"


@pytest.mark.parametrize("options", ["", "--keep-home"])
@pytest.mark.parametrize(
    "rule",
    [
        "echo local.env > ~/ignored; git config --global core.excludesFile ~/ignored",
        "mkdir -p ~/.config/git; echo local.env > ~/.config/git/ignore",
        "echo local.env >> .git/info/exclude",
        "echo local.env > mine; git config core.excludesFile mine",
    ],
)
def test_the_users_ignore_rules_apply(laptop, rule, options):
    laptop.run(rule)
    in_clone(laptop, "touch local.env note", options)
    laptop.run("rm -f ~/ignored ~/.config/git/ignore; git config --global --unset core.excludesFile || true")
    assert laptop.run("git diff --name-only ...isolated/task/main") == "note\n"


LFS = "git lfs install --local; git lfs track '*.png'; echo old > old.png; git add .; git commit -qm picture"


def test_lfs_files_reach_the_clone_and_return_without_a_server(laptop):
    laptop.run(f"{LFS}; echo newer > old.png; git commit -qam newer")
    script = """cat old.png; git checkout -q HEAD^ old.png; cat old.png
        echo one > committed.png; git add .; git commit -qm more; echo two > loose.png"""
    assert in_clone(laptop, script).stdout == "newer\nold\n"

    laptop.run("rm -rf ~/.local/state/evermint/clones/*; git merge isolated/task/main; git lfs fsck")
    assert laptop.run("git lfs ls-files --name-only | xargs cat") == "one\ntwo\nold\n"


@pytest.mark.parametrize("plant", ["echo other >", "ln -s ~/private/notes"])
def test_a_false_lfs_object_does_not_reach_the_users_store(laptop, plant):
    oid = laptop.run("sha256sum ~/private/notes").split()[0]
    path = f".git/lfs/objects/{oid[:2]}/{oid[2:4]}/{oid}"
    assert oid in in_clone(laptop, f"touch note; mkdir -p $(dirname {path}); {plant} {path}").stderr
    laptop.run(f"test ! -e {path}")


@pytest.mark.parametrize("link", ["settings", ".git/info"])
def test_a_link_from_an_earlier_run_leads_no_write_out_of_the_clone(laptop, link):
    laptop.run("mkdir settings; touch settings/local")
    in_clone(laptop, f"rm -rf {link}; ln -s ~/private {link}")
    assert "is a link" in laptop.attempt(isolated("true", "--clone task --read settings/local")).stderr
    assert laptop.run("ls ~/private") == "notes\n"


@pytest.mark.parametrize("options", ["blob:none", "tree:0", "blob:none --sparse", "blob:none --depth 1"])
def test_a_partial_clone_is_cloned_without_its_remote(laptop, options):
    laptop.run(f"""echo 1 | tee top web/page; git add .; git commit -qm second; git config uploadpack.allowFilter true
        git clone -q --filter={options} file://$PWD ../partial; mv .git ../unreachable""")
    laptop.directory = laptop.directory.parent / "partial"

    assert in_clone(laptop, "ls; echo 2 >> top").stdout == laptop.run("ls")
    assert laptop.run("git merge -q isolated/task/main; cat top; git ls-files") == "1\n2\ntop\nweb/page\n"


@pytest.fixture
def encrypted(laptop):
    """A project with a file that a filter in the global configuration encrypts."""
    laptop.run("""git config --global filter.crypt.clean base64; git config --global filter.crypt.smudge 'base64 -d'
        git config --global filter.crypt.required true; echo '*.secret filter=crypt' > .gitattributes
        echo made-up-password > './-d b.secret'; git add .; git commit -qm secret""")
    yield laptop
    laptop.run("git config --global --remove-section filter.crypt")


@pytest.mark.parametrize("options", ["", "--keep-home --read ~/.gitconfig"])
@pytest.mark.parametrize("script", ["", "touch ./*.secret", "touch ./*.secret; git commit -qam all"])
def test_a_global_filter_changes_no_file_that_the_program_has_not_edited(encrypted, script, options):
    done = in_clone(encrypted, f"echo 2 > web/page; {script}", options)
    assert encrypted.run("git diff --name-only ...isolated/task/main") == "web/page\n"
    assert "warning" not in done.stderr


def test_a_file_that_was_decrypted_at_the_checkout_is_not_exported_without_its_filter(encrypted):
    assert in_clone(encrypted, "cat ./*.secret", "--keep-home --read ~/.gitconfig").stdout == "made-up-password\n"
    in_clone(encrypted, "git read-tree HEAD; echo 2 > web/page")
    assert encrypted.run("git diff --name-only ...isolated/task/main") == "web/page\n"


def test_an_edit_of_a_file_with_a_filter_is_exported_if_the_clone_has_the_filter(encrypted):
    in_clone(encrypted, "echo other > './-d b.secret'", "--keep-home --read ~/.gitconfig")
    assert encrypted.run("git merge -q isolated/task/main; cat ./*.secret") == "other\n"


@pytest.mark.parametrize("first", ["", "echo 2 > web/page; git commit -qam second"])
@pytest.mark.parametrize("ending", ["", "git switch -q main", "git switch -q main; touch more"])
def test_merging_all_branches_keeps_a_file_that_the_program_has_moved_to_another_branch(laptop, first, ending):
    in_clone(laptop, f"echo work > note; {first}")
    laptop.run("git merge -q isolated/task/main")

    named = branches(in_clone(laptop, f"git switch -qc feature; git add .; git commit -qm feature; {ending}").stderr)
    if "more" not in ending:
        assert named == ["isolated/task/feature"]
    for branch in named + branches(in_clone(laptop, "git switch -q main").stderr):
        assert laptop.run(f"git merge -q --no-edit {branch}; cat note") == "work\n"


def test_a_merge_deletes_an_uncommitted_file_that_the_program_has_deleted(laptop):
    for script in "echo work > note", "rm note":
        in_clone(laptop, script)
        laptop.run("git merge -q isolated/task/main")
    assert laptop.run("ls") == "web\n"


def test_each_named_clone_keeps_its_own_copy_of_the_projects_home(laptop):
    laptop.run(isolated("echo project > ~/history; ln -s ~/private/notes ~/link", "--keep-home"))
    for name in "search", "billing":
        output = laptop.run(isolated(f"echo {name} >> ~/history; test -L ~/link", f"--clone {name} --keep-home"))
        assert "warning" not in output
    laptop.run(re.search("conversations: (rm -rf .*)", output)[1])

    for options, history in [("--clone search", "project\nsearch\n"), ("--clone billing", "project\n"), ("", "project\n")]:
        assert laptop.attempt(isolated("cat ~/history", f"--keep-home {options}")).stdout == history
