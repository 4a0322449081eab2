"""Tests pull request previews, from the webhook to the deletion of their objects."""

import itertools
import json
from datetime import UTC, datetime

import pytest
from msgspec.structs import replace

from api.formats.pull_request_webhooks import parse_pull_request
from consensus import commands
from consensus.model.commit_status import CommitStatus
from consensus.model.pipeline_run import PipelineRunStatus
from consensus.model.preview import ENDED_PREVIEW_TTL_S, make_preview_id
from consensus.outcomes import Refusal
from consensus.queries.apps.probe_hosts import list_probe_hosts
from consensus.queries.deploys.git_stacks import find_stack_pipeline
from consensus.store.tables import NAMESPACED_TABLES, find_namespace
from hivemind.credentials.registry_logins import RegistryCredentialResolver
from hivemind.orchestrator.scheduled import pipelines, previews
from runtime.pipelines.notification_requests import build_commit_status_request
from tests.api.conftest import NOW_S

A, B, C = "a" * 40, "b" * 40, "c" * 40
SETTINGS = {"domain": "preview.example.com", "isolated": False}
PIPELINE = "/cicd/pipelines/shop?namespace=shop"
PROJECT = {
    "services": {
        "db": {
            "image": "postgres",
            "ports": [{"target": 5432, "published": "5432"}],
            "volumes": [{"type": "volume", "source": "data", "target": "/data"}],
            "secrets": [{"source": "password"}],
        },
        "web": {
            "image": "nginx:1",
            "ports": [{"target": 80, "published": "8080"}],
            "configs": [{"source": "settings", "target": "/etc/web.toml"}],
        },
    },
    "volumes": {"data": {}},
    "secrets": {"password": {"content": "pw"}},
    "configs": {"settings": {"content": "a = 1"}},
}


def make_github_event(number=7, commit=A, *, state="open", after_s=0, head=1, label="cart", target="main", **more):
    """The fields of an event of GitHub and Gitea."""
    request = {
        "number": number,
        "state": state,
        "title": "Add a cart",
        "updated_at": datetime.fromtimestamp(int(NOW_S) + after_s, UTC).strftime("%Y-%m-%dT%H:%M:%SZ"),
        "head": {"ref": "cart", "sha": commit, "label": label, "repo": head and {"id": head}},
        "base": {"ref": target, "sha": "0" * 40, "repo": {"id": 1}},
    }
    return {"action": "any", "number": number, "pull_request": request | more, "review": None}


class Shop:
    """The stack `shop` with previews, its git server, and the leader."""

    def __init__(self, world, admin):
        self.world, self.admin = world, admin

    @property
    def state(self):
        return self.world.fsm.state

    def describe(self, settings):
        stack = {"variables": {"KEY": "real"}, "variables_secret": "production", "previews": settings}
        step = {"name": "test", "image": "x", "command": "true", "secrets": [{"name": "production"}]}
        source = {"repository_url": "https://git.example/ann/shop", "repository_secret": "token", "steps": [step]}
        return {"name": "shop", "namespace": "shop", "stack_config": stack, **source}

    async def open(self):
        for name in ("token", "production", "staging"):
            await self.must("POST", "/security/secrets/create", {"name": name, "namespace": "shop", "value": "A=1"})
        await self.must("POST", "/cicd/pipelines", self.describe(SETTINGS))
        self.hook = await self.must("POST", "/cicd/pipelines/shop/webhook?namespace=shop")
        return self

    async def must(self, method, path, body=None):
        status, data = await self.admin.send(method, path, body)
        assert status < 400, data
        return data

    async def configure(self, **settings):
        await self.must("PUT", PIPELINE, self.describe(SETTINGS | settings))

    async def send(self, event):
        path = self.hook["path"].removeprefix("/api")
        status, body, _ = await self.admin.request("POST", path, event, **{"X-Gitlab-Token": self.hook["secret"]})
        assert status == 202, body
        return body["data"]

    async def settle(self):
        """Act as the leader, and as the node that removes the containers of deleted apps."""
        for _ in range(10):
            gone = [task.id for task in self.state.tasks.values() if task.app not in self.state.apps]
            await self.world.propose(commands.ReportTasks("node-1", [], gone))
            if not await self.lead():
                return
        raise AssertionError("the leader does not come to rest")

    async def lead(self):
        due, _ = previews.plan_preview_steps(self.state, self.world.clock())
        for command in due:
            assert not isinstance(await self.world.propose(command), Refusal)
        return due

    async def list(self):
        await self.settle()
        return {row["number"]: row for row in (await self.admin.get("/stacks/shop/previews"))["previews"]}

    async def list_statuses(self):
        return {number: row["status"] for number, row in (await self.list()).items()}

    def list_rows(self, namespace):
        rows = ((table, key) for table in NAMESPACED_TABLES for key in getattr(self.state, table))
        return sorted(row for row in rows if find_namespace(self.state, *row) == namespace and row[0] != "previews")

    async def wait(self, seconds):
        self.world.clock.now_s += seconds
        self.admin.headers = await self.world.login()


