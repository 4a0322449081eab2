"""Machines with real pools that copy volumes to each other. The test plays the leader, and the network between them."""

import hashlib
import os
import stat
import subprocess
from contextlib import asynccontextmanager
from pathlib import Path

import trio

from consensus import commands as c
from consensus.commands.volume_group import GroupPlan
from consensus.model.app_spec import AppSpec
from consensus.model.mounts import VolumeMount
from consensus.model.volume_group import Promotion, VolumePolicy
from consensus.queries.volumes.volume_groups import find_volume_group
from runtime.images.image_pulls import ImagePuller
from runtime.peers.rpc import NodeRpc
from runtime.volumes.mirrors.node import NodeVolumeReplication
from runtime.volumes.mirrors.services import MIRROR_STATUS, PREPARE, PrepareRequest
from runtime.volumes.pool import btrfs
from runtime.volumes.pool.pool import StoragePool
from tests.runtime.peer_net import FakeChannel, FakeStream, PeerNet
from tests.runtime.volumes.hosts import Host, World
from tests.support.pools import SMALL

NEVER_S = 1e6
"""A period with which rounds are taken only when a link begins, or when the test asks for one."""
TIMEOUT_S = 90


async def _add_no_writes(*_: object) -> None:
    pass


class WriterStream(FakeStream):
    """A writer's end of a stream to a machine. It waits for the machine's `before_data` with each piece."""

    def __init__(self, stream, machine):
        super().__init__(stream._stream)
        self._machine = machine

    async def send(self, data):
        await self._machine.before_data(data)
        await super().send(data)
        # The stream in memory has no limit, as a socket has.
        while len(self._stream.send_stream._outgoing._data) > 1 << 20:  # noqa: ASYNC110
            await trio.sleep(0.001)


class Channel(FakeChannel):
    def __init__(self, node_id, site):
        super().__init__(node_id, site.net)
        self._site = site

    @asynccontextmanager
    async def open_stream(self, node_id, service, request, *, index=0):
        async with super().open_stream(node_id, service, request) as stream:
            yield WriterStream(stream, self._site.machines[node_id])

    def serve_stream(self, service, handler):
        async def serve(peer, body, stream):
            with trio.CancelScope() as scope:
                self._site.machines[self._node_id].scopes.append(scope)
                await handler(peer, body, stream)

        super().serve_stream(service, serve)


class Machine:
    """`before_data` is awaited with all bytes that writers send to this machine. It may raise PeerError.

    With `own_state`, the machine judges senders by another state than all others.
    """

    def __init__(self, site, host, growth):
        self.site, self.host, self.growth, self.node_id = site, host, growth, host.node_id
        self.scopes, self.own_state = [], None
        self.before_data = self.pass_data

    async def pass_data(self, data):
        pass

    @property
    def root(self) -> Path:
        return self.host.pool.root

    async def start(self):
        """Start a daemon, which has nothing of the last one's memory."""
        site, pool = self.site, StoragePool(self.host.pool.directory, growth=self.growth)
        self.host = host = Host(site.world, self.node_id, self.host.disk, pool)
        host.provider.state = lambda: self.own_state or site.world.state
        site.net.channels[self.node_id] = channel = Channel(self.node_id, site)
        self.nodes: NodeRpc = channel.nodes
        self.mirrors = NodeVolumeReplication(
            fsm=site.world.feed.fsm,
            proposer=site.world,
            nodes=self.nodes,
            engine=host.engine,
            pool=pool,
            provider=host.provider,
            cleaner=host.cleaner,
            pulls=ImagePuller(host.engine, parallel_pulls=1),
            caught_up=trio.lowlevel.checkpoint,
            complete=_add_no_writes,
            is_unfenced=lambda: False,
            period_s=site.period_s,
        )
        self._ended = trio.Event()
        await site.nursery.start(self._run)

    async def _run(self, task_status):
        with trio.CancelScope() as scope:
            self.scopes.append(scope)
            task_status.started()
            await self.mirrors.run()
        self._ended.set()

    async def stop(self):
        del self.site.net.channels[self.node_id]
        for scope in self.scopes:
            scope.cancel()
        await self._ended.wait()

    async def get_link(self, mirror):
        def find():
            links = self.mirrors.list_links()
            groups = self.site.world.state.volume_groups
            return next(
                (link for group, link in links if link.node_id == mirror.node_id and groups.get(group.id) == group),
                None,
            )

        return await until(find)

    async def deliver(self, mirror):
        return await (await self.get_link(mirror)).deliver()

    async def report(self):
        """Return MIRROR_STATUS by volume."""
        keys = self.site.group.keys
        answer = await self.nodes.call(self.node_id, MIRROR_STATUS, list(keys.values()))
        return {volume: answer[key] for volume, key in keys.items() if key in answer}

    def list_snapshots(self, volume="data"):
        try:
            return sorted((self.root / "mirrors" / self.site.keys[volume]).iterdir())
        except FileNotFoundError:  # The cleaner's thread may remove the folder at any time.
            return []

    def find_reported_snapshot(self, volume="data") -> Path:
        """Return the snapshot that this machine reports."""
        key = self.site.keys[volume]
        return self.root / "mirrors" / key / self.mirrors.store.get_round(key).snapshot


