"""Tests `hivemind cluster upgrade` with daemons that really restart. Only the machines' files are simulated."""

import json
import subprocess
import time
from pathlib import Path
from typing import Any

import pytest
import trio
from msgspec.structs import replace

from consensus.model.operation import OperationStage, OperationStep
from consensus.queries.operations.operation_claims import OperationClaim
from hivemind.cli.commands.cluster import upgrade_by_ssh
from hivemind.installation.services import Method, SwapState
from hivemind.recovery import backup_file
from hivemind.upgrade import plan, rollout
from tests.support.apps import deploy
from tests.support.leaders import followers, leader, wait_all_voting
from tests.support.simulated.apps import Sleeper
from tests.support.simulated.cluster import SimulatedCluster
from tests.support.simulated.machines import NEW, OLD, Machines
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow


@pytest.fixture
def machines(monkeypatch: pytest.MonkeyPatch) -> Machines:
    return Machines(monkeypatch)


@pytest.fixture
def cluster(machines: Machines, simulate: Any) -> SimulatedCluster:
    cluster: SimulatedCluster = simulate(nodes=3)
    wait_all_voting(cluster)
    return cluster


def upgrade(cluster: SimulatedCluster, number: int, *options: str, code: int = 0) -> dict[str, Any]:
    done = cluster.cli(number, "cluster", "upgrade", "-o", "json", *options)
    assert done.returncode == code, done.stdout + done.stderr
    return dict(json.loads(done.stdout))


def upgrade_expecting_refusal(cluster: SimulatedCluster, number: int, *options: str, code: int = 7) -> str:
    done = cluster.cli(number, "cluster", "upgrade", *options)
    assert done.returncode == code, done.stdout + done.stderr
    return done.stderr


def get_node_statuses(report: dict[str, Any]) -> dict[str, str]:
    return {node["node_id"]: node["status"] for node in report["nodes"]}


def test_nodes_are_upgraded_one_at_a_time_with_the_leader_last_after_a_backup(cluster, machines: Machines) -> None:
    """The command asks the leader, which has the old program, and which restarts under it."""
    chief, (second, source) = leader(cluster), followers(cluster)
    app = Sleeper(cluster, "web")
    deploy(cluster, 1, app.body(3))
    processes = app.processes()
    machines[source.number].install(NEW)

    planned = upgrade(cluster, chief.number, "--dry-run")
    assert list(get_node_statuses(planned).items()) == [
        (source.name, "current"),
        (second.name, "waiting"),
        (chief.name, "waiting"),
    ]
    assert (planned["backup"], machines.swaps) == (None, [])

    done = cluster.cli(chief.number, "cluster", "upgrade")
    assert done.returncode == 0, done.stdout + done.stderr
    assert machines.swaps == [(step, node.name) for node in (second, chief) for step in ("begin", "end")]
    assert f"{second.name}: restarting" in done.stderr
    assert app.processes() == processes

    report = upgrade(cluster, second.number, "--status")
    assert get_node_statuses(report) == {source.name: "current", second.name: "upgraded", chief.name: "upgraded"}
    assert f"{report['backup']} on {source.name}" in done.stdout
    assert backup_file.summarize_backup(Path(report["backup"]))["apps"] == 1
    assert Path(report["backup"]).stat().st_mode & 0o077 == 0

    again = upgrade(cluster, second.number)
    assert (again["status"], again["backup"], len(machines.swaps)) == ("completed", None, 4)
    assert upgrade(cluster, chief.number, "--status") == report


def test_an_upgrade_stops_at_a_node_that_rolls_back_and_continues_when_repeated(cluster, machines: Machines) -> None:
    chief, (second, source) = leader(cluster), followers(cluster)
    machines[source.number].install(NEW)
    machines[second.number].outcome = "rolled back"

    done = cluster.cli(source.number, "cluster", "upgrade")
    assert done.returncode == 1
    assert f"node {second.name} was rolled back to its previous version: the new daemon exited" in done.stdout
    assert "lasers" in done.stdout
    assert "\x1b" not in done.stdout
    assert machines[chief.number].installed.digest == OLD

    # The record of the first attempt must not be taken for the outcome of the second.
    cluster.wait_ready([1, 2, 3])
    machines[second.number].outcome = "confirmed"
    upgrade(cluster, chief.number, "--detach")
    assert "is running" in upgrade_expecting_refusal(cluster, chief.number, "--from", chief.name)
    cancelled = upgrade(cluster, source.number, "--cancel")
    assert cancelled["status"] == "cancelled"
    assert get_node_statuses(cancelled) == {source.name: "current", second.name: "upgraded", chief.name: "waiting"}
    assert "no upgrade is running" in upgrade_expecting_refusal(cluster, 1, "--cancel")


