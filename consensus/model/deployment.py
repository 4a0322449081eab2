"""Deployments change an app from one revision to another. Each step is replicated, so any leader can continue it."""

import enum
from typing import Annotated

from msgspec import Meta, Struct, field

from consensus.model.app import App
from consensus.model.app_spec import MAX_REPLICAS, AppSpec
from consensus.model.image import Architectures, Digest
from consensus.model.moment import Moment
from consensus.model.namespace import DEFAULT
from consensus.model.update_strategy import ABTesting, BlueGreen, Canary, RollingUpdate, Simple, Strategy


class DeploymentStatus(enum.StrEnum):
    """The status of a deployment.

    `rolled_back` includes deployments that were cancelled, or replaced by newer ones, before they started.
    """

    PENDING = "pending"
    IN_PROGRESS = "in_progress"
    PAUSED = "paused"
    ROLLING_BACK = "rolling_back"
    COMPLETED = "completed"
    FAILED = "failed"
    ROLLED_BACK = "rolled_back"

    @property
    def active(self) -> bool:
        """Whether the deployment has started but not finished, so that others of the same app must wait."""
        return self in (self.IN_PROGRESS, self.PAUSED, self.ROLLING_BACK)

    @property
    def finished(self) -> bool:
        return self in (self.COMPLETED, self.FAILED, self.ROLLED_BACK)


