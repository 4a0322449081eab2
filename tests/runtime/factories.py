"""Builds agents and volume providers, with test doubles for the dependencies that a test does not pass."""

import time
from contextlib import nullcontext
from functools import partial

import trio
from nacl.exceptions import CryptoError

from consensus.model.node import NodeFacts
from runtime.agent import Agent
from runtime.agent_config import AgentConfig
from runtime.data_mounts.delivery import DataUnavailable
from runtime.engine.errors import InvalidSpec
from runtime.images.image_pulls import ImagePuller
from runtime.network.overlay.attachment import allow_every_task_start, attach_default_network
from runtime.node.conditions import NodeConditions
from runtime.ssrf_protection import UserUrlGuard
from runtime.tasks.engine_operations import ContainerDeps
from runtime.volumes.mounting.provider import VolumeProvider
from runtime.volumes.mounting.usage_tracker import list_task_volumes


class NoFences:
    def needs_pause_container(self, spec):
        return False

    def guard_container_start(self, task_id, engine_id, spec):
        return nullcontext()

    async def wait_until_stop_allowed(self, task_id):
        pass

    def may_have_dropped_packets(self, task_id, since_s):
        return False


class NoSecretsOrConfigs:
    values = None

    async def write_container_files(self, task_id, settings):
        raise DataUnavailable("this node cannot deliver secrets and configs")

    async def keep_files_updated(self, node_id, caught_up, container):
        await trio.sleep_forever()


class NoRetainedLogs:
    async def retain_log(self, engine, engine_id, former=None, *, failed=""):
        pass


def _refuse_to_unseal(sealed):
    raise CryptoError("this node has no keys")


async def _refuse_folder(volume):
    raise InvalidSpec(f"volume {volume.name}: this node cannot download the project's files")


async def _skip_drain(task_id):
    pass


def make_volume_provider(engine, **arguments) -> VolumeProvider:
    defaults = {"unseal": _refuse_to_unseal, "urls": UserUrlGuard(), "pool": None, "provide_folder": _refuse_folder}
    return VolumeProvider(engine, **defaults | arguments)


def make_agent(*, node_id, cluster_id, fsm, proposer, engine, caught_up, config=None, **deps) -> Agent:
    """`deps` replace fields of `ContainerDeps`. By default, the node runs images of any architecture."""
    config, common = config or AgentConfig(), {"cluster_id": cluster_id, "node_id": node_id}
    defaults = {
        "facts": NodeFacts(address="", api_port=1, peer_port=2, architecture=""),
        "images": ImagePuller(engine, parallel_pulls=config.parallel_pulls),
        "volumes": make_volume_provider(
            engine, **common, state=lambda: fsm.state, proposer=proposer, mounts=partial(list_task_volumes, fsm)
        ),
        "data": NoSecretsOrConfigs(),
        "kept_logs": NoRetainedLogs(),
        "fences": NoFences(),
        "attach": attach_default_network,
        "admit": allow_every_task_start,
        "now_s": time.time,
    }
    return Agent(
        ContainerDeps(engine=engine, **common, **defaults | deps),
        config,
        fsm=fsm,
        proposer=proposer,
        caught_up=caught_up,
        conditions=NodeConditions(),
        on_status=lambda task_id, status: None,
        drain=_skip_drain,
    )
