"""Tests that catalog install plans are accurate, and that they preserve the data of an existing stack."""

import json
from typing import Any

import pytest

from api.stacks.catalog import adaptation
from consensus.apply.stack_change_blockers import find_target_spec
from consensus.commands import ReportPool, SetBackupPolicy, SetStackBackupSettings
from consensus.log.feature_levels import LEVEL
from consensus.model.app_spec import AppSpec
from consensus.model.backup import BackupSpec, DirectoryTarget, Retention
from consensus.model.backup_policy import OFF, StackBackupSettings
from consensus.model.recovery_point import RepositoryAccess
from consensus.model.volume_group import StoragePoolReport
from runtime.engine.image_metadata import ImageFacts
from tests.api.test_catalog_readers import make_coolify_template, make_dokploy_template
from tests.api.test_routes_catalog import BOOK, S3, Shop, list_changes
from tests.support.templates import make_coolify

PG = "/var/lib/postgresql"
BACKUPS = {"target": S3}


def make_template(image: str, *paths: str, header: str = "", **more: Any) -> dict[str, str]:
    service = {"image": image, "volumes": [f"v{i}:{path}" for i, path in enumerate(paths)], **more}
    return {"book.yaml": f"{header}\nservices: {json.dumps({'db': service})}"}


def get_app(shop: Shop, stack: str = "book") -> AppSpec:
    return shop.world.fsm.state.apps[f"{stack}/db"].spec


def get_schedule(shop: Shop) -> BackupSpec:
    [schedule] = shop.world.fsm.state.backup_schedules.values()
    return schedule.spec


def join_protection_and_warnings(answer: Any) -> str:
    return "\n".join([*answer["protection"], *answer["warnings"]])


async def install_as_released(shop: Shop, **body: Any) -> None:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(adaptation, "ADAPTED_TEMPLATES", LEVEL + 1)
        await shop.install(**body)


@pytest.mark.parametrize(
    ("image", "given", "more", "mounted", "preset"),
    [
        ("postgres:18", "/var/lib/postgres/data", {}, PG, "postgres"),
        ("postgres", f"{PG}/data/", {}, PG, "postgres"),
        ("postgres:17", PG, {}, f"{PG}/data", "postgres"),
        ("postgres:18", f"{PG}/data", {"environment": {"PGDATA": f"{PG}/data/pg"}}, "", "postgres"),
        ("postgres:17", f"{PG}/data", {"environment": {"PGDATA": "/pg"}}, "/pg", "postgres"),
        ("postgres:17", "/pg", {"command": "postgres -D /pg"}, "", "postgres"),
        ("postgres:17", "/uploads", {"command": "psql -U postgres -f /uploads/a"}, "", None),
        ("postgres:17", "/backups", {}, "", None),
        ("postgres:11", f"{PG}/data", {}, "", None),
        ("pgvector/pgvector:pg12", f"{PG}/data", {}, "", "postgres"),
        ("zulip/zulip-postgresql:14", f"{PG}/data", {}, "", "postgres"),
        ("supertokens/supertokens-postgresql", "/data", {}, "", None),
        ("bitnami/postgresql:16", "/bitnami/postgresql", {}, "", None),
        ("mariadb", '/var/lib/mysql"', {}, "/var/lib/mysql", "mysql"),
        ("mysql", "/db", {"command": "--datadir=/db"}, "", "mysql"),
        ("lscr.io/linuxserver/mariadb", "/config", {}, "", "mysql"),
        ("redis", "/var/lib/redis", {"command": "sh -c 'exec redis-server --save 1 1'"}, "/data", "redis"),
        ("redis/redisinsight", "/data", {}, "", None),
        ("mongo", "/data", {}, "/data/db", None),
    ],
)
async def test_a_new_install_mounts_and_backs_up_the_data_directory(
    image: str, given: str, more: dict[str, Any], mounted: str, preset: str | None
) -> None:
    shop = await Shop().start(make_template(image, given, **more), nodes=1)
    assert (
        "instead of the template's" in join_protection_and_warnings(await shop.install(backups=BACKUPS, protect=False))
    ) == bool(mounted)
    assert [each.mount_path for each in get_app(shop).volumes] == [mounted or given]
    dump = get_schedule(shop).dump
    assert (dump and dump.preset) == preset
    assert shop.world.fsm.state.volume_policies["book/v0"].pooled


