"""Automatic image updates: the leader polls registries for the tags of apps with `image_updates`.

A new image behind a tag is either reported in an alert or rolled out.
"""

import math
from collections.abc import Awaitable, Callable, Iterator
from functools import partial

import structlog
import trio

from api.deps import CompareImages, ImageUnresolved, ResolveImage
from api.specs.identical_images import is_same_image
from consensus.commands import DeployNewImages, RaiseAlert, RecordImageCheck, ResolveAlert
from consensus.model.alert import AlertKind, Severity
from consensus.model.app import App
from consensus.model.app_spec import STACK_LABEL
from consensus.model.image import pinned
from consensus.model.image_update import ImageCheck, NewImage
from consensus.model.namespace import format_for_command
from consensus.model.sizes_and_durations import duration_s
from consensus.queries.alert_reconciliation import ObservedProblem, reconcile_alert
from consensus.queries.apps.image_policy import list_namespace_security_policies
from consensus.queries.apps.image_updates import (
    list_available_image_updates,
    list_due_image_updates,
    list_polled_images,
)
from consensus.replica.background_proposals import try_propose
from consensus.replica.proposer import Proposer
from consensus.replica.state_machine import StateMachine
from consensus.store.state import State
from consensus.store.tables import list_keys
from hivemind.orchestrator.leader_only import run_while_leader
from hivemind.orchestrator.raft_view import RaftView
from hivemind.orchestrator.timers import Timers
from runtime.container_access import GatewayError
from runtime.supervision.error_boundary import catch_and_report

log = structlog.get_logger()

_POLL_INTERVAL_S = 2.0
RETRY_S = 900.0
"""Retry interval after a failed check, unless the app's own interval is shorter.

Retrying sooner would prolong a registry's rate limiting.
"""
_KINDS = (AlertKind.NEW_IMAGE, AlertKind.IMAGE_CHECK_FAILED)