class Change(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The change that a deployment makes: a complete new `spec`, or overrides of single fields.

    `image_digest` and `image_architectures` are only given with `image`.
    """

    spec: AppSpec | None = None
    image: Annotated[str, Meta(min_length=1, max_length=512)] | None = None
    image_digest: Digest = ""
    image_architectures: Architectures = field(default_factory=list)
    replicas: Annotated[int, Meta(ge=0, le=MAX_REPLICAS)] | None = None
    environment: dict[str, str] | None = None
    labels: dict[str, str] | None = None


class DeploymentAction(enum.StrEnum):
    """The leader's next action on a deployment. `HOOK` runs the next hook, and `START` begins the first step."""

    HOOK = "hook"
    START = "start"
    STEP = "step"
    PROMOTE = "promote"
    COMPLETE = "complete"
    FAIL = "fail"
    FORCE = "force"
    ROLLED_BACK = "rolled_back"


class HookRun(Struct, frozen=True):
    """The run of a hook. `name` is the hook's name in the strategy."""

    name: str
    run_id: str


class FailedReplica(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A new replica that made a deployment fail, with a few of the last lines of its log.

    Its container is removed, but its node keeps more of the log for a while (runtime/logs/retained_logs.py).
    """

    container_id: str
    node_id: str
    message: str = ""
    last_lines: list[str] = field(default_factory=list)


class RevisionReplicaCount(Struct, frozen=True):
    """The number of replicas of one app revision."""

    revision: int
    replicas: int


class Deployment(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """An update of an app from one revision to the next.

    Attributes:
        namespace: the app's namespace, stored here so that it is still known after the app is deleted.
        replicas: the number of replicas after the deployment; `previous_replicas` is the number before.
        version: incremented on each change of this row. A decision that was based on an older version is rejected.
        new_revisions: the deployed revision, or one for each variant of an A/B test until one wins.
        in_place: whether the existing replicas are kept, because the change does not affect their containers.
        one_shot: whether new replicas may exit with code 0. A failure is then not rolled back, because that would run
            the old version again.
        step: the current step, from 1; 0 before the first step and during the `pre` hook.
        steps: the number of steps, which stays the same if the app is scaled meanwhile.
        step_at_s: when the current step or the rollback began.
        approved_step: the last step that a user approved by promoting the deployment.
        is_of_earlier_app: whether the app was deleted, and another one now has its key.
        promoted: whether the new spec has become the app's current spec.
        forgiven: the number of failing replicas that a user accepted by promoting the deployment.
        hook_runs: the runs of the hooks that have started.
        skipped_hooks: the failed hooks that a user accepted by promoting the deployment.
        failed_replicas: some of the replicas that made the deployment fail.
        forced: whether the rollback took too long, and now stops new replicas even though the old ones are not serving.
        reason: why the leader created the deployment; "" if a user did.
        data_versions: the newest versions of the app's secrets and configs when the deployment began, as in `App`.
        stopped_at_s: when a replaced replica last finished stopping; 0 if none has, and below feature level 6.
        serving_at_rollback: by revision, the replicas that were receiving requests when the rollback began. These
            counts cap the share of requests that goes to the revisions being rolled back. Empty below feature level 8.
        created_index, started_index: see `Moment`.
        revision_at_creation: the app's revision when the deployment was created; 0 below feature level 9.
        triggers: see `CreateDeployment`.
    """

    id: str
    app: str
    namespace: str = DEFAULT
    change: Change
    strategy: Strategy
    image: str
    image_digest: Digest = ""
    replicas: int
    status: DeploymentStatus = DeploymentStatus.PENDING
    message: str = ""
    version: int = 0
    created_at_s: float
    started_at_s: float | None = None
    completed_at_s: float | None = None
    previous_replicas: int = 0
    old_revision: int = 0
    new_revisions: tuple[int, ...] = ()
    in_place: bool = False
    one_shot: bool = False
    step: int = 0
    steps: int = 0
    step_at_s: float = 0.0
    approved_step: int = 0
    is_of_earlier_app: bool = False
    promoted: bool = False
    forgiven: int = 0
    forced: bool = False
    hook_runs: tuple[HookRun, ...] = ()
    skipped_hooks: tuple[str, ...] = ()
    failed_replicas: tuple[FailedReplica, ...] = ()
    reason: str = ""
    data_versions: dict[str, int] = field(default_factory=dict)
    stopped_at_s: float = 0.0
    serving_at_rollback: tuple[RevisionReplicaCount, ...] = ()
    created_index: int = 0
    started_index: int = 0
    revision_at_creation: int = 0
    triggers: dict[str, int] = field(default_factory=dict)

    def find_hook_run_id(self, name: str) -> str | None:
        """Return the run ID of the hook `name`, or None if the hook has not started."""
        return next((hook.run_id for hook in self.hook_runs if hook.name == name), None)

    @property
    def next_hook(self) -> str:
        """The name of the hook that runs next."""
        if self.status is DeploymentStatus.ROLLING_BACK:
            return "rollback"
        return "post" if self.promoted else "pre"

    @property
    def is_stopping_all(self) -> bool:
        """Whether the deployment is in the first step of the `simple` strategy, which stops all replicas."""
        is_forward = not self.promoted and self.status is not DeploymentStatus.ROLLING_BACK
        return isinstance(self.strategy, Simple) and self.step == 1 and is_forward

    @property
    def total_steps(self) -> int:
        return self.steps or count_rollout_steps(self.strategy, self.previous_replicas)

    @property
    def new_revision(self) -> int:
        """The deployed revision; after an A/B test, the winning revision."""
        return self.new_revisions[0]

    @property
    def creation(self) -> Moment:
        return Moment(self.created_at_s, self.created_index)


def count_rollout_steps(strategy: Strategy, replicas: int) -> int:
    """Return the number of steps that `strategy` takes to replace `replicas` replicas."""
    match strategy:
        case RollingUpdate():
            return max(1, -(-replicas // batch_size(strategy, replicas)))
        case Canary():
            return len(strategy.cumulative_step_percentages)
        case Simple() | BlueGreen() | ABTesting():
            return 2


def batch_size(strategy: RollingUpdate, replicas: int) -> int:
    return sum(strategy.get_surge_and_unavailable(replicas))


def compute_replicas_per_revision(app: App, deployment: Deployment | None) -> list[RevisionReplicaCount]:
    """Return the desired replica count of each revision, newest first. Excludes a blue-green standby set."""
    replicas = app.spec.replicas
    if deployment is None or deployment.promoted or deployment.status is DeploymentStatus.ROLLING_BACK:
        return [RevisionReplicaCount(app.revision, replicas)]
    if deployment.step == 0:
        return [RevisionReplicaCount(app.revision, replicas)]
    wanted = [
        RevisionReplicaCount(revision, count)
        for revision, count in zip(deployment.new_revisions, _count_new_replicas(deployment, replicas), strict=True)
    ]
    rest = replicas - sum(share.replicas for share in wanted)
    if isinstance(deployment.strategy, Simple):
        rest = 0
    elif isinstance(deployment.strategy, Canary) and replicas and not app.spec.is_global:
        # A canary runs alongside a single replica. If it replaced that replica, it would get all requests.
        rest = max(rest, deployment.step < deployment.total_steps)
    return [share for share in (*wanted, RevisionReplicaCount(app.revision, rest)) if share.replicas]


class RevisionTrafficShare(Struct, frozen=True):
    """The percentage of an app's requests that a new revision gets, and the number of its replicas."""

    percent: int
    replicas: int


def compute_traffic_split(app: App, deployment: Deployment | None) -> dict[int, RevisionTrafficShare]:
    """Return the traffic share of each new revision, if the strategy splits traffic.

    The current revision gets the rest. During a rollback, these are the shares of the interrupted step, which serve as
    upper limits.
    """
    if deployment is None or deployment.promoted:
        return {}
    strategy, step = deployment.strategy, deployment.step
    percents: list[int] = []
    if isinstance(strategy, Canary) and step >= 1:
        percents = [strategy.cumulative_step_percentages[min(step, len(strategy.cumulative_step_percentages)) - 1]]
    elif isinstance(strategy, ABTesting) and step == 1:
        percents = [variant.percentage for variant in strategy.variants]
    counts = _count_new_replicas(deployment, app.spec.replicas) if percents else []
    return {
        revision: RevisionTrafficShare(percent, count)
        for revision, percent, count in zip(deployment.new_revisions, percents, counts, strict=False)
    }


def _count_new_replicas(deployment: Deployment, replicas: int) -> list[int]:
    """Return the desired replica count of each new revision at the current step."""
    strategy, step = deployment.strategy, deployment.step
    match strategy:
        case Simple():
            return [replicas if step >= 2 else 0]
        case RollingUpdate():
            # If the app was scaled up meanwhile, use larger batches so that the number of steps stays the same.
            batch = max(batch_size(strategy, replicas), -(-replicas // deployment.total_steps))
            return [min(replicas, step * batch)]
        case BlueGreen():
            return [0]
        case Canary():
            percentages = strategy.cumulative_step_percentages
            percent = percentages[min(step, len(percentages)) - 1]
            return [replicas if percent == 100 else min(-(-replicas * percent // 100), max(1, replicas - 1))]
        case ABTesting():
            if step >= 2:
                return [replicas]
            return _split_by_largest_remainder([variant.percentage for variant in strategy.variants], replicas)


def _split_by_largest_remainder(percentages: list[int], replicas: int) -> list[int]:
    """Divide `replicas` by the largest remainder method. Each part gets at least one replica if there are enough."""
    exact = [percentage * replicas for percentage in percentages]
    counts = [value // 100 for value in exact]
    most = max(0, replicas - (sum(percentages) < 100))
    total = min(most, max(round(sum(exact) / 100), len(percentages)))
    order = sorted(range(len(exact)), key=lambda i: (counts[i] > 0, -(exact[i] % 100), i))
    for i in order[: total - sum(counts)]:
        counts[i] += 1
    for i, count in enumerate(counts):
        if not count and max(counts) > 1:
            counts[counts.index(max(counts))] -= 1
            counts[i] = 1
    return counts
