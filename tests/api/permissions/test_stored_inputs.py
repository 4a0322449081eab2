"""Tests that users cannot escalate privileges by editing a stored input of a more privileged later operation."""

import re
from typing import Any

import pytest
import trio

from consensus import commands
from consensus.log.feature_levels import LEVEL
from consensus.model.catalog_source import CatalogSource
from consensus.model.cluster_image import ImageVersion
from tests.api.permissions.team import (
    BIND,
    SECRETS,
    Request,
    Team,
    apply_manifests,
    create_file,
    create_secret,
    deploy,
    install,
    install_chart,
    make_workload,
    update_file,
    update_secret,
    upgrade_chart,
)
from tests.api.test_owners import DIGEST, S3
from tests.api.test_scopes import scoped

MOUNTED = {"secrets": [{"name": "word"}], "configs": [{"name": "script"}]}
DATA = [create_secret("word"), create_file("script")]
LOGIN = {"ports": [{"container_port": 80}], "routes": [{"domain": "web.test", "basic_auth": "word"}]}
PRIVILEGED = make_workload(privileged=True)
FROM_MAP = make_workload(privileged=True, envFrom=[{"configMapRef": {"name": "env"}}])
FROM_SECRET = make_workload(privileged=True, envFrom=[{"secretRef": {"name": "env"}}])
RECORDS = ("hivemind.stack", "hivemind.template", "hivemind.variables")
RELEASE = "/helm/releases/web"


def delete_secret(name: str) -> Request:
    return "DELETE", f"{SECRETS}/{name}?namespace=shop", None


def set_domains(field: str, name: str) -> Request:
    return "PUT", f"/config/domains.{field}", {"value": f"shop/{name}"}


def deploy_stack(**services: Any) -> Request:
    return (
        "PUT",
        "/stacks/shop",
        {"compose": {"services": {"web": {"image": "web:1"}, **services}, "secrets": {"word": {"external": True}}}},
    )


GUARDED: dict[str, tuple[list[Request], list[Request]]] = {
    "mounted data": ([*DATA, deploy(**BIND, **MOUNTED)], [update_secret("word"), update_file("script")]),
    "data of a job": (
        [*DATA, ("POST", "/jobs", deploy(**BIND, **MOUNTED, schedule="@daily")[2])],
        [update_secret("word")],
    ),
    "data of an earlier revision": (
        [*DATA, deploy(**BIND, **MOUNTED), deploy(**BIND)],
        [update_secret("word"), update_file("script")],
    ),
    "deleted data of an earlier revision": (
        [*DATA, deploy(**BIND, **MOUNTED, replicas=0), deploy(**BIND), delete_secret("word")],
        [create_secret("word")],
    ),
    "data of a checkpoint": (
        [
            *DATA,
            deploy_stack(agent={"image": "agent:1", "privileged": True, "secrets": [{"source": "word"}]}),
            deploy_stack(),
        ],
        [update_secret("word")],
    ),
    "passwords of a route": ([*DATA, deploy(**BIND, **LOGIN)], [update_secret("word")]),
    "records of a stack with power": (
        [install(bind=True)],
        [
            *map(update_secret, RECORDS),
            *map(delete_secret, RECORDS),
            *(update_secret(name, labels={"a": "b"}) for name in RECORDS),
            apply_manifests(
                {"kind": "Secret", "metadata": {"name": "hivemind"}, "stringData": {"variables": "word=mine"}}
            ),
            install(bind=True, word="chosen-by-member"),
        ],
    ),
    "forged records": ([], [create_secret(name) for name in (*RECORDS[:2], "helm-release.web")]),
    "record of a release": (
        [install_chart()],
        [update_secret("helm-release.web"), update_secret("helm-release.web", labels={})],
    ),
    "approvals": (DATA, [update_secret("word", approve=1), update_file("script", approve=1)]),
    **{
        f"domains.{field}": ([*DATA, set_domains(field, "word")], [update_secret("word"), delete_secret("word")])
        for field in ("acme_secret", "dns_secret", "dns_provider_secret")
    },
    "domains.acme_ca": (
        [*DATA, set_domains("acme_ca", "script")],
        [update_file("script"), ("DELETE", "/config-files/script?namespace=shop", None)],
    ),
    "missing data of a setting": (
        [*DATA, set_domains("dns_secret", "word"), delete_secret("word")],
        [create_secret("word")],
    ),
}
"""What an admin sets up, and the writes that only an admin may then make."""