class ImageUpdateWatcher:
    """The polling loop, which runs on every node but acts only on the leader.

    It looks up one tag at a time, to limit the load on registries.

    Args:
        proposer: submits only to this node's own Raft log.
        scan: scans an image of a namespace for vulnerabilities. Raises `GatewayError`.
    """

    def __init__(
        self,
        fsm: StateMachine,
        proposer: Proposer,
        raft: RaftView,
        *,
        resolve: ResolveImage,
        compare: CompareImages,
        scan: Callable[[str, str], Awaitable[object]],
        wall_s: Callable[[], float],
    ) -> None:
        self._fsm = fsm
        self._try = partial(try_propose, proposer)
        self._raft = raft
        self._resolve = resolve
        self._compare = compare
        self._scan = scan
        self._wall_s = wall_s

    async def run(self) -> None:
        """Run until cancelled."""
        await run_while_leader(self._raft, lambda _term: self._poll_as_leader())

    async def _poll_as_leader(self) -> None:
        agenda = ImageCheckSchedule()
        while True:
            for name in agenda.list_due_apps(self._fsm.state, self._wall_s()):
                with catch_and_report(f"new images of app {name}"):
                    await self._check_or_update_app(name)
                    for command in plan_alerts(self._fsm.state, name, self._wall_s()):
                        await self._try(command)
                    agenda.schedule_next_check(self._fsm.state, name, self._wall_s())
                await trio.lowlevel.checkpoint()
            if agenda.next_due_at_s < math.inf or self._fsm.state.image_checks:
                await trio.sleep(_POLL_INTERVAL_S)
            else:
                await self._fsm.wait_for_change(**agenda.select_tables_to_watch())

    async def _check_or_update_app(self, name: str) -> None:
        state = self._fsm.state
        if name not in state.image_checks:
            return
        app, check = state.apps[name], state.image_checks[name]
        if is_due(app, check, self._wall_s()):
            found = await self._query_registry_digests(state, app)
            # Check related apps before any rollout, so that a migration and its app get their new images together.
            for other in _list_apps_sharing_tag_or_link(state, app) if _has_new_digests(found, check) else ():
                await self._try(await self._query_registry_digests(self._fsm.state, other))
            await self._try(found)
        elif due := list_due_image_updates(state, app):
            await self._scan_new_images(due, app.spec.namespace)
            attempt = await self._try(DeployNewImages(name))
            state = self._fsm.state
            if attempt.is_refused and name in state.apps and list_due_image_updates(state, state.apps[name]):
                await self._try(RecordImageCheck(name, check.images, f"the update was refused: {attempt.problem}"))

    async def _query_registry_digests(self, state: State, app: App) -> RecordImageCheck:
        images: list[NewImage] = []
        problems = []
        for image, digest in list_polled_images(state, app.spec):
            if not digest:
                problems.append(f"{image} was deployed without a digest, so there is nothing to compare")
                continue
            known = [
                new for new in list_available_image_updates(state, app) if (new.image, new.replaces) == (image, digest)
            ]
            try:
                if (found := await self._resolve(image, app.spec.namespace)) is None:
                    raise ImageUnresolved("the leader's container engine knows no registry for it")
            except ImageUnresolved as error:
                problems.append(f"the lookup of {image} failed: {error}")
                # Keep the known images: a registry outage must not make the cluster forget that an image has failed.
                images += known
                continue
            is_same_as = partial(is_same_image, self._compare, state, app.spec, image, new=found.digest)
            if not await is_same_as(digest):
                # Nor must a rebuild that changes only another architecture's image.
                failed = [new for new in known if new.tried and await is_same_as(new.found.digest)]
                images += failed or [NewImage(image=image, replaces=digest, found=found)]
        return RecordImageCheck(app.name, tuple(images), "; ".join(problems))

    async def _scan_new_images(self, images: list[NewImage], namespace: str) -> None:
        """Scan new images if a security policy is enforced. The policy uses the results when the rollout starts."""
        if any(policy.enforce for policy in list_namespace_security_policies(self._fsm.state, namespace)):
            for new in images:
                try:
                    await self._scan(pinned(new.image, new.found.digest), namespace)
                except GatewayError as error:
                    log.warning("image_not_scanned", image=new.image, reason=str(error))


class ImageCheckSchedule:
    """Tracks which apps need an image check or rollout, because of a relevant change or an expired timer."""

    def __init__(self) -> None:
        self._due = Timers()
        self._seen = State()
        self._seen_s = -math.inf

    @property
    def next_due_at_s(self) -> float:
        """When the next app is due without any change, in Unix seconds."""
        return self._due.next_s

    def select_tables_to_watch(self) -> dict[str, object]:
        """Return the state tables to watch while no check is scheduled.

        They are as they were at the last call of `list_due_apps`.
        """
        return {"image_checks": self._seen.image_checks, "alerts": self._seen.alerts}

    def list_due_apps(self, state: State, wall_s: float) -> list[str]:
        """Return the sorted names of the apps that are due.

        An app stays due until `schedule_next_check` finds no more work for it.
        """
        before, checks = self._seen, state.image_checks
        names = {*checks.diff(before.image_checks)}
        for key in state.alerts.diff(before.alerts):
            alert = state.alerts.get(key) or before.alerts[key]
            if alert.kind in _KINDS:
                names.add(alert.topic[1])
        if wall_s < self._seen_s or state.cluster_images is not before.cluster_images:
            names.update(checks)
        elif checks:
            changed = (*state.apps.diff(before.apps), *state.stopped_apps.diff(before.stopped_apps))
            names.update(filter(checks.__contains__, changed))
        # Without checks, the loop may sleep indefinitely, so it must not pin any large table in memory.
        self._seen = state if checks else State(image_checks=checks, alerts=state.alerts)
        self._seen_s = wall_s
        for name in names:
            self._due.set_timer(name, -math.inf)
        return sorted(self._due.list_due(wall_s))

    def schedule_next_check(self, state: State, name: str, wall_s: float) -> None:
        """Schedule the next check of an app that has just been processed."""
        app, check, due_s = state.apps.get(name), state.image_checks.get(name), math.inf
        if app is not None and check is not None:
            has_work = is_due(app, check, wall_s) or list_due_image_updates(state, app)
            due_s = -math.inf if has_work else (check.checked_at_s or 0.0) + _find_check_interval_s(app, check)
        self._due.set_timer(name, -math.inf if plan_alerts(state, name, wall_s) else due_s)


