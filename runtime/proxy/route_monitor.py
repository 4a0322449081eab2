"""Monitors the health of the routes in this node's proxy, and reports changes to the cluster.

The observer reads the proxy's response counters, and also probes each route periodically, so that sites without
visitors are monitored too. While a project is being deployed, it does both every second.
"""

import math
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from functools import partial
from itertools import islice

import trio

from consensus import clock
from consensus.commands import ReportDomains
from consensus.log.feature_levels import OBSERVED_DOMAINS
from consensus.model.deployment import Deployment
from consensus.model.domain_health import DomainHealth, DomainReport, Trouble
from consensus.model.domain_settings import DomainSettings
from consensus.model.http_route import OFF, WILDCARD
from consensus.model.setting import read_settings_section
from consensus.queries.network.domain_health import (
    find_project,
    group_running_deployments_by_site,
    is_expected_to_respond,
    may_have_caused_errors,
)
from consensus.replica.background_proposals import try_propose
from consensus.replica.proposer import Proposer
from consensus.replica.state_machine import StateMachine
from consensus.store.state import State
from runtime.proxy.config import Config
from runtime.proxy.driver import ProxyDriver
from runtime.proxy.prober import Prober, ProbeRequest
from runtime.proxy.request_holding import PROBE_AGENT
from runtime.proxy.request_metrics import RequestCounts
from runtime.proxy.route_health import BUCKET_S, RECHECK_S, ProbeResult, RouteFailure, RouteHealthTracker
from runtime.proxy.route_targets import API, RouteTarget
from runtime.waiting import wait_first

PROBES_PER_BUCKET = 15
"""How many healthy routes are probed at the end of each time bucket, least recently probed first."""
FAST_POLL_S = 1.0
_MAX_FAST_PROBES = 20
"""Maximum probes per second for routes that are new or being deployed."""
_NEW_ROUTE_WINDOW_S = 60.0
"""How long a new route is probed every second while it is not yet working."""
_MAX_REPORTS = 500
_NO_REQUESTS = RequestCounts()
_UNREPORTED = DomainHealth(domain="")


def _find_bucket_end_s() -> float:
    """Return the trio time at which the wall clock next reaches a multiple of BUCKET_S.

    The metrics history reads the counters at the same moments.
    """
    return trio.current_time() + FAST_POLL_S + -(clock.now_s() + FAST_POLL_S) % BUCKET_S


class _MonitoredRoute:
    """The observer's state for one route target.

    Attributes:
        judged_s: the trio time since which the route's errors count against its health.
        refusals: consecutive probes that the proxy did not accept. A reload may close a single probe's connection.
        deployments: the IDs of the deployments that were running when the failure began, and may have caused it.
    """

    def __init__(self, target: RouteTarget, row: DomainHealth | None, node_id: str, counted: RequestCounts) -> None:
        own = (each for each in (row.troubles if row else ()) if each.node_id == node_id and each.is_lasting)
        known = next((each for each in own if (each.app, each.path) == (target.app, target.route.path)), None)
        self.target = target
        self.watch = RouteHealthTracker(
            has_worked=row is not None and node_id in row.answering,
            verdict=None if known is None else RouteFailure(known.reason, known.is_slow, is_lasting=True),
        )
        self.deployments = () if known is None else known.deployments
        self.is_judged = self.is_probing = False
        self.refusals = 0
        self.counted = counted
        self.judged_s = self.probed_s = -math.inf

    @property
    def has_unconfirmed_failure(self) -> bool:
        return self.is_judged and self.watch.verdict is not None and not self.watch.verdict.is_lasting

    @property
    def answers(self) -> bool:
        verdict = self.watch.verdict
        is_failing = verdict is not None and verdict.is_lasting and not verdict.is_slow
        return self.refusals < 2 and self.watch.has_worked and not is_failing