@pytest.mark.parametrize(("setup", "writes"), GUARDED.values(), ids=list(GUARDED))
async def test_the_write_of_a_privileged_input_is_refused(
    team: Team, setup: list[Request], writes: list[Request]
) -> None:
    await team.send(team.admin, *setup)
    for write in writes:
        for client in (team.member, team.operator):
            assert re.search("(nodes|cluster):update", await team.refuse(client, write))
    await team.send(team.admin, writes[0])


KEPT = {"annotations": {"helm.sh/resource-policy": "keep"}}
REFERRING = deploy_stack(agent={"image": "agent:1", "privileged": True, "command": ["$(HIVEMIND_SECRET_word)"]})
LIMITED: dict[str, tuple[list[Request], list[Request], Request]] = {
    "variables before an install": ([], [create_secret("hivemind.variables")], install(bind=True)),
    "variables after a removal": (
        [install(bind=True)],
        [("DELETE", "/stacks/shop", None), update_secret("hivemind.variables")],
        install(bind=True),
    ),
    "variables that files refer to": (DATA, [create_secret("hivemind.variables")], REFERRING),
    "settings of a stack": (
        [],
        [("PATCH", "/stacks/shop/settings", {"services": {"agent": {"variables": {"LD_PRELOAD": "/x.so"}}}})],
        deploy_stack(agent={"image": "agent:1", "privileged": True}),
    ),
    "values of a template": ([install()], [install(TITLE="mine")], install(bind=True)),
    "values of a release": ([], [install_chart(image="mine")], upgrade_chart(PRIVILEGED, reuse_values=True)),
    "secrets that a release has left": (
        [],
        [install_chart(**KEPT), ("DELETE", f"{RELEASE}?namespace=shop", None)],
        install_chart(PRIVILEGED),
    ),
    **{
        f"{hook} hook": ([], [install_chart(make_workload("Job", privileged=True, hook=hook))], request)
        for hook, request in {
            "test": ("POST", f"{RELEASE}/test?namespace=shop", {"detach": True}),
            "pre-rollback": ("POST", f"{RELEASE}/rollback?namespace=shop", {"revision": 1, "detach": True}),
            "pre-delete": ("DELETE", f"{RELEASE}?namespace=shop&detach=true", None),
        }.items()
    },
    "key of a ConfigMap": (
        [create_file("env.a"), apply_manifests(FROM_MAP)],
        [update_file("env.a")],
        apply_manifests(FROM_MAP),
    ),
    "new key of a Secret": (
        [create_secret("env.a"), install_chart(FROM_SECRET)],
        [create_secret("env.b")],
        upgrade_chart(FROM_SECRET),
    ),
    "relabelled key": (
        [create_file("env.a"), create_file("other")],
        [update_file("other", labels={"kubernetes.object": "env", "kubernetes.key": "NO_LOGIN"})],
        apply_manifests(FROM_MAP),
    ),
}
"""What an admin sets up, what a member may then write, and the admin's request that would give it power."""


async def approve(team: Team, refusal: str) -> None:
    found = re.findall(r"hivemind (secret|config-file) update (\S+) -n (\S+) --approve (\d+)", refusal)
    assert found, refusal
    for noun, name, namespace, version in found:
        path = f"{SECRETS if noun == 'secret' else '/config-files'}/{name}?namespace={namespace}"
        await team.send(team.admin, ("PUT", path, {"approve": int(version)}))


@pytest.mark.parametrize(("setup", "writes", "later"), LIMITED.values(), ids=list(LIMITED))
async def test_a_members_input_gets_node_access_only_after_approval(
    team: Team, setup: list[Request], writes: list[Request], later: Request, nursery: trio.Nursery
) -> None:
    nursery.start_soon(team.world.app.background.run)
    await team.send(team.admin, *setup)
    await team.send(team.member, *writes)
    await approve(team, await team.refuse(team.admin, later))
    await team.send(team.admin, later)


async def test_a_chart_from_an_operators_repository_gets_node_access_only_after_approval(team: Team) -> None:
    for client, url in ((team.admin, "https://company.test"), (team.operator, "https://private.test")):
        await team.send(client, ("POST", "/helm/repositories", {"name": "charts", "url": url}))
    request = install_chart(PRIVILEGED, chart="charts/web")
    await approve(team, await team.refuse(team.admin, request))
    await team.send(team.admin, request)