class Site:
    def __init__(self, folder, pools, nursery, period_s):
        self.world, self.net, self.nursery = World(folder), PeerNet(nursery), nursery
        self.period_s, self.machines, self.keys = period_s, {}, {}
        self._pools = pools

    async def add(self, names, growth=SMALL):
        for name in names:
            host = self.world.join(name, pool=self._pools.closed(growth))
            self.machines[name] = Machine(self, host, growth)
            await self.machines[name].start()
        return [self.machines[name] for name in names]

    async def create(self, writer, volumes=("data",)) -> list[Path]:
        """Deploy an app with the volumes on the writer, and return their directories."""
        mounts = [VolumeMount(name, f"/{name}") for name in volumes]
        self.world.feed.accepted(c.DeployApp(AppSpec(name="db", image="i", volumes=mounts)))
        for name in volumes:
            self.world.feed.accepted(c.SetVolumePolicy(VolumePolicy(volume=name, copies=2)))
        self.world.start_waiting(writer.node_id)
        self.volumes = tuple(sorted(volumes))
        return [await writer.host.mount(name) for name in volumes]

    @property
    def group(self):
        return find_volume_group(self.world.state, self.volumes[0])

    def arrange(self, writer, *mirrors):
        replaced = {self.group.id: self.group.epoch} if self.group else {}
        plans = (GroupPlan(self.volumes, tuple(each.node_id for each in mirrors)),) if mirrors else ()
        self.world.feed.accepted(c.ArrangeGroups(writer.node_id, replaced, plans))
        if self.group:
            self.keys = self.group.keys

    async def fail_over(self, old, new):
        await old.stop()
        self.world.lose(old.node_id)
        self.world.feed.accepted(c.PromoteCopy(self.volumes[0]))
        data_at_s = min(status.data_at_s for status in (await new.report()).values())
        snapshots = {volume: status.snapshot for volume, status in (await new.report()).items()}
        group, rounds = self.group, {volume: status.round for volume, status in (await new.report()).items()}
        names = await new.nodes.call(
            new.node_id, PREPARE, PrepareRequest(group=group.id, epoch=group.epoch, rounds=rounds)
        )
        promotion = Promotion(former=old.node_id, node_id=new.node_id, data_at_s=data_at_s, lag_s=0.0, most_lost_s=0.0)
        self.world.feed.accepted(c.FinishFailover(group.id, group.failover.id, True, names, promotion, (), snapshots))

    def end_tasks(self):
        """As the agents, once the containers of retired tasks are gone."""
        for task in list(self.world.state.tasks.values()):
            if task.node_id is not None and not task.wanted:
                self.world.feed.accepted(c.ReportTasks(task.node_id, [], removed=[task.id]))


@asynccontextmanager
async def open_site(folder, pools, *, period_s=NEVER_S, patience_s=TIMEOUT_S):
    with trio.fail_after(patience_s):
        async with trio.open_nursery() as nursery:
            yield Site(folder, pools, nursery, period_s)
            nursery.cancel_scope.cancel()


async def until(find):
    """Return the first true result of `find`. The site has the deadline."""
    while not (found := find()):  # noqa: ASYNC110
        await trio.sleep(0.005)
    return found


def read_tree(top: Path):
    """Return all that a copy must keep of each file, by path."""
    tree = {}
    for path in sorted(top.rglob("*")):
        found = path.lstat()
        data = hashlib.sha256(path.read_bytes()).hexdigest() if stat.S_ISREG(found.st_mode) else ""
        target = os.readlink(path) if path.is_symlink() else ""
        attributes = {name: os.getxattr(path, name) for name in os.listxattr(path)} if not target else {}
        tree[str(path.relative_to(top))] = (found.st_mode, found.st_uid, found.st_nlink, data, target, attributes)
    return tree


def sync_deleted_snapshots(root: Path) -> None:
    """Have the kernel free the space of deleted snapshots now, which it would do within half a minute."""
    subprocess.run(["btrfs", "-q", "filesystem", "sync", root], check=True)
    subprocess.run(["btrfs", "-q", "subvolume", "sync", root], check=True)
    btrfs.sync(root)


def count_written(root: Path) -> int:
    """Return how many bytes the loop device of a pool has written."""
    line = next(line.split() for line in Path("/proc/mounts").read_text().splitlines() if f" {root} " in line)
    return int(Path("/sys/block", Path(line[0]).name, "stat").read_text().split()[6]) * 512