@pytest.fixture
async def shop(world, admin):
    return await Shop(world, admin).open()


async def test_a_pull_request_has_a_preview_until_it_is_merged(shop, world):
    await shop.must("PUT", "/stacks/shop", {"compose": PROJECT})
    production = shop.list_rows("shop")
    run_id = (await shop.send(make_github_event()))["run_id"]
    assert shop.state.pipeline_runs[run_id].commit.hash == A

    await shop.must("PUT", "/stacks/shop-pr-7", {"compose": PROJECT})
    await world.run([task.id for task in shop.state.list_app_tasks("shop-pr-7/web")])
    await world.propose(commands.EndPipelineRun(run_id, 0))
    row = (await shop.list())[7]
    assert (row["status"], row["urls"]) == ("deployed", ["https://shop-pr-7.preview.example.com"])
    _, body, _ = await shop.admin.request("POST", "/graphql", {"query": '{ stack(id: "shop") { previews { urls } } }'})
    assert body["data"]["stack"]["previews"] == [{"urls": row["urls"]}]
    web, db = (shop.state.apps[f"shop-pr-7/{name}"].spec for name in ("web", "db"))
    assert [(route.port, route.tls) for route in web.routes] == [(80, "auto")]
    assert (web.published_ports, db.published_ports, db.routes) == ([], [], [])

    await shop.send(make_github_event(state="closed", after_s=9, merged_at="2020-01-01T00:00:00Z"))
    while await shop.lead():
        pass
    assert "shop-pr-7" in shop.state.tenants, "its container still runs, and must stay isolated"
    row = (await shop.list())[7]
    assert (row["status"], row["message"]) == ("ended", "the request was merged")
    assert (shop.list_rows("shop-pr-7"), list(shop.state.tenants)) == ([], [])
    assert shop.list_rows("shop") == production


async def test_a_preview_has_no_secret_or_variable_of_production(shop):
    await shop.configure(variables={"MODE": "test"}, variables_secret="staging", forks=True)
    await shop.send(make_github_event(7))
    await shop.send(make_github_event(8, head=2))
    own, fork = (find_stack_pipeline(shop.state, f"shop-pr-{number}") for number in (7, 8))
    assert own.spec.secrets == {"repository_secret": "token", "stack_config.variables_secret": "staging"}
    assert fork.spec.secrets == {"repository_secret": "token"}
    assert (own.spec.build_config.submodules, fork.spec.build_config.submodules) == (True, False)
    assert own.spec.stack_config.variables == {
        "MODE": "test",
        "HIVEMIND_PREVIEW": "7",
        "HIVEMIND_PREVIEW_DOMAIN": "shop-pr-7.preview.example.com",
        "HIVEMIND_PREVIEW_URL": "https://shop-pr-7.preview.example.com",
    }
    assert (own.author_rights, own.secret_namespace) == ("namespaces", "shop")

    path = "/cicd/pipelines/shop-pr-7"
    other = {"name": "shop-pr-7", "repository_url": "https://other.example/x", "stack_config": {}}
    for request in (("PUT", path, other), ("DELETE", path), ("POST", f"{path}/webhook")):
        status, error = await shop.admin.send(*request)
        assert (status, "follows that stack's settings" in error["message"]) == (409, True)


