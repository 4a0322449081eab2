"""Random commands, of which some apply to the given state, some are refused, and some are outdated."""

import random
from collections.abc import Callable
from typing import Any

from msgspec.structs import replace

from consensus import commands as c
from consensus.model.alert import Alert, Severity
from consensus.model.alert_receiver import AlertReceiver, Silence, WebhookTarget
from consensus.model.app_spec import AppSpec, Port
from consensus.model.backup import BackupSpec, DirectoryTarget, S3Target
from consensus.model.catalog_source import CatalogSource
from consensus.model.certificate import AcmeAccount, Certificate, CertificateOrder, IssuedCertificate
from consensus.model.cluster import CaRotation
from consensus.model.config_file import ConfigFile
from consensus.model.database import DataFacts, ServerImage
from consensus.model.dependency import Dependency
from consensus.model.deployment import Change, DeploymentAction, DeploymentStatus
from consensus.model.deployment_hook import Hook, Hooks
from consensus.model.domain_health import DomainReport, Trouble
from consensus.model.http_route import HttpRoute
from consensus.model.job import JobSpec, KeptRuns
from consensus.model.job_run import JobRunStatus
from consensus.model.join_token import JoinToken
from consensus.model.login_provider import GroupMapping, LoginProvider
from consensus.model.mount_source import MountSource, Separation
from consensus.model.mounts import BindMount, DataMount, VolumeMount
from consensus.model.node import NodeStatus, Taint
from consensus.model.overlay_network import Encryption, OverlayMode, OverlayReport, OverlayStatus
from consensus.model.ownership import Ownership, Person
from consensus.model.pipeline import Pipeline, PipelineDeployment, PipelineSpec
from consensus.model.pipeline_run import BuiltImage, Commit, PipelineRunStatus
from consensus.model.pipeline_stack import IgnoredFile, PipelineStack
from consensus.model.preview import PreviewSettings, PullRequest
from consensus.model.request_origin import StoredResponse
from consensus.model.restore import Restore, RestoreSource, RestoreStatus, VolumeRestore
from consensus.model.secret import DataKey, SealedValue, Secret
from consensus.model.service import GivenEndpoint, ServiceChange, ServicePort
from consensus.model.ssh import PinnedHostKey
from consensus.model.stack_checkpoint import ReplacedObjects, StackCheckpoint
from consensus.model.stack_deploy import DeployAuthor, ObjectChange, StackDeploy, StackDeployStatus
from consensus.model.task import Health, TaskState, TaskStatus
from consensus.model.tenant import Defaults, Quotas, Tenant
from consensus.model.update_strategy import ABTesting, BlueGreen, Canary, RollingUpdate, Simple, Strategy, Variant
from consensus.model.user import ApiKey, Role, User
from consensus.model.volume import Volume
from consensus.model.volume_copies import CopyName, DumpLoad, FoundCopy, copy_id
from consensus.queries.backups.restores import find_newest_restore
from consensus.queries.deploys.stack_deploys import find_newest_deploy
from consensus.store.state import State
from tests.consensus.making import ADMIN, CLUSTER, facts, spec

_NODES = ("n1", "n2", "n3", "n4")
_APPS = ("web", "api", "db")
_JOBS = ("backup", "report", "db")
_HOST_PATHS = ("/media", "/media/films", "/srv")
_VOLUMES = ("v1", "v2")
_COPIES = ("copy-1", "copy-2")
_DATA = ("password", "token")
_CERTIFICATES = ("a.example", "own")
_SCHEDULES = ["nightly", "hourly"]
_SERVICES = ("shared", "own")
_PIPELINES = ("web", "docs")
_USERS = ("u1", "u2", "u3")
_TENANTS = ("red", "blue")
_MESSAGES = (
    *[""] * 4,
    "nothing listens on 80 in web-1; it listens on 8080",
    "nothing listens on 80 in web-1 yet; it listens on no TCP port",
    "keeps crashing: restarted 2 times, last exited with code 1",
)


def random_command(rng: random.Random, state: State) -> c.AnyCommand:
    """One random command. About half of the commands refer to existing objects."""
    return rng.choice(_MAKERS)(rng, state)


def _some_tasks(rng: random.Random, state: State) -> list[str]:
    known = sorted(state.tasks)
    picked = rng.sample(known, min(len(known), rng.randint(0, 4)))
    return [*picked, *(["gone.1.0"] if rng.random() < 0.1 else [])]


def _spec(rng: random.Random) -> AppSpec:
    return spec(
        rng.choice(_APPS),
        rng.randint(0, 4),
        service=rng.choice([None, "shared"]),
        mode=rng.choice(["replicated", "replicated", "global"]),
        ports=_ports(rng) if rng.random() < 0.5 else [],
        routes=[_route(rng)] if rng.random() < 0.3 else [],
        priority_class=rng.choice([None, None, "high-priority", "low-priority"]),
        volumes=[VolumeMount(rng.choice(_VOLUMES), "/data")] if rng.random() < 0.3 else [],
        secrets=[DataMount(name=rng.choice(_DATA), version=rng.choice([None, 1]))] if rng.random() < 0.3 else [],
        binds=[BindMount(host_path=rng.choice(_HOST_PATHS), mount_path="/host", read_only=rng.random() < 0.3)]
        if rng.random() < 0.3
        else [],
        configs=[DataMount(name=rng.choice(_DATA))] if rng.random() < 0.2 else [],
        depends_on=[Dependency(app=rng.choice(_APPS))] if rng.random() < 0.2 else [],
        min_available=rng.choice([None, None, 1, "50%"]),
        reschedule_after=rng.choice([None, None, "1m"]),
    )