def test_refusals_name_their_reason_and_change_nothing(cluster, machines: Machines) -> None:
    one, two, three = cluster.nodes
    assert "no node knows of an upgrade" in upgrade_expecting_refusal(cluster, 1, "--status", code=6)
    assert "source: expected a node" in upgrade_expecting_refusal(cluster, 1, "--from", "nobody", code=2)
    machines[1].change(digest=NEW)
    assert "--from NODE" in upgrade_expecting_refusal(cluster, 1)
    machines[1].change(feature_level=99)
    assert f"which is below {one.name}" in upgrade_expecting_refusal(cluster, 1, "--from", two.name)

    blocker = one.data_dir / "upgrades"
    blocker.touch()
    assert "could not be backed up" in upgrade_expecting_refusal(cluster, 2)
    blocker.unlink()
    assert "no node knows of an upgrade" in upgrade_expecting_refusal(cluster, 1, "--status", code=6)

    three.sigterm()
    leader(cluster, [1, 2])
    assert f"node {three.name}" in upgrade_expecting_refusal(cluster, 1)
    assert not machines.swaps


@pytest.mark.soak
@pytest.mark.parametrize(
    ("outcome", "reason"),
    [("refused", "no space left"), ("ignored", "reports no upgrade"), ("gone", "has not come back")],
)
def test_an_upgrade_stops_at_a_node_that_fails(
    cluster, machines: Machines, monkeypatch, outcome: str, reason: str
) -> None:
    monkeypatch.setattr(rollout, "MAX_SWAP_DURATION_S", 5.0)
    monkeypatch.setattr(rollout, "SETTLE_S", 10.0)
    monkeypatch.setattr(rollout, "_SWAP_START_TIMEOUT_S", 5.0)
    chief, (second, source) = leader(cluster), followers(cluster)
    machines[source.number].install(NEW)
    machines[second.number].outcome = outcome
    report = upgrade(cluster, source.number, code=1)
    assert get_node_statuses(report) == {source.name: "current", second.name: "failed", chief.name: "waiting"}
    assert reason in report["message"]
    assert ("begin", chief.name) not in machines.swaps


@pytest.mark.soak
def test_an_upgrade_stops_when_a_component_fails_in_the_new_version(cluster, machines: Machines, monkeypatch) -> None:
    chief, (second, source) = leader(cluster), followers(cluster)
    monkeypatch.setattr(rollout, "SETTLE_S", 5.0)
    monkeypatch.setattr(
        plan,
        "list_failing_components",
        lambda _: [(second.name, "old"), *[(second.name, "proxy")] * bool(machines.swaps)],
    )
    machines[source.number].install(NEW)
    report = upgrade(cluster, source.number, code=1)
    assert report["message"] == f"since the upgrade of node {second.name}, its component proxy is failing"
    assert get_node_statuses(report)[chief.name] == "waiting"


@pytest.mark.soak
def test_no_node_restarts_while_the_source_node_may_still_roll_back(cluster, machines: Machines) -> None:
    machines[1].install(NEW)
    swap = machines[1].installed.swap
    machines[1].change(swap=replace(swap, state=SwapState.TRYING))
    upgrade(cluster, 2, "--detach")
    time.sleep(10)
    assert "still verifying" in upgrade(cluster, 2, "--status")["message"]
    assert not machines.swaps
    machines[1].change(swap=swap)
    assert upgrade(cluster, 2)["status"] == "completed"


@pytest.mark.soak
def test_a_restart_of_the_source_node_ends_the_upgrade_and_a_second_one_finishes_it(
    cluster, machines: Machines
) -> None:
    chief, (second, source) = leader(cluster), followers(cluster)
    machines[source.number].install(NEW)
    upgrade(cluster, source.number, "--detach")
    wait_until(lambda: machines.swaps, 30, "the first swap")
    source.kill9()
    source.start()
    wait_until(lambda: ("end", second.name) in machines.swaps, 30, "its end")
    cluster.wait_ready([1, 2, 3])
    report = upgrade(cluster, chief.number, "--status")
    assert (report["status"], get_node_statuses(report)[second.name]) == ("failed", "failed")
    assert get_node_statuses(upgrade(cluster, source.number)) == {
        source.name: "current",
        second.name: "current",
        chief.name: "upgraded",
    }


