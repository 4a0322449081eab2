"""Tests that the CLI accepts commands and flags from Docker, Compose, Swarm and kubectl, against an in-process API."""

import json
import os
import re
import shlex
import tempfile
from pathlib import Path
from typing import Any

import click
import pytest
import trio
from click.shell_completion import ShellComplete
from click.testing import CliRunner

from consensus.commands import ReportTasks
from hivemind.cli.compat.compose import translate_compose
from hivemind.cli.compat.kubectl import translate_kubectl
from hivemind.cli.compat.swarm import translate_swarm
from hivemind.cli.compat.translation_rules import HINTS, TRANSLATIONS, translate_by_rules
from hivemind.cli.inputs.label_selector import matches_selector
from hivemind.cli.main import cli
from hivemind.cli.synonyms import resolve_synonyms
from hivemind.cli.templates.list_view import ListView
from hivemind.terminal.notes_and_exit_codes import ExitCode
from tests.hivemind.cli.test_namespaces import Hivemind, bridge, hivemind, world

__all__ = ["bridge", "hivemind", "world"]


@pytest.mark.parametrize(
    ("typed", "meant"),
    [
        ("app rm web", "app delete web"),
        ("node remove n1", "node rm n1"),
        ("volume inspect data", "volume info data"),
        ("secret list", "secret ls"),
        ("nodes", "node ls"),
        ("services -o json", "service ls -o json"),
        ("volumes create data", "volume create data"),
        ("nodes --help", "node --help"),
        ("get pods", "container ls"),
        ("get svc web -o yaml", "service info web -o yaml"),
        ("describe node n1", "node info n1"),
        ("delete deployment web", "app delete web"),
        ("get deployments -o wide", "app ls -o wide"),
        ("deployments", "deployment ls"),
        ("volume backup-schedule list", "volume backup-schedule ls"),
        ("exec web rm", "exec web rm"),
        ("app", "app"),
    ],
)
def test_command_synonyms_are_resolved(typed: str, meant: str) -> None:
    assert resolve_synonyms(cli, typed.split()) == meant.split()


@pytest.mark.parametrize(
    ("typed", "meant"),
    [
        ("pull nginx", "image pull nginx"),
        ("swarm join-token worker", "cluster token"),
        ("swarm join-token --rotate worker", "cluster token rotate"),
        ("service create --replicas 2 --name api nginx", "run --name api --replicas 2 nginx"),
        ("service update --image=nginx:2 api --detach", "app update api --image nginx:2 --detach"),
        ("service update --limit-memory 64m web", "app update web --memory-limit 64m"),
        ("service ps api -q", "container ls --app api -q"),
        ("node update --availability drain node-2", "node drain node-2"),
        ("node update --availability active node-2", "node activate node-2"),
        ("scale deploy/web --replicas=3", "scale web=3"),
        ("scale --replicas 3 deployment web", "scale web=3"),
        ("rollout restart deployment.apps/web", "restart web"),
        ("rollout undo deploy/web --to-revision=2", "app rollback web --to 2"),
        ("run -it --rm debug --image=busybox -- sh -c ls", "run --name debug -it --rm busybox sh -c ls"),
        ("create deployment api --image=nginx --replicas=2", "run --name api --replicas=2 nginx"),
        ("drain node-1 --ignore-daemonsets", "node drain node-1"),
        ("top pods", "stats"),
        ("node drain -enable node-2", "node drain node-2"),
        ("create secret tls shop --cert=a.crt --key a.key", "certificate add shop a.crt a.key"),
        ("alloc exec web-1 -- ls -l", "exec web-1 -- ls -l"),
        ("alloc status -verbose web-1", "container info web-1"),
        ("play kube a.yaml", "apply -f a.yaml"),
        ("job stop -purge web", "rm web"),
        ("status web", "inspect web"),
        ("stack ps shop", "container ls --namespace shop"),
    ],
)
def test_commands_of_other_tools_are_translated(typed: str, meant: str) -> None:
    found = translate_by_rules(typed.split())
    assert found is not None
    assert list(found.words) == meant.split()


@pytest.mark.parametrize(
    ("typed", "meant"),
    [
        ("compose up -d --remove-orphans", "stack deploy -d --prune"),
        ("compose -f a.yaml -p shop --env-file=x up --build", "stack deploy shop -f a.yaml --env-file x --build"),
        ("up -d", "stack deploy -d"),
        ("compose up -d --pull always web db", "stack deploy -d --pull always --only web --only db"),
        ("compose -f a.yaml config --services", "stack config -f a.yaml --services"),
        ("compose ps --services", "app ls --namespace . --quiet"),
        ("compose up -d --wait --wait-timeout=9", "stack deploy --timeout=9"),
        ("compose logs -n 5 -t web", "stack logs . --tail 5 -t web"),
        ("compose top", "stats --namespace ."),
        ("compose down -v -t 10", "stack rm . -v"),
        ("compose -p shop down --rmi all", "stack rm shop"),
        ("compose ps -a web", "container ls --namespace . --app web -a"),
        ("compose -f a.yaml logs -f --no-color web", "stack logs a.yaml -f web"),
        ("compose exec -u root web ls -T", "exec --namespace . -it -u root web ls -T"),
        ("compose run --rm -e A=1 web ls -T", "stack compose-run --rm -e A=1 web ls -T"),
        ("compose -p a -f b.yaml --profile c run web", "stack compose-run --namespace a --file b.yaml --profile c web"),
        ("compose exec -T web ls", "exec --namespace . -i web ls"),
        ("compose restart", "restart --namespace . --all"),
        ("compose stop -t 5", "stack stop ."),
        ("compose -p shop start", "stack start shop"),
        ("compose up -d --atomic", "stack deploy -d --atomic"),
        ("compose stop -t 5 web db", "stop --namespace . web db"),
        ("compose port web 80", "app ports --namespace . web 80"),
        ("compose ls", "stack ls"),
    ],
)
def test_docker_compose_commands_are_translated(typed: str, meant: str) -> None:
    found = translate_compose(typed.split(), on_terminal=True)
    assert found is not None
    assert list(found.words) == meant.split()