async def test_a_health_check_tries_the_domain_of_the_preview_before_that_of_production(shop):
    check = {"http": {"path": "/up", "headers": {"Hivemind-Host": "auto"}}}
    extension = {"routes": [{"domain": "example.com", "port": 80}]}
    project = {"compose": {"services": {"web": {"image": "x", "expose": ["80"], "x-hivemind": extension}}}}
    await shop.must("PUT", "/stacks/shop", project)
    await shop.send(make_github_event())
    await shop.must("PUT", "/stacks/shop-pr-7", project)
    spec = {"name": "api", "namespace": "shop-pr-7", "image": "x", "ports": [{"container_port": 80}]}
    await shop.must("POST", "/deploy", spec | {"health_check": check})
    [task] = shop.state.list_app_tasks("shop-pr-7/api")
    assert list_probe_hosts(shop.state, task) == ("shop-pr-7.preview.example.com", "example.com")


async def test_the_status_of_the_commit_links_to_the_preview(shop):
    run_id = (await shop.send(make_github_event()))["run_id"]
    run = shop.state.pipeline_runs[run_id]
    pipeline, target = shop.state.pipelines[run.pipeline], CommitStatus(type="gitea")
    body = json.loads(
        build_commit_status_request(pipeline, replace(run, status=PipelineRunStatus.SUCCESS), A, target, "token").body
    )
    assert (body["context"], body["target_url"]) == ("hivemind/shop/preview", "https://shop-pr-7.preview.example.com")
    # Without `ref`, GitLab adds the status to the pipeline that the merge request has.
    ended, target = replace(run, status=PipelineRunStatus.FAILED), CommitStatus(type="gitlab")
    assert "ref" not in json.loads(build_commit_status_request(pipeline, ended, A, target, "token").body)


async def test_the_domains_and_volumes_of_production_are_replaced(shop):
    def serve(*routes, **more):
        return {"image": "x", "expose": ["80"], "x-hivemind": {"routes": list(routes)}, **more}

    mounts = [{"type": "volume", "source": name, "target": f"/{name}"} for name in ("files", "old")]
    services = {
        "api": serve({"domain": "api.example.com", "port": 80, "tls": "bought"}, volumes=mounts),
        "web": serve(
            {"domain": "www.example.com", "redirect": "https://example.com"},
            {"domain": "example.com", "port": 80, "tls": "off"},
            {"domain": "*.example.com", "port": 80},
        ),
    }
    nfs = {"driver_opts": {"type": "nfs", "o": "addr=nas.example", "device": ":/shop"}}
    await shop.configure(app="web")
    await shop.send(make_github_event())
    project = {"services": services, "volumes": {"files": nfs, "old": {"external": True}}}
    await shop.must("PUT", "/stacks/shop-pr-7", {"compose": project})
    routes = [route for _, app in sorted(shop.state.apps.items()) for route in app.spec.routes]
    assert [(route.address, route.redirection and route.redirection.to) for route in routes] == [
        ("https://shop-pr-7-api.preview.example.com/", None),
        ("https://shop-pr-7-www.preview.example.com/", "https://shop-pr-7.preview.example.com"),
        ("https://shop-pr-7.preview.example.com/", None),
    ]
    assert [(row.namespace, row.type, row.server) for row in shop.state.volumes.values()] == [
        ("shop-pr-7", "local", None)
    ] * 2


async def test_a_preview_keeps_within_its_quota(shop):
    await shop.send(make_github_event())
    await shop.configure(quotas={"max_containers": 1})
    status, error = await shop.admin.send("PUT", "/stacks/shop-pr-7", {"compose": PROJECT})
    assert (status, "exceeds a quota" in error["message"]) == (409, True)


