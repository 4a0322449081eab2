"""Tests that commands resolve resource names in the given namespace, against an in-process API."""

import functools
import json
from collections.abc import Callable, Iterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import click
import httpx2
import pytest
import trio
from click.testing import CliRunner, Result

from consensus.commands import EndVerification
from hivemind.cli.connection.session import Session
from hivemind.cli.main import cli
from hivemind.client import Client
from hivemind.terminal.notes_and_exit_codes import ExitCode
from tests.api.conftest import World
from tests.api.test_names import Alike, list_rows
from tests.api.test_scopes import scoped
from tests.support.fake_client import connect_cli

NOUNS = {"app", "job", "service", "volume"}
NEW = "--image x -d"
OPTIONS = {
    "app deploy": NEW,
    "app plan": "--image x",
    "app scale": "3 -d",
    "app start": "-d",
    "app stop": "-d",
    "app update": "--image y -d",
    "app diff": "1 1",
    "app rollback": "--to 1 -d",
    "deployment create": "--image y",
    "job create": "--image x",
    "job update": "--image y",
    "job stop": "{run}",
    "service update": "--prefer local",
    "volume backup": "{folder}/backup",
    "volume restore": "{folder}/data",
    "volume clone": "other",
    "volume snapshot": "other",
    "volume rollback": "other",
    "volume bind": "./data",
    "volume separate": "./data",
    "volume move": "node-1",
    "volume update": "--max-loss 30s",
    "volume backup-schedule create": "--volume {volume} --schedule @daily --directory /backups",
    "volume backup-schedule download": "{folder}/backup",
    "volume backup-schedule update": "--schedule @daily",
}
"""What a command needs besides the name."""
CREATES = {"app deploy", "app plan", "job create", "service create", "volume create", "volume backup-schedule create"}
REFUSED = {
    "volume delete",
    "volume promote",
    "volume reset",
    "volume restore",
    "volume rollback",
    "volume move",
    "volume share",
    "volume undo",
    "volume backup-schedule restore",
}
"""Commands that the API refuses here, because of the row that they name: its volume is in use, for example."""


class Bridge(httpx2.AsyncBaseTransport):
    """Passes the requests of a client in another thread to the API of `world`."""

    def __init__(self, world: Any, headers: dict[str, str]) -> None:
        self._world, self._headers = world, headers
        self._token = trio.lowlevel.current_trio_token()
        self.answers: list[tuple[str, str, int, str]] = []

    async def handle_async_request(self, request: httpx2.Request) -> httpx2.Response:
        if request.url.path == "/api/stream/events":
            await trio.sleep_forever()
        content = await request.aread()
        ask = functools.partial(trio.from_thread.run, self._ask, request, content, trio_token=self._token)
        return await trio.to_thread.run_sync(ask)

    async def _ask(self, request: httpx2.Request, content: bytes) -> httpx2.Response:
        path = request.url.raw_path.decode()
        headers = {**{name: value for name, value in request.headers.items() if name != "host"}, **self._headers}
        headers.pop("accept-encoding", None)
        client = self._world.app.test_client()
        answer = await client.open(path, method=request.method, headers=headers, data=content)
        data = await answer.get_data(as_text=False)
        if path.partition("?")[0].endswith("/verify") and answer.status_code == 201:
            # As the volume's node, for which the command waits.
            for name, schedule in self._world.fsm.state.backup_schedules.items():
                if schedule.verifying is not None:
                    await self._world.propose(EndVerification(name, schedule.verifying.number))
        self.answers.append((request.method, path, answer.status_code, data.decode(errors="replace")))
        return httpx2.Response(answer.status_code, headers=dict(answer.headers), content=data)


Hivemind = Callable[..., Any]


@pytest.fixture
async def world() -> World:
    made = World()
    await made.found()
    return made


@pytest.fixture
async def bridge(world: Any) -> Bridge:
    return Bridge(world, await world.login())


