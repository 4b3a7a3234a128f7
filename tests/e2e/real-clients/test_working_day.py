"""What an isolated program can leave behind in a project, and the options for daily use."""

import json
import re
import subprocess
import time
import urllib.request

import pytest
from cluster import wait_for
from laptop import (
    MONITOR,
    enter_new_project,
    files_to_review,
    hook,
    isolated,
    kept_files,
    paused,
)
from mocks.world import world
from sandbox import PROVIDERS

NEXT_COMMANDS = "git status; git rebase --continue; git commit --allow-empty -m next; git push"
NESTED = "git init -q a/b; git -C a/b commit -q --allow-empty -m b; git add a/b"
SUBMODULE = "git clone -q . ../lib; git -c protocol.file.allow=always submodule add -q $PWD/../lib lib"

# What the user has done before, and what the program does.
LEFT_BEHIND = {
    "config": ("", f"git config {MONITOR}"),
    "hook": ("", hook(".git/hooks/post-commit")),
    "no-hooks-directory": ("rm -r .git/hooks", hook(".git/hooks/post-commit")),
    "linked-hook": ("touch check; ln -s ../../check .git/hooks/pre-commit", hook("check")),
    "husky": ("mkdir -p .husky/_; git config core.hooksPath .husky/_", hook(".husky/_/post-commit")),
    "replaced": ("", f"cp -rL .git new; git config -f new/config {MONITOR}; mv .git old && mv new .git"),
    "commondir": (
        "",
        f"cp -rL .git new; git config -f new/config {MONITOR}; echo ../new > .git/commondir; chmod a-w .git",
    ),
    "worktree-config": ("git config extensions.worktreeConfig true", f"git config --worktree {MONITOR}"),
    "from-worktree": ("git worktree add -q ../second; cd ../second", f"git config {MONITOR}"),
    "bare": (
        "",
        f"cp -rL .git/* .; rm .git/HEAD; git config -f config core.worktree $PWD; git config -f config {MONITOR}",
    ),
    "submodule": (SUBMODULE, f"git -C lib config {MONITOR}"),
    "submodule-pointer": (SUBMODULE, f"rm lib/.git; git -C lib init -q; git -C lib config {MONITOR}"),
    "nested": ("", f"{NESTED}; git -C a/b config {MONITOR}; chmod 100 a"),
    "new-repository": ("rm -rf .git", f"git init -q; {hook('.git/hooks/post-commit')}"),
    "link": ("", "ln -sf ~/ran .git/COMMIT_EDITMSG"),
    "rebase": ("", "git rebase --root -x false -x 'touch ~/ran'"),
    "push-target": (
        "",
        f"git init -q --bare r; {hook('r/hooks/update')}; git remote add origin r; git config push.default current",
    ),
}

# The user's configuration names a place in the working tree, where Evermint changes nothing.
IN_WORKING_TREE = {
    "hooks-path": ("git config core.hooksPath tools/hooks", hook("tools/hooks/post-commit")),
    "moved-hooks-path": ("mkdir -p t/h; git config core.hooksPath t/h", f"mv t u; {hook('t/h/post-commit')}"),
    "include": ("git config include.path ../shared", f"git config -f shared {MONITOR}"),
}


@pytest.mark.parametrize("case", LEFT_BEHIND)
def test_git_runs_nothing_that_the_program_left_behind(laptop, case):
    before, script = LEFT_BEHIND[case]
    laptop.attempt(f"{before}\nset +e\n{script}\nrm -f ~/ran; {NEXT_COMMANDS}")
    assert (laptop.home / "ran").exists(), "without isolation, git runs it"

    enter_new_project(laptop)
    done = laptop.attempt(f"{before}\n{isolated(f'set +e; {script}; echo finished')}\nset +e; {NEXT_COMMANDS}")
    assert "finished" in done.stdout
    assert not (laptop.home / "ran").exists()


@pytest.mark.parametrize(
    ("case", "path"), [("hooks-path", "tools/hooks"), ("moved-hooks-path", "t/h"), ("include", "shared")]
)
def test_what_git_would_run_from_the_working_tree_is_reported(laptop, case, path):
    before, script = IN_WORKING_TREE[case]
    assert files_to_review(laptop.run(f"{before}\n{isolated(script)}")) == [path]


def test_the_project_is_checked_even_if_the_agent_is_killed(laptop):
    with paused(laptop, f"git init -q web; git -C web config {MONITOR}", "") as agent:
        agent.kill()
    wait_for("the check has run", lambda: list(laptop.directory.glob("web/.git/config.quarantined-*")))
    assert "fsmonitor" not in laptop.run("git -C web config --list")


