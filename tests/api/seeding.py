"""One object of each namespaced kind, with the namespace in every name."""

from typing import Any

import msgspec

from consensus import commands
from consensus.log.feature_levels import NAMES_PER_NAMESPACE
from consensus.model.alert import Alert, Severity
from consensus.model.backup import BackupSpec, S3Target
from consensus.model.cluster_image import ImageVersion
from consensus.model.config_file import ConfigFile
from consensus.model.deployment import Change
from consensus.model.job import JobSpec
from consensus.model.pipeline import Pipeline, PipelineSpec
from consensus.model.secret import DataKey, SealedValue, Secret
from consensus.model.volume import Volume
from consensus.model.volume_copies import CopyName, FoundCopy, copy_id
from tests.api.conftest import NOW_S
from tests.hivemind.certificates.making import make_certificate


class Seeded:
    """The objects of `namespace`. Creating them also produces every event type of namespaced objects."""

    def __init__(self, world: Any, namespace: str) -> None:
        self.world, self.namespace = world, namespace
        self.app = f"{namespace}-app"
        self.job = f"{namespace}-job"
        self.volume = f"{namespace}-volume"
        self.service = f"{namespace}-service"
        self.alert = f"{namespace}-alert"
        self.schedule = f"{namespace}-schedule"
        self.secret = f"{namespace}-secret"
        self.config_file = f"{namespace}-config"
        self.certificate = f"{namespace}-certificate"
        self.pipeline = f"{namespace}-pipeline"
        self.kept_copy = copy_id(f"{namespace}-copy")
        self.container = self.run = self.deployment = self.pipeline_run = ""

    async def make(self) -> Seeded:
        world, namespace = self.world, self.namespace
        volume = Volume(name=self.volume, namespace=namespace, created_at_s=1.0)
        await self._propose(commands.CreateVolume(volume))
        target = S3Target(bucket=f"{namespace}-bucket", access_key_id="key", secret_key_sealed=b"sealed")
        spec = BackupSpec(name=self.schedule, volume=self.key(self.volume), schedule="@yearly", target=target)
        await self._propose(commands.CreateBackupSchedule(spec))
        await self._make_data()
        await self._make_copies()
        mounts = [{"name": self.volume, "mount_path": "/data"}]
        self.container, _ = await world.deploy(
            self.app, namespace=namespace, service=f"{namespace}-web", volumes=mounts
        )
        await self._propose(commands.CreateService(name=self.service, namespace=namespace))
        job = msgspec.convert({"name": self.job, "image": "x", "namespace": namespace}, JobSpec)
        self.run = (await self._propose(commands.CreateJob(job))).run_id
        await self._make_pipelines()
        change = Change(image=f"{namespace}-image")
        made = await self._propose(commands.CreateDeployment(app=self.key(self.app), change=change))
        self.deployment = made.deployment_id
        alert = Alert(
            id=self.alert,
            severity=Severity.WARNING,
            resource=f"app/{self.key(self.app)}",
            message=namespace,
            created_at_s=1.0,
        )
        await self._propose(commands.RaiseAlert(alert))
        image = ImageVersion(digest="sha256:1", size_bytes=1, blobs=[], holders=["node-1"])
        await self._propose(commands.PushImage(namespace=namespace, image=f"{namespace}-image", version=image))
        deleted = f"{namespace}-passing"
        await world.deploy(deleted, namespace=namespace)
        await self._propose(commands.DeleteApp(self.key(deleted)))
        gone = list(world.fsm.state.task_ids_by_app.get(self.key(deleted), ()))
        await self._propose(commands.ReportTasks("node-1", [], gone))
        return self

    async def add_database(self, name: str = "") -> None:
        """Add a second app, which is a database, and make it the app of all paths."""
        self.app = name or f"{self.namespace}-database"
        await self.world.deploy(self.app, namespace=self.namespace, replicas=1, database="postgres")

    async def _make_copies(self) -> None:
        """A kept copy; others that are restored, deleted and lost; and missing data that is reset."""
        namespace, volume = self.namespace, f"{self.namespace}-passing-volume"
        names = [f"{namespace}-copy{ending}" for ending in ("", "-restored", "-deleted", "-lost")]
        found = (FoundCopy(volume=volume, namespace=namespace, engine_name=name, reason="unknown") for name in names)
        await self._propose(commands.ReportCopies("node-1", found=tuple(found)))
        await self._propose(commands.RestoreKeptCopy(copy_id(names[1]), volume))
        await self._propose(commands.DeleteKeptCopy(copy_id(names[2])))
        key = f"{namespace}/{volume}"
        await self._propose(commands.ReportCopies("node-1", absent=(CopyName(key, names[1]), CopyName(key, names[3]))))
        if key in self.world.fsm.state.volumes:
            await self._propose(commands.ResetVolume(key))
            await self._propose(commands.DeleteVolume(key))

    async def _make_data(self) -> None:
        """A secret and a config file with two versions each, and others that are deleted."""
        by = {"created_by": "admin", "updated_by": "admin", "created_at_s": 1.0, "updated_at_s": 1.0}
        value = SealedValue(sealed=b"sealed", data_key=DataKey(id="k", key_sealed=b"key", created_at_s=1.0))
        for name in (self.secret, f"{self.secret}-passing"):
            row = Secret(name=name, namespace=self.namespace, **by)
            await self._propose(commands.CreateSecret(row=row, value=value))
        await self._propose(commands.UpdateSecret(name=self.key(self.secret), by="admin", version=2, value=value))
        await self._propose(commands.DeleteSecret(self.key(f"{self.secret}-passing")))
        for name in (self.config_file, f"{self.config_file}-passing"):
            file = ConfigFile(name=name, namespace=self.namespace, **by)
            await self._propose(commands.CreateConfigFile(row=file, content=b"1"))
        await self._propose(commands.UpdateConfigFile(name=self.key(self.config_file), by="admin", content=b"2"))
        await self._propose(commands.DeleteConfigFile(self.key(f"{self.config_file}-passing")))

        body = {"name": self.certificate, "namespace": self.namespace, **self._pem}
        client = self.world.app.test_client()
        answer = await client.post("/api/certificates", json=body, headers=await self.world.login())
        assert answer.status_code == 201, await answer.get_json()

    @property
    def _pem(self) -> dict[str, str]:
        own = make_certificate("own", None, f"{self.namespace}.example", now_s=NOW_S, days=60)
        return {"certificate": own.pem, "key": own.key_pem()}

    async def _make_pipelines(self) -> None:
        """A pipeline whose second run waits, and one that is deleted."""
        spec = PipelineSpec(repository_url="https://example.com/web")
        for name in (self.pipeline, f"{self.pipeline}-passing"):
            row = Pipeline(name=name, namespace=self.namespace, spec=spec)
            await self._propose(commands.CreatePipeline(row))
        await self._propose(commands.DeletePipeline(self.key(f"{self.pipeline}-passing")))
        trigger = commands.TriggerPipeline(self.key(self.pipeline))
        for reason in ("test: exit code 1", ""):
            run_id = (await self._propose(trigger)).run_id
            await self._propose(commands.EndPipelineRun(run_id=run_id, attempt=0, reason=reason))
        await self._propose(commands.CancelPipelineRun((await self._propose(trigger)).run_id))
        self.pipeline_run = (await self._propose(trigger)).run_id

    def key(self, name: str) -> str:
        """The key of the row called `name` in this namespace."""
        is_bare = self.namespace == "default" or self.world.fsm.state.feature_level < NAMES_PER_NAMESPACE
        return name if is_bare else f"{self.namespace}/{name}"

    async def add_rollout(self) -> None:
        """Start the pending deployment, which makes it a long operation."""
        await self._propose(commands.ExecuteDeployment(self.deployment))

    async def _propose(self, command: Any) -> Any:
        outcome = await self.world.propose(command)
        assert not hasattr(outcome, "code"), outcome
        return outcome

    def path(self, route: Any, **variables: str) -> str:
        """The route's path, filled with `variables`, or else with the objects of this namespace."""
        keys = {
            "app_name": self.app,
            "container_id": self.container,
            "service_name": self.service,
            "volume_name": self.volume,
            "run_id": self.pipeline_run if route.path.startswith("/cicd") else self.run,
            "secret_name": self.secret,
            "config_file_name": self.config_file,
            "certificate_name": self.certificate,
            "name": self.schedule if route.path.startswith("/backup-schedules") else self.job,
            "id": {"alerts": self.alert, "cicd": self.pipeline}.get(route.path.split("/")[1], self.deployment),
            "stack_name": self.namespace,
            "node_id": "node-1",
            "copy_id": self.kept_copy,
        }
        return str(route.path.format_map(_Keys(keys | variables)))

    def body(self, route: Any) -> dict[str, Any]:
        """A request body that would change this namespace.

        Raises KeyError for a new route without a path variable: add its body to `bodies`."""
        fresh = {"name": f"{self.namespace}-new", "namespace": self.namespace}
        bodies = {
            "/deploy": {**fresh, "image": "x"},
            "/scale": {"name": self.app, "replicas": 1},
            "/restart": {"name": self.app},
            "/cicd/pipelines": {**fresh, "repository_url": "https://example.com/web"},
            "/cicd/pipelines/{id}": {"name": self.pipeline, "repository_url": "https://example.com/other"},
            "/deployments": {"app_name": self.app, "image": "y"},
            "/catalog/upgrade": {"name": self.namespace},
            "/catalog/install": {"template": "none", "name": self.namespace},
            "/helm/charts/fetch": {"chart": "none/none", "namespace": self.namespace},
            "/images/remove": {"image": f"{self.namespace}-image", "namespace": self.namespace},
            "/jobs": {**fresh, "name": f"{self.namespace}-new-job", "image": "x"},
            "/services": {**fresh, "name": f"{self.namespace}-new-service"},
            "/volumes/create": {**fresh, "name": f"{self.namespace}-new-volume"},
            "/security/scan": {"image": "x", "namespace": self.namespace},
            "/security/secrets/create": {**fresh, "value": "x"},
            "/security/secrets/keygen": fresh,
            "/security/secrets/{secret_name}": {"description": "changed"},
            "/config-files": {**fresh, "content": "x"},
            "/certificates": {**fresh, **self._pem},
            "/certificates/{certificate_name}": self._pem,
            "/config-files/{config_file_name}": {"content": "x"},
            "/volumes/delete": {"name": self.volume, "force": True},
            "/apps/{app_name}": {**fresh, "name": self.app, "image": "z"},
            "/jobs/{name}": {**fresh, "name": self.job, "image": "z"},
            "/services/{service_name}": {"prefer": "local"},
            "/backup-schedules": {"name": f"{self.namespace}-new-schedule", **self._backup()},
            "/backup-schedules/{name}": {"name": self.schedule, **self._backup()},
            "/databases/{app_name}/restore": {"to": "2025-01-01T00:00:00Z"},
            "/databases/{app_name}/upgrade": {"image": "postgres:18"},
            "/volumes/{volume_name}": {"max_loss": "30s", "size": "2G"},
            "/volumes/{volume_name}/clone": {"name": f"{self.namespace}-clone"},
            "/volumes/{volume_name}/snapshots": {"name": f"{self.namespace}-snapshot"},
        }
        if "{" not in route.path:
            return bodies[route.path]
        return {} if route.body is None else bodies.get(route.path, {})

    def _backup(self) -> dict[str, Any]:
        target = {"type": "s3", "bucket": "store", "access_key_id": "key", "secret_access_key": "sealed-value"}
        return {"volume": self.volume, "schedule": "@daily", "target": target}


class _Keys(dict[str, str]):
    def __missing__(self, key: str) -> str:
        return key