@pytest.mark.parametrize(
    ("typed", "meant"),
    [
        ("create --name a --mode global -d nginx --mode x", "run --name a --global -d nginx --mode x"),
        (
            "create --name a --constraint node.role==manager --constraint node.labels.disk!=hdd"
            " --constraint=node.hostname==n1 nginx",
            "run --name a --node-affinity disk!=hdd,node.id=n1 nginx",
        ),
        ("create --name a --restart-condition any --with-registry-auth nginx", "run --name a --restart always nginx"),
        ("create --name a --replicas 2 nginx", None),
        ("update --env-add A=1 --image nginx:2 a", "app update --add --env A=1 --image nginx:2 a"),
        ("update --label-rm tier a", "app update --add --unset labels.tier a"),
        ("update a --force --detach=false", "restart a"),
        ("update --force -d -n shop a", "restart -n shop a"),
        ("update --force --image=nginx:2 a", "app update --add --image nginx:2 a"),
        ("update a --args 'x y'", "app update --add a -- x y"),
        ("update a --prefer local", None),
        ("update a --env-add", None),
    ],
)
def test_docker_service_flags_are_accepted(typed: str, meant: str | None) -> None:
    found = translate_swarm(["service", *shlex.split(typed)])
    assert (found and list(found.words)) == (meant and meant.split())


@pytest.mark.parametrize(
    ("typed", "meant"),
    [
        ("set env deploy/web A=1 B-", "app update web --env A=1 --env-rm B"),
        ("set image deploy/web web=nginx:2 --record", "app update web --image nginx:2"),
        ("set image deploy/web web=nginx:2 log=fluent:1", None),
        ("set env deployment web --list", "inspect web --format {{.env}}"),
        (
            "set resources deploy web --limits=cpu=1,memory=1G --requests cpu=100m",
            "app update web --cpu-limit 1 --memory-limit 1G --cpu 100m",
        ),
        ("set resources deploy web --limits=gpu=1", None),
        ("autoscale deploy web --max=5 --cpu-percent=50", "app update web --autoscale 1-5@50"),
        ("expose deploy web --port=80 --type=NodePort", "app update web --add --publish 80:80"),
        ("expose deploy web --port=80", None),
        ("label deploy/web a=1 b- --overwrite", "app update web --label a=1 --unset labels.b"),
        ("label node node-1 a=1", None),
        ("scale deploy web db --replicas=2", "scale web=2 db=2"),
        ("scale --current-replicas=1 --replicas=2 web --timeout 9s", "scale web=2 --timeout=9s"),
        ("scale deploy --all --replicas=2", None),
        ("scale web 2", None),
    ],
)
def test_kubectl_flags_are_translated(typed: str, meant: str | None) -> None:
    found = translate_kubectl(typed.split())
    assert (found and list(found.words)) == (meant and meant.split())


async def test_missing_resources_can_be_ignored(hivemind: Hivemind) -> None:
    for typed, code in (
        ("compose -p shop down -v", 0),
        ("stack rm shop", ExitCode.NOT_FOUND),
        ("delete job report --ignore-not-found", 0),
        ("delete web --ignore-not-found", 0),
    ):
        assert (await hivemind(*typed.split())).exit_code == code, typed


async def test_a_volume_of_an_app_in_use_is_not_waited_for(world: Any, hivemind: Hivemind) -> None:
    assert (await hivemind("run", "-d", "--name", "db", "-v", "data:/data", "postgres")).exit_code == 0
    result = await hivemind("volume", "rm", "data")
    assert (result.exit_code, "is used by" in result.stderr) == (ExitCode.CONFLICT, True), result.output


@pytest.mark.parametrize("requests", range(10))
async def test_a_volume_can_be_removed_after_its_app_whenever_the_container_exits(
    world, bridge, hivemind, monkeypatch, requests
):
    """The container ends after so many requests of `volume rm`."""

    async def ask_after_the_end(*arguments):
        if len(bridge.answers) == requests:
            await world.propose(ReportTasks(node_id="node-1", removed=tasks))
        return await ask(*arguments)

    assert (await hivemind("run", "-d", "--name", "db", "-v", "data:/data", "postgres")).exit_code == 0
    tasks, ask = list(world.fsm.state.tasks), bridge._ask
    await world.run(tasks)
    assert (await hivemind("rm", "db")).exit_code == 0
    assert list(world.fsm.state.tasks) == tasks
    bridge.answers.clear()
    monkeypatch.setattr(bridge, "_ask", ask_after_the_end)
    monkeypatch.setattr("hivemind.cli.commands.volumes.volume._PAUSE_S", 0.0)
    result = await hivemind("volume", "rm", "data")
    assert (result.exit_code, dict(world.fsm.state.volumes)) == (0, {}), result.output