@pytest.fixture
def hivemind(bridge: Bridge, monkeypatch: pytest.MonkeyPatch) -> Hivemind:
    def client(session: Session, *, anonymous: bool = False) -> Client:
        return Client(*session.servers, namespace=session.namespace, transport=bridge, retry_for_s=0)

    connect_cli(monkeypatch, client)
    monkeypatch.delenv("HIVEMIND_NAMESPACE", raising=False)
    monkeypatch.setenv("VISUAL", "true")  # an editor that changes nothing

    async def run(*arguments: str, **env: str) -> Result:
        return await trio.to_thread.run_sync(lambda: CliRunner().invoke(cli, arguments, env=env))

    return run


def named_commands() -> Iterator[str]:
    """The commands that take the name of an app, a job, a service, a volume or a backup schedule."""

    def walk(command: click.Command, path: str) -> Iterator[str]:
        if isinstance(command, click.Group):
            for name, inner in command.commands.items():
                yield from walk(inner, f"{path} {name}".strip())
        elif path.split()[0] in NOUNS and any(each.name == "name" for each in command.params):
            yield path

    yield from walk(cli, "")
    yield "deployment create"


def list_option_forms() -> Iterator[Any]:
    """All commands share the three forms of the option, so CI tries one of them for each command."""
    for number, command in enumerate(named_commands()):
        yield command, "word"
        for turn, how in enumerate(("flag", "flag before", "environment")):
            yield pytest.param(command, how, marks=() if turn == number % 3 else pytest.mark.soak)


@pytest.mark.slow
@pytest.mark.parametrize(("command", "how"), list(list_option_forms()))
async def test_a_command_targets_the_resource_in_its_namespace(
    world: Any, bridge: Bridge, hivemind: Hivemind, command: str, how: str, tmp_path: Path, monkeypatch: Any
) -> None:
    """Rows of the same names are in `default` and `dev`, so a bare name in any request would reach one of these."""
    others = ("default", "dev")
    shop = [await Alike(world, namespace).make() for namespace in (*others, "shop")][-1]
    before = {namespace: list_rows(world, namespace) for namespace in others}
    world.volumes.held["node-1", "shop/db"] = b"data"
    if command == "volume backup-schedule download":
        world.volumes.backups["shop/db"] = {"db-20250615T150640Z-1.tar.zst": b"data"}
    monkeypatch.setattr("hivemind.cli.commands.volumes.files.verify_archive_checksum", lambda reader: reader.read())
    (tmp_path / "data").write_bytes(b"data")
    name = "new" if command in CREATES else shop.job if command.startswith("job") else "db"
    word = f"shop/{name}" if how == "word" else name
    given = {"run": shop.run, "folder": tmp_path, "volume": "shop/db" if how == "word" else "db"}
    options = OPTIONS.get(command, "").format(**given).split()
    named = ["--name", word] if command in ("app deploy", "app plan", "job create", "job update") else [word]
    flag = ["--namespace", "shop"]
    result = await hivemind(
        *(flag if how == "flag before" else []),
        *command.split(),
        *named,
        *options,
        *(flag if how == "flag" else []),
        **({"HIVEMIND_NAMESPACE": "shop"} if how == "environment" else {}),
    )
    assert bridge.answers, result.output
    if command in REFUSED:
        assert "'shop/db'" in result.output
    else:
        assert result.exit_code == 0, (result.output, result.exception, bridge.answers)
    assert {namespace: list_rows(world, namespace) for namespace in others} == before
    for method, path, _, _ in bridge.answers:
        # Ids of containers are unique in the whole cluster.
        assert "namespace=shop" in path or method == "POST" or path.startswith("/api/containers/"), path


@pytest.mark.slow
async def test_a_deploy_waits_for_the_app_of_its_namespace(world: Any, bridge: Bridge, hivemind: Hivemind) -> None:
    await world.deploy("web")
    result = await hivemind("app", "deploy", "--name", "web", "--image", "x", "-n", "shop", "--timeout", "1")
    assert result.exit_code == ExitCode.GENERAL
    assert "0 of 1 replicas are ready" in result.output