@pytest.mark.parametrize(("bind", "new"), [(True, "sleep 666"), (False, "sleep 100\n    privileged: true")])
async def test_a_source_must_be_deployable_by_the_user_who_sends_it(team: Team, bind: bool, new: str) -> None:
    await team.send(team.admin, install(bind=bind))
    method, path, body = await team.edit_files(team.member, "sleep 100", new, only_source=True)
    for dry_run in (True, False):
        assert (await team.refuse(team.member, (method, path, body | {"dry_run": dry_run}))).startswith("source: ")


@pytest.mark.parametrize("author", ["member", "admin"])
@pytest.mark.parametrize("by_rollback", [False, True])
async def test_an_admins_deploy_gives_no_node_access_to_a_members_undeployed_variable(
    team: Team, author: str, by_rollback: bool
) -> None:
    source = {"file": 'services: {web: {image: "web:1", privileged: "${POWER:-false}"}}'}
    read = await team.send(team.member, ("POST", "/stacks/shop/compose", source))
    await team.send(getattr(team, author), ("PUT", "/stacks/shop", {"compose": read["compose"], "source": source}))
    follow = {"repository_url": "https://a.test/shop", "stack_config": {"variables": {"POWER": "true"}}}
    await team.send(team.member, ("PUT", "/stacks/shop/source", follow))
    change: Request = ("PATCH", "/stacks/shop/settings", {"services": {"web": {"variables": {"A": "b"}}}})
    if by_rollback:
        other = {
            "compose": {"services": {"web": {"image": "web:2"}}},
            "source": {"file": "services: {web: {image: 'web:2'}}"},
        }
        await team.send(team.member, ("PUT", "/stacks/shop", other))
        change = ("POST", "/stacks/shop/revert", None)
    assert "hivemind.settings" in await team.refuse(team.admin, change)


async def test_an_admins_rollback_gives_no_node_access_to_a_members_retained_secret(team: Team) -> None:
    for file in (
        'services: {web: {image: "web:1", privileged: "${POWER:-false}"}}',
        "services: {web: {image: 'web:2'}}",
    ):
        read = await team.send(team.admin, ("POST", "/stacks/shop/compose", {"file": file}))
        await team.send(team.admin, ("PUT", "/stacks/shop", {"compose": read["compose"], "source": {"file": file}}))
        await team.complete_rollouts()
    power = {"variables": {"POWER": {"value": "true", "secret": True}}}
    await team.send(team.member, ("PATCH", "/stacks/shop/settings", power))
    rollback: Request = ("POST", "/stacks/shop/deploys/1/redeploy", {"keep_secrets": True})
    assert "hivemind.settings" in await team.refuse(team.admin, rollback)


async def test_a_member_still_edits_the_other_services_of_a_stack_with_node_access(team: Team) -> None:
    await team.send(team.admin, install(bind=True))
    await team.send(team.member, await team.edit_files(team.member, "other:1", "other:2"))
    await approve(team, await team.refuse(team.admin, install(bind=True, TITLE="two")))
    await team.send(team.admin, install(bind=True, TITLE="two"))
    assert team.world.fsm.state.apps["shop/other"].spec.image == "other:2"


@pytest.mark.parametrize("by_rollback", [False, True])
async def test_an_admins_unrelated_change_approves_nothing(team: Team, by_rollback: bool) -> None:
    await team.send(team.admin, install())
    await team.send(team.member, await team.edit_files(team.member, "sleep 100", "sleep 666"))
    if by_rollback:
        await team.send(
            team.admin,
            await team.edit_files(team.admin, "sleep 666", "sleep 100"),
            ("POST", "/stacks/shop/revert", None),
        )
    else:
        await team.send(team.admin, install(TITLE="two"))
    assert "hivemind.stack" in await team.refuse(team.admin, install(bind=True))


@pytest.mark.parametrize("level", [5, LEVEL])
async def test_a_members_input_stays_unapproved_when_the_member_is_deleted(team: Team) -> None:
    await team.send(team.member, install(), install(TITLE="two"))
    await team.refuse(team.admin, install(bind=True))
    await team.send(team.admin, ("DELETE", "/users/member", None))
    await team.refuse(team.admin, install(bind=True))


async def test_data_is_protected_throughout_the_rollout_that_grants_node_access(team: Team) -> None:
    await team.send(team.admin, *DATA, deploy())
    assert (await team.admin.send(*deploy(**BIND, **MOUNTED)))[0] == 201
    await team.refuse(team.member, update_file("script"))
    await team.complete_rollouts()
    await team.send(team.admin, deploy(**MOUNTED))
    await team.send(team.member, update_file("script"))