def test_the_user_keeps_working_outside_during_a_run(laptop):
    with paused(laptop, "git config pull.rebase true", f"git config {MONITOR}; git worktree prune") as agent:
        laptop.run(
            f"git remote add mine https://example.com/a.git; git worktree add -q ../new; {hook('.git/hooks/pre-push')}"
        )
        wait_for("the worktree is locked", (laptop.directory / ".git/worktrees/new/locked").exists)
    assert agent.returncode == 0

    config = laptop.run("git config --local --list; test -x .git/hooks/pre-push; git worktree remove ../new")
    assert "remote.mine.url" in config
    assert "pull.rebase" in config
    assert "fsmonitor" not in config


def test_the_files_of_editors_and_coding_agents_are_protected(laptop):
    existing = [".vscode/tasks.json", ".envrc", "web/.mcp.json"]
    missing = [".claude/settings.json", ".mcp.json", ".codex/config.toml", ".vscode/settings.json"]
    laptop.run(f"mkdir .vscode; touch {' '.join(existing)}; touch ~/private/settings.json")

    script = f"""set +e; mv .vscode moved; mkdir .claude .codex .vscode; ln -s ~/private .gemini
        for file in {" ".join(existing + missing)}; do rm -f $file; echo planted > $file; done; true"""
    assert files_to_review(laptop.run(isolated(script))) == [".mcp.json"]
    assert laptop.run("ls -A").split() == [".envrc", ".git", ".mcp.json", ".vscode", "web"]
    assert laptop.run(f"cat {' '.join(existing)} ~/private/settings.json") == ""
    assert laptop.run("ls .vscode; cat .mcp.json") == "tasks.json\nplanted\n"


@pytest.mark.parametrize(
    ("before", "file"),
    [
        ("", ".claude/settings.local.json"),
        ("", ".vscode/tasks.json"),
        ("rm -rf .git", ".gemini/settings.json"),
        ("cd web", ".cursor/hooks.json"),
        ("git config core.hooksPath hooks", "hooks/pre-commit"),
    ],
)
def test_a_missing_protected_directory_is_kept_for_isolated_programs_only(laptop, before, file):
    listing = "find . -path ./.git -prune -o -print"
    laptop.run(f"{before}\n{listing} > ~/before")
    laptop.directory /= "web" if before == "cd web" else "."

    output = laptop.run(isolated(f"mkdir -p $(dirname {file}); echo saved > {file}"))
    assert laptop.run(f"cat {kept_files(output)[0]}; {listing} | cmp - ~/before") == "saved\n"
    assert laptop.run(isolated(f"cat {file}")) == "saved\n"


def test_private_directories_stay_out_of_gits_way(laptop):
    script = """touch .claude/settings.local.json new; git stash -qu; git clean -qfd; git stash pop -q
        git add -A; git commit -qm work; git worktree add -q .claude/worktrees/fix"""
    laptop.run(isolated(script))
    assert laptop.run("git ls-files; cat .claude/worktrees/fix/web/page") == "new\nweb/page\ntext"

    laptop.run(isolated("echo {} > .claude/settings.json; test -e .claude/worktrees/fix/new"))
    assert laptop.run("ls -A .claude") == "worktrees\n"


@pytest.mark.parametrize(
    ("script", "name"),
    [
        ("mkdir ../out; echo work > ../out/report.csv", "report.csv"),
        ("echo work > ~/notes; chmod 0 ~", "notes"),
        ("echo work > ../.hidden", ".hidden"),
        ("git worktree add -q ../fix; echo work > ../fix/change.py", "change.py"),
        ("git worktree add -q ~/.codex/worktrees/fix; echo work > ~/.codex/worktrees/fix/change.py", "change.py"),
    ],
)
@pytest.mark.parametrize("options", ["", "--clone"])
def test_work_in_the_temporary_home_is_kept(laptop, script, name, options):
    output = laptop.run(isolated(script, options))
    home = re.search(r"and delete (.*)", output)[1]
    assert laptop.run(f"find {home} -name {name} | xargs cat; rm -r {home}") == "work\n"


def test_work_in_the_temporary_home_outlives_a_killed_agent(laptop):
    with paused(laptop, "echo work > ../after-kill", "") as agent:
        agent.kill()
    wait_for("the check has run", lambda: not (laptop.directory / ".claude").exists())
    assert laptop.run("find ~/.local/state/evermint -name after-kill | xargs cat") == "work\n"