@pytest.mark.parametrize(
    ("story", "expected"),
    [
        ([(A, "open", 0), (B, "open", 1), (C, "open", 2)], ("deploying", C)),
        ([(A, "open", 0), (B, "open", 5), (B, "closed", 5)], ("ended", B)),
        ([(A, "open", 0), (A, "closed", 1), (A, "open", 2)], ("deploying", A)),
    ],
)
async def test_the_order_and_repetition_of_deliveries_do_not_matter(shop, story, expected):
    await shop.configure(limit=100)
    for number, events in enumerate(itertools.permutations(story), 1):
        for commit, state, after_s in (*events, *story[::-1]):
            await shop.send(make_github_event(number, commit, state=state, after_s=after_s))
    assert {(row["status"], row["commit_hash"]) for row in (await shop.list()).values()} == {expected}


async def test_a_repeated_delivery_within_one_second_deploys_no_earlier_commit(shop):
    runs = [(await shop.send(make_github_event(commit=commit)))["run_id"] for commit in (A, B, A, B)]
    assert [run is not None for run in runs] == [True, True, False, False]


async def test_an_expired_preview_restarts_only_on_a_new_commit(shop):
    await shop.configure(lifetime="1h")
    await shop.send(make_github_event())
    assert previews.plan_preview_steps(shop.state, NOW_S) == ([], NOW_S + 3600)
    await shop.wait(3600)
    assert (await shop.list())[7]["message"] == "its lifetime is over"
    await shop.send(make_github_event(after_s=3700, title="Another title"))
    assert await shop.list_statuses() == {7: "ended"}
    await shop.send(make_github_event(commit=B, after_s=3800))
    assert await shop.list_statuses() == {7: "deploying"}

    await shop.must("DELETE", "/stacks/shop/previews/7")
    await shop.settle()
    await shop.wait(ENDED_PREVIEW_TTL_S + 3600)
    assert await shop.list() == {}
    assert (await shop.send(make_github_event(commit=B, after_s=3800)))["message"] == "Ignored: the event is too old"


async def test_previews_beyond_the_limit_wait_for_a_free_slot(shop):
    await shop.configure(limit=1)
    await shop.send(make_github_event(1))
    assert (await shop.send(make_github_event(2)))[
        "message"
    ] == "Preview shop-pr-2 is waiting: the limit of 1 is reached"
    await shop.send(make_github_event(1, state="closed"))
    assert await shop.list_statuses() == {1: "ended", 2: "deploying"}


@pytest.mark.parametrize(
    ("event", "reason"),
    [
        (make_github_event(head=2), "forks"),
        (make_github_event(head=None), "forks"),
        (make_github_event(label=""), "forks"),
        (make_github_event(target="release"), "not for branch main"),
        (make_github_event() | {"comment": {"body": "Fine"}}, "no push"),
    ],
)
async def test_ineligible_pull_requests_get_no_preview(shop, event, reason):
    assert reason in (await shop.send(event))["message"]
    assert not shop.state.previews


@pytest.mark.parametrize("change", ["forks", "previews", "stack"])
async def test_a_preview_ends_when_the_settings_no_longer_allow_it(shop, change):
    await shop.configure(forks=True)
    await shop.send(make_github_event(head=2))
    if change == "stack":
        await shop.must("DELETE", PIPELINE)
    else:
        await shop.must("PUT", PIPELINE, shop.describe(SETTINGS if change == "forks" else None))
    assert await shop.list_statuses() == {7: "ended"}
    assert (shop.list_rows("shop-pr-7"), list(shop.state.tenants)) == ([], [])


async def test_an_existing_namespace_is_neither_reused_nor_emptied(shop):
    await shop.must("POST", "/volumes/create", {"name": "mine", "namespace": "shop-pr-7"})
    assert "namespace 'shop-pr-7' is in use" in (await shop.send(make_github_event()))["message"]
    await shop.send(make_github_event(state="closed"))
    await shop.settle()
    assert shop.list_rows("shop-pr-7") == [("volumes", "shop-pr-7/mine")]