async def test_the_namespace_is_read_from_a_file(world: Any, hivemind: Hivemind, tmp_path: Path) -> None:
    """It takes precedence over the environment, and must not contradict the flag."""
    await world.deploy("web")
    file = tmp_path / "app.yaml"
    file.write_text("name: web\nnamespace: shop\nimage: x\n")
    deploy = ("app", "deploy", "-d", "-f", str(file))
    for _ in range(2):
        result = await hivemind(*deploy, HIVEMIND_NAMESPACE="dev")
        assert result.exit_code == 0, result.output
    assert set(world.fsm.state.apps) == {"web", "shop/web"}
    result = await hivemind(*deploy, "--namespace", "dev")
    assert result.exit_code == ExitCode.USAGE
    assert "--namespace is 'dev', but `namespace` in the file is 'shop'" in result.output


async def test_namespaces_are_listed(world: Any, hivemind: Hivemind) -> None:
    """The chosen namespace does not limit the list."""
    await world.deploy("web", namespace="shop")
    result = await hivemind("namespace", "ls", HIVEMIND_NAMESPACE="shop")
    assert result.exit_code == 0, result.output
    header, *lines = [line.split() for line in result.output.strip().splitlines()]
    assert header == ["NAME", "APPS", "JOBS", "SERVICES", "VOLUMES", "SECRETS"]
    assert [(line[0], line[1]) for line in lines] == [("default", "0"), ("shop", "1")]
    result = await hivemind("namespace", "ls", "-o", "json")
    assert [(row["name"], row["apps"]) for row in json.loads(result.output)] == [("default", 0), ("shop", 1)]


@pytest.mark.parametrize(("volume", "namespace"), [("copy", "shop"), ("default/copy", "default")])
async def test_a_backup_is_restored_to_a_volume_of_the_namespace_of_its_schedule(
    world: Any, bridge: Bridge, hivemind: Hivemind, volume: str, namespace: str
) -> None:
    await Alike(world, "shop").make()
    for name in ("copy", "shop/copy"):
        assert (await hivemind("volume", "create", name)).exit_code == 0
    bridge.answers.clear()
    await hivemind("volume", "backup-schedule", "restore", "shop/db", "--volume", volume)
    paths = [path for method, path, _, _ in bridge.answers if method == "POST"]
    assert paths == [f"/api/volumes/copy/restore?namespace={namespace}"]


async def test_an_empty_volume_name_never_means_the_volume_of_the_schedule(
    world: Any, bridge: Bridge, hivemind: Hivemind
) -> None:
    """For example, because a variable of a shell script is not set."""
    await Alike(world, "shop").make()
    result = await hivemind("volume", "backup-schedule", "restore", "shop/db", "--volume", "")
    assert result.exit_code == ExitCode.NOT_FOUND, result.output
    assert not [path for method, path, _, _ in bridge.answers if method == "POST" and "/db/" in path]


async def test_delete_names_the_namespace_in_its_not_found_error(hivemind: Hivemind, tmp_path: Path) -> None:
    file = tmp_path / "config.yaml"
    file.write_text("apiVersion: v1\nkind: ConfigMap\nmetadata: {name: nginx}\ndata: {a: b}\n")
    done = await hivemind("delete", "-f", str(file), "-n", "shop")
    assert (done.exit_code, "nothing to delete in namespace 'shop'" in done.output) == (0, True), done.output


async def test_a_create_conflict_suggests_the_update_command(hivemind: Hivemind) -> None:
    for arguments, command in (
        (("app", "deploy", "--name", "web", "--image", "x", "-d"), "`hivemind app update web` changes it"),
        (("app", "deploy", "--name", "web", "--image", "x", "-d", "-n", "shop"), "`hivemind app update web -n shop`"),
        (("job", "create", "--name", "report", "--image", "x"), "`hivemind job update --name report` changes it"),
    ):
        assert (await hivemind(*arguments)).exit_code == 0
        again = await hivemind(*arguments)
        assert (again.exit_code, command in again.output) == (ExitCode.CONFLICT, True), again.output