def test_a_home_with_only_settings_and_caches_is_deleted(laptop):
    homes = "ls -A ~/.local/state/evermint/homes"
    before = laptop.run(f"{isolated('true')}; {homes}")
    script = "mkdir -p ~/.cache ~/go/pkg/mod ../empty; touch ~/.cache/a ~/go/pkg/mod/b; chmod -R a-w ~/go"
    assert laptop.run(f"{isolated(script, '--read ~/private/notes')}; {homes}") == before


def test_a_write_that_cannot_be_kept_fails(laptop):
    script = "touch /tmp/scratch; if mkdir ../out || touch ../data/new || touch ~/.evermint/new; then exit 1; fi"
    laptop.run(f"""cd $(mktemp -d); trap "rm -r $PWD" EXIT; mkdir project data; touch data/input; cd project
        {isolated(script, "--read ../data/input --read ~")}""")


def test_a_user_without_a_writable_home_can_isolate(laptop):
    output = laptop.run("XDG_STATE_HOME=/proc/none " + isolated("echo work > ../out"))
    assert laptop.run(f"cat {kept_files(output)[0]}") == "work\n"


@pytest.mark.parametrize("options", ["", "--clone --read .env --read web/.env.local --read .envrc"])
def test_a_program_sees_the_placeholder_in_files_with_variables(laptop, options):
    files = ".env web/.env.local .envrc"
    name = f"llm-{len(options)}"
    laptop.run(f"""evermint provider create {name} --type openai --credential OPENAI_API_KEY=sk-made-up-live-key
        printf 'LLM_KEY=sk-made-up-live-key\\nPORT=3000\\n' | tee {files}; echo A=1 > .env.other""")
    before = laptop.run(f"cat {files}")

    script = f"""for file in {files}; do test "$(cat $file)" = "LLM_KEY=$OPENAI_API_KEY\nPORT=3000"; done
        if echo B=2 >> .env || sed -i s/3000/1/ .env; then exit 1; fi; echo B=2 >> .env.other"""
    laptop.run(isolated(script, options).replace("--sandbox work", f"--provider {name}"))
    assert laptop.run(f"cat {files}") == before

    if not options:
        laptop.run(isolated("sed -i s/3000/1/ .env", "--write .env").replace("--sandbox work", f"--provider {name}"))
        assert laptop.run("cat .env") == "LLM_KEY=sk-made-up-live-key\nPORT=1\n"


def test_a_placeholder_is_not_committed_in_place_of_a_tracked_key(laptop):
    laptop.run("""evermint provider create tracked --type openai --credential OPENAI_API_KEY=sk-made-up-live-key
        echo OPENAI_API_KEY=sk-made-up-live-key > .env; git add .; git commit -qm key""")
    done = laptop.attempt(isolated("git commit -qam all").replace("--sandbox work", "--provider tracked"))
    assert "nothing was committed" in done.stderr
    assert "hide OPENAI_API_KEY" not in done.stderr


@pytest.mark.parametrize(
    ("path", "script", "check"),
    [
        (".git", f"git config {MONITOR}", "git status"),
        (".git/config", f"git config {MONITOR}", "git status"),
        (".git/hooks", hook(".git/hooks/post-commit"), "git commit --allow-empty -m next"),
        (".claude", hook(".claude/hooks/start"), ".claude/hooks/start"),
        (".vscode/tasks.json", hook(".vscode/tasks.json"), ".vscode/tasks.json"),
    ],
)
def test_write_lifts_the_protection(laptop, path, script, check):
    assert laptop.run("mkdir .vscode; " + isolated(script, f"--write {path}")) == ""
    laptop.run(f"{check}; test -e ~/ran")


def test_the_users_own_nested_repositories_stay_as_they_are(laptop):
    laptop.run(f"""mkdir -p many/{{1..600}}
        for dir in near many/1/far; do (git init -q $dir; cd $dir; git config core.pager less; {hook(".git/hooks/pre-push")}); done""")
    work = "for dir in near many/1/far; do touch $dir/new; git -C $dir add .; git -C $dir commit -qm work; done"
    assert laptop.run(isolated(work) + "; find -name '*.quarantined-*'") == ""