async def test_a_correction_survives_updates_and_the_removal_of_the_stack() -> None:
    shop = await Shop().start(make_template("postgres:18", f"{PG}/data"))
    assert "none is lost" in join_protection_and_warnings(await shop.install())
    assert list_changes(await shop.install()) == {}
    await shop.send("DELETE", "/stacks/book")
    await shop.install()
    assert (get_app(shop).volumes[0].mount_path, get_app(shop).database) == (PG, "postgres")


async def test_the_image_digest_takes_precedence_over_its_tag() -> None:
    shop, digest = await Shop().start(make_template("postgres", f"{PG}/data")), "sha256:" + "1" * 64
    registry = shop.world.registry
    registry.facts[f"postgres@{digest}"] = ImageFacts(volumes=(f"{PG}/data",), env={"PGDATA": f"{PG}/data"})
    for current in (digest, "sha256:" + "2" * 64):
        registry.images["postgres"] = current
        assert (await shop.install())["warnings"] == []
        assert get_app(shop).volumes[0].mount_path == f"{PG}/data"


async def test_data_outside_the_volumes_is_reported_for_any_image() -> None:
    shop = await Shop().start(make_template("app", volumes=["data:/app/dta", "/srv/media:/media"]))
    shop.world.registry.facts["app"] = ImageFacts(volumes=("/app/data",))
    text = join_protection_and_warnings(await shop.install(dry_run=True))
    assert "db: /app/data is in no named volume" in text
    assert "neither copies nor backs up the files that db writes to /media, /app/data" in text


@pytest.mark.parametrize("is_removed", [False, True])
async def test_an_existing_stack_keeps_a_wrong_mount_and_is_not_reported_as_protected(is_removed: bool) -> None:
    shop = await Shop().start(make_template("postgres:18", "/var/lib/postgres/data"))
    await install_as_released(shop)
    if is_removed:
        await shop.send("DELETE", "/stacks/book")
    text = join_protection_and_warnings(await shop.install(backups=BACKUPS))
    assert get_app(shop).volumes[0].mount_path == "/var/lib/postgres/data"
    assert [each in text for each in ("in no named volume", "a dump of db", "none is lost", "WAL")] == [1, 1, 0, 0]
    await shop.offer(make_template("postgres:18", PG))
    assert "the data does not follow" in join_protection_and_warnings(await shop.install(dry_run=True))


async def test_an_install_adds_no_pool_to_an_existing_stack_or_retention_to_an_existing_schedule() -> None:
    shop = await Shop().start(make_template("mongo", "/data/db"), nodes=1)
    await install_as_released(shop)
    assert "beyond the newest 7" in join_protection_and_warnings(await shop.install(backups=BACKUPS, dry_run=True)), (
        "for a new schedule"
    )
    await shop.install(backups=BACKUPS | {"keep": {}})
    for backups in (BACKUPS, None, BACKUPS | {"keep": {"count": 2}}):
        text = join_protection_and_warnings(await shop.install(backups=backups))
        assert (get_schedule(shop).keep, len(shop.world.fsm.state.volume_policies)) == (Retention(), 0)
        assert "has no retention" in text
        assert "`hivemind volume update v0 -n book --pooled`" in text
    assert "does not change the retention" in text
    [listed] = (await shop.send("GET", "/backup-schedules"))["backup_schedules"]
    assert "has no retention" in listed["warnings"][0]