async def test_a_deployment_from_before_an_app_got_node_access_is_not_executed(team: Team) -> None:
    creation = ("POST", "/deployments", {"app_name": "shop/web", "image": "mine:1"})
    await team.send(team.admin, deploy())
    early = await team.send(team.member, creation)
    team.world.clock.now_s += 1
    await team.send(team.admin, deploy(**BIND))
    assert "create it again" in await team.refuse(
        team.admin, ("POST", f"/deployments/{early['id']}/execute", None), 409
    )
    late = await team.send(team.admin, creation)
    await team.send(team.admin, ("POST", f"/deployments/{late['id']}/execute", None))


async def test_a_member_cannot_remove_the_image_of_an_app_with_node_access(team: Team) -> None:
    version = ImageVersion(digest=DIGEST, size_bytes=1, blobs=[], holders=["node-1"])
    await team.world.propose(commands.PushImage(namespace="shop", image="web:1", version=version))
    await team.send(team.admin, deploy(**BIND))
    await team.refuse(team.member, ("POST", "/images/remove", {"image": "web:1", "namespace": "shop"}))


async def test_a_member_cannot_change_the_credentials_of_a_catalog_source(team: Team) -> None:
    await team.send(team.admin, *DATA)
    await team.world.propose(commands.SetCatalogSource(CatalogSource(name="own", repository_secret="shop/word")))
    await team.refuse(team.member, update_secret("word"))


async def test_a_role_that_cannot_read_credentials_cannot_send_them_to_another_registry(team: Team) -> None:
    method, path, body = create_secret("login")
    await team.send(team.admin, (method, path, body | {"type": "registry", "host": "company.test"}))
    writer = await scoped(team.world, ("update", "secrets", "namespace/shop"))
    assert "secrets:read" in await team.refuse(writer, update_secret("login", host="private.test"))


async def test_an_object_of_the_same_name_in_default_does_not_turn_the_checks_off(team: Team) -> None:
    schedule = {"name": "nightly", "volume": "data", "schedule": "@daily", "target": S3}
    pipeline = {"name": "web", "repository_url": "https://git.test/web", "deployment_config": {}}
    await team.send(
        team.admin, ("POST", "/volumes/create", {"name": "data"}), ("POST", "/cicd/pipelines", pipeline), deploy(**BIND)
    )
    await team.send(team.member, ("POST", "/volumes/create", {"name": "data"}), ("POST", "/backup-schedules", schedule))
    on_node = schedule | {"target": {"type": "directory", "path": "/mnt"}}
    for request in (("PUT", "/backup-schedules/nightly", on_node), ("POST", "/cicd/pipelines", pipeline)):
        assert "nodes:update" in await team.refuse(team.member, request)


def deploy_decrypted(more_source: str = "") -> Request:
    value, ciphertext = "chosen-by-member", "ENC[AES256_GCM,data:YQ==,iv:YQ==,tag:YQ==,type:str]"
    file = "services:\n  web:\n    image: web:1\n    environment: ['WORD=${WORD}']\n" + more_source
    body = {
        "compose": {"services": {"web": {"image": "web:1", "environment": {"WORD": value}}}},
        "source": {"file": file, "variables": f"WORD={ciphertext}\n"},
        "decrypted": [{"file": ".env", "name": "WORD", "value": value}],
    }
    return "PUT", "/stacks/shop", body


async def test_a_source_with_encrypted_files_is_checked_too(team: Team) -> None:
    assert (await team.refuse(team.member, deploy_decrypted("    privileged: true"))).startswith("source: ")


async def test_a_members_decrypted_value_gets_node_access_only_after_approval(team: Team) -> None:
    await team.send(team.member, deploy_decrypted())
    request = await team.edit_files(team.admin, "web:1", "web:1\n    privileged: true")
    await approve(team, await team.refuse(team.admin, request))
    await team.send(team.admin, request)


async def test_a_mount_below_the_clients_home_does_not_count_as_a_source_change(team: Team) -> None:
    for client, image in ((team.admin, "web:1"), (team.member, "web:2")):
        agent = {"image": "agent:1", "volumes": [{"type": "bind", "source": "/home/ann/data", "target": "/data"}]}
        file = f"services: {{web: {{image: '{image}'}}, agent: {{image: 'agent:1', volumes: ['~/data:/data']}}}}"
        body = {"compose": {"services": {"web": {"image": image}, "agent": agent}}, "source": {"file": file}}
        await team.send(client, ("PUT", "/stacks/shop", body))