@pytest.mark.soak
@pytest.mark.parametrize("sources", [(1, 1), (1, 2)])
def test_of_two_upgrades_that_start_at_once_at_most_one_runs(cluster, machines: Machines, sources) -> None:
    machines[1].install(NEW)
    codes = []

    async def start(client: Any, number: int) -> None:
        async with client:
            answer = await client.post("/api/cluster/upgrade", json={"source": cluster.node(number).name})
            codes.append(answer.status_code)

    async def start_both(clients: list[Any]) -> None:
        async with trio.open_nursery() as nursery:
            for client, number in zip(clients, sources, strict=True):
                nursery.start_soon(start, client, number)

    cluster.loop.run(start_both, [cluster.async_client(number) for number in sources])
    assert sorted(codes) in ([200, 409], [409, 409])


@pytest.mark.soak
def test_package_installs_are_reported_and_released_versions_are_upgraded_over_ssh(
    machines: Machines, simulate, monkeypatch
) -> None:
    machines[2].is_released = True
    machines[3].change(method=Method.DEB, obstacle="it was not installed by the install script")
    cluster = simulate(nodes=3)
    wait_all_voting(cluster)
    machines[1].install(NEW)
    _, old, packaged = cluster.nodes

    done = cluster.cli(1, "cluster", "upgrade")
    assert done.returncode == 1
    assert "# apt install --reinstall ./hivemind_0.10.0_" in done.stdout
    assert f"{cluster.node(1).address}:4483/install | sh" in done.stdout
    assert "Backup of the state" in done.stdout

    logins = []

    def ssh(command: list[str], **options: Any) -> subprocess.CompletedProcess[bytes]:
        logins.append(command)
        assert options["input"].endswith(b"/install | sh\n")
        if len(logins) > 1:
            old.sigterm()
            machines[2].is_released = False
            machines[2].install(NEW)
            old.start()
        return subprocess.CompletedProcess(command, 0)

    monkeypatch.setattr(upgrade_by_ssh, "subprocess", type("Subprocess", (), {"run": ssh}))
    assert "does not run the new version" in upgrade_expecting_refusal(cluster, 1, "--ssh", "root", code=1)
    report = upgrade(cluster, 1, "--ssh", "ada", "--sudo", code=1)
    assert logins[1:] == [["ssh", "-l", "ada", "--", old.address, "sudo -n sh -s"]]
    assert (get_node_statuses(report)[old.name], get_node_statuses(report)[packaged.name]) == ("current", "manual")


def test_an_incomplete_upgrade_is_completed_by_upgrading_the_remaining_nodes_manually(cluster, machines) -> None:
    for number in (2, 3):
        machines[number].change(method=Method.DEB, obstacle="it was not installed by the install script")
    machines[1].install(NEW)
    started = upgrade(cluster, 1, code=1)

    machines[2].change(digest=NEW)
    report = upgrade(cluster, 2, "--status")
    assert (report["status"], report["message"].count(cluster.node(2).name)) == ("incomplete", 0)
    machines[3].change(digest=NEW)
    report = upgrade(cluster, 2, "--status")
    assert (report["status"], report["backup"]) == ("completed", started["backup"])
    assert sorted(get_node_statuses(report).values()) == ["current", "upgraded", "upgraded"]
    cluster.node(3).kill9()
    assert upgrade(cluster, 1, "--status") == report


def test_a_node_waits_for_the_restore_that_it_runs_and_the_upgrade_is_visible(cluster, machines: Machines) -> None:
    chief, (second, source) = leader(cluster), followers(cluster)
    machines[source.number].install(NEW)
    needed = {second.name}

    def list_claims(state: Any, step: OperationStep, node_id: str) -> list[OperationClaim]:
        claim = OperationClaim(
            activity=OperationStage.POINT_RESTORE, id="1", stack="default", title="the restore of db"
        )
        return [claim] if step is OperationStep.DAEMON_RESTART and node_id in needed else []

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(rollout, "list_node_conflicts", list_claims)
        patch.setattr(rollout, "SETTLE_S", 5.0)
        with cluster.client(source.number) as admin:
            assert admin.post("/api/cluster/upgrade", json={}).is_success
        time.sleep(10)
        with cluster.client(source.number) as admin:
            assert (
                f"waiting: node {second.name} is needed for the restore of db" in admin.get("/api/cluster/upgrade").text
            )
        assert machines.swaps == []
        with cluster.client(chief.number) as admin:
            [shown] = admin.get("/api/operations").json()["data"]["operations"]
        assert shown["message"] == "an upgrade of the cluster (`hivemind cluster upgrade --cancel` ends it)"
        needed.clear()
        wait_until(lambda: len(machines.swaps) == 4, 120, "both swaps")