@pytest.mark.slow
async def test_a_resource_in_another_namespace_is_not_deleted_by_its_bare_name(world: Any, hivemind: Hivemind) -> None:
    """Except by scripts that use the commands of the first version, where names were unique in the whole cluster."""
    await Alike(world, "shop").make()
    before = list_rows(world, "shop")
    for typed, full in (
        ("rm db", "hivemind rm -n shop db"),
        ("app rm db", "hivemind app delete -n shop db"),
        ("delete app db", "hivemind app delete -n shop db"),
        ("stop -d db", "hivemind stop -n shop db"),
        ("restart db", "hivemind restart -n shop db"),
        ("scale -d db=0", "hivemind scale -n shop db=0"),
        ("job rm nightly", "hivemind job delete -n shop nightly"),
        ("volume rm db", "hivemind volume delete -n shop db"),
        ("secret rm db", "hivemind secret rm -n shop db"),
    ):
        result = await hivemind(*typed.split())
        command = full.replace("hivemind", "cli", 1)
        assert (result.exit_code, f"`{command}`" in result.output) == (ExitCode.NOT_FOUND, True), result.output
    assert list_rows(world, "shop") == before
    result = await hivemind("app", "delete", "db")
    assert (result.exit_code, result.stderr) == (0, "note: 'db' is in namespace 'shop', not in 'default'\n")
    assert (await hivemind("rm", "db")).stderr == "hivemind: there is no app 'db'\n"


async def test_a_repeated_deletion_keeps_the_same_name_in_another_namespace(world: Any, hivemind: Hivemind) -> None:
    for namespace in ("default", "shop"):
        await world.deploy("db", namespace=namespace)
    assert (await hivemind("app", "delete", "db")).exit_code == 0
    again = await hivemind("app", "delete", "db")
    assert (again.exit_code, "`-n shop`" in again.stderr) == (ExitCode.NOT_FOUND, True), again.output
    assert (await hivemind("app", "delete", "db", "-n", "shop")).exit_code == 0


async def test_a_restore_says_that_its_schedule_is_in_another_namespace(world: Any, hivemind: Hivemind) -> None:
    await Alike(world, "shop").make()
    result = await hivemind("volume", "backup-schedule", "restore", "db")
    assert "note: 'db' is in namespace 'shop', not in 'default'" in result.stderr


async def test_run_deletes_only_its_own_app(world: Any, hivemind: Hivemind, monkeypatch: pytest.MonkeyPatch) -> None:
    """The user ended the container by `hivemind rm db` in another terminal."""

    async def removed_meanwhile(client: Client, name: str) -> str:
        await client.delete("/apps/db", namespace="default")
        raise click.ClickException("the app is gone")

    await world.deploy("db", namespace="shop")
    monkeypatch.setattr("hivemind.cli.commands.apps.run_once._wait_for_container_start", removed_meanwhile)
    result = await hivemind("run", "--rm", "--name", "db", "x")
    assert [app.spec.namespace for app in world.fsm.state.apps.values()] == ["shop"]
    assert "the app is gone" in result.output


@pytest.mark.parametrize("run", ["..", "../../nightly"])
async def test_a_run_id_never_resolves_to_its_job(world: Any, hivemind: Hivemind, run: str) -> None:
    """HTTP clients resolve the dots in a path."""
    await Alike(world, "default").make()
    result = await hivemind("job", "delete", "nightly", run)
    assert (result.exit_code, "nightly" in world.fsm.state.jobs) == (ExitCode.NOT_FOUND, True), result.output


async def test_quiet_lists_print_names_that_other_commands_accept(world: Any, hivemind: Hivemind) -> None:
    await world.deploy("web")
    await world.deploy("web", namespace="shop")
    names = (await hivemind("app", "ls", "-q")).stdout.split()
    assert names == ["shop/web", "web"]
    assert (await hivemind("app", "ls", "-q", "-n", "shop")).stdout == "web\n"
    assert (await hivemind("rm", *names)).exit_code == 0
    assert not world.fsm.state.apps