def _ports(rng: random.Random) -> list[Port]:
    other = Port(81, service=rng.choice([None, "shared", "other"]), service_port=rng.choice([None, 82]))
    address = rng.choice([None, None, "127.0.0.1", "::1"])
    return [Port(80, rng.choice([None, 8080, 8081]), host_address=address), *([other] if rng.random() < 0.5 else [])]


def _route(rng: random.Random) -> HttpRoute:
    login = rng.choice([None, None, *_DATA])
    domain, tls = rng.choice(["a.example", "*.example"]), rng.choice(["auto", "auto", "off", "own"])
    return HttpRoute(domain=domain, path=rng.choice(["/", "/api"]), basic_auth=login, tls=tls)


def _job(rng: random.Random) -> JobSpec:
    schedule = rng.choice([None, "* * * * *", "*/10 * * * * *"])
    return JobSpec(
        name=rng.choice(_JOBS),
        image="busybox",
        schedule=schedule,
        concurrency_policy=rng.choice(["allow", "forbid", "replace"]) if schedule else "allow",
        completions=rng.randint(1, 3),
        parallelism=rng.randint(1, 2),
        backoff_limit=rng.randint(0, 2),
        retry_delay=rng.choice([0, "10s"]),
        timeout=rng.choice([None, "20s"]),
        history=KeptRuns(succeeded=1, failed=1),
        suspended=rng.random() < 0.2,
    )


def _some_live(rng: random.Random, state: State) -> tuple[str, str, str]:
    copies = sorted((copy.volume, copy.node_id, copy.engine_name) for copy in state.live_copies.values())
    return rng.choice(copies or [(_VOLUMES[0], _NODES[0], _COPIES[0])])


def _some_kept(rng: random.Random, state: State) -> str:
    return rng.choice(sorted(state.kept_copies) or ["none"])


def _load_dump(rng: random.Random, state: State) -> c.RenewCopy:
    return c.RenewCopy(*_some_live(rng, state), DumpLoad(backup="b", app="a", undo_id=_some_kept(rng, state)))


def _keep_for_undo(rng: random.Random, state: State) -> c.KeepForUndo:
    volume, node_id, source = _some_live(rng, state)
    return c.KeepForUndo(volume=volume, node_id=node_id, source=source, engine_name=rng.choice(_COPIES), cause="it")


def _report_copies(rng: random.Random, state: State) -> c.ReportCopies:
    node_id = rng.choice(_NODES)
    live = [CopyName(copy.volume, copy.engine_name) for _, copy in sorted(state.live_copies.items())]
    found = FoundCopy(
        volume=rng.choice(_VOLUMES), namespace="default", engine_name=rng.choice(_COPIES), reason="unknown"
    )
    present, absent = (tuple(name for name in live if rng.random() < 0.5) for _ in range(2))
    return c.ReportCopies(node_id, present, absent, (found,))


def database_command(rng: random.Random, state: State) -> c.AnyCommand:
    """One of the commands about databases, mostly with the present ids of the app `db`."""
    volume, node_id, source = _some_live(rng, state)
    line = next((copy.line for copy in state.live_copies.values() if copy.engine_name == source), "")
    row, major = state.databases.get("db"), rng.choice([15, 17, 18])
    stream = row.stream.id if row and row.stream else "none"
    upgrade = row.upgrade.id if row and row.upgrade else "none"
    image = ServerImage(image=f"postgres:{major}")
    new = {"app": "db", "node_id": node_id, "engine_name": f"hivemind_pool-{volume}-{rng.getrandbits(48):012x}"}
    own = spec("db", database=rng.choice(["postgres", "postgres", None]), volumes=[VolumeMount(volume, "/data")])
    commands: list[c.AnyCommand] = [
        c.DeployApp(own),
        c.CreateDeployment("db", Change(spec=own), execute=True),
        c.ReportDatabase("db", node_id, DataFacts(volume=volume, major=major, line=line, superuser="postgres")),
        c.ForgetDatabase("db"),
        c.OpenWalStream("db", node_id, rng.choice(["", *_NODES])),
        c.ConfirmWalStream("db", stream),
        c.ReportArchives("db", {"nightly": 5.0}),
        c.UnconfirmWalStream("db", node_id),
        c.RestoreDatabase(**new, volume=volume, cause="the restore", image=rng.choice([None, image])),
        c.BeginMajorUpgrade("db", image, rng.random() < 0.2),
        c.PassUpgradeCheck("db", upgrade, "fit"),
        c.AbortMajorUpgrade("db", upgrade, "no room"),
        c.FinishMajorUpgrade(
            **new,
            upgrade=upgrade,
            source=source,
            mount_path="/",
            directory="new",
            major=major,
            control_digest=rng.choice(["", "abc"]),
        ),
        c.CompleteMajorUpgrade("db", upgrade),
        c.UndoVolume(volume, _some_kept(rng, state)),
    ]
    return rng.choice(commands)