async def test_a_namespace_that_an_admin_has_taken_over_is_not_emptied(shop):
    await shop.send(make_github_event())
    await shop.must("POST", "/volumes/create", {"name": "mine", "namespace": "shop-pr-7"})
    await shop.must("DELETE", "/tenants/shop-pr-7/namespaces/shop-pr-7")
    await shop.send(make_github_event(state="closed"))
    assert await shop.list_statuses() == {7: "ended"}
    assert (shop.list_rows("shop-pr-7"), list(shop.state.tenants)) == ([("volumes", "shop-pr-7/mine")], [])


async def test_a_preview_that_cannot_be_isolated_waits(shop):
    await shop.configure(isolated=True)
    assert "needs the network between containers" in (await shop.send(make_github_event()))["message"]
    assert not shop.state.tenants


async def join_team(shop, make_client, **tenant):
    await shop.must("POST", "/tenants", {"name": "red", "namespaces": ["shop"], **tenant})
    await shop.must(
        "POST", "/tenants/red/members", {"username": "tina", "password": "tina-password", "role": "operator"}
    )
    return make_client(shop.world, await shop.world.login("tina"))


async def test_a_team_turns_previews_on_within_its_own_quota(shop, make_client):
    tina = await join_team(shop, make_client, resource_quotas={"max_containers": 3})
    assert (await tina.send("PUT", PIPELINE, shop.describe(SETTINGS | {"quotas": {"max_containers": 100}})))[0] == 200
    await shop.send(make_github_event())
    await shop.settle()

    async def deploy(namespace, name, replicas):
        return await tina.send(
            "POST", "/deploy", {"name": name, "namespace": namespace, "image": "x", "replicas": replicas}
        )

    assert (await deploy("shop-pr-7", "a", 2))[0] < 300
    for namespace in ("shop", "shop-pr-7"):
        status, error = await deploy(namespace, "b", 2)
        assert (status, "quota of tenant 'red'" in error["message"]) == (409, True)
    assert (await deploy("shop", "b", 1))[0] < 300


async def test_a_team_reads_the_runs_of_its_previews_and_no_others(shop, make_client):
    tina = await join_team(shop, make_client)
    runs = "/cicd/pipelines/shop-pr-7/runs?namespace=shop-pr-7"
    await shop.send(make_github_event())
    await shop.settle()
    (run,) = (await tina.get(runs))["runs"]
    assert (await tina.get(runs.replace("?", f"/{run['id']}/log?")))["lines"] == []
    await shop.must("POST", "/deploy", {"name": "web", "namespace": "shop-pr-8", "image": "x"})
    assert (await tina.send("GET", "/apps/web?namespace=shop-pr-8"))[0] == 404


@pytest.mark.parametrize(("head", "has_login"), [(1, True), (2, False)], ids=["branch", "fork"])
async def test_a_preview_pulls_with_the_stacks_credentials_unless_it_is_from_a_fork(shop, head, has_login):
    login = {"name": "hub", "namespace": "shop", "type": "registry", "host": "registry.test", "username": "ann"}
    await shop.must("POST", "/security/secrets/create", login | {"value": "pw"})
    await shop.configure(forks=True)
    await shop.send(make_github_event(head=head))
    assert await shop.list_statuses() == {7: "deploying"}
    logins = RegistryCredentialResolver(lambda: shop.state, shop.world.deps.secret_values.open, {})
    assert (await logins.login_for("registry.test/web", "shop-pr-7") is not None) == has_login


async def test_before_the_upgrade_a_member_of_a_tenant_cannot_start_previews(make_world, make_client):
    world = make_world()
    await world.found(feature_level=4)
    shop = await Shop(world, make_client(world, await world.login())).open()
    await shop.must("POST", "/tenants", {"name": "red", "namespaces": ["shop"], "owner_id": "vera"})
    vera = make_client(shop.world, await shop.world.login("vera"))
    status, error = await vera.send("PUT", PIPELINE, shop.describe(SETTINGS))
    assert (status, error["message"].startswith("stack_config.previews: ")) == (403, True)
    assert (await vera.send("POST", "/cicd/pipelines/shop/webhook?namespace=shop"))[0] == 403
    await shop.must("PUT", PIPELINE, shop.describe(None))
    assert (await vera.send("POST", "/cicd/pipelines/shop/webhook?namespace=shop"))[0] == 201


