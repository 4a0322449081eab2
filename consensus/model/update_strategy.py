"""Update strategies, which define how an app is rolled out from one revision to the next.

Fields that the user omits stay unset in the stored spec.

All strategies have `min_healthy` (how long a replica must serve before it counts), `progress_deadline` (how long a
deployment may make no progress before it fails), `max_failure_ratio`, `on_failure` and `hooks`.
"""

import math
import re
from collections.abc import Iterator
from itertools import pairwise
from typing import Annotated, Literal

from msgspec import Meta, Struct, field

from consensus.model.deployment_hook import Hooks
from consensus.model.image import Architectures, Digest, digest_problems
from consensus.model.image_and_env_validation import image_problems
from consensus.model.sizes_and_durations import Duration, duration_problems, duration_s

Amount = int | str
"""A number of replicas, or a percentage such as ``25%``."""
Percent = Annotated[int, Meta(ge=1, le=100)]
OnFailure = Literal["pause", "continue", "rollback"]

_AMOUNT = re.compile(r"(?P<number>[0-9]{1,9})(?P<percents>%?)")
UNCHECKED_MIN_HEALTHY_S = 0.5
"""The default `min_healthy` for apps without a health check: long enough to detect a command that exits immediately."""


def resolve_replica_count(value: Amount, of: int, *, up: bool) -> int:
    """Convert a count or percentage to a number of replicas, out of a total of `of`.

    Percentages are rounded up if `up` is true, and down otherwise.

    Raises:
        ValueError: `value` is neither a number nor a percentage.
    """
    match = _AMOUNT.fullmatch(str(value).strip())
    if match is None or (match["percents"] and int(match["number"]) > 100):
        given = repr(value) if len(str(value)) <= 20 else f"{str(value)[:20]}…"
        raise ValueError(f"expected a number of replicas or percents such as 25%, got {given}")
    if not match["percents"]:
        return int(match["number"])
    share = of * int(match["number"]) / 100
    return math.ceil(share) if up else math.floor(share)


class BaseStrategy(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, omit_defaults=True):
    """The common fields of all strategies.

    Attributes:
        min_healthy: how long a new replica must serve before it counts; by default 0.5 s, or with a health check until
            the first success.
        progress_deadline: how long an update may make no progress before it fails; by default 10 minutes. A running
            migration and a replica within its `stop_grace_period` count as progress.
        max_failure_ratio: the share of new replicas that may fail; by default none.
        on_failure: what happens after a failure; by default `rollback`.
        hooks: commands that run once, before or after the update.
    """

    min_healthy: Duration | None = None
    progress_deadline: Duration | None = None
    max_failure_ratio: Annotated[float, Meta(ge=0, le=1)] | None = None
    on_failure: OnFailure | None = None
    hooks: Hooks | None = None

    def min_healthy_s(self, *, checked: bool) -> float:
        """Return how long a new replica must serve before it counts as healthy.

        `checked` is whether the app has a health check. If so, a healthy replica counts immediately by default.
        """
        if self.min_healthy is None:
            return 0.0 if checked else UNCHECKED_MIN_HEALTHY_S
        return duration_s(self.min_healthy)

    @property
    def progress_deadline_s(self) -> float:
        """The progress deadline in seconds; by default 10 minutes, as in Kubernetes."""
        return 600.0 if self.progress_deadline is None else duration_s(self.progress_deadline)

    @property
    def has_explicit_deadline(self) -> bool:
        """Whether the user set the progress deadline. The default deadline never cuts a longer `start_period` short."""
        return self.progress_deadline is not None

    @property
    def failure_action(self) -> OnFailure:
        return self.on_failure or "rollback"

    @property
    def setting_that_overlaps_replicas(self) -> str:
        """The setting that makes old and new replicas run at the same time, as ``field: value``, or "" if none."""
        return ""

    @property
    def step_pause_s(self) -> float:
        """The pause between the completion of one rollout step and the start of the next."""
        return 0.0

    @property
    def monitor_s(self) -> float:
        """How long all replicas must serve before the deployment is complete."""
        return 0.0

    @property
    def has_explicit_monitor_period(self) -> bool:
        """Whether the user set the monitoring period. If so, the daemon's `deploy_watch` does not extend it."""
        return False

    @property
    def manual(self) -> bool:
        """Whether each step waits for a user to promote it."""
        return False

    def problems(self) -> Iterator[tuple[str, str]]:
        """Yield (field, message) for each validation error that the type annotations cannot catch."""
        if self.hooks is not None:
            yield from ((f"hooks.{name}", text) for name, text in self.hooks.problems())
        names = [name for name in self.__struct_fields__ if name in _DURATIONS]
        unreadable = list(duration_problems(self, names, positive=_DEADLINES))
        yield from unreadable
        if not unreadable and self.min_healthy is not None:
            deadline_s = self.progress_deadline_s
            if duration_s(self.min_healthy) >= deadline_s:
                yield "min_healthy", f"expected less than the {deadline_s:g} s that progress may take: none would count"


