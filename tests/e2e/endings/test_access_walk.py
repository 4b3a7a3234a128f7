"""A random walk over people, clients, sandboxes, removals and restores.

After each step, every secret that was ever issued is tried at each replica, and compared with a model.
"""

import base64
import copy
import http.client
import json
import os
import random
import shutil
import time
from dataclasses import dataclass, field

from team import TeamTest

STEPS = 40
# Within this time, a change reaches every replica. A removal has to have reached them when it returns.
DELAY_SECONDS = 2


@dataclass
class Thing:
    """A person, client or sandbox. `secrets` maps each valid Authorization header to the person who has it."""

    secrets: dict
    role: str = ""
    creator: str = ""
    is_restored: bool = False
    suspended_for: set = field(default_factory=set)


class Walk:
    def __init__(self, team, seed):
        self.team, self.random = team, random.Random(seed)
        self.things, self.issued, self.backups, self.history = {}, {}, [], []
        self.count = 0

    def run(self, line, by=None, may_fail=False):
        self.history.append(f"{by or 'admin'}: {line}")
        login = [f"--admin-token-file={self.token_file(by)}"] if by else []
        done = self.team.call(*line.split(), *login)
        assert may_fail or done.returncode == 0, f"{done.stderr}\n" + "\n".join(self.history)
        return done

    def token_file(self, person):
        [header] = self.things[f"person/{person}"].secrets
        (self.team.directory / "caller").write_text(header.removeprefix("Bearer "))
        return "caller"

    def issue(self, thing, header, holder):
        self.things[thing].secrets[header] = holder
        self.issued[header] = thing

    def bearer(self, name):
        return "Bearer " + (self.team.directory / name).read_text().strip()

    def new_name(self):
        self.count += 1
        return f"n{self.count}"

    def pick(self, kind, is_wanted=lambda thing: True):
        names = [name for name, thing in self.things.items() if name.startswith(kind) and is_wanted(thing)]
        return self.random.choice(names) if names else None

    def caller(self, *roles):
        person = self.pick("person", lambda thing: thing.role in roles and not thing.is_restored)
        return person and person.removeprefix("person/")

    def add_person(self):
        name, role = self.new_name(), self.random.choice(os.environ.get("ROLES", "editor editor runner").split())
        self.run(f"person add {name} --role {role}@default --out {name}")
        self.things[f"person/{name}"] = Thing({}, role=role)
        self.issue(f"person/{name}", self.bearer(name), None)

    def issue_client_secret(self, thing, line):
        by = self.caller("editor")
        made = json.loads(self.run(f"{line} --output json", by).stdout)
        pair = f"{made['client_id']}:{made['client_secret']}"
        self.issue(thing, "Basic " + base64.b64encode(pair.encode()).decode(), by)

    def create_client(self):
        name = self.new_name()
        self.things[f"client/default/{name}"] = Thing({})
        self.issue_client_secret(f"client/default/{name}", f"client create {name} --provider key")

    def rotate_client(self):
        if name := self.pick("client", lambda thing: len(thing.secrets) < 7):
            thing, grace = self.things[name], self.random.choice(["0", "1h"])
            if grace == "0" or thing.suspended_for:
                thing.secrets, thing.suspended_for = {}, set()
            self.issue_client_secret(name, f"client rotate {name.split('/')[2]} --grace {grace}")

    def create_sandbox(self):
        name, by = self.new_name(), self.caller("editor", "runner")
        self.run(f"sandbox create {name} --provider key", by)
        self.things[f"sandbox/default/{name}"] = Thing({}, creator=by)
        self.run(f"sandbox token {name} --out {name}", by)
        self.issue(f"sandbox/default/{name}", self.bearer(name), by)

    def share_sandbox(self):
        if name := self.pick("sandbox", lambda thing: not thing.is_restored and not thing.suspended_for):
            by, file = self.caller("editor"), self.new_name()
            self.run(f"sandbox token {name.split('/')[2]} --out {file}", by)
            self.issue(name, self.bearer(file), by)

    def revoke_sandbox(self):
        if name := self.pick("sandbox"):
            self.run(f"sandbox revoke {name.split('/')[2]}")
            self.things[name].secrets, self.things[name].suspended_for = {}, set()

    def delete(self):
        if name := self.pick(self.random.choice(["client", "sandbox"])):
            kind, _, short = name.split("/")
            self.run(f"{kind} delete {short}")
            del self.things[name]

    def end_access(self, line, person, is_covered):
        """Whatever the first command says, its success means that the person's secrets have ended."""
        held = [n for n, thing in self.things.items() if person in thing.secrets.values() and not is_covered(thing)]
        kept = []
        if self.run(line, may_fail=True).returncode != 0:
            kept = self.random.sample(held, self.random.randint(0, 1))
            self.run(f"{line} " + (f"--keep {kept[0]}" if kept else "--suspend"))

        for name in held:
            if name in kept:
                self.forget_holders(self.things[name], {person})
            else:
                self.things[name].suspended_for.add(person)
        self.check(delay=0)

    def forget_holders(self, thing, people):
        thing.secrets = {header: None if by in people else by for header, by in thing.secrets.items()}
        thing.suspended_for = thing.suspended_for - people

    def remove_person(self):
        if name := self.pick("person"):
            del self.things[name]
            person = name.removeprefix("person/")
            self.end_access(f"person remove {person}", person, lambda thing: False)

    def lower_role(self):
        if name := self.pick("person", lambda thing: thing.role == "editor"):
            self.things[name].role = "runner"
            person = name.removeprefix("person/")
            line = f"person update {person} --role runner@default"
            self.end_access(line, person, lambda thing: thing.creator == person)

    def back_up(self):
        file = self.new_name()
        self.run(f"cluster backup --out {file}")
        self.backups.append((file, copy.deepcopy(self.things)))

    def restore(self):
        if not self.backups:
            return self.back_up()
        file, things = self.random.choice(self.backups)
        self.history.append(f"restore {file}")
        self.team.stop()
        for replica in self.team.replicas:
            shutil.rmtree(replica.data_dir)
        self.team.restart_from(0, "restore", file)
        self.team.repair()
        self.team.leader()

        self.things = copy.deepcopy(things)
        for thing in self.things.values():
            thing.is_restored = True

    def resume_all(self):
        self.run("access resume --all")
        for thing in self.things.values():
            thing.is_restored &= bool(thing.suspended_for)

    def resume_one(self):
        if name := self.pick("", lambda thing: thing.is_restored or thing.suspended_for):
            self.run(f"access resume {name}")
            self.things[name].is_restored = False
            self.forget_holders(self.things[name], self.things[name].suspended_for)

    def differences(self):
        for replica in self.team.replicas:
            for header, name in self.issued.items():
                thing = self.things.get(name)
                expected = bool(thing) and header in thing.secrets and not (thing.is_restored or thing.suspended_for)
                path = "/v1/providers" if name.startswith("person") else "/v1/token/key"
                # A replica delays its refusals to an address with many failed logins.
                source = f"127.1.{random.randrange(256)}.{random.randrange(1, 255)}"
                connection = http.client.HTTPConnection(replica.api, timeout=30, source_address=(source, 0))
                connection.request("GET", path, headers={"Authorization": header})
                status = connection.getresponse().status
                connection.close()
                if status != (200 if expected else 401):
                    yield f"a secret of {name} gets {status} at {replica.api}"

    def check(self, delay=DELAY_SECONDS):
        deadline = time.monotonic() + delay
        while difference := next(self.differences(), None):
            assert time.monotonic() < deadline, f"{difference}, after\n" + "\n".join(self.history)
            time.sleep(0.1)


WEIGHTS = {
    "add_person": 5,
    "create_client": 4,
    "rotate_client": 3,
    "create_sandbox": 4,
    "share_sandbox": 3,
    "revoke_sandbox": 1,
    "delete": 2,
    "remove_person": 3,
    "lower_role": 2,
    "back_up": 2,
    "restore": 1,
    "resume_all": 2,
    "resume_one": 2,
}


class AccessWalk(TeamTest):
    def test_exactly_the_secrets_of_the_model_work(self):
        """For an earlier release, ROLES sets the roles of new people, and WITHOUT names steps to leave out."""
        steps = {name: weight for name, weight in WEIGHTS.items() if name not in os.environ.get("WITHOUT", "").split()}
        for seed in range(int(os.environ.get("SEEDS", "1"))):
            with self.subTest(seed=seed):
                walk = Walk(self.start_team(), seed)
                for step in walk.random.choices(list(steps), list(steps.values()), k=STEPS):
                    getattr(walk, step)()
                    walk.check()
            self.doCleanups()
