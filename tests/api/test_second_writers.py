"""Tests when a second writer of a volume is refused, warned about, or accepted as declared."""

from typing import Any

import pytest

from tests.api.test_routes_stacks import put_stack

DB = "{image: pg, volumes: ['data:/pg']}"
BACKUP = "{image: pg, command: [dump], profiles: [ops], volumes: ['data:/pg']}"
WEB = "{image: web}"


async def deploy(admin: Any, *, stack: str = "shop", profiles: str = "", prune: Any = None, **services: str) -> str:
    """Return the verdict on the second writer, and the message."""
    text = f"services: {{{', '.join(f'{name}: {each}' for name, each in services.items())}}}\nvolumes: {{data: {{}}}}"
    body = {"file": text, "environment": {"COMPOSE_PROFILES": profiles}}
    _, read = await admin.send("POST", f"/stacks/{stack}/compose", body)
    return summarise_response(*await put_stack(admin, read["compose"], stack, prune=prune))


def summarise_response(status: int, response: Any) -> str:
    if status >= 300:
        return f"{status}: {response['message']}"
    return next((f"warning: {each}" for each in response.get("warnings", ()) if "write" in each), "accepted")


async def test_the_rename_of_the_only_service_needs_prune(admin: Any, world: Any) -> None:
    await deploy(admin, db=DB)
    index = world.fsm.index
    assert (await deploy(admin, postgres=DB)).startswith(
        "409: postgres and db would both write to volume data, which can corrupt its data: delete db with --prune or"
        " `hivemind rm db -n shop`, or use another volume; stack shop has services that may be another project's"
    )
    assert world.fsm.index == index
    assert await deploy(admin, postgres=DB, prune=True) == "accepted"


@pytest.mark.parametrize(
    ("old", "new", "verdict"),
    [
        (DB, "{image: other, command: [x], volumes: ['data:/elsewhere']}", "409"),
        ("{image: pg, volumes: ['/srv/pg:/pg']}", "{image: pg, volumes: ['/srv/pg:/pg']}", "409"),
        ("{image: pg, deploy: {replicas: 0}, volumes: ['data:/pg']}", DB, "409"),
        ("{image: pg, x-hivemind: {schedule: '@daily'}, volumes: ['data:/pg']}", DB, "409"),
        ("{image: pg, deploy: {replicas: 2}, volumes: ['data:/pg']}", DB, "warning"),
        (DB, "{image: pg, volumes: ['data:/pg:ro']}", "accepted"),
        (*["{image: pg, volumes: ['/etc/localtime:/etc/localtime']}"] * 2, "accepted"),
        (
            *(
                f"{{image: pg, volumes: [{{type: volume, source: data, target: /pg, volume: {{subpath: {each}}}}}]}}"
                for each in "ab"
            ),
            "accepted",
        ),
    ],
)
async def test_a_service_dropped_from_the_files_is_checked_as_a_second_writer(
    admin: Any, old: str, new: str, verdict: str
) -> None:
    assert await deploy(admin, db=old, web=WEB) == "accepted"
    assert (await deploy(admin, postgres=new, web=WEB, prune=False)).startswith(verdict)


async def test_a_service_of_another_profile_is_checked_as_a_second_writer(admin: Any) -> None:
    await deploy(admin, db=DB, backup=BACKUP, profiles="ops")
    assert await deploy(admin, db=DB, backup=BACKUP) == "accepted"
    assert await deploy(admin, postgres=DB, backup=BACKUP) == "accepted"
    disabled = "{image: pg, profiles: [old], volumes: ['data:/pg']}"
    assert "hivemind rm postgres -n shop" in await deploy(admin, postgres=disabled, pg18=DB, backup=BACKUP)
    without = "{image: pg, profiles: [old]}"
    other = "{image: other, volumes: ['data:/other']}"
    assert "deploy postgres too" in await deploy(admin, postgres=without, other=other, backup=BACKUP)


async def test_another_stack_with_the_same_host_path_is_a_warning(admin: Any) -> None:
    service = "{image: pg, volumes: ['/srv/pg:/pg']}"
    await deploy(admin, db=service)
    assert (await deploy(admin, stack="store", db=service)).startswith("warning: db and db of namespace shop will")


def make_deployment(name: str, image: str, port: int) -> dict[str, Any]:
    container = {"name": name, "image": image, "ports": [{"containerPort": port}]}
    container["volumeMounts"] = [{"name": "data", "mountPath": "/data"}]
    pod = {"containers": [container], "volumes": [{"name": "data", "persistentVolumeClaim": {"claimName": "data"}}]}
    return {"kind": "Deployment", "metadata": {"name": name}, "spec": {"template": {"spec": pod}}}


@pytest.mark.parametrize(
    ("image", "port", "verdict"), [("mysql:9", 1, "409"), ("mariadb", 3306, "409"), ("nginx", 80, "warning")]
)
async def test_manifests_applied_one_by_one_are_checked_for_a_second_writer(
    admin: Any, image: str, port: int, verdict: str
) -> None:
    async def apply(*objects: Any) -> str:
        return summarise_response(*await admin.send("POST", "/manifests", {"namespace": "shop", "objects": objects}))

    first, second = make_deployment("db", "mysql:8", 3306), make_deployment("other", image, port)
    await apply(first)
    assert (await apply(second)).startswith(verdict)
    assert await apply(first, second) == "accepted"
    assert await apply(second) == "accepted"


async def test_a_single_app_gets_a_warning_about_a_second_writer(admin: Any) -> None:
    app = {"image": "pg", "volumes": [{"name": "data", "mount_path": "/pg"}]}
    verdicts = [
        summarise_response(*await admin.send("POST", "/deploy", {**app, **more}))
        for more in ({"name": "db"}, {"name": "dump", "command": ["dump"]}, {"name": "postgres"})
    ]
    assert [each.partition(";")[0] for each in verdicts] == [
        "accepted",
        "accepted",
        "warning: db also writes to volume data",
    ]
