"""A cluster in which tenants use the namespace `webshop` one after another, with the same names for their objects."""

import hashlib
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any
from unittest.mock import patch

import msgspec
from msgspec.structs import replace

from api.restores.contents import collect_namespace_contents
from consensus import commands
from consensus.model.backup import compute_schedule_hash
from consensus.model.cluster_image import ImageVersion
from consensus.model.database import DataFacts
from consensus.model.deployment import Change, DeploymentAction, FailedReplica
from consensus.model.recovery_point import RecoveryPoint, VolumeEntry, make_point_id
from consensus.model.stack_backup_contents import encode_contents
from consensus.model.volume_copies import FoundCopy, copy_id
from consensus.queries.namespace_ownership import get_ownership_id
from runtime.backups.capture.rpcs import PROBE
from runtime.backups.repository_archive import RepositoryArchive, open_archive
from runtime.backups.repository_opener import RepositoryOpener
from runtime.container_access import LogLine
from runtime.databases.peer_calls import RANGES, RESTORE
from runtime.databases.restore import Restorer
from runtime.databases.wal_catalog import BaseBackupEntry, BaseFacts, Chunk
from runtime.logs.removed_container import FormerContainer
from runtime.volumes.archives import encryption
from runtime.volumes.backups.naming_and_retention import make_backup_name
from tests.api.conftest import Client, FakeLog
from tests.api.copied_volumes import mount
from tests.api.populated_world import PopulatedWorld
from tests.api.seeding import Seeded
from tests.support.repositories import PASSPHRASE

SHOP = "webshop"
_SEGMENT = 1 << 20


@dataclass
class Owner:
    """A tenant's operator, and the names and IDs of what the tenant has created. Its data contains `marker`."""

    tenant: str
    marker: str
    client: Client
    objects: Seeded
    ownership: str
    crashed: str = ""
    removed: str = ""
    failed_deployment: str = ""
    point: str = ""
    history: str = ""
    backup: str = ""
    digest: str = ""
    found_copy: FoundCopy | None = None

    @property
    def ids(self) -> list[str]:
        """The IDs that no other owner's objects have."""
        own = self.objects
        return [
            *(own.container, own.run, own.deployment, own.pipeline_run, self.crashed, self.removed),
            *(self.failed_deployment, self.point, self.history, self.backup, self.digest, self.copy),
        ]

    @property
    def copy(self) -> str:
        return copy_id(f"{self.marker}-copy")