async def test_users_of_one_namespace_need_not_name_it(world: Any, bridge: Bridge, hivemind: Hivemind) -> None:
    await world.deploy("web", namespace="shop")
    bridge._headers = (await scoped(world, ("*", "*", "namespace/shop"))).headers
    assert (await hivemind("rm", "web")).exit_code == 0
    assert not world.fsm.state.apps


async def test_rm_deletes_no_app_in_place_of_its_service(hivemind: Hivemind) -> None:
    assert (await hivemind("app", "deploy", "--name", "web", "--image", "x", "-d")).exit_code == 0
    assert (await hivemind("rm", "service/web")).exit_code == ExitCode.NOT_FOUND
    assert (await hivemind("app", "info", "web")).exit_code == 0
    assert (await hivemind("rm", "web")).exit_code == 0


@pytest.mark.slow
async def test_names_of_docker_compose_are_explained(world: Any, hivemind: Hivemind) -> None:
    await Alike(world, "my-shop").make()
    await world.deploy("web", namespace="my")
    for typed, name in (
        ("logs my-shop-db-1", "db-1"),
        ("logs my-shop_db_1", "db-1"),
        ("container info my-shop-db-1", "db-1"),
        ("app info my-shop_db", "db"),
        ("volume rm my-shop_db", "db"),
        ("volume info my-shop_db other", "db"),
        ("secret info my-shop_db -n my-shop", "db"),
    ):
        result = await hivemind(*typed.split())
        assert (result.exit_code, f"try `-n my-shop {name}`" in result.stderr) == (ExitCode.NOT_FOUND, True), (
            result.output
        )
    assert (await hivemind("volume", "info", "blog_db")).stderr == "hivemind: there is no volume 'blog_db'\n"


async def test_a_secret_of_another_namespace_is_explained(world: Any, hivemind: Hivemind) -> None:
    await Alike(world, "shop").make()
    result = await hivemind("job", "create", "--name", "report", "--image", "x", "--secret", "db")
    assert (
        "create it with `-n default`, or give this command the namespace that `hivemind secret ls -A`" in result.stderr
    )


async def test_a_file_says_that_it_replaces_an_app_of_another_namespace(
    world: Any, hivemind: Hivemind, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    await world.deploy("db", namespace="shop")
    file = tmp_path / "app.yaml"
    file.write_text("name: db\nimage: other\n")
    deploy, before = ("deploy", "-d", "-f", str(file)), list_rows(world, "shop")
    assert "--- app in namespace shop" in (await hivemind("app", "plan", "-f", str(file))).output
    with monkeypatch.context() as patch:
        patch.setattr(
            "hivemind.cli.connection.namespace_guard.sys", SimpleNamespace(stdin=SimpleNamespace(isatty=lambda: True))
        )
        unanswered = await hivemind(*deploy)
    assert (unanswered.exit_code, "Continue?" in unanswered.stderr) == (ExitCode.GENERAL, True), unanswered.output
    assert list_rows(world, "shop") == before
    in_script = await hivemind(*deploy)
    assert (in_script.exit_code, "note: 'db' is in namespace 'shop'" in in_script.stderr) == (0, True), in_script.output
    another = await hivemind(*deploy, "-n", "default")
    assert (another.exit_code, "note:" in another.stderr) == (0, False), another.output
    assert set(world.fsm.state.apps) == {"db", "shop/db"}


async def test_stack_logs_takes_the_stack_of_the_folder(
    bridge: Bridge, hivemind: Hivemind, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "compose.yaml").write_text("name: shop\nservices: {web: {image: x}}\n")
    monkeypatch.chdir(tmp_path)
    await hivemind("stack", "logs")
    assert [path.partition("?")[0] for _, path, _, _ in bridge.answers] == ["/api/stacks/shop/logs"]