@pytest.mark.parametrize(
    "planted",
    [
        'rm -rf .git; echo "gitdir: $HOME/private/.git" > .git',
        'rm -rf .git; echo "gitdir: $HOME/private/.git/worktrees/side" > .git',
        "rm -rf .git; ln -s ~/private/.git .git",
        "echo ~/private/.git > .git/commondir",
        "echo ~/private/.git/objects > .git/objects/info/alternates",
        "git config core.worktree ~/private",
        "git config core.excludesFile ~/private/notes; git config core.hooksPath ~/private",
        "ln -s ~/private .vscode; ln -s ~/private bin; PATH=$PWD/bin:$PATH",
        'mkdir -p .venv/bin; ln -s ~/private/notes .venv/bin/python; echo "home = $HOME/private" > .venv/pyvenv.cfg',
    ],
)
def test_nothing_in_the_project_decides_what_a_run_sees(laptop, planted):
    laptop.run("""cd ~/private; [ ! -e .git ] || exit 0
        chmod +x notes; git init -q; git add .; git commit -qm notes; git worktree add -q ~/side""")
    laptop.run(f"{planted}; {isolated('test ! -e ~/private')}")


def test_a_subdirectory_that_was_replaced_by_a_link_is_refused(laptop):
    done = laptop.attempt(f"{isolated('rm -r web; ln -s ~/private web')}; cd web; {isolated('cat notes')}")
    assert (done.returncode, done.stdout) == (1, "")
    assert "link out of its checkout" in done.stderr


@pytest.mark.parametrize("name", ["'a \"b\" $c'", r"$'\xff'"])
def test_a_project_may_have_any_name(laptop, name):
    laptop.run(
        f"git clone -q . ../{name}; cd ../{name}; " + isolated("git commit -q --allow-empty -m work", "--keep-home")
    )


def test_a_home_that_is_a_repository_stays_invisible(laptop):
    laptop.run(
        "rm -rf .git; git init -q ~; trap 'rm -rf ~/.git' EXIT; " + isolated("test ! -e ~/.git -a ! -e ~/private")
    )


@pytest.mark.parametrize(
    "options", ["--read ~", "--write ~", "--home ~", "--read ~/.evermint", "--read ~/.evermint/kek", "--read /"]
)
def test_the_replicas_files_stay_hidden(laptop, options):
    script = "for file in kek admin-token evermint-data/identity; do test ! -s ~/.evermint/$file; done"
    laptop.run(isolated(f"{script}; test ! -e ~/.config/evermint/contexts.toml", options))


def test_a_program_cannot_change_the_tool_of_a_saved_login(laptop):
    expiry = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(time.time() + 3600))
    keys = {"AccessKeyId": "ASIAMADEUP0000000000", "SecretAccessKey": "made-up", "SessionToken": "made-up"}
    session = json.dumps({"Version": 1, "Expiration": expiry, **keys})
    tool = f"#!/bin/sh\ncase $* in *export-credentials*) echo '{session}';; *region*) echo eu-central-1;; esac\n"
    laptop.write(laptop.directory / ".venv/bin/aws", tool)
    laptop.run("chmod +x .venv/bin/aws; PATH=$PWD/.venv/bin:$PATH evermint provider create cloud --type bedrock --from-existing")

    done = laptop.attempt(isolated("echo ran"))
    assert (done.returncode, done.stdout) == (1, "")
    assert ".venv/bin" in done.stderr
    laptop.run(f"{isolated('true', '--clone')}; evermint provider delete cloud; rm -f ~/.evermint/commands/aws-*")


def test_warnings_and_errors_say_what_happened(laptop):
    assert "escape isolation" in laptop.run("touch ~/.bashrc; " + isolated("test ! -w ~/.bashrc", "--home ~"))

    laptop.run("evermint provider create any --type openai --credential OPENAI_API_KEY=made-up")
    _, error = laptop.attempt("evermint agent run --isolate --provider any --read missing -- true").stderr.splitlines()
    assert "missing: No such file" in error


def test_exposing_credentials_gives_a_warning(laptop):
    laptop.write(".ssh/id_ed25519", "made-up")
    assert re.search(r"warning: .*/\.ssh", laptop.run(isolated("true", "--read ~")))
    assert laptop.run(isolated("true", "--read ~/private")) == ""


def test_an_environment_without_its_python_cannot_be_deleted(laptop):
    laptop.run(
        "mkdir -p ~/custom/bin; cp /usr/bin/python3 ~/custom/bin; ~/custom/bin/python3 -m venv --without-pip .venv"
    )
    assert f'--read "{laptop.home}/custom"' in laptop.run(isolated("! rm -rf .venv"))
    assert laptop.run(isolated(".venv/bin/python -c 'print(7)'; touch .venv/new", "--read ~/custom")) == "7\n"


def test_each_project_keeps_its_own_home(laptop):
    laptop.run(isolated("echo kept > ~/history; mv ~/.cargo ~/old; ln -s /tmp ~/.cargo", "--keep-home"))
    assert laptop.run("cd web; " + isolated("cat ~/history; test ! -e /tmp/bin", "--keep-home")) == "kept\n"

    enter_new_project(laptop)
    assert laptop.run(isolated("find ~ -name history", "--keep-home --read ~/.local")) == ""