_DEADLINES = ("progress_deadline", "verification_timeout")
_DURATIONS = (*_DEADLINES, "min_healthy", "batch_delay", "monitor", "keep_old", "interval", "duration")


class Simple(BaseStrategy, frozen=True, tag_field="type", tag="simple"):
    """Stops all old replicas before the new ones start, for apps that must not run twice."""


class RollingUpdate(BaseStrategy, frozen=True, tag_field="type", tag="rolling-update"):
    """Replaces replicas in batches.

    Attributes:
        max_surge, max_unavailable: how many replicas may be extra or missing, as a number or percentage; by default 25%
            extra, or 25% missing with ``stop-first``.
        order: by default ``start-first``, unless replicas must not run twice.
        batch_delay: the delay between batches.
        monitor: how long all replicas must serve before the update is complete. By default they are monitored for the
            daemon's ``deploy_watch`` (10 s), and the new spec is committed after 2 s.
    """

    max_unavailable: Amount | None = None
    max_surge: Amount | None = None
    order: Literal["start-first", "stop-first"] | None = None
    batch_delay: Duration | None = None
    monitor: Duration | None = None

    @property
    def stop_first(self) -> bool:
        return self.order == "stop-first"

    @property
    def requires_start_before_stop(self) -> bool:
        """Whether the user's settings require starting new replicas before stopping old ones."""
        if self.order is not None:
            return not self.stop_first
        return bool(self.max_surge and resolve_replica_count(self.max_surge, 100, up=True)) or self.max_unavailable in (
            0,
            "0",
            "0%",
        )

    @property
    def setting_that_overlaps_replicas(self) -> str:
        return "order: start-first" if self.order == "start-first" else ""

    def get_surge_and_unavailable(self, replicas: int) -> tuple[int, int]:
        """Return (surge, unavailable): how many extra replicas may run, and how many may be missing.

        As in Kubernetes, a surge percentage is rounded up and an unavailable percentage is rounded down. If both are 0,
        one replica may be missing. The default is a surge of 25%, or 25% unavailable with the order stop-first.
        """
        surge = None if self.max_surge is None else resolve_replica_count(self.max_surge, replicas, up=True)
        unavailable = (
            None if self.max_unavailable is None else resolve_replica_count(self.max_unavailable, replicas, up=False)
        )
        if unavailable is None:
            stops = self.stop_first or surge == 0
            unavailable = max(1, resolve_replica_count("25%", replicas, up=False)) if stops else 0
        if surge is None:
            surge = 0 if self.stop_first or unavailable else max(1, resolve_replica_count("25%", replicas, up=True))
        if self.stop_first or not surge:
            unavailable = max(1, unavailable)
        return surge, unavailable

    @property
    def step_pause_s(self) -> float:
        return 0.0 if self.batch_delay is None else duration_s(self.batch_delay)

    @property
    def monitor_s(self) -> float:
        return 2.0 if self.monitor is None else duration_s(self.monitor)

    @property
    def has_explicit_monitor_period(self) -> bool:
        return self.monitor is not None

    def problems(self) -> Iterator[tuple[str, str]]:
        yield from super().problems()
        sizes: dict[str, int] = {}
        for name in ("max_unavailable", "max_surge"):
            value = getattr(self, name)
            if value is not None:
                try:
                    sizes[name] = resolve_replica_count(value, 100, up=True)
                except ValueError as error:
                    yield name, str(error)
        if sizes.get("max_unavailable") == 0 and sizes.get("max_surge") == 0:
            yield "max_unavailable", "expected more than 0 where max_surge is 0: nothing could move"
        if self.stop_first and sizes.get("max_unavailable") == 0:
            yield "max_unavailable", "expected more than 0 with order stop-first: nothing could be stopped"


class BlueGreen(BaseStrategy, frozen=True, tag_field="type", tag="blue-green"):
    """Starts a complete second set of replicas, then switches all requests to it atomically.

    Attributes:
        verification_timeout: an alias of `progress_deadline`; by default 5 minutes.
        keep_old: how long the old replicas keep running for an instant rollback; by default 1 minute.
        promotion: by default, requests switch when all new replicas are healthy.
    """

    verification_timeout: Duration | None = None
    keep_old: Duration | None = None
    promotion: Literal["health", "manual"] | None = None

    @property
    def has_explicit_deadline(self) -> bool:
        return self.progress_deadline is not None or self.verification_timeout is not None

    @property
    def progress_deadline_s(self) -> float:
        given = self.progress_deadline if self.verification_timeout is None else self.verification_timeout
        return 300.0 if given is None else duration_s(given)

    @property
    def setting_that_overlaps_replicas(self) -> str:
        return "type: blue-green"

    @property
    def keep_old_s(self) -> float:
        return 60.0 if self.keep_old is None else duration_s(self.keep_old)

    @property
    def manual(self) -> bool:
        return self.promotion == "manual"

    def problems(self) -> Iterator[tuple[str, str]]:
        yield from super().problems()
        if self.verification_timeout is not None and self.progress_deadline is not None:
            yield "progress_deadline", "expected none beside verification_timeout, which means the same"


