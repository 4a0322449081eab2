"""Tests seeded deploy histories with broken services, lost clients and responses, overlaps and leader changes.

Every deploy must reach a final state, and the stack must then equal exactly one submitted version, apart from manual
changes. A failure prints its seed.
"""

import json
import random
from collections import Counter

import pytest
import trio

from consensus.model.stack_deploy import StackDeployStatus
from consensus.queries.deploys.stack_deploys import list_deploys
from consensus.queries.deploys.stack_state import find_current_deploy
from tests.sim.deploys.world import AFTER_MIGRATION, STACK, open_world, route, service

SITES, OTHERS = ("web", "front"), ("api", "worker", "mail")


def draw_project(rng, number, previous, *, has_migration, may_fail):
    """Return the next version: some services stay as they are, and one of the sites has the domain."""
    after = AFTER_MIGRATION if has_migration else {}
    site = rng.choice(SITES)
    names = [site, "api", *rng.sample(OTHERS[1:], rng.randint(0, 2))]
    services = {}
    for name in names:
        image = rng.choice(["good", "good", "slow-20", "slow-120"])
        is_kept = name in previous and previous[name]["image"] not in ("broken", "unhealthy") and rng.random() < 0.3
        services[name] = (
            previous[name] if is_kept else service(number, image, **after, **(route() if name == site else {}))
        )
    if has_migration:
        services["migrate"] = service(number, rng.choice(["migrate-2", "migrate-60"]))
    if may_fail and rng.random() < 0.4:
        name = rng.choice(list(services))
        image = "fail-10" if name == "migrate" else rng.choice(["broken", "broken", "unhealthy"])
        services[name] = {**services[name], "image": image, "environment": {"VERSION": str(number)}}
    return services


def get_service_versions(services, ignored):
    return {name: each["environment"]["VERSION"] for name, each in services.items() if name not in ignored}