def _has_new_digests(found: RecordImageCheck, before: ImageCheck) -> bool:
    return not {new.found.digest for new in found.images} <= {new.found.digest for new in before.images}


def _list_apps_sharing_tag_or_link(state: State, app: App) -> list[App]:
    """Return the namespace's other watched apps that share a tag or a direct dependency with `app`."""
    tags, needed = (
        {image for image, _ in list_polled_images(state, app.spec)},
        {each.app for each in app.spec.depends_on},
    )

    def is_companion(other: App) -> bool:
        shares_tag = any(image in tags for image, _ in list_polled_images(state, other.spec))
        return shares_tag or other.name in needed or any(each.app == app.name for each in other.spec.depends_on)

    others = (state.apps[key] for key in sorted(list_keys(state, "apps", app.spec.namespace)) if key != app.name)
    return [each for each in others if each.spec.image_updates is not None and not each.rollout and is_companion(each)]


def is_due(app: App, check: ImageCheck, wall_s: float) -> bool:
    """Return whether the app's tags are to be looked up now."""
    if app.spec.image_updates is None or app.rollout:
        return False
    if check.checked_at_s is None or (check.problem and app.updated_at_s > check.checked_at_s):
        return True
    # A former leader's clock may have been far ahead.
    return abs(wall_s - check.checked_at_s) >= _find_check_interval_s(app, check)


def _find_check_interval_s(app: App, check: ImageCheck) -> float:
    """Return the interval between checks of the app's tags, or infinity while checks are off."""
    updates = app.spec.image_updates
    if updates is None or app.rollout:
        return math.inf
    return min(duration_s(updates.interval), RETRY_S if check.problem else math.inf)


def plan_alerts(state: State, name: str, wall_s: float) -> list[RaiseAlert | ResolveAlert]:
    """Return the commands that bring an app's alerts in line with its last image check."""
    problems = {
        kind: ObservedProblem(
            Severity.INFO if kind is AlertKind.NEW_IMAGE else Severity.WARNING, f"app/{name}", message
        )
        for kind, message in (_list_alert_messages(state, state.apps[name]) if name in state.image_checks else ())
    }
    return [command for kind in _KINDS for command in reconcile_alert(state, kind, name, problems.get(kind), wall_s)]


def _list_alert_messages(state: State, app: App) -> Iterator[tuple[AlertKind, str]]:
    if problem := state.image_checks[app.name].problem:
        yield AlertKind.IMAGE_CHECK_FAILED, problem
    is_automatic = app.spec.image_updates is not None and app.spec.image_updates.mode == "auto"
    waiting = [
        new for new in list_available_image_updates(state, app) if not is_automatic or (new.tried and not app.rollout)
    ]
    if waiting:
        news = ", ".join(f"{new.image} is now {new.found.digest}" for new in waiting)
        why = ", which the app has already tried or run" if is_automatic else ""
        command = f"hivemind app update {format_for_command(app.name, app.spec.namespace)} --image {app.spec.image}"
        is_own = any(new.image == app.spec.image for new in waiting)
        advice = f"; `{command}` rolls it out" if is_own else ""
        if STACK_LABEL in app.spec.labels and not is_automatic:
            advice += "; `hivemind stack deploy --pull always` updates the whole stack"
        yield AlertKind.NEW_IMAGE, news + why + advice
