"""The shell blocks of Getting started and the README, as they stand, run by a user other than root with an empty home."""

import re

import guides
import pytest
from laptop import ROOT, new_laptop
from mocks.world import world
from sandbox import HERE, PROVIDERS

GUIDE = (ROOT / "docs/getting-started.md").read_text()
# What the mock says to a prompt without tools.
ANSWER = "None of these tools helps:"
CONNECTOR = """calendar --type google-workspace --config client_id=app --credential client_secret=secret \
    --scope openid --return-to https://app.example/done"""


def blocks(page):
    """Each shell block, and what the page says that it prints. .ci/run runs those with cargo."""
    found = re.findall(r"(?s)```sh\n(.*?)```(?:\n\n```text\n(.*?)```)?", page)
    return [block for block in found if not block[0].startswith("cargo ")]


def matches(output, shown):
    """Whether the output has what a page shows, in which … stands for any text."""
    return re.search(".*".join(re.escape(" ".join(part.split())) for part in shown.split("…")), " ".join(output.split()))


@pytest.fixture
def laptop(site):
    with new_laptop(site) as laptop:
        laptop.write("hello/agent.py", re.search(r"(?s)```python\n(.*?)```", GUIDE)[1])
        laptop.write("api-key.txt", world.issue("anthropic"))
        laptop.directory = laptop.home / "hello"
        laptop.variables["PATH"] = f"{HERE}/venv/bin:{laptop.variables['PATH']}"
        yield laptop


def test_getting_started_prints_what_it_shows(laptop):
    printed = [(" ".join(laptop.run_at_terminal(script).split()), shown) for script, shown in blocks(GUIDE)]
    for output, shown in printed:
        assert matches(output, shown)
    # The program runs once with the API key, and once on Vertex AI.
    assert sum(output.endswith(f"for this command {ANSWER}") for output, _ in printed) == 2


def test_an_api_key_is_stored_and_replaced(laptop):
    store_and_run, replace = guides.blocks("api-keys.md", "Store a key")
    assert laptop.run(f"evermint up\n{store_and_run}").strip().endswith(ANSWER)

    world.tokens.clear()
    laptop.write("api-key.txt", world.issue("anthropic"))
    assert laptop.run(replace + store_and_run.splitlines()[1]).strip().endswith(ANSWER)


def test_the_readme(laptop):
    (example, shown), *others = blocks((ROOT / "README.md").read_text())
    up, _, _, run = example.splitlines()
    assert "--isolate" in run
    output = laptop.run_at_terminal(example)
    assert shown
    assert matches(output, shown)
    assert output.split("created for this command")[1].strip() == ANSWER

    laptop.kill_replica()
    assert "`evermint up`" in laptop.attempt(run).stderr
    assert laptop.run(f"{up}\n{run}").strip().endswith(ANSWER)

    laptop.run("evermint provider create my-github " + PROVIDERS["github"].replace("server.key", "../app.pem"))
    laptop.run(f"evermint connector create {CONNECTOR}")
    assert "/connect/" in [laptop.run(script) for script, _ in others][-1]