async def test_global_flags_are_accepted_in_any_position(world: Any, hivemind: Hivemind) -> None:
    await world.deploy("web", namespace="shop")
    for typed in (
        "rollout restart deploy/web -n shop",
        "rollout restart --namespace=shop deploy web",
        "scale deploy/web --replicas=3 -n shop -d",
        "kubectl get pods -w=false -n=shop",
        "kubectl delete deploy web -n shop --wait=false --grace-period=0 --force",
    ):
        result = await hivemind(*typed.split())
        assert result.exit_code == 0, (typed, result.output)
    assert not world.fsm.state.apps


@pytest.mark.parametrize(
    ("selector", "matches"),
    [
        ("tier=front", True),
        ("tier==front,env=test", True),
        ("tier=front,env=prod", False),
        ("tier!=front", False),
        ("zone!=a", True),
        ("env in (prod, test)", True),
        ("env notin (prod,test),tier", False),
        ("tier,!zone", True),
        ("!tier", False),
        ("zone", False),
    ],
)
def test_label_selectors_match(selector: str, matches: bool) -> None:
    assert matches_selector(selector, {"tier": "front", "env": "test"}.get) is matches


def test_malformed_selectors_are_rejected() -> None:
    for selector in ("", "tier=front,", "!tier=front", "tier in front", "tier in (a", "=x"):
        with pytest.raises(ValueError, match="expected KEY=VALUE"):
            matches_selector(selector, lambda key: None)


async def test_logs_selects_apps_by_label(bridge: Any, hivemind: Hivemind) -> None:
    for name, tier in (("web", "front"), ("db", "back")):
        assert (await hivemind("run", "-d", "--name", name, "-l", f"tier={tier}", "nginx")).exit_code == 0
    for selector, name in (("tier=front", "web"), ("app=db", "db")):
        await hivemind("logs", "-l", selector)
        assert bridge.answers[-1][1].startswith(f"/api/apps/{name}/logs")
    for flags in (("-l", "tier=none"), ()):
        assert (await hivemind("logs", *flags)).exit_code == ExitCode.USAGE


async def test_kubectl_wait_conditions_are_supported(world: Any, hivemind: Hivemind) -> None:
    await world.deploy("web")
    for typed, code in (
        ("wait --for=condition=Ready pod/web-1 --timeout=9s", 0),
        ("wait --for=condition=ready pod -l app=web --timeout=9s", 0),
        ("wait -l tier=front --timeout=9s", ExitCode.USAGE),
        ("wait --for=condition=complete job/report --timeout=9s", ExitCode.NOT_FOUND),
    ):
        assert (await hivemind(*typed.split())).exit_code == code, typed


async def test_a_leading_tool_name_is_dropped(world: Any, hivemind: Hivemind) -> None:
    await world.deploy("web")
    for typed, expected in (
        ("docker ps -q", "web.1."),
        ("docker node inspect node-1 -f {{.Status.State}}", "ready"),
        ("docker container inspect --format={{.Name}} web-1", "web-1"),
        ("kubectl get pods --field-selector status.phase=Running -o name", "web.1."),
        ("kubectl get deploy web -o wide", "name"),
        ("kubectl -n default get deploy -o name", "web"),
        ("docker --server http://127.0.0.1:1 --help", "Usage"),
        ("kubectl delete deploy db --ignore-not-found", ""),
    ):
        result = await hivemind(*typed.split())
        assert (result.exit_code, result.stdout.startswith(expected)) == (0, True), result.output
    assert (await hivemind("delete", "deploy", "db")).exit_code == ExitCode.NOT_FOUND