@pytest.mark.parametrize(
    ("keep", "stored", "words"),
    [
        (None, Retention(count=7), "beyond the newest 7 are deleted"),
        ({"age": "30d"}, Retention(age="30d"), "older than 30d"),
        ({}, Retention(), "All backups are kept"),
    ],
)
async def test_the_plan_states_the_retention(keep: Any, stored: Retention, words: str) -> None:
    shop = await Shop().start(make_template("app", "/data"), nodes=1)
    text = join_protection_and_warnings(await shop.install(protect=False, backups=BACKUPS | {"keep": keep}))
    assert (get_schedule(shop).keep, words in text, "files, read from a snapshot" in text) == (stored, True, True)


@pytest.mark.parametrize("protect", [None, True])
async def test_no_protection_that_needs_a_pool_is_offered_without_one(protect: bool | None) -> None:
    shop = await Shop().start(make_coolify(), nodes=1)
    await shop.world.do(ReportPool(StoragePoolReport(node_id="node-1", problem="no btrfs")))
    text = join_protection_and_warnings(await shop.install(**BOOK, protect=protect, backups=BACKUPS))
    assert "volume uploads: its backups may be inconsistent" in text
    assert not [each for each in ("A second node", "none is lost", "WAL", "get snapshots") if each in text]
    assert protect or not shop.world.fsm.state.volume_policies


@pytest.mark.parametrize("nodes", [1, 2, 3])
async def test_the_plan_describes_the_failover_that_the_cluster_can_do(nodes: int) -> None:
    text = join_protection_and_warnings(
        await (await Shop().start(make_coolify(), nodes=nodes)).install(**BOOK, protect=True, dry_run=True)
    )
    assert (
        ("none is lost" in text)
        == ("can lose the latest writes to the files in volume uploads:" in text)
        == (nodes > 1)
    )
    assert ("if the first one dies" in text) == ("up to 60 s" in text) == (nodes == 3)


@pytest.mark.parametrize(
    ("port", "published"),
    [
        ("2222:22", [3000]),
        ("127.0.0.1:${SSH:-2222}:22/udp", [3000]),
        ("2222-2223:22-23", [3000, 3001]),
        ({"published": 2222, "target": 22}, [3000]),
    ],
)
async def test_a_template_is_installed_twice_with_other_ports(port: Any, published: list[int]) -> None:
    shop = await Shop().start(make_template("app", ports=[port], environment={"SSH_PORT": "2222"}), nodes=1)
    assert (await shop.send("GET", "/catalog/templates/book"))["ports"] == [2222]
    await shop.install()
    assert "--port" in (await shop.refuse(name="two"))[1]
    assert "SSH_PORT" in join_protection_and_warnings(await shop.install(name="two", ports={"2222": 3000}))
    assert list_changes(await shop.install(name="two")) == {}
    assert [each.host_port for each in get_app(shop, "two").ports] == published


@pytest.mark.parametrize("ports", [{"22": 23}, {"ssh": 23}, {"2222": 0}, {"2222": 65535}])
async def test_a_wrong_port_names_its_field(ports: dict[str, int]) -> None:
    shop = await Shop().start(make_template("app", ports=["2222-2223:22-23"]), nodes=1)
    assert (await shop.refuse(ports=ports))[1].startswith("ports")


@pytest.mark.parametrize(
    ("variables", "exposed", "port"),
    [
        (["SERVICE_URL_A"], (5005, 9000), 5005),
        (["SERVICE_URL_A"], (22, 3000), 3000),
        (["SERVICE_URL_A"], (), 3000),
        (["SERVICE_URL_A", "PORT=3000"], (80,), 3000),
        (["SERVICE_URL_A_81"], (80,), 81),
    ],
)
async def test_a_route_without_a_port_uses_the_image(variables: list[str], exposed: tuple[int, ...], port: int) -> None:
    shop = await Shop().start(make_template("app", header="# port: 3000", environment=variables), nodes=1)
    # The second time, the image cannot be read.
    for facts in ({"app": ImageFacts(ports=exposed)}, {}):
        shop.world.registry.facts = facts
        await shop.install(**BOOK)
        assert [each.port for each in get_app(shop).routes] == [port]