async def test_previews_leave_run_capacity_for_production(shop, world):
    """A request whose app never becomes healthy keeps its node for ten minutes."""
    for number in range(1, 5):
        await shop.send(make_github_event(number))

    async def assign():
        for command in pipelines.plan_pipeline_runs(shop.state, world.clock())[0]:
            await world.propose(command)
        return [run.namespace for run in shop.state.pipeline_runs.values() if run.status is PipelineRunStatus.RUNNING]

    await assign()
    assert await assign()
    await shop.must("POST", "/cicd/pipelines/shop/trigger?namespace=shop")
    assert "shop" in await assign()


async def test_a_viewer_cannot_end_a_preview(shop, make_client):
    await shop.send(make_github_event())
    vera = make_client(shop.world, await shop.world.login("vera"))
    assert (await vera.send("DELETE", "/stacks/shop/previews/7"))[0] == 403
    assert await shop.list_statuses() == {7: "deploying"}


@pytest.mark.parametrize(
    "settings",
    [
        {"domain": "*.example.com"},
        {"domain": "https://example.com"},
        {"lifetime": "0s"},
        {"files": ["../../etc/passwd"]},
        {"variables_secret": "production"},
        {"variables_secret": "token"},
        {"variables_secret": "missing"},
        {"quotas": {"memory_limit": "much"}},
    ],
)
async def test_invalid_settings_are_rejected_with_the_field_name(shop, settings):
    status, error = await shop.admin.send("PUT", PIPELINE, shop.describe(SETTINGS | settings))
    assert status == 400
    assert f"stack_config.previews.{next(iter(settings))}" in error["message"]


@pytest.mark.parametrize("time", ["2025-01-02 03:04:05 UTC", "2025-01-02T03:04:05.000Z", "2025-01-02 04:04:05 +0100"])
@pytest.mark.parametrize(("state", "source"), [("opened", 1), ("merged", 2), ("closed", None)])
def test_gitlab_merge_request_events_are_parsed(time, state, source):
    about = {"iid": 3, "state": state, "source_branch": "cart", "target_branch": "main", "updated_at": time}
    about |= {"source_project_id": source, "target_project_id": 1, "last_commit": {"id": A}}
    request = parse_pull_request({}, json.dumps({"object_kind": "merge_request", "object_attributes": about}).encode())
    assert (request.number, request.commit, request.changed_at_s) == (3, A, 1735787045)
    assert (request.state, request.is_fork) == (state.replace("opened", "open"), source != 1)


@pytest.mark.parametrize(
    ("event", "field"),
    [
        (make_github_event(commit="--upload-pack=x"), "head.sha"),
        (make_github_event(0), "pull_request.number"),
        (make_github_event(updated_at=""), "updated_at"),
        (make_github_event(closed_at="2025-01-02"), "closed_at"),
        ({"pull_request": {}}, "pull_request"),
        ({"object_kind": "merge_request"}, "object_attributes"),
    ],
)
def test_a_malformed_event_is_rejected_with_the_field_name(event, field):
    with pytest.raises(ValueError, match=field):
        parse_pull_request({}, json.dumps(event).encode())


def test_preview_names_are_distinct_dns_labels():
    names = {make_preview_id(stack, 12345) for stack in ("a-b", "a.b", "a_b", "x" * 62, "x" * 63)}
    assert len(names) == 5
    assert all(len(name) <= 63 and name.replace("-", "").isalnum() for name in names)


async def test_a_scheduled_service_is_created_and_deleted_with_its_preview(shop):
    await shop.send(make_github_event())
    services = {"bill": {"image": "nginx:1", "x-hivemind": {"schedule": "@daily"}}}
    await shop.must("PUT", "/stacks/shop-pr-7", {"compose": {"services": services}})
    assert [(job.spec.namespace, job.spec.suspended) for job in shop.state.jobs.values()] == [("shop-pr-7", False)]
    await shop.send(make_github_event(state="closed", after_s=9))
    await shop.settle()
    assert shop.list_rows("shop-pr-7") == []
