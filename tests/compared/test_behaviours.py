"""The same projects run under the real docker compose and under Hivemind, and their containers see the same."""

import os
import re
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress

import pytest

from tests.compared.project import Behaviour, read_projects
from tests.compared.sides import ComposeSide, HivemindSide, Side
from tests.e2e.lab_cluster import LabCluster
from tests.lab.lab import Lab
from tests.support.waiting import WaitTimeout, wait_until

pytestmark = [pytest.mark.lab, pytest.mark.soak, pytest.mark.timeout(1800)]
PROJECTS = read_projects()


@pytest.fixture(scope="module")
def sides(tmp_path_factory) -> Iterator[tuple[Side, Side]]:
    program = os.environ.get("HIVEMIND_TEST_COMPOSE")
    if not program:
        pytest.fail("HIVEMIND_TEST_COMPOSE is not set: `scripts/test --soak` sets it where micromamba is installed")
    with Lab(1) as one, Lab(1) as other, LabCluster(other, data_dir=tmp_path_factory.mktemp("cluster")) as cluster:
        yield (
            ComposeSide(one.host(1), tmp_path_factory.mktemp("compose"), program),
            HivemindSide(cluster, tmp_path_factory.mktemp("hivemind")),
        )


def _settle(side: Side, behaviours: list[Behaviour], patterns: dict[str, str]) -> dict[str, str]:
    """Observe until all observations match, since containers go on after a command. Return the last ones."""
    seen: dict[str, str] = {}

    def match_all() -> bool:
        seen.update(side.observe(behaviours))
        return all(re.fullmatch(patterns[what], text) for what, text in seen.items())

    with suppress(WaitTimeout):
        wait_until(match_all, 40, poll_s=3)
    return seen


def _compare(compose: Side, hivemind: Side, behaviours: list[Behaviour]) -> Iterator[str]:
    expected = {each.what: each.expect for each in behaviours}
    differing = {each.what: each.instead for each in behaviours if each.instead is not None}
    theirs, ours = _settle(compose, behaviours, expected), _settle(hivemind, behaviours, expected | differing)
    for each in behaviours:
        seen = f"docker compose {theirs[each.what]!r}, Hivemind {ours[each.what]!r}"
        if not re.fullmatch(each.expect, theirs[each.what]):
            yield f"{each.what}: expected {each.expect!r} of docker compose; {seen}"
        elif each.instead is None:
            if ours[each.what] != theirs[each.what]:
                yield f"{each.what}: {seen}"
        elif ours[each.what] == theirs[each.what] or not re.fullmatch(each.instead, ours[each.what]):
            yield f"{each.what}: expected the difference {each.instead!r}; {seen}"
        elif each.announced not in hivemind.said:
            yield f"{each.what}: the deploy did not say {each.announced!r}; {seen}"


@pytest.mark.parametrize("name", PROJECTS)
def test_a_project_behaves_as_under_docker_compose_or_the_deploy_says_how_it_differs(sides, name):
    faults = []
    with ExitStack() as stack, ThreadPoolExecutor(2) as pool:
        for side in sides:
            side.begin(name, PROJECTS[name].compose)
            stack.callback(side.run, "down")
        for step in PROJECTS[name].steps:
            list(pool.map(Side.take, sides, [step, step]))
            faults += _compare(*sides, step.see)
        print(*(side.output for side in sides), sep="\n")
    assert not faults, "\n".join(faults)