class Canary(BaseStrategy, frozen=True, tag_field="type", tag="canary"):
    """Replaces replicas in steps, pausing after each for `interval` or until a user promotes it.

    Attributes:
        percentage: the share of replicas in the first step; by default 10.
        steps: the percentages of all steps, or a number of equal steps.
        interval: the pause after each step; by default 1 minute.
        promotion: `manual`: only a user starts the next step.
    """

    percentage: Annotated[int, Meta(ge=1, le=99)] | None = None
    steps: list[Percent] | Annotated[int, Meta(ge=1, le=100)] | None = None
    interval: Duration | None = None
    promotion: Literal["health", "manual", "failure-ratio"] | None = None

    @property
    def setting_that_overlaps_replicas(self) -> str:
        return "type: canary"

    @property
    def cumulative_step_percentages(self) -> list[int]:
        """The cumulative percentage of replicas at each step. The last is always 100."""
        first = self.percentage or 10
        if isinstance(self.steps, list):
            tail = self.steps if self.percentage is None or self.steps[:1] == [first] else [first, *self.steps]
        elif self.steps is not None and self.steps > 1:
            tail = [first + (100 - first) * i // (self.steps - 1) for i in range(self.steps)]
        else:
            tail = [first]
        return [*tail, *([] if tail[-1] == 100 else [100])]

    @property
    def step_pause_s(self) -> float:
        return 60.0 if self.interval is None else duration_s(self.interval)

    @property
    def manual(self) -> bool:
        return self.promotion == "manual"

    def problems(self) -> Iterator[tuple[str, str]]:
        yield from super().problems()
        if self.steps == []:
            yield "steps", "expected at least one percentage"
        elif any(a >= b for a, b in pairwise(self.cumulative_step_percentages)):
            first = self.cumulative_step_percentages[0]
            wanted = "percentages that rise" if isinstance(self.steps, list) else "fewer steps"
            yield "steps", f"expected {wanted} (from {first}), got {self.steps}"
        if self.promotion == "failure-ratio" and self.max_failure_ratio is None:
            yield "max_failure_ratio", "required with promotion failure-ratio"


AB_TEST_IN_SPEC_MESSAGE = "a test names its own images, so POST /deployments begins each"
"""The message that explains why an app's spec cannot use the A/B testing strategy."""


class Variant(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, omit_defaults=True):
    """One of the images compared in an A/B test.

    Attributes:
        image: the variant's image.
        image_digest, image_architectures: as for an app.
        percentage: its share of the replicas.
        name: by default a letter.
    """

    image: Annotated[str, Meta(min_length=1, max_length=512)]
    image_digest: Digest = ""
    image_architectures: Architectures = field(default_factory=list)
    percentage: Percent
    name: Annotated[str, Meta(min_length=1, max_length=63)] | None = None


class ABTesting(BaseStrategy, frozen=True, tag_field="type", tag="ab-testing"):
    """Runs several images side by side, then rolls out the winner.

    The test lasts for `duration` or until a user promotes a variant. Replicas not covered by the variants' percentages
    keep the old image. An image given outside of `variants` is ignored.

    Attributes:
        variants: the images to compare.
        duration: how long the test runs; by default 1 hour.
        winner: with `manual`, only a user ends the test.
    """

    variants: Annotated[list[Variant], Meta(min_length=1, max_length=8)]
    duration: Duration | None = None
    winner: Literal["health", "manual"] | None = None

    @property
    def step_pause_s(self) -> float:
        return 3600.0 if self.duration is None else duration_s(self.duration)

    @property
    def manual(self) -> bool:
        return self.winner == "manual"

    @property
    def min_replicas(self) -> int:
        """The minimum replica count: one per variant, plus one for the old image if the percentages total under 100."""
        return len(self.variants) + (sum(variant.percentage for variant in self.variants) < 100)

    def name_of(self, number: int) -> str:
        """Return the name of the variant at this index. Unnamed variants get a letter."""
        return self.variants[number].name or "abcdefgh"[number]

    def problems(self) -> Iterator[tuple[str, str]]:
        yield from super().problems()
        for i, variant in enumerate(self.variants):
            yield from image_problems(f"variants[{i}].image", variant.image)
            yield from ((f"variants[{i}].{name}", text) for name, text in digest_problems(variant))
        total = sum(variant.percentage for variant in self.variants)
        if total > 100:
            yield "variants", f"expected percentages of 100 together at most, got {total}"
        names = [self.name_of(i) for i in range(len(self.variants))]
        if len(set(names)) < len(names):
            yield "variants", f"expected different names, got {', '.join(names)}"


Strategy = Simple | RollingUpdate | BlueGreen | Canary | ABTesting
