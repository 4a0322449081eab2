"""Tests replicas with init containers and sidecars on real engines."""

import pytest
import trio

from consensus.commands import DeleteApp
from consensus.model.app_spec import AppSpec, Port
from consensus.model.health_check import HealthCheck
from consensus.model.mounts import ScratchMount
from consensus.model.side_container import SideContainer
from consensus.model.task import NETWORK_HOLDER, Task
from runtime import labels
from runtime.agent import Agent
from runtime.engine.errors import ContainerNotRunning
from tests.runtime.local_cluster import NODE
from tests.runtime.place import Place, running
from tests.support.images import BUSYBOX_IMAGE

WORK = [ScratchMount(mount_path="/work", name="work")]
SERVER = 'mkdir -p www; echo "$OWN" > www/own; exec busybox httpd -f -p "${PORT:-8000}" -h www'
READ = (
    r"printf 'GET /own HTTP/1.0\r\n\r\n' |"
    ' busybox nc "${HIVEMIND_ADDRESS:-127.0.0.1}" "${HIVEMIND_PORT_8000:-8000}" | grep "^[0-9]"'
)
SPEC = AppSpec(
    name="web",
    image=BUSYBOX_IMAGE,
    command=["/bin/sh", "-c", SERVER],
    env_fields={"OWN": "address"},
    ports=[Port(container_port=8000)],
    stop_grace_period="1s",
    init_containers=[
        SideContainer(name="fetch", image=BUSYBOX_IMAGE, command=["/bin/sh", "-c", "echo > work/ready"], scratch=WORK)
    ],
    sidecars=[
        SideContainer(
            name="reader",
            image=BUSYBOX_IMAGE,
            command=["/bin/sh", "-c", "test -e work/ready && exec sleep 1000"],
            startup_check=HealthCheck(command="test -e work/ready", interval="1s"),
            scratch=WORK,
        )
    ],
)


async def read_by_sidecar(place: Place, agent: Agent, task: Task) -> str:
    """What the sidecar reads from the main container at localhost, which may not listen yet."""
    with trio.fail_after(120):
        while True:
            sidecar = agent.container(labels.side_container_id(task.id, "reader"))
            assert sidecar is not None
            try:
                result = await place.engine.exec(sidecar.engine_id, ["/bin/sh", "-c", READ], timeout_s=60)
            except ContainerNotRunning:
                result = None
            if result is not None and result.exit_code == 0:
                return result.output.decode().strip()
            await trio.sleep(0.2)


@pytest.mark.slow
@pytest.mark.parametrize(
    "victim", [pytest.param("", marks=pytest.mark.soak), pytest.param("reader", marks=pytest.mark.soak), NETWORK_HOLDER]
)
async def test_a_sidecar_reaches_the_main_container_after_each_was_killed(place: Place, victim: str) -> None:
    own = labels.make_node_ownership_labels(place.cluster_id, NODE)
    async with running(place) as agent:
        (task_id,) = await place.cluster.deploy(SPEC)
        (task,) = await place.until(lambda tasks: all(task.serving for task in tasks))
        assert task.status.ip_address == await read_by_sidecar(place, agent, task)
        started = {each.name: each.started_at_s for each in await place.engine.list(own)}
        assert len(started) == 4
        killed = agent.container(labels.side_container_id(task_id, victim) if victim else task_id)
        assert killed is not None
        await place.engine.kill(killed.engine_id)
        await place.until(lambda tasks: not tasks[0].serving or tasks[0].status.restart_count > 0)
        (task,) = await place.until(lambda tasks: all(task.serving for task in tasks))
        assert task.status.ip_address == await read_by_sidecar(place, agent, task)
        restarted = {each.name for each in await place.engine.list(own) if each.started_at_s != started[each.name]}
        assert len(restarted) == (4 if victim == NETWORK_HOLDER else 1)
    async with running(place) as agent:
        before = place.cluster.task(task_id)
        assert task.status.ip_address == await read_by_sidecar(place, agent, task)
        assert place.cluster.task(task_id) == before
        await place.cluster.do(DeleteApp(name="web"))
        await place.until(lambda tasks: not tasks)
        assert not await place.engine.list(own)