def _backup(rng: random.Random) -> BackupSpec:
    return BackupSpec(
        name=rng.choice(_SCHEDULES),
        volume=rng.choice(_VOLUMES),
        schedule="* * * * *",
        target=rng.choice([DirectoryTarget(path="/b"), S3Target(bucket="b")]),
        suspended=rng.random() < 0.2,
    )


def _some_run(rng: random.Random, state: State) -> str:
    return rng.choice(sorted(state.runs) or ["backup-none"])


def _status(rng: random.Random) -> TaskStatus:
    return TaskStatus(
        state=rng.choice(list(TaskState)),
        restart_count=rng.randint(0, 2),
        health=rng.choice(list(Health)),
        engine_id=rng.choice([None, "e1", "e2"]),
        ip_address=rng.choice([None, "10.244.1.2", "10.244.1.3"]),
        service_health=rng.choice([None, None, *Health, {"shared": rng.choice(list(Health))}]),
        final=rng.random() < 0.1,
        message=rng.choice(_MESSAGES),
    )


def _report(rng: random.Random, state: State) -> c.ReportTasks:
    node_id = rng.choice(_NODES)
    here = sorted(task.id for task in state.list_node_tasks(node_id)) or _some_tasks(rng, state)
    reports = [c.TaskReport(task_id, _status(rng)) for task_id in here if rng.random() < 0.7]
    return c.ReportTasks(node_id, reports, [task_id for task_id in here if rng.random() < 0.5])


def _place(rng: random.Random, state: State) -> c.PlaceTasks:
    tasks = [*sorted(state.unplaced_task_ids), *_some_tasks(rng, state)]
    return c.PlaceTasks([c.Placement(t, rng.choice([*_NODES, *_NODES, None]), "why") for t in tasks])


def _user(rng: random.Random) -> User:
    name = rng.choice(_USERS)
    return User(id=name, username=f"name-{name}", password_hash="h", role=rng.choice(list(Role)), created_at_s=1.0)


def _key(rng: random.Random) -> ApiKey:
    name = rng.choice("ab")
    return ApiKey(
        id=name, name=name, secret_hash="s", role=Role.VIEWER, created_by=rng.choice(_USERS), created_at_s=1.0
    )


def _alert(rng: random.Random) -> Alert:
    return Alert(id=rng.choice("ab"), severity=Severity.INFO, resource="cluster", message="m", created_at_s=1.0)


def _service(rng: random.Random) -> ServiceChange:
    ports = [ServicePort(80, host_port=rng.choice([None, 8080, 8082]))]
    return ServiceChange(
        prefer=rng.choice([None, "local"]),
        weights=rng.choice([None, {"web": 3}]),
        ports=rng.choice([None, ports]),
        endpoints=rng.choice([None, [GivenEndpoint("192.0.2.1")]]),
    )


_STRATEGIES: list[Strategy | None] = [
    None,
    Simple(),
    RollingUpdate(max_surge=2),
    RollingUpdate(order="stop-first"),
    BlueGreen(),
    BlueGreen(hooks=Hooks(pre=Hook(command="x"), post=Hook(command="y"), rollback=Hook(command="z"))),
    Canary(percentage=30, interval=5),
    ABTesting(variants=[Variant(image="a", percentage=30), Variant(image="b", percentage=40)]),
]


def _change(rng: random.Random) -> Change:
    return Change(image=rng.choice(["busybox", "new"]), replicas=rng.choice([None, 0, 3]))


def _some_deployment(rng: random.Random, state: State) -> str:
    return rng.choice(sorted(state.deployments) or ["deployment-none"])


def _advance(rng: random.Random, state: State) -> c.AnyCommand:
    active = [d for d in state.deployments.values() if d.status.active]
    if not active:
        return c.EndStandby(rng.choice(_APPS), 1)
    deployment = rng.choice(sorted(active, key=lambda d: d.id))
    forward = deployment.status is DeploymentStatus.IN_PROGRESS
    if not forward:
        return c.AdvanceDeployment(
            deployment.id, deployment.version, rng.choice([DeploymentAction.FORCE, DeploymentAction.ROLLED_BACK])
        )
    if deployment.step == 0:
        move = rng.choice([DeploymentAction.START, DeploymentAction.FAIL])
        return c.AdvanceDeployment(deployment.id, deployment.version, move)
    if deployment.promoted:
        return c.AdvanceDeployment(deployment.id, deployment.version, DeploymentAction.COMPLETE)
    moves = (
        [DeploymentAction.STEP, DeploymentAction.FAIL]
        if deployment.step < deployment.total_steps
        else [DeploymentAction.PROMOTE, DeploymentAction.FAIL]
    )
    move = rng.choice(moves)
    winner = deployment.new_revisions[0] if len(deployment.new_revisions) > 1 and move is DeploymentAction.STEP else 0
    return c.AdvanceDeployment(deployment.id, deployment.version, move, "m", winner)