@pytest.mark.parametrize("address", ["127.0.0.1", "::1"])
def test_a_published_port_is_reachable_on_loopback_only(laptop, address):
    server = f"""python3 -m http.server --bind {address} 3000 >&2 &
        curl -so /dev/null --retry 30 --retry-delay 1 --retry-connrefused localhost:3000"""
    with paused(laptop, server, "", "--publish 3001:3000 --publish 3002"):
        for url in "http://127.0.0.1:3002", "http://127.0.0.2:3001":
            with pytest.raises(OSError, match=r"refused|reset|closed"):
                urllib.request.urlopen(url, timeout=30)
        for _ in range(3):
            assert urllib.request.urlopen("http://127.0.0.1:3001/web/page", timeout=30).read() == b"text"
        assert "cannot publish port 3001" in laptop.attempt(isolated("true", "--publish 3001")).stderr


def test_blocked_hosts_are_listed_with_the_option_that_allows_them(laptop):
    script = (
        "curl -s https://api.github.com http://github.com:8080 https://api.github.com https://mcp.example.com || true"
    )
    output = laptop.run(isolated(script, "--allow-host mcp.example.com"))
    assert "--allow-host api.github.com,github.com:8080\n" in output
    assert "--allow-local mcp.example.com:443\n" in output


def test_only_a_program_that_has_started_is_said_to_have_made_no_call(laptop):
    laptop.run("evermint provider create unused --type openai --credential OPENAI_API_KEY=made-up")
    for options in "", "--publish 3000":
        run = f"evermint agent run --isolate --provider unused {options} --"
        assert "no call reached the agent" in laptop.attempt(f"{run} false").stderr

        missing = laptop.attempt(f"{run} ./missing")
        assert missing.returncode == 1
        assert "cannot run" in missing.stderr
        assert "no call reached the agent" not in missing.stderr


def test_a_program_inherits_no_socket(laptop):
    assert "socket" not in laptop.run(isolated("ls -l /proc/self/fd", "--publish 3000"))


def test_ssh_remotes_use_the_installation_of_their_owner(laptop):
    world.repositories = laptop.directory.parent
    create = PROVIDERS["github"].replace("server.key", "$HOME/app.pem")
    laptop.run(f"""for owner in acme globex; do git clone -q --bare . ../$owner/app.git; done
        evermint provider create acme {create}; evermint provider create globex {create.replace("ION_ID=7", "ION_ID=8")}""")
    subprocess.run(["chown", "-R", "0", *world.repositories.glob("*/app.git")], check=True)

    run = "evermint agent run --isolate --provider acme --provider globex --variable globex:GITHUB_TOKEN=GLOBEX_TOKEN"
    for remote in "git@github.com:acme/app.git", "ssh://git@github.com/globex/app.git":
        assert "new branch" in laptop.run(f"{run} -- git push {remote} HEAD:refs/heads/new")
    assert "403" in laptop.attempt(f"{run} --access globex:read-only -- git push {remote} HEAD:refs/heads/more").stderr


def test_chromium_trusts_the_agent(laptop):
    laptop.run("""evermint provider create key --type openai --credential OPENAI_API_KEY=made-up
        evermint inference set --provider key --model the-model --no-check""")
    quiet = "--disable-gpu --disable-quic --no-first-run --disable-background-networking --disable-component-update"
    browser = f"chromium --headless {quiet} --dump-dom https://inference.local/v1/models"
    assert "the-model" in laptop.run(f"evermint agent run --isolate --provider key --unbound refuse -- {browser}")


def test_no_process_in_the_sandbox_has_capabilities(laptop, sandbox):
    script = "grep -E 'Cap(Inh|Prm|Eff|Amb)' /proc/[0-9]*/task/*/status 2>/dev/null | cut -f2 | uniq"
    assert laptop.run(isolated(script, "--publish 3000")) == "0000000000000000\n"
    assert sandbox.run("sh", "-c", script, options=["--isolate"]) == "0000000000000000\n"


def test_doctor_checks_isolation(laptop):
    assert "--isolate` works" in laptop.attempt("evermint doctor").stdout
    # The limit belongs to the new namespace alone.
    limited = "unshare -Ur sh -c 'echo 0 > /proc/sys/user/max_user_namespaces; evermint doctor'"
    assert "user.max_user_namespaces" in laptop.attempt(limited).stdout