@pytest.mark.parametrize(
    "files",
    [
        make_coolify_template("SERVICE_URL_WEB"),
        make_dokploy_template('config.domains = [{serviceName = "web", host = "${domain}"}]'),
    ],
)
async def test_an_undeclared_port_causes_a_warning(files: dict[str, str]) -> None:
    shop = await Shop().start(files, nodes=1)
    assert "so 80 is assumed" in join_protection_and_warnings(
        await shop.install(template="app", domain="app.test", dry_run=True)
    )


async def test_an_existing_stack_gets_replicas_as_the_cluster_grows_and_dumps_are_not_shown_as_an_archive() -> None:
    shop = await Shop().start(make_template("postgres:18", PG), nodes=1)
    await install_as_released(shop, backups=BACKUPS)
    for node in ("node-2", "node-3"):
        await shop.world.add_node(node)
        await shop.world.do(ReportPool(StoragePoolReport(node_id=node, kind="file")))
    text = join_protection_and_warnings(await shop.install())
    assert shop.world.fsm.state.volume_policies["book/v0"].copies == 2
    assert ("none is lost" in text, "a dump of db" in text, "WAL" in text) == (True, True, False)


@pytest.mark.parametrize("protect", [None, False])
async def test_a_single_node_install_is_prepared_for_replication_unless_declined(protect: bool | None) -> None:
    shop = await Shop().start(make_template("postgres:18", PG), nodes=1)
    text, grows = join_protection_and_warnings(await shop.install(protect=protect, backups=BACKUPS)), protect is None
    assert shop.world.fsm.state.volume_policies["book/v0"].awaits_replica == grows
    assert ("replicas are added automatically" in text, get_app(shop).database == "postgres") == (grows, grows)
    assert [each.run_now for each in shop.world.fsm.state.backup_schedules.values()] == [not grows]


async def test_declining_protection_later_deletes_no_replica() -> None:
    shop = await Shop().start(make_template("app", "/data"))
    await shop.install()
    await shop.install(protect=False)
    assert shop.world.fsm.state.volume_policies["book/v0"].copies == 2


async def test_durable_responses_are_offered_with_their_latency_and_remembered() -> None:
    shop = await Shop().start(make_template("app", "/data", environment=["SERVICE_URL_DB_80"]))
    for choice, is_on in ((None, False), (True, True), (None, True), (False, False)):
        text = join_protection_and_warnings(await shop.install(domain="book.example.com", durable_responses=choice))
        assert "each write waits for replication" in text
        assert ("loses no acknowledged HTTP write" in text, "--durable-responses" in text) == (is_on, not is_on)
        state = shop.world.fsm.state
        assert find_target_spec(state, state.apps["book/db"]).has_durable_routes == is_on


async def test_the_plan_says_whether_the_backup_policy_covers_the_application() -> None:
    shop = await Shop().start(make_template("app", "/data", "/cache"), nodes=1)
    text = join_protection_and_warnings(await shop.install(backups=BACKUPS))
    assert ("`hivemind backup init" in text, "lack the generated passwords" in text) == (True, True)
    await shop.world.do(SetBackupPolicy(RepositoryAccess(target=DirectoryTarget(path="/b"), key_sealed=b"k"), "r"))
    for settings, expected in (
        (StackBackupSettings(), "its settings, secrets and local volumes. `hivemind backup run book`"),
        (StackBackupSettings(exclude=("v1",)), "local volumes except v1."),
        (StackBackupSettings(schedule=OFF), "No backup policy covers this application, because its schedule is off"),
    ):
        await shop.world.do(SetStackBackupSettings("book", settings))
        text = join_protection_and_warnings(await shop.install(dry_run=True))
        assert (expected in text, "backup init" in text) == (True, False)