class ReusedNamespace(PopulatedWorld):
    """The backup repository and the code that reads WAL archives are real."""

    def __init__(self) -> None:
        super().__init__()
        self._logs: dict[str, str] = {}
        self.containers.logs = self._read_log  # type: ignore[method-assign]
        self.repositories = RepositoryOpener(lambda: self.fsm.state, self.deps.unseal, self.deps.urls)
        restorer = Restorer(
            lambda: self.fsm.state,
            lambda *names: open_archive(None, self.repositories, self.fsm.state, *names),
            None,
            None,
            lambda app: {},
        )
        self.nodes.handlers[RANGES] = lambda node, app: restorer.list_ranges(app)
        self.nodes.handlers[RESTORE] = lambda node, request: restorer.restore(request)
        self._respond(PROBE, None)

    @asynccontextmanager
    async def _read_log(self, task: Any, **asked: Any) -> AsyncIterator[Any]:
        yield FakeLog([LogLine("stdout", self.clock(), self._logs.get(task.id, "started").encode())], None)

    async def set_up(self, root: Path, level: int) -> ReusedNamespace:
        self.root = root
        self.cleanup.enter_context(patch.object(encryption, "MEMORY_BYTES", 1 << 16))
        await self.start(feature_level=level)
        self.values["admin_token"] = (await self.login())["Authorization"].removeprefix("Bearer ")
        self.admin = Client(self, await self.login())
        (root / "repository").mkdir()
        target = {"type": "directory", "path": str(root / "repository")}
        await self.send("PUT", "/backups/policy", {"target": target, "passphrase": PASSPHRASE})
        return self

    async def add_member(self, tenant: str, name: str) -> Client:
        member = {"username": name, "role": "operator", "password": f"{name}-password"}
        await self.send("POST", f"/tenants/{tenant}/members", member)
        return Client(self, await self.login(name))

    async def add_owner(self, tenant: str, marker: str) -> Owner:
        """Give the namespace to a new tenant, which creates an object of every kind."""
        await self.send("POST", "/tenants", {"name": tenant, "namespaces": [SHOP]})
        client = await self.add_member(tenant, f"{marker}-operator")
        self.clock.now_s += 10
        owner = Owner(tenant, marker, client, Seeded(self, SHOP), get_ownership_id(self.fsm.state, SHOP))
        await self._add_objects(owner)
        await self._add_crash(owner)
        await self._add_backups(owner)
        self._logs |= {
            key: f"password {marker}" for key in (*self.fsm.state.tasks, *owner.ids) if key not in self._logs
        }
        self.clock.now_s += 10
        return owner

    async def delete_owner(self, owner: Owner) -> None:
        """Delete the tenant with its data. No node confirms that its containers have stopped."""
        await self.send("DELETE", f"/tenants/{owner.tenant}?cascade=true&volumes=true")
        self.clock.now_s += 10

    async def _add_objects(self, owner: Owner) -> None:
        marker, own, query = owner.marker, owner.objects, f"?namespace={SHOP}"
        spec = {"image": "web:1", "env": {"KEY": marker}}
        target = {"type": "s3", "bucket": "store", "access_key_id": "id", "secret_access_key": "key"}
        await self.fill(f"{SHOP}/{own.volume}")
        for path, body in {
            "/security/secrets/create": {"name": own.secret, "value": marker, "description": marker},
            "/config-files": {"name": own.config_file, "content": marker},
            "/certificates": {"name": own.certificate, **own._pem},
            "/services": {"name": own.service},
            "/jobs": {"name": own.job, "schedule": "@yearly", **spec},
            "/cicd/pipelines": {"name": own.pipeline, "repository_url": f"https://git.test/{marker}"},
            "/backup-schedules": {"name": own.schedule, "volume": own.volume, "schedule": "@daily", "target": target},
        }.items():
            await self.send("POST", path + query, body)
        await self.send("PUT", f"/stacks/{SHOP}", {"compose": {"services": {"front": {"image": f"{marker}:1"}}}})
        await self.send("PUT", f"/backups/stacks/{SHOP}", {"exclude": [f"{own.volume}:{marker}"]})
        (own.container,) = await self.deploy(own.app, namespace=SHOP, replicas=1, **spec)
        own.run = (await self.send("POST", f"/jobs/{own.job}/trigger{query}"))["run_id"]
        own.pipeline_run = (await self.send("POST", f"/cicd/pipelines/{own.pipeline}/trigger{query}"))["run_id"]
        owner.digest = f"sha256:{hashlib.sha256(marker.encode()).hexdigest()}"
        image = ImageVersion(digest=owner.digest, size_bytes=1, blobs=[], holders=["node-1"])
        await self.do(commands.PushImage(namespace=SHOP, image=f"{marker}:2", version=image))
        owner.found_copy = FoundCopy(
            volume=f"{SHOP}/{own.volume}",
            namespace=SHOP,
            engine_name=f"{marker}-copy",
            reason="unknown",
            ownership=owner.ownership,
        )
        own.kept_copy = owner.copy

    async def _add_crash(self, owner: Owner) -> None:
        """Add a failed deployment with a crashed container, a removed container, and a pending deployment."""
        marker, app = owner.marker, f"{SHOP}/{owner.objects.app}"
        change = Change(image="bad:1", environment={"KEY": f"{marker}-2"})
        failed = (await self.propose(commands.CreateDeployment(app, change, execute=True))).deployment_id
        owner.failed_deployment, owner.crashed, owner.removed = failed, f"app.1.{marker}-a", f"app.1.{marker}-b"
        replica = FailedReplica(container_id=owner.crashed, node_id="node-1", last_lines=[marker])
        version = self.fsm.state.deployments[failed].version
        await self.do(
            commands.AdvanceDeployment(failed, version, DeploymentAction.FAIL, marker, failed_replicas=(replica,))
        )
        owner.objects.deployment = (await self.propose(commands.CreateDeployment(app, change))).deployment_id
        task = replace(self.fsm.state.tasks[owner.objects.container], id=owner.removed, app=owner.objects.app)
        former = FormerContainer(task=task, namespace=SHOP, ownership=owner.ownership)
        self.containers.removed.setdefault("node-1", []).append(former)

    async def _add_backups(self, owner: Owner) -> None:
        """Add the database `postgres` with a recovery point and WAL, and a backup in a schedule's target."""
        now_s, volume = self.clock(), f"{SHOP}/data"
        await self.fill(volume)
        spec = {"image": "postgres:15", "database": "postgres", "volumes": mount("data")}
        await self.deploy("postgres", namespace=SHOP, replicas=1, **spec)
        state, repository = self.fsm.state, self.repositories.open()
        line = state.live_copies[f"{volume}@node-1"].line
        facts = DataFacts(volume=volume, major=15, line=line, superuser="pg")
        await self.do(commands.ReportDatabase(f"{SHOP}/postgres", "node-1", facts))

        files, owner.point = self.root / owner.marker, make_point_id(now_s, owner.marker)
        files.mkdir()
        (files / "table").write_text(owner.marker)
        async with repository.begin_files(SHOP, owner.point, None, volume="data") as backup:
            await backup.upload(files)
            entry = VolumeEntry(name="data", consistency="snapshot", line=line, data=await backup.finish())
        point = RecoveryPoint(
            id=owner.point,
            incarnation=repository.incarnation,
            name=SHOP,
            at_s=now_s,
            number=1,
            volumes=(entry,),
            tenant=owner.tenant,
            ownership=owner.ownership,
        )
        await repository.write_point(
            point, encode_contents(collect_namespace_contents(self.deps, self.fsm.state, SHOP))
        )

        archive = RepositoryArchive(repository, SHOP, volume)
        history = await archive.name_history(line, str(int(now_s) << 32))
        server = BaseFacts(
            major=15, image="postgres:15", directory="", preloaded="", segment_bytes=_SEGMENT, node=owner.marker
        )
        await archive.write(Chunk(history, 1, 0, _SEGMENT, int(now_s + 5) * 1000), bytes(_SEGMENT))
        await archive.write(BaseBackupEntry(history, 1, 0, 0, int(now_s) * 1000, 1), msgspec.json.encode(server))
        owner.history = history.id

        schedule = state.backup_schedules[f"{SHOP}/{owner.objects.schedule}"]
        about = {"compression": "zstd", "sealed": False, "owner": compute_schedule_hash("c1", schedule)}
        owner.backup = make_backup_name(schedule.spec.volume, began_s=now_s, number=1, **about)
        if owner.ownership:
            # Earlier versions did not record whose schedules were deleted, so access to the target decides.
            self.volumes.backups.setdefault(schedule.name, {})[owner.backup] = owner.marker.encode()