_Maker = Callable[[random.Random, State], c.AnyCommand]
_OFTEN: list[_Maker] = [
    lambda rng, _: (
        lambda n: c.StartNode(
            _NODES[n], f"boot{rng.randint(1, 3)}", replace(facts(n), overlay=rng.choice(list(OverlayMode)))
        )
    )(rng.randrange(4)),
    lambda rng, _: c.DeployApp(_spec(rng)),
    lambda rng, _: c.ScaleApp(rng.choice(_APPS), rng.randint(0, 5)),
    _place,
    _place,
    _report,
    _report,
    lambda rng, state: c.RemoveTasks(_some_tasks(rng, state)),
    lambda rng, state: c.RescheduleTasks(_some_tasks(rng, state)),
    lambda rng, state: c.AllowHostPathFailover(rng.choice(_NODES), _some_tasks(rng, state)),
    lambda rng, _: c.MoveHostPath(rng.choice(_HOST_PATHS), rng.choice(_NODES)),
    lambda rng, state: c.MoveTask(rng.choice([*sorted(state.tasks), "gone"]), rng.choice(_NODES), "why"),
    lambda rng, state: c.CancelMove(rng.choice([*sorted(state.moves), "gone"])),
    lambda rng, _: c.CreateTasks(rng.choice(_APPS), [rng.randint(1, 5) for _ in range(rng.randint(0, 3))]),
]
_DATA_KEY = DataKey(id="k", key_sealed=b"key", created_at_s=1.0)
_SEALED = SealedValue(sealed=b"value", data_key=_DATA_KEY)


def _authorship_fields() -> dict[str, Any]:
    return {"created_at_s": 1.0, "created_by": "u1", "updated_at_s": 1.0, "updated_by": "u1"}


def _new_value(rng: random.Random, state: State) -> c.UpdateSecret:
    name = rng.choice(_DATA)
    row = state.secrets.get(name)
    version = rng.choice([2, 2 if row is None else row.version + 1])
    return c.UpdateSecret(name, "u2", version, rng.choice([None, _SEALED]), description=rng.choice([None, "d"]))


def _join_token(rng: random.Random) -> JoinToken:
    limits = {"uses": rng.choice([None, 1]), "expires_at_s": rng.choice([None, 1e9, 2e9])}
    return JoinToken(id=rng.choice("jk"), secret_hash="h", created_by="u", created_at_s=1.0, **limits)


def _tenant(rng: random.Random) -> Tenant:
    name = rng.choice(_TENANTS)
    return Tenant(
        id=name,
        name=name.title(),
        namespaces=rng.sample(["default", "shop"], rng.randint(0, 2)),
        resource_quotas=rng.choice([Quotas(), Quotas(cpu_limit=2, max_containers=4, storage_limit="2G")]),
        owner_id="u1",
        created_at_s=1.0,
        updated_at_s=1.0,
    )


def _pipeline(rng: random.Random) -> PipelineSpec:
    return PipelineSpec(
        repository_url=rng.choice(["https://git.example/web", "git@git.example:web"]),
        deployment_config=rng.choice([None, PipelineDeployment(app=rng.choice(_APPS))]),
        repository_secret=rng.choice([None, *_DATA]),
        webhook_url=rng.choice(["", "https://hooks.example"]),
    )


def _begin_deploy(rng: random.Random, state: State) -> c.BeginStackDeploy:
    newest = find_newest_deploy(state, "default")
    row = StackDeploy(
        stack="default",
        number=1 if newest is None else newest.number + 1,
        status=rng.choice([StackDeployStatus.QUEUED, StackDeployStatus.APPLYING]),
        author=DeployAuthor(person=Person(user_id="admin"), username="admin", rights="nodes"),
        changes=(ObjectChange(kind="app", name=rng.choice(_APPS), change="update"),),
    )
    return c.BeginStackDeploy(row=row, pending=ReplacedObjects(), previous_version=newest.version if newest else 0)


def _advance_deploy(rng: random.Random, state: State) -> c.AdvanceStackDeploy:
    newest = find_newest_deploy(state, "default")
    return c.AdvanceStackDeploy(
        stack="default",
        number=newest.number if newest else 1,
        version=newest.version if newest else 0,
        status=rng.choice(list(StackDeployStatus)),
        aborts=tuple(sorted(state.deployments))[: rng.randint(0, 1)],
    )