async def test_an_app_is_edited(
    world: Any, hivemind: Hivemind, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    await world.deploy("web")
    for command, code, output, kept in (
        ("true", 0, "unchanged", 0),
        ("false", 1, "Editing failed", 0),
        ("sed -i s/nginx:latest/nginx:2/", 0, "started", 0),
        ("sed -i s/image:.*/image:/", ExitCode.USAGE, "retries them", 1),
    ):
        result = await hivemind("app", "edit", "web", "-d", EDITOR=command, VISUAL="")
        assert (result.exit_code, output in result.output) == (code, True), result.output
        assert len(os.listdir(tmp_path)) == kept
    (deployment,) = world.fsm.state.deployments.values()
    assert world.fsm.state.specs["web", deployment.new_revision].image == "nginx:2"


async def test_an_update_during_another_suggests_the_next_command(world: Any, hivemind: Hivemind) -> None:
    assert (await hivemind("run", "-d", "-n", "shop", "--name", "web", "nginx")).exit_code == 0
    for image in ("nginx:2", "nginx:3"):
        result = await hivemind("update", "web", "-n", "shop", "--image", image, "-d")
    assert result.exit_code == ExitCode.CONFLICT
    assert "`hivemind wait shop/web` or `hivemind app rollback shop/web`" in result.stderr


async def test_items_can_be_appended_to_list_fields(world: Any, hivemind: Hivemind) -> None:
    assert (await hivemind("run", "-d", "--name", "web", "-p", "8080:80", "nginx")).exit_code == 0
    assert (await hivemind("app", "update", "-d", "--add", "-p", "8081:80", "web")).exit_code == 0
    deployment = next(iter(world.fsm.state.deployments.values()))
    ports = [each.host_port for each in world.fsm.state.specs[deployment.app, deployment.new_revision].ports]
    assert ports == [8080, 8081]


def test_without_a_command_the_help_can_be_piped() -> None:
    for typed, word in ((), "stack deploy"), (("app",), "Manage apps"):
        result = CliRunner().invoke(cli, typed)
        assert (result.exit_code, word in result.stdout) == (0, True), result.output


async def test_a_command_can_select_all_apps_of_a_namespace(world: Any, hivemind: Hivemind) -> None:
    for name in ("a", "b"):
        await world.deploy(name)
    assert (await hivemind("run", "-d", "-n", "shop", "--name", "c", "nginx")).exit_code == 0
    assert (await hivemind("stop", "-d", "--all")).exit_code == 0
    assert {name: app.spec.replicas for name, app in world.fsm.state.apps.items()} == {"a": 0, "b": 0, "shop/c": 1}
    for flags in (["--all", "a"], []):
        assert (await hivemind("stop", "-d", *flags)).exit_code == ExitCode.USAGE


@pytest.mark.parametrize(
    "typed",
    ["run --name web nginx --image-size 3", "job stop web 3f0a", "service create web", "node drain node-1", "ps -a"],
)
def test_native_commands_are_not_translated(typed: str) -> None:
    assert translate_by_rules(typed.split()) is None


def test_every_translation_and_hint_names_existing_commands() -> None:
    """Of an answer, the commands between backticks that begin with `hivemind`."""
    named = [target.split() for target in TRANSLATIONS.values()]
    for answer in HINTS.values():
        named += [command.split()[1:] for command in re.findall(r"`(hivemind [^`]+)`", answer)]
    for words in named:
        command: click.Command = cli
        for word in resolve_synonyms(cli, words):
            if not isinstance(command, click.Group) or word.startswith("-"):
                break
            assert word in command.commands, words
            command = command.commands[word]


@pytest.mark.parametrize(
    ("typed", "hint"),
    [
        ("compose down web", "`hivemind rm -n . web`"),
        ("deploy web.yaml", "`cli deploy -f web.yaml`"),
        ("get crd", "no kind 'crd'"),
        ("delete crd web", "no kind 'crd'"),
        ("set resources deployment web --limits=gpu=1", "`hivemind app update web`"),
        ("diff -f a.yaml", "`hivemind apply --dry-run -f a.yaml`"),
        ("wait web --timeout=soon", "5m30s"),
        ("stop -t 5 web", "`hivemind app update web --stop-grace-period 5s`"),
        ("login ghcr.io -u me", "`hivemind registry login ghcr.io`"),
        ("run --mount type=tmpfs,dst=/x nginx", "--tmpfs /x"),
        ("run --mount type=npipe,src=a,dst=/x nginx", "type=volume|bind"),
        ("pause web", "`hivemind stop web`"),
        ("delete deploy,svc -l a=b", "`hivemind rm $(hivemind app ls -q -l a=b)`"),
        ("create ingress web --rule=x", "--domain shop.example.com"),
        ("run --memory-swap 1g nginx", "--memory-limit"),
        ("create ns shop", "`hivemind run -n shop IMAGE`"),
        ("log web", "`hivemind logs web`"),
        ("run --link db:db nginx", "find each other by name"),
        ("run --network container:vpn nginx", "'container:vpn'"),
        ("run -p 80-82:90-91 nginx", "same length"),
        ("image save nginx", "`hivemind image push NAME`"),
        ("volume port-forward x", "`hivemind port-forward`"),
        ("apps delte web", "'delete'"),
    ],
)
def test_unsupported_commands_get_a_hint(typed: str, hint: str) -> None:
    result = CliRunner().invoke(cli, typed.split())
    assert (result.exit_code, hint in result.output) == (ExitCode.USAGE, True), result.output


def test_no_translation_drops_arguments() -> None:
    dropping = [pattern for pattern, target in TRANSLATIONS.items() if ("..." in pattern) != ("..." in target)]
    assert not dropping


def test_rows_are_sorted_by_fields_as_kubectl_names_them() -> None:
    rows = [{"name": "b", "created_at": "1", "cpu": 10}, {"name": "a", "created_at": "2", "cpu": 9}]
    for path, first in ((".metadata.name", "a"), ("{.metadata.creationTimestamp}", "b"), ("CPU", "a")):
        view = ListView({}, dict, quiet=False, no_headers=False, filters=(), template=None, sort_by=path)
        assert view.filter_rows(rows)[0]["name"] == first


async def test_untranslatable_commands_are_rejected(world: Any, hivemind: Hivemind) -> None:
    for typed in ("wait web --for=delete", "get events --sort-by=.reason", "get apps --sort-by=.reason"):
        await world.deploy("web") if "apps" in typed else None
        assert (await hivemind(*typed.split())).exit_code == ExitCode.USAGE, typed


async def test_arguments_without_dashes_are_reported(world: Any, hivemind: Hivemind) -> None:
    await world.deploy("web")
    for dashes, noted in (([], True), (["--"], False)):
        result = await hivemind("app", "update", "web", "-d", *dashes, "nginx:2")
        assert ("'nginx:2' became arguments" in result.stderr) == noted, result.stderr


async def test_api_keys_are_revoked_by_name_or_id(world: Any, hivemind: Hivemind) -> None:
    for name in ("ci", "cd"):
        created = await hivemind("api-key", "create", name, "-o", "json")
    key = json.loads(created.stdout)
    assert (await hivemind("api-key", "rm", "ci", key["id"])).exit_code == 0
    assert (await hivemind("api-key", "ls", "-q")).stdout == ""
    assert (await hivemind("api-key", "rm", "ci")).exit_code == ExitCode.NOT_FOUND


def test_a_name_finds_the_containers_of_its_app() -> None:
    rows = [{"name": "web-1", "app": "web"}, {"name": "web2-1", "app": "web2"}]
    for wanted, found in (("web", 1), ("web-1", 1), ("web*", 2), ("1", 0)):
        view = ListView({}, lambda row: row, quiet=False, no_headers=False, filters=[f"name={wanted}"], template=None)
        assert len(view.filter_rows(rows)) == found


def test_version_and_help_are_accepted_in_other_spellings() -> None:
    for typed, word in (("--version", "."), ("help app scale", "NAME=REPLICAS"), ("help", "hivemind login")):
        result = CliRunner().invoke(cli, typed.split())
        assert (result.exit_code, word in result.output) == (0, True), result.output


async def test_app_commands_work_without_the_resource_type(world: Any, hivemind: Hivemind) -> None:
    """From `run` to `rm`, as with Docker."""

    def replicas() -> dict[str, int]:
        return {name: app.spec.replicas for name, app in world.fsm.state.apps.items()}

    for typed, then in (
        ("run -d -p 8080:80 -e A=1 ghcr.io/team/Web:1.2 -- serve --port 80", {"web": 1}),
        ("run -d --name db --replicas 2 postgres -c fsync=off", {"web": 1, "db": 2}),
        ("scale -d web=3 db=1", {"web": 3, "db": 1}),
        ("scale -d web 4", {"web": 4, "db": 1}),
        ("stop -d web db", {"web": 0, "db": 0}),
        ("start -d web", {"web": 4, "db": 0}),
        ("start -d web db", {"web": 4, "db": 1}),
        ("restart web db", {"web": 4, "db": 1}),
        ("rm -f db", {"web": 4}),
    ):
        result = await hivemind(*typed.split())
        assert result.exit_code == 0, (typed, result.output)
        assert replicas() == then, typed
    spec = world.fsm.state.apps["web"].spec
    assert (spec.image, spec.args, spec.env) == ("ghcr.io/team/Web:1.2", ["serve", "--port", "80"], {"A": "1"})


@pytest.mark.parametrize(
    ("typed", "container", "command"),
    [
        ("exec web-1 -c web -- echo hi", "web-1", ["echo", "hi"]),
        ("exec web -i sh -c ls", "web", ["sh", "-c", "ls"]),
        ("exec -u web web ls -l -- a", "web", ["ls", "-l", "--", "a"]),
        ("exec web -i", "web", []),
        ("exec web -- ls -i", "web", ["ls", "-i"]),
    ],
)
def test_exec_flags_may_precede_or_follow_the_container(
    monkeypatch: pytest.MonkeyPatch, typed: str, container: str, command: list[str]
) -> None:
    """They may stand before or after the container, as with kubectl."""
    called = []

    def run(session: Any, container_id: str, command: Any, **settings: Any) -> int:
        called.append((container_id, list(command)))
        return 0

    monkeypatch.setattr("hivemind.cli.commands.containers.exec_terminal.run", run)
    result = CliRunner().invoke(cli, typed.split())
    assert (result.exit_code, called) == (0, [(container, command)]), result.output


@pytest.mark.parametrize(
    ("flags", "limit", "has_note"),
    [
        ("--memory 32m", None, True),
        ("--memory=32m", None, True),
        ("--memory 32m -m 64m", "64m", False),
        ("--memory-reservation 32m", None, False),
    ],
)
async def test_run_notes_that_memory_sets_no_limit(
    world: Any, hivemind: Hivemind, flags: str, limit: str | None, has_note: bool
) -> None:
    done = await hivemind("run", "-d", *flags.split(), "nginx")
    resources = world.fsm.state.apps["nginx"].spec.resources
    assert (resources.memory, resources.memory_limit) == ("32m", limit)
    assert ("sets no limit; --memory-limit" in done.stderr) == has_note


async def test_docker_run_flags_are_accepted(world: Any, hivemind: Hivemind) -> None:
    """Docker's --memory is a limit; so is -m here."""
    flags = "-d -m 64m --cpus 0.5 --stop-timeout 5 --mount type=volume,source=data,target=/data,readonly"
    assert (await hivemind("run", *flags.split(), "--mount", "src=logs,dst=/logs", "nginx")).exit_code == 0
    spec = world.fsm.state.apps["nginx"].spec
    assert (spec.resources.memory_limit, spec.resources.cpu_limit, spec.stop_grace_period) == ("64m", 0.5, "5")
    assert [(each.name, each.mount_path, each.read_only) for each in spec.volumes] == [
        ("data", "/data", True),
        ("logs", "/logs", False),
    ]


async def test_docker_run_port_and_network_flags_are_accepted(world: Any, hivemind: Hivemind) -> None:
    flags = "-d --pull always --network back --network bridge -p 8000-8001:80-81/udp -p published=90,target=9"
    assert (await hivemind("run", *flags.split(), "nginx")).exit_code == 0
    spec = world.fsm.state.apps["nginx"].spec
    assert spec.networks == ["back"]
    ports = [(each.host_port, each.container_port, each.protocol) for each in spec.ports]
    assert ports == [(8000, 80, "udp"), (8001, 81, "udp"), (90, 9, "tcp")]


async def test_port_modes_follow_docker_service(world: Any, hivemind: Hivemind) -> None:
    flags = "-d -p mode=host,published=90,target=9 -p 8000-8001:80-81/udp,mode=host -p 91:10,mode=ingress"
    assert (await hivemind("run", *flags.split(), "nginx")).exit_code == 0
    assert [each.mode for each in world.fsm.state.apps["nginx"].spec.ports] == ["host", "host", "host", "ingress"]
    assert (await hivemind("service", "update", "nginx", "--port", "92:11,mode=host")).exit_code == 0
    assert [(each.host_port, each.mode) for each in world.fsm.state.services["nginx"].ports] == [(92, "host")]
    listed = await hivemind("app", "ports", "nginx")
    assert [line.split()[-1] for line in listed.stdout.splitlines()] == ["MODE", "host", "host", "host", "ingress"]
    refused = await hivemind("run", "-d", "-p", "80:80,mode=local", "redis")
    assert "expected mode=ingress or mode=host" in refused.stderr


async def test_flags_after_the_image_are_reported(world: Any, hivemind: Hivemind) -> None:
    for typed, noted in (
        ("nginx -p 80:80", True),
        ("redis --port=80", True),
        ("nginx -g x", False),
        ("x -- -p 1", False),
    ):
        result = await hivemind("run", "-d", *typed.split())
        assert ("comes after the image" in result.stderr) == noted, result.output
    refused = await hivemind("run", "--name", "Web", "nginx")
    assert refused.stderr.startswith("hivemind: name: expected a name such as my-app"), refused.stderr


async def test_a_container_name_is_accepted_instead_of_its_app(world: Any, hivemind: Hivemind) -> None:
    await world.deploy("web")
    for typed in ("stop web-1", "rm -f web-1", "restart web-1"):
        result = await hivemind(*typed.split())
        assert (result.exit_code, "'web-1' is a container of 'web'" in result.stderr) == (ExitCode.NOT_FOUND, True), (
            typed
        )


async def test_several_names_are_handled_even_if_one_is_missing(world: Any, hivemind: Hivemind) -> None:
    """Where one does not exist, the others are handled, and the exit code says it."""
    for name in ("a", "b", "c"):
        await world.deploy(name)
    result = await hivemind("inspect", "a", "node-1", "-o", "json")
    assert [row.get("name", row.get("id")) for row in json.loads(result.stdout)] == ["a", "node-1"]
    result = await hivemind("rm", "a", "nope", "b")
    assert (result.exit_code, set(world.fsm.state.apps)) == (ExitCode.NOT_FOUND, {"c"})
    assert result.stderr == "hivemind: there is no app 'nope'\n"
    result = await hivemind("inspect", "nope")
    assert (result.exit_code, "there is no app, job, container" in result.stderr) == (ExitCode.NOT_FOUND, True)


async def test_logs_flags_become_query_parameters(world: Any, bridge: Any, hivemind: Hivemind) -> None:
    await world.deploy("web")
    for typed, path in (
        ("logs web -n 5", "/api/apps/web/logs?tail=5"),
        ("logs web-1 --tail 5 -t", "/api/containers/web-1/logs?timestamps=true&tail=5"),
        ("container logs shop/web-1", "/api/containers/web-1/logs?namespace=shop"),
        ("container logs web -n shop", "/api/containers/web/logs?namespace=shop"),
        ("container logs web.1.0123456789 -n shop", "/api/containers/web.1.0123456789/logs"),
        ("app logs web -n shop", "/api/apps/web/logs?namespace=shop"),
    ):
        await hivemind(*typed.split())
        asked = bridge.answers[-1][1].replace("follow=false&", "").removesuffix("?follow=false")
        assert asked == path, bridge.answers
    assert (await hivemind("logs", "web", "--since", "5 minutes ago")).exit_code != 0


async def test_logs_of_several_targets_are_requested(world: Any, bridge: Any, hivemind: Hivemind) -> None:
    for name in ("web", "db"):
        await world.deploy(name)
    for typed, paths in (
        ("logs web db-1", ["/api/apps/web/logs", "/api/containers/db-1/logs"]),
        ("compose -p default logs web db", ["/api/apps/web/logs", "/api/apps/db/logs"]),
        ("app logs web db", ["/api/apps/web/logs", "/api/apps/db/logs"]),
        ("logs web nope", []),
    ):
        bridge.answers.clear()
        await hivemind(*typed.split())
        asked = [path.partition("?")[0] for _, path, _, _ in bridge.answers]
        assert [path for path in asked if path.endswith("/logs")] == paths, typed


async def test_keyed_values_create_one_secret_or_config_each(world: Any, hivemind: Hivemind, tmp_path: Path) -> None:
    """A single key makes a secret of the given name, several make one each; all of them or none."""
    (tmp_path / "a.conf").write_text("a")
    (tmp_path / "b.conf").write_text("b")
    (tmp_path / "env").write_text("USER=ann\nPASS='x y'\n")
    for typed, code in (
        ("secret create db --from-literal password=x", 0),
        (f"create secret generic app --from-env-file {tmp_path}/env --from-literal Token=a=b", 0),
        (f"create configmap site --from-file={tmp_path}/a.conf --from-file=main={tmp_path}/b.conf", 0),
        ("secret create app --from-literal other=x --from-literal user=y", ExitCode.CONFLICT),
        ("secret create db2 --from-literal password", ExitCode.USAGE),
        ("secret create db2 --from-literal a=1 --from-literal a=2", ExitCode.USAGE),
        (f"secret create db2 --from-literal a=1 {tmp_path}/a.conf", ExitCode.USAGE),
        (f"secret create db2 --from-file {tmp_path}/nope", ExitCode.USAGE),
    ):
        result = await hivemind(*typed.split())
        assert result.exit_code == code, (typed, result.output)
    state = world.fsm.state
    assert set(state.secrets) == {"db", "app.user", "app.pass", "app.token"}
    assert set(state.config_files) == {"site.a.conf", "site.main"}
    assert state.secrets["db"].labels == {"kubernetes.object": "db", "kubernetes.key": "password"}


async def test_flags_of_other_tools_are_accepted(world: Any, hivemind: Hivemind) -> None:
    assert (await hivemind("run", "-d", "-h", "box", "-l", "tier=front", "nginx")).exit_code == 0
    assert world.fsm.state.apps["nginx"].spec.hostname == "box"
    assert "Options:" in (await hivemind("run", "-h")).stdout
    for typed in ("app ls --show-labels", "get pods --show-labels"):
        assert "tier=front" in (await hivemind(*typed.split())).stdout, typed
    assert (await hivemind("job", "create", "--name", "report", "--image", "x", "--schedule", "@daily")).exit_code == 0
    assert (await hivemind("job", "run", "-d", "report")).exit_code == 0


async def test_resource_usage_is_listed_per_container(world: Any, hivemind: Hivemind) -> None:
    ids = [*await world.deploy("web"), *await world.deploy("db", replicas=1)]
    for names, expected in (([], ids), (["web-2", "db"], ids[1:]), ([ids[0]], ids[:1])):
        result = await hivemind("stats", *names, "-o", "json")
        assert sorted(row["id"] for row in json.loads(result.stdout)) == sorted(expected)


@pytest.mark.parametrize(
    ("flags", "expected"),
    [
        ("-q", "db\nweb\n"),
        ("-o name", "db\nweb\n"),
        ("--no-headers --filter name=web", "web   nginx:latest"),
        ("-q -f name=web -f Running=9", ""),
        ("-q -f replicas=2 -f IMAGE=nginx*", "db\nweb\n"),
        ("-q --filter name=w*", "web\n"),
        ("--format {{.Names}} -f name=web", "web\n"),
        ("--format {{.Name}}:{{.running_replicas}}", "db:2\nweb:2\n"),
        ("--filter name=db --format {{.created-at}}|{{.NAME}}", "2025-06-15T15:06:40Z|db\n"),
    ],
)
async def test_list_flags_control_the_output(world: Any, hivemind: Hivemind, flags: str, expected: str) -> None:
    await world.deploy("web")
    await world.deploy("db")
    result = await hivemind("app", "ls", *flags.split())
    assert result.exit_code == 0, result.output
    assert result.stdout.startswith(expected) if "headers" in flags else result.stdout == expected


def test_docker_filters_and_templates_are_accepted() -> None:
    row = {
        "id": "web.1.0",
        "image": "nginx:2",
        "status": "completed",
        "health": {"status": "healthy"},
        "ip_address": "10.0.0.1",
        "ports": [{"host_port": 8080, "container_port": 80}],
        "used_by": [],
    }
    for text, matches in (
        ("ancestor=nginx", True),
        ("ancestor=ngin", False),
        ("publish=8080", True),
        ("expose=80/tcp", True),
        ("expose=8080", False),
        ("status=exited", True),
        ("status=running", False),
        ("health=healthy", True),
        ("dangling=true", True),
        ("dangling=false", False),
    ):
        view = ListView(columns={}, readable=dict, quiet=False, no_headers=False, filters=[text], template=None)
        assert (view.filter_rows([row]) == [row]) is matches, text
    view = ListView.from_template(
        "{{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}} {{.State.Running}} {{.Name}}"
    )
    with pytest.MonkeyPatch.context() as patch:
        printed: list[str] = []
        patch.setattr("click.echo", printed.append)
        view.print("table", [row])
    assert printed == ["10.0.0.1 false web.1.0"]


def test_a_filter_matches_items_of_lists_and_mappings() -> None:
    row = {"name": "data", "labels": {"tier": "front"}, "used_by": ["web"], "shared": True}
    for text, matches in (
        ("label=tier", True),
        ("labels=tier=front", True),
        ("label=tier=back", False),
        ("used_by=web", True),
        ("UsedBy=db", False),
        ("shared=true", True),
    ):
        view = ListView(columns={}, readable=dict, quiet=False, no_headers=False, filters=[text], template=None)
        assert (view.filter_rows([row]) == [row]) is matches, text


async def test_rows_are_filtered_by_label(world: Any, hivemind: Hivemind) -> None:
    assert (await hivemind("run", "-d", "--name", "web", "-l", "tier=front", "nginx")).exit_code == 0
    await world.deploy("db")
    for label, expected in (("tier=front", "web\n"), ("tier", "web\n"), ("tier=back", "")):
        assert (await hivemind("app", "ls", "-q", "-l", label)).stdout == expected, label
    for flags in (("-l", "tier=front"), ("-f", "label=tier=front"), ("-l", "app=web")):
        assert (await hivemind("ps", "--format", "{{.Name}}", *flags)).stdout == "web-1\n", flags
    refused = await hivemind("user", "ls", "-l", "tier=front")
    assert (refused.exit_code, "these rows have no labels" in refused.output) == (ExitCode.USAGE, True), refused.output


async def test_format_templates_are_rendered(world: Any, hivemind: Hivemind) -> None:
    await world.deploy("web")
    result = await hivemind("app", "ls", "--format", "table {{.Name}}\\t{{.Image}}")
    assert result.stdout == "NAME  IMAGE\nweb   nginx:latest\n"
    result = await hivemind("node", "ls", "--format", "{{.Hostname}} {{.Availability}}")
    assert result.stdout == "node-1 ready\n"
    result = await hivemind("app", "ls", "--format", "json")
    assert json.loads(result.stdout)["name"] == "web"
    for flags in (["--format", "{{.Colour}}"], ["--format", "{{range .}}"], ["--filter", "web"], ["-f", "colour=red"]):
        result = await hivemind("app", "ls", *flags)
        assert (result.exit_code, flags[0].lstrip("-")[0] in result.output) == (ExitCode.USAGE, True), result.output


async def test_env_and_cpu_flags_set_the_spec(world: Any, hivemind: Hivemind, tmp_path: Path) -> None:
    file = tmp_path / "env"
    file.write_text("# comment\nA=1\nB='2' $HOME\nHERE\n")
    env = {"HERE": "here", "SECRET": "s"}
    run = ("run", "-d", "--env-file", str(file), "-e", "SECRET", "-e", "A=3", "--cpu", "500m", "web")
    assert (await hivemind(*run, **env)).exit_code == 0
    spec = world.fsm.state.apps["web"].spec
    assert (spec.env, spec.resources.cpu) == ({"A": "3", "B": "'2' $HOME", "HERE": "here", "SECRET": "s"}, 0.5)
    job = ("--name", "report", "--suspended")
    assert (await hivemind("job", "create", *job, "--image", "x", "-e", "A=1", "-e", "B=2")).exit_code == 0
    assert (await hivemind("job", "update", *job, "--env-rm", "B", "-e", "C=3")).exit_code == 0
    assert world.fsm.state.jobs["report"].spec.env == {"A": "1", "C": "3"}
    for flags, word in (
        (["-e", "MISSING"], "MISSING is not set"),
        (["--cpu", "half"], "500m"),
        (["-e", "=1"], "--env"),
    ):
        result = await hivemind("run", "-d", *flags, "other")
        assert (result.exit_code, word in result.output) == (ExitCode.USAGE, True), result.output


@pytest.mark.parametrize(
    ("typed", "expected"),
    [
        ("app info w", ["web"]),
        ("rm ", ["db", "web"]),
        ("exec web", ["web-1", "web-2"]),
        ("nodes info ", ["node-1"]),
        ("app deploy w", []),
        ("compl", ["completion"]),
        ("get po", ["pods"]),
        ("get pods w", ["web-1", "web-2"]),
        ("kubectl describe deploy w", ["web"]),
        ("compose res", ["restart"]),
        ("ps -n de", ["default"]),
        ("ps --node n", ["node-1"]),
        ("help vol", ["volumes", "volume-backups"]),
    ],
)
async def test_names_are_completed(world: Any, hivemind: Hivemind, typed: str, expected: list[str]) -> None:
    for name in ("db", "web"):
        await world.deploy(name)
    *words, incomplete = typed.split(" ")

    def complete() -> list[str]:
        completer = ShellComplete(cli, {}, "hivemind", "_HIVEMIND_COMPLETE")
        return [item.value for item in completer.get_completions(words, incomplete)]

    assert [name for name in await trio.to_thread.run_sync(complete) if name] == expected


@pytest.mark.parametrize("shell", ["bash", "zsh", "fish"])
def test_a_completion_script_is_printed_for_each_shell(shell: str) -> None:
    result = CliRunner().invoke(cli, ["completion", shell])
    assert (result.exit_code, "_HIVEMIND_COMPLETE" in result.output) == (0, True), result.output


@pytest.mark.parametrize(
    ("text", "hint"), [("services: {a: {image: x}}", "stack deploy -f"), ("{apiVersion: v1, kind: Pod}", "apply -f")]
)
def test_files_meant_for_other_commands_get_a_hint(tmp_path: Path, text: str, hint: str) -> None:
    file = tmp_path / "file.yaml"
    file.write_text(text)
    result = CliRunner().invoke(cli, ["deploy", "-f", str(file)])
    assert (result.exit_code, f"hivemind {hint} {file}" in result.output) == (ExitCode.USAGE, True), result.output