class RouteHealthMonitor:
    """Keeps this node's entries in `State.domain_health` up to date.

    `caught_up` returns once the node's copy of the cluster state is current.
    """

    def __init__(
        self,
        node_id: str,
        fsm: StateMachine,
        proposer: Proposer,
        proxy: ProxyDriver,
        prober: Prober,
        caught_up: Callable[[], Awaitable[None]],
    ) -> None:
        self._node_id = node_id
        self._fsm = fsm
        self._proposer = proposer
        self._proxy = proxy
        self._prober = prober
        self._caught_up = caught_up
        self._routes: dict[str, _MonitoredRoute] = {}
        self._targets: Sequence[RouteTarget] = ()
        self._deployments: Mapping[str, Sequence[Deployment]] = {}
        self._news = trio.Event()

    async def run(self) -> None:
        """Run until cancelled."""
        await self._caught_up()
        await self._fsm.watch.wait_until(lambda: self._fsm.state.feature_level >= OBSERVED_DOMAINS)
        self._routes, self._targets = {}, ()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._report_health_loop)
            bucket_ends_s = _find_bucket_end_s()
            while True:
                began_s, news, changing = trio.current_time(), self._proxy.news, self._fsm.state.changing_apps
                ends_bucket = began_s >= bucket_ends_s
                if ends_bucket:
                    bucket_ends_s = _find_bucket_end_s()
                is_urgent = await self._poll(nursery, ends_bucket=ends_bucket)
                await trio.sleep_until(min(began_s + FAST_POLL_S, bucket_ends_s))
                if not is_urgent and not any(each.has_unconfirmed_failure for each in self._routes.values()):
                    await self._wait_for_change(news, changing, bucket_ends_s)

    async def _wait_for_change(self, news: int, changing_apps: object, until_s: float) -> None:
        """Wait until `until_s`, or until the proxy's routes or the deployments change.

        A node without domains waits only for a change in the proxy, with no timeout.
        """
        of_proxy = partial(self._proxy.wait_for_route_change, news)
        if not self._routes and not self._fsm.state.domain_health:
            await of_proxy()
            return
        with trio.move_on_at(until_s):
            await wait_first(of_proxy, partial(self._fsm.wait_for_change, changing_apps=changing_apps))

    async def _poll(self, nursery: trio.Nursery, *, ends_bucket: bool) -> bool:
        """Count responses and start any due probes. Return whether to poll again in one second."""
        config = self._proxy.config
        if config is not None or not self._proxy.open_ports:
            self._sync_routes(() if config is None else config.targets)
        self._news.set()
        if config is None:
            return False
        state, now_s = self._fsm.state, trio.current_time()
        self._deployments = group_running_deployments_by_site(state)
        routes = [route for route in self._routes.values() if self._update_whether_errors_count(state, config, route)]
        deployed = [route for route in routes if self._list_deployments(state, route)] if self._deployments else []
        new = [route for route in routes if not route.answers and now_s < route.judged_s + _NEW_ROUTE_WINDOW_S]
        if ends_bucket or deployed:
            await self._record_response_counts(ends_bucket=ends_bucket)
        due = [route for route in routes if route.probed_s == -math.inf]
        due += sorted((*deployed, *new), key=lambda route: route.probed_s)[:_MAX_FAST_PROBES]
        due += [route for route in routes if route.has_unconfirmed_failure and now_s - route.probed_s >= RECHECK_S]
        if ends_bucket:
            due += [route for route in routes if route.watch.verdict is not None or route.refusals]
            due += sorted(routes, key=lambda route: route.probed_s)[:PROBES_PER_BUCKET]
        if requests := list(self._prepare_probe_requests(config, due)):
            nursery.start_soon(self._prober.probe, requests, self._on_probe_result)
        return bool(deployed or new)

    def _sync_routes(self, targets: Sequence[RouteTarget]) -> None:
        if targets is self._targets:
            return
        before, rows, totals = self._routes, self._fsm.state.domain_health, self._proxy.figures.totals.routes
        self._routes, self._targets = {}, targets
        for target in targets:
            route = before.get(target.name) or _MonitoredRoute(
                target, rows.get(target.route.domain), self._node_id, totals.get(target.name, _NO_REQUESTS)
            )
            if not route.answers:
                # The reload may have loaded the route's certificate.
                route.probed_s = -math.inf
            route.target, self._routes[target.name] = target, route

    def _update_whether_errors_count(self, state: State, config: Config, route: _MonitoredRoute) -> bool:
        """Update and return whether the route's errors count against its health.

        Errors are ignored while the route is waiting for its first replica, or for a replacement during a rollout.
        """
        target, was_judged = route.target, route.is_judged
        app = state.apps.get(target.app)
        if target.app == API or target.route.redirect is not None:
            route.is_judged = not target.page.maintenance
        elif app is None or target.page.maintenance or not is_expected_to_respond(state, app, target.route.domain):
            route.is_judged = False
            route.watch.reset()
        else:
            was_up = route.watch.has_worked or route.watch.verdict is not None
            route.is_judged = bool(config.list_replicas(target.name)) or (was_up and not app.rollout)
        if route.is_judged and not was_judged:
            route.judged_s, route.probed_s = trio.current_time(), -math.inf
        return route.is_judged

    def _list_deployments(self, state: State, route: _MonitoredRoute) -> Sequence[Deployment]:
        app = state.apps.get(route.target.app)
        return () if app is None or not self._deployments else self._deployments.get(find_project(app), ())

    async def _record_response_counts(self, *, ends_bucket: bool) -> None:
        totals = (await self._proxy.figures.read(max_age_s=FAST_POLL_S / 2)).routes
        for name, route in self._routes.items():
            before, route.counted = route.counted, totals.get(name, _NO_REQUESTS)
            if route.is_judged:
                responses, errors = route.counted.count - before.count, route.counted.answers[-1] - before.answers[-1]
                self._update_route_health(
                    route, partial(route.watch.record_responses, responses, errors, ends_bucket=ends_bucket)
                )

    def _prepare_probe_requests(self, config: Config, routes: Sequence[_MonitoredRoute]) -> Iterator[ProbeRequest]:
        settings = read_settings_section(self._fsm.state.settings, DomainSettings)
        for route in routes:
            target, spec = route.target, route.target.route
            is_secure = target.name in config.certified and spec.tls != OFF
            if route.is_probing:
                continue
            route.probed_s = trio.current_time()
            if spec.probe != OFF and (is_secure or spec.tls == OFF or spec.keep_http or spec.redirect is not None):
                route.is_probing = True
                yield ProbeRequest(
                    target=target.name,
                    host=spec.domain.replace(WILDCARD, f"{PROBE_AGENT}."),
                    path=spec.probe or spec.path,
                    port=settings.https_port if is_secure else settings.http_port,
                    is_secure=is_secure,
                    is_quiet=route.watch.verdict is None,
                )

    def _on_probe_result(self, request: ProbeRequest, probe: ProbeResult | None) -> None:
        if probe is not None:
            self._proxy.figures.record_probe(request.target, probe.status)
        if (route := self._routes.get(request.target)) is None:
            return
        route.is_probing, route.refusals = False, route.refusals + 1 if probe is None else 0
        if probe is None:
            return
        # A gRPC server may reset a request that is not gRPC.
        if route.target.route.scheme == "h2c" and not route.target.route.probe and probe.status == 502:
            probe = ProbeResult(200, probe.began_s, probe.ended_s)
        if route.is_judged:
            self._update_route_health(route, partial(route.watch.record_probe, probe))

    def _update_route_health(self, route: _MonitoredRoute, add_evidence: Callable[[], None]) -> None:
        """Run `add_evidence` to update the route's health. If a failure begins, record the running deployments."""
        before = route.watch.verdict, route.answers
        has_worked = route.watch.has_worked
        add_evidence()
        if before[0] is None and route.watch.verdict is not None:
            state, app = self._fsm.state, route.target.app
            running = self._list_deployments(state, route) if has_worked else ()
            route.deployments = tuple(each.id for each in running if may_have_caused_errors(state, each, app))
        if before != (route.watch.verdict, route.answers):
            self._news.set()

    async def _report_health_loop(self) -> None:
        """Report health changes to the cluster, in a separate task so that polling continues without a leader."""
        while True:
            await self._news.wait()
            self._news = trio.Event()
            while reports := tuple(islice(self._list_unreported_changes(), _MAX_REPORTS)):
                if not (await try_propose(self._proposer, ReportDomains(self._node_id, reports))).is_accepted:
                    break
                await trio.sleep(FAST_POLL_S / 4)

    def _list_unreported_changes(self) -> Iterator[DomainReport]:
        if self._proxy.config is None and self._proxy.open_ports:
            return  # An earlier daemon's proxy is still running, so its reports remain valid.
        state = self._fsm.state
        answered, troubles = set[str](), dict[str, tuple[Trouble, ...]]()
        for route in self._routes.values():
            target, verdict = route.target, route.watch.verdict
            if route.answers:
                answered.add(target.route.domain)
            if verdict is not None and target.app != API and (verdict.is_lasting or route.deployments):
                trouble = Trouble(
                    node_id=self._node_id,
                    app=target.app,
                    path=target.route.path,
                    reason=verdict.reason,
                    is_slow=verdict.is_slow,
                    is_lasting=verdict.is_lasting,
                    deployments=route.deployments,
                )
                troubles[target.route.domain] = (*troubles.get(target.route.domain, ()), trouble)
        for domain in {*answered, *troubles, *state.domain_health}:
            row = state.domain_health.get(domain) or _UNREPORTED
            own = tuple(each for each in row.troubles if each.node_id == self._node_id) if row.troubles else ()
            is_orphaned = any(node_id not in state.nodes for node_id in row.answering)
            if is_orphaned or (self._node_id in row.answering, own) != (domain in answered, troubles.get(domain, ())):
                yield DomainReport(domain, domain in answered, troubles.get(domain, ()))