def _step_restore(rng: random.Random, state: State) -> c.AnyCommand:
    """Mostly the next step, so that some restores get as far as their swap."""
    row, nodes = find_newest_restore(state, "default"), sorted(state.nodes)
    if row is None or row.status.is_final:
        volumes = tuple(
            VolumeRestore(name=name, node_id=rng.choice(nodes)) for name in sorted(state.volumes)[:1] if nodes
        )
        begin = c.BeginRestore(Restore(stack="default", source=RestoreSource(stack="default"), volumes=volumes))
        return begin if row is None else rng.choice([begin, c.ReleaseRestore(row.id)])
    if rng.random() < 0.3:
        status = rng.choice(list(RestoreStatus))
        return rng.choice(
            [c.AdvanceRestore(row.id, row.version, status), c.PlaceRestore(row.id, row.version, row.volumes)]
        )
    for each in row.volumes:
        if not each.engine_name:
            return c.BeginFetch(row.id, each.name, 1, f"restored-{rng.getrandbits(48)}")
        if not each.is_fetched:
            return c.ReportFetch(row.id, each.name, each.engine_name, is_fetched=True)
    if row.status is RestoreStatus.STOPPING:
        return c.FinishSwap(row.id) if row.is_swapping else c.BeginSwap(row.id, row.version)
    return c.AdvanceRestore(row.id, row.version, RestoreStatus.SUCCEEDED if row.is_swapped else RestoreStatus.STOPPING)


def _stack_with_previews(rng: random.Random) -> Pipeline:
    settings = PreviewSettings(domain="preview.example", limit=1, lifetime=rng.choice(["20s", "7d"]), isolated=False)
    spec = PipelineSpec(repository_url="https://git.example/web", stack_config=PipelineStack(previews=settings))
    return Pipeline(name="site", namespace="site", spec=spec)


def _pull_request(rng: random.Random) -> PullRequest:
    state = rng.choice(["open", "open", "closed"])
    commit, at_s = rng.choice("ab") * 40, float(rng.randrange(100))
    return PullRequest(number=rng.randint(1, 2), state=state, target="main", commit=commit, changed_at_s=at_s)


def _some_pipeline_run(rng: random.Random, state: State) -> str:
    return rng.choice(sorted(state.pipeline_runs) or ["none"])


def _login_provider(rng: random.Random, state: State) -> LoginProvider:
    places = {"group": min(state.groups, default=""), "tenant": min(state.tenants, default="")}
    mappings = [GroupMapping(provider_group=rng.choice("ab*"), **places)]
    return LoginProvider(
        name="p", issuer="https://id.example", client_id="c", dashboard_url="https://hive.example", mappings=mappings
    )


def _silence(rng: random.Random) -> Silence:
    return Silence(name=rng.choice("abcd"), subject="web", until=rng.choice(["1970-01-01T00:20:00Z", "2999-01-01"]))


def _certificate(rng: random.Random) -> IssuedCertificate:
    return IssuedCertificate(
        chain="pem",
        domains=(rng.choice(["a.example", "*.example"]),),
        key=b"value",
        data_key=_DATA_KEY.id,
        not_before_s=1.0,
        not_after_s=rng.choice([2.0, 3.0]),
        issuer="ca",
    )


def _certificate_order(rng: random.Random) -> c.ReportOrder:
    order = CertificateOrder(url="u", directory="d", key=b"value", data_key=_DATA_KEY.id, answers={"token": "answer"})
    return c.ReportOrder(
        rng.choice(_CERTIFICATES), rng.choice([None, order]), rng.choice(["", "no"]), 9.0, rng.choice([None, _DATA_KEY])
    )