class History:
    def __init__(self, world, rng):
        self.world, self.rng = world, rng
        self.projects, self.rows, self.manual = {}, {}, set()
        self.accepted, self.problems, self.good = {}, [], 0
        world.fsm.add_outcome_listener(lambda *_: self.observe())

    def observe(self):
        """Check what must hold after every entry of the log."""
        state = self.world.fsm.state
        rows = list_deploys(state, STACK)
        for row in rows:
            known = self.rows.get(row.number)
            if known is not None and known.status.is_final and known.status is not row.status:
                self.problems.append(f"deploy {row.number} went from {known.status} to {row.status}")
            if row.status is StackDeployStatus.SUCCEEDED or (
                row.status is StackDeployStatus.SUPERSEDED and known.status is StackDeployStatus.FINISHING
            ):
                self.good = max(self.good, row.number)
            self.rows[row.number] = row
        if any(not row.status.is_final for row in rows[:-1]):
            self.problems.append("an older deploy is open")
        if rows and not any(app.spec.domains for app in state.apps.values()):
            self.problems.append(f"no service has the domain after entry {self.world.fsm.index}")

    async def submit(self, number, services):
        """Send a deploy. Its client may die at any moment, or miss the response and send it again."""
        body = {"compose": {"services": services}, "atomic": True}
        headers = {"Idempotency-Key": f"deploy-{number}"}
        self.projects[number] = services
        fate = self.rng.choice(["waits", "waits", "killed", "retries"])
        if fate != "waits":
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self.send_unanswered, body, headers)
                for _ in range(self.rng.randrange(150)):
                    await trio.lowlevel.checkpoint()
                nursery.cancel_scope.cancel()
        if fate != "killed":
            status, response, _ = await self.world.admin.request("PUT", f"/stacks/{STACK}", body, **headers)
            if status == 409 and "mail" in self.manual and "app mail: deployment" in response["error"]["message"]:
                return  # A user's own rollout is not aborted.
            assert status == 200, response
            self.accepted[response["data"]["deploy"]] = number

    async def send_unanswered(self, body, headers):
        """Send a deploy whose response is lost. Unlike the test client, this may be cancelled at any moment."""
        headers = {**self.world.admin.headers, **headers, "Content-Type": "application/json"}
        scope = {
            "type": "http",
            "http_version": "1.1",
            "scheme": "http",
            "method": "PUT",
            "path": f"/api/stacks/{STACK}",
            "raw_path": f"/api/stacks/{STACK}".encode(),
            "query_string": b"",
            "headers": [(name.lower().encode(), value.encode()) for name, value in headers.items()],
            "client": ("127.0.0.1", 1),
            "server": ("127.0.0.1", 4483),
        }
        messages = [{"type": "http.request", "body": json.dumps(body).encode()}]

        async def receive():
            return messages.pop() if messages else await trio.sleep_forever()

        async def discard(message):
            assert message.get("status", 200) in (200, 409)

        await self.world.api.app(scope, receive, discard)

    async def change_manually(self, name, method, body=None):
        if (await self.world.admin.send(method, f"/apps/{name}?namespace={STACK}", body))[0] == 200:
            self.manual.add(name)

    async def disturb(self):
        while True:
            await trio.sleep(self.rng.expovariate(1 / 60))
            # The end of the history must not separate a change from its record.
            with trio.CancelScope(shield=True):
                await self.cause_fault()

    async def cause_fault(self):
        match self.rng.choice(["leader", "leader", "leader", "leader", "scale", "cancel", "update", "delete"]):
            case "leader":
                self.world.raft.new_term()
            case "scale":
                body = {"name": "api", "replicas": self.rng.randint(1, 3)}
                assert (await self.world.admin.send("POST", f"/scale?namespace={STACK}", body))[0] == 200
            case "update" if (app := self.world.app("mail")) is not None:
                body = {"name": "mail", "image": "good", "env": {"VERSION": "manual"}, "labels": app.spec.labels}
                await self.change_manually("mail", "PUT", body)
            case "delete":
                await self.change_manually("worker", "DELETE")
            case "cancel":
                path = f"/stacks/{STACK}/deploys/{max(self.rows)}/cancel"
                assert (await self.world.admin.send("POST", path))[0] in (200, 409)

    async def run(self):
        world, rng = self.world, self.rng
        has_migration = rng.random() < 0.5
        self.projects[1] = services = draw_project(rng, 1, {}, has_migration=has_migration, may_fail=False)
        assert (await world.deploy(services))["status"] == "succeeded"
        self.accepted[1] = 1
        async with trio.open_nursery() as faults:
            faults.start_soon(self.disturb)
            async with trio.open_nursery() as clients:
                for number in range(2, rng.randint(3, 6)):
                    services = draw_project(rng, number, services, has_migration=has_migration, may_fail=True)
                    clients.start_soon(self.submit, number, services)
                    await trio.sleep(rng.choice([0, 0.5, rng.uniform(1, 30), rng.uniform(30, 200)]))
            await world.wait_idle()
            faults.cancel_scope.cancel()
        await world.wait_idle()

    def check(self):
        world = self.world
        assert self.problems == []
        assert all(row.status.is_final for row in self.rows.values())
        assert len(self.rows) <= len(self.projects), "a retried request was applied twice"
        assert len(set(self.accepted.values())) == len(self.accepted)
        good, last = self.good, self.rows[max(self.rows)]
        assert last.status in (StackDeployStatus.SUCCEEDED, StackDeployStatus.ROLLED_BACK), last.message
        # The newest deploy that replaced the old services, which is one of the submitted versions.
        specs = self.rows[good].objects.apps
        expected = {name: spec.env["VERSION"] for name, spec in specs.items() if name not in self.manual}
        candidates = [self.projects[self.accepted[good]]] if good in self.accepted else self.projects.values()
        assert expected in [get_service_versions(each, self.manual) for each in candidates]
        assert {name: version for name, version in world.versions().items() if name not in self.manual} == expected
        serving = {name: versions for name, versions in world.serving().items() if name not in self.manual}
        assert serving == {name: {version} for name, version in expected.items() if name != "migrate"}
        assert find_current_deploy(world.fsm.state, STACK).number == good
        assert [name for name in expected if world.app(name).spec.domains] == [
            name for name in expected if name in SITES
        ]
        assert world.killed == []
        assert max(world.migrations.values(), default=1) == 1


async def run_histories(seeds):
    results = Counter()
    for seed in seeds:
        async with open_world(seed, nodes=2) as world:
            history = History(world, random.Random(seed))
            try:
                await history.run()
                history.check()
            except BaseException:
                print(f"seed {seed}")
                for number, project in history.projects.items():
                    print(
                        number,
                        {name: (each["image"], each["environment"]["VERSION"]) for name, each in project.items()},
                    )
                for row in history.rows.values():
                    print(row.number, row.status, row.created_at_s, row.finished_at_s, row.message, row.warnings)
                raise
            results.update(row.status.value for row in history.rows.values())
    return results


@pytest.mark.slow
async def test_every_deploy_ends_and_leaves_one_version(clock):
    results = await run_histories(range(12))
    assert results.keys() == {"succeeded", "rolled_back", "superseded"}


@pytest.mark.soak
@pytest.mark.parametrize("first", range(0, 1000, 100))
async def test_the_invariants_hold_in_a_thousand_histories(clock, first):
    print(dict(await run_histories(range(first, first + 100))))