_SELDOM: list[_Maker] = [
    lambda rng, _: c.CreateCertificate(
        Certificate(name=rng.choice(_CERTIFICATES), issued=_certificate(rng), created_at_s=1.0, updated_at_s=1.0),
        _DATA_KEY,
    ),
    lambda rng, _: c.ReplaceCertificate(rng.choice(_CERTIFICATES), _certificate(rng), _DATA_KEY),
    lambda rng, _: c.DeleteCertificate(rng.choice(_CERTIFICATES)),
    lambda rng, _: c.RenewCertificate(rng.choice(_CERTIFICATES)),
    lambda rng, _: c.RequestCertificate("a.example", "default", rng.choice(["acme", "cluster"])),
    lambda rng, _: _certificate_order(rng),
    lambda rng, _: c.IssueCertificate(rng.choice(_CERTIFICATES), "acme", _certificate(rng), _DATA_KEY),
    lambda rng, _: c.RecordAcmeAccount(
        AcmeAccount(directory="d", url=rng.choice("uv"), key=b"value", data_key=_DATA_KEY.id), _DATA_KEY
    ),
    lambda rng, _: c.CreatePipeline(Pipeline(name=rng.choice(_PIPELINES), spec=_pipeline(rng))),
    lambda rng, _: c.UpdatePipeline(rng.choice(_PIPELINES), _pipeline(rng)),
    lambda rng, _: c.PinHostKey(rng.choice(_PIPELINES), PinnedHostKey("git.example:22", rng.choice("kl"))),
    lambda rng, _: c.DeletePipeline(rng.choice(_PIPELINES)),
    lambda rng, _: c.TriggerPipeline(rng.choice(_PIPELINES), rng.choice(["", "v1"])),
    lambda rng, _: c.RollBackPipeline(rng.choice(_PIPELINES), Commit("a" * 40)),
    lambda rng, _: c.CreatePipeline(_stack_with_previews(rng)),
    lambda rng, _: c.RecordPullRequest("site", _pull_request(rng)),
    lambda rng, _: c.EndPreview(f"site-pr-{rng.randint(1, 2)}"),
    lambda rng, _: c.AdvancePreview(f"site-pr-{rng.randint(1, 2)}"),
    lambda rng, _: c.ReportIgnoredFile(
        rng.choice(_PIPELINES), rng.choice([None, IgnoredFile(name="compose.yaml", format="compose")])
    ),
    lambda rng, _: c.ReportPoll(rng.choice(_PIPELINES), rng.choice(["", "the credentials were rejected"])),
    lambda rng, _: c.SetStackCheckpoint("default", None),
    lambda rng, _: c.SetStackRendering("default", None),
    lambda rng, _: c.KeepStackRendering("default"),
    lambda rng, _: c.RecordStackStop("default", ("web",)),
    *[_step_restore] * 3,
    _begin_deploy,
    _advance_deploy,
    lambda rng, _: c.SetCatalogSource(CatalogSource(name="team", files=rng.randbytes(2)), rng.random() < 0.5),
    lambda rng, _: c.DeleteCatalogSource("team"),
    lambda rng, _: c.ClaimRequest(StoredResponse(key=rng.choice("ab"), time_s=1.0, sealed=b"", node_id="n1")),
    lambda rng, _: c.StoreResponses((StoredResponse(key=rng.choice("ab"), time_s=1.0, sealed=b"x"),)),
    lambda rng, _: c.SetDomainPage("a.test", (rng.choice(_APPS),), rng.choice([None, "", "<p>"]), rng.random() < 0.5),
    lambda rng, _: c.ReportDomains(
        node := rng.choice(_NODES),
        (
            DomainReport(
                "a.test",
                rng.random() < 0.5,
                (Trouble(node_id=node, app="web", path="/", reason="502", is_lasting=True),) * rng.randint(0, 1),
            ),
        ),
    ),
    lambda rng, _: c.SetStackCheckpoint("default", StackCheckpoint(stack="default", id="1", before=ReplacedObjects())),
    lambda rng, _: c.WatchStackFiles(rng.choice(_PIPELINES), (rng.choice("ab."),), rng.random() < 0.5),
    lambda rng, _: c.PushToPipeline(rng.choice(_PIPELINES), rng.choice("xyz"), Commit(hash=rng.choice("ab") * 40)),
    lambda rng, state: c.AssignPipelineRun(_some_pipeline_run(rng, state), rng.choice(_NODES)),
    lambda rng, state: c.AdvancePipelineRun(_some_pipeline_run(rng, state), rng.randint(1, 2), "build"),
    lambda rng, state: c.DeployPipelineRun(
        _some_pipeline_run(rng, state), rng.randint(1, 2), BuiltImage(name="web:1", digest=f"sha256:{'1' * 64}")
    ),
    lambda rng, state: c.EndPipelineRun(_some_pipeline_run(rng, state), rng.randint(1, 2), rng.choice(["", "no"])),
    lambda rng, state: c.EndPipelineNotice(
        min(state.pipeline_notices, default="none"), rng.choice([PipelineRunStatus.RUNNING, PipelineRunStatus.FAILED])
    ),
    lambda rng, state: c.CancelPipelineRun(_some_pipeline_run(rng, state)),
    lambda rng, state: c.RerunPipeline(_some_pipeline_run(rng, state)),
    lambda rng, _: c.CreateAlertReceiver(
        AlertReceiver(name=rng.choice("rs"), webhook=WebhookTarget(url="https://hooks.example"))
    ),
    lambda rng, _: c.DeleteAlertReceiver(rng.choice("rs")),
    lambda rng, state: c.CreateLoginProvider(_login_provider(rng, state)),
    lambda rng, state: c.UpdateLoginProvider(_login_provider(rng, state)),
    lambda rng, _: c.DeleteLoginProvider(rng.choice("pq")),
    lambda rng, _: c.RecordProviderLogin(
        issuer="https://id.example",
        subject=rng.choice("12"),
        name="ann",
        provider_groups=(rng.choice("abc"),),
        credentials_version=7,
        flow_id=str(rng.randrange(100)),
        flow_expires_at_s=2e9,
    ),
    lambda rng, _: c.RecordSentAlerts(rng.choice("rs"), [_alert(rng), _alert(rng)], [rng.choice("ab")]),
    lambda rng, _: c.CreateSilence(_silence(rng)),
    lambda rng, _: c.DeleteSilence(rng.choice("abcd")),
    lambda rng, _: c.CreateTenant(_tenant(rng)),
    lambda rng, _: c.UpdateTenant(
        rng.choice(_TENANTS),
        quotas=rng.choice([None, {"max_containers": 3}, {"cpu_limit": None}]),
        defaults=rng.choice([None, Defaults(cpu=0.5, memory="1G")]),
    ),
    lambda rng, _: c.SuspendTenant(rng.choice(_TENANTS), suspended=rng.random() < 0.5),
    lambda rng, _: c.AssignNamespace(
        rng.choice(_TENANTS), "default", assigned=rng.random() < 0.7, previous=rng.choice(["", *_TENANTS])
    ),
    lambda rng, _: c.SetMember(rng.choice(_TENANTS), rng.choice(_USERS), rng.choice([None, "viewer", "operator"])),
    lambda rng, _: c.DeleteTenant(rng.choice(_TENANTS), kept=rng.random() < 0.5),
    lambda rng, _: c.CreateSecret(Secret(name=rng.choice(_DATA), **_authorship_fields()), _SEALED),
    _new_value,
    lambda rng, _: c.DeleteSecret(rng.choice(_DATA)),
    lambda rng, _: c.CreateConfigFile(ConfigFile(name=rng.choice(_DATA), **_authorship_fields()), b"1"),
    lambda rng, _: c.UpdateConfigFile(rng.choice(_DATA), "u2", content=rng.choice([None, b"1", b"2"])),
    lambda rng, _: c.DeleteConfigFile(rng.choice(_DATA)),
    lambda rng, _: c.RotateMemberKey({b"key": b"new", b"new": b"key"}, replace(_DATA_KEY, id=rng.choice("kl"))),
    lambda rng, _: c.FoundCluster(CLUSTER, ADMIN),
    lambda rng, _: c.RotateJoinSecret("h2", b"s2"),
    lambda rng, _: c.CreateJoinToken(_join_token(rng)),
    lambda rng, _: c.DeleteJoinToken(rng.choice("jk")),
    lambda rng, _: c.UseJoinToken(rng.choice("jk"), rng.choice(_NODES)),
    lambda rng, _: (lambda n: c.AddNode(_NODES[n], facts(rng.choice([n, 0]))))(rng.randrange(4)),
    lambda rng, _: c.SetNodeStatus(rng.choice(_NODES), rng.choice(list(NodeStatus)), rng.choice(list(NodeStatus))),
    lambda rng, _: c.SetMaintenance(rng.choice(_NODES), enable=rng.random() < 0.5, drain=rng.random() < 0.5),
    lambda rng, _: c.LabelNode(rng.choice(_NODES), {"zone": "a"}, [Taint("t")]),
    lambda rng, _: c.ChangeNodeLabels(rng.choice(_NODES), {"zone": rng.choice([None, "b"])}, [], [Taint("t", "", "")]),
    lambda rng, _: c.RemoveNode(rng.choice(_NODES), force=rng.random() < 0.5),
    lambda rng, _: c.ExtendOverlay(rng.choice(["10.246.0.0/16", "10.247.0.0/24", "none"])),
    lambda rng, _: c.EncryptOverlay(rng.choice(list(Encryption))),
    lambda rng, _: c.ReportOverlay(
        rng.choice(_NODES), f"boot{rng.randint(1, 3)}", OverlayReport(rng.choice(list(OverlayStatus)), "why")
    ),
    lambda rng, _: c.PlaceGlobalApp(rng.choice(_APPS), rng.sample(_NODES, rng.randint(0, 4))),
    lambda rng, _: c.PlaceGlobalApp(rng.choice(_APPS), rng.sample(_NODES, rng.randint(0, 4))),
    lambda rng, _: c.RestartApp(rng.choice(_APPS)),
    lambda rng, _: c.StopApp(rng.choice(_APPS)),
    lambda rng, _: c.StartApp(rng.choice(_APPS), rng.randint(1, 2)),
    lambda rng, _: c.DeleteApp(rng.choice(_APPS)),
    lambda rng, _: c.CreateDeployment(
        rng.choice(_APPS), _change(rng), rng.choice(_STRATEGIES), execute=rng.random() < 0.8
    ),
    lambda rng, state: c.ExecuteDeployment(_some_deployment(rng, state)),
    lambda rng, state: c.PromoteDeployment(_some_deployment(rng, state), rng.choice([None, None, "a"])),
    lambda rng, state: c.RollbackDeployment(_some_deployment(rng, state)),
    lambda rng, state: c.DismissDeployment(_some_deployment(rng, state)),
    lambda rng, state: _advance(rng, state),
    lambda rng, state: _advance(rng, state),
    lambda rng, _: c.CreateJob(_job(rng)),
    lambda rng, _: c.CreateJob(_job(rng)),
    lambda rng, _: c.UpdateJob(_job(rng)),
    lambda rng, _: c.SuspendJob(rng.choice(_JOBS), suspended=rng.random() < 0.5),
    lambda rng, _: c.TriggerJob(rng.choice(_JOBS)),
    lambda rng, _: c.ReleaseJob(rng.choice(_JOBS)),
    lambda rng, _: c.DeleteJob(rng.choice(_JOBS)),
    lambda rng, _: c.ScheduleRun(rng.choice(_JOBS), rng.uniform(1000, 1200), rng.choice(["", "", "late"])),
    lambda rng, state: c.AttemptRun(_some_run(rng, state), [rng.randint(0, 4)]),
    lambda rng, state: c.EndRun(_some_run(rng, state), rng.choice([JobRunStatus.FAILED, JobRunStatus.STOPPED]), "m"),
    lambda rng, state: c.ForgetRuns([_some_run(rng, state)]),
    lambda rng, _: c.CreateVolume(Volume(name=rng.choice(_VOLUMES), created_at_s=1.0)),
    lambda rng, _: c.CreateService(name=rng.choice(_SERVICES), **_service(rng).get_changed_settings()),
    lambda rng, _: c.UpdateService(name=rng.choice([*_SERVICES, *_APPS]), **_service(rng).get_changed_settings()),
    lambda rng, _: c.DeleteService(rng.choice(_SERVICES)),
    lambda rng, _: c.CreateBackupSchedule(_backup(rng)),
    lambda rng, _: c.UpdateBackupSchedule(_backup(rng)),
    lambda rng, _: c.DeleteBackupSchedule(rng.choice(_SCHEDULES)),
    lambda rng, _: c.TriggerBackup(rng.choice(_SCHEDULES)),
    lambda rng, _: c.BeginBackup(rng.choice(_SCHEDULES), rng.randint(1, 3), rng.choice([None, 1020.0])),
    lambda rng, _: c.EndBackup(rng.choice(_SCHEDULES), rng.randint(1, 3), rng.choice(["", "no room"])),
    lambda rng, _: c.DeleteVolume(rng.choice(_VOLUMES), force=rng.random() < 0.5),
    lambda rng, _: c.ResetVolume(rng.choice(_VOLUMES)),
    lambda rng, _: c.SealMountOptions(rng.choice(_VOLUMES), 0.0, b"sealed"),
    lambda rng, _: c.RecordSources("default", {rng.choice(_VOLUMES): (MountSource(path=rng.choice(["./a", "./b"])),)}),
    lambda rng, _: c.BindSource(rng.choice(_VOLUMES), rng.choice(["./a", "./b", "named"])),
    lambda rng, _: c.SeparateSource(rng.choice(_VOLUMES), Separation("default", "./a")),
    lambda rng, _: c.ShareVolume(
        name=rng.choice(_VOLUMES),
        operation="",
        copied="",
        node_id="n1",
        path="/a",
        parts=("",),
        person=Person(user_id="u"),
    ),
    lambda rng, _: c.ClaimCopy(rng.choice(_VOLUMES), rng.choice(_NODES), rng.choice(["", *_COPIES])),
    lambda rng, _: c.RenewCopy(rng.choice(_VOLUMES), rng.choice(_NODES), rng.choice(_COPIES)),
    lambda rng, _: c.ReportReversion(rng.choice(_NODES), "its log is shorter"),
    lambda rng, _: c.RewindSchedules(rng.uniform(1000, 1200)),
    database_command,
    _load_dump,
    _keep_for_undo,
    lambda rng, state: c.EndDumpLoad(*_some_live(rng, state), is_whole=rng.random() < 0.5),
    lambda rng, state: c.UndoVolume(rng.choice(_VOLUMES), _some_kept(rng, state)),
    lambda rng, state: c.ExpireKeptCopy(_some_kept(rng, state)),
    lambda rng, _: c.BeginVerification(rng.choice(_SCHEDULES), rng.choice([None, 1020.0])),
    lambda rng, _: c.EndVerification(rng.choice(_SCHEDULES), rng.randint(1, 2), rng.choice(["", "damaged"])),
    lambda rng, _: c.RestoreKeptCopy(copy_id(rng.choice(_COPIES)), rng.choice(_VOLUMES)),
    lambda rng, _: c.DeleteKeptCopy(copy_id(rng.choice(_COPIES))),
    _report_copies,
    lambda rng, _: c.CreateUser(_user(rng)),
    lambda rng, _: c.UpdateUser(rng.choice(_USERS), password_hash="h2", role=rng.choice([None, *Role])),
    lambda rng, state: c.StepCaRotation(
        rotation=CaRotation(step=rng.randint(1, 3), lasting_key_sealed=b"lasting"),
        certificate_pem=b"ca",
        key_sealed=b"key",
        in_place_of=b"key",
        ready=sorted(state.nodes),
    ),
    lambda rng, _: c.DeleteUser(rng.choice(_USERS)),
    lambda rng, _: c.DeleteUser(rng.choice(_USERS), heir=rng.choice(_USERS)),
    lambda rng, _: c.SetOwnership(
        Ownership(kind="pipeline", key=rng.choice(_PIPELINES), owner=Person(user_id=rng.choice(_USERS)))
    ),
    lambda rng, _: c.CreateApiKey(_key(rng)),
    lambda rng, _: c.DeleteApiKey(rng.choice("ab")),
    lambda rng, _: c.RevokeToken(rng.choice("xyz"), rng.choice([1.0, 1e9])),
    lambda rng, _: c.SetSetting("scheduler.strategy", rng.choice(["BestFit", "Random", "none"])),
    lambda rng, _: c.UnsetSetting(rng.choice(["scheduler.strategy", "none"])),
    lambda rng, _: c.RaiseAlert(_alert(rng)),
    lambda rng, _: c.ResolveAlert(rng.choice("ab")),
]
_MAKERS: list[_Maker] = [*_OFTEN, *_OFTEN, *_SELDOM]
