"""Counts the rows that code visits in the tables and indexes of a State, and fills a State with rows.

Work in proportion to what is stored shows as more visits in a larger state, on any machine and under any load:

    grow(fsm, range(20))
    with count_visits() as few:
        work()
    grow(fsm, range(20, 200))
    with count_visits() as many:
        work()
    assert not find_growth(few, many)

The methods of `Map` are replaced only while visits are counted, so the product pays nothing.
"""

import sys
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from itertools import count
from pathlib import Path
from types import ModuleType
from typing import Any

import msgspec

from consensus import commands
from consensus.model.app_spec import STACK_LABEL, AppSpec
from consensus.model.config_file import ConfigFile
from consensus.model.job import JobSpec
from consensus.model.secret import DataKey, SealedValue, Secret
from consensus.model.task import Health, TaskState, TaskStatus
from consensus.replica.state_machine import StateMachine
from consensus.store import persistent_map
from consensus.store.persistent_map import Map
from consensus.store.state import State
from tests.consensus.making import Feed, facts

Visits = Counter[str]
"""By the function that made them, as ``consensus/queries/apps/stop_order.py:has_dependents``."""
CROWDED = ("default", "crowd")
"""The namespaces that grow. The keys of rows are bare in the first, and qualified in the second."""
FIRST_PORT = 30_000
_ROOT = f"{Path(__file__).parents[2]}/"
_MECHANICS = (persistent_map.__file__, __file__)
_sessions = count()


@contextmanager
def count_visits(*, through: Sequence[ModuleType] = ()) -> Iterator[Visits]:
    """Count each lookup, each write and each step of an iteration, in all maps and threads.

    A comparison counts the parts that two maps do not share, and a diff the keys that it returns. What `Map` does to
    rearrange itself does not count, since that is constant on average. Visits of the modules `through` count for their
    callers.
    """
    visits: Visits = Counter()
    skipped = {*_MECHANICS, *(module.__file__ for module in through)}

    def find_caller() -> str | None:
        frame = sys._getframe(2)
        while frame.f_back and (frame.f_code.co_filename in skipped or frame.f_code.co_filename.startswith("<")):
            if frame.f_code.co_qualname in ("Map.set", "Map.delete", "Map.diff"):
                return None
            frame = frame.f_back
        return f"{frame.f_code.co_filename.removeprefix(_ROOT)}:{frame.f_code.co_qualname.partition('.<locals>')[0]}"

    def count_calls(method: Callable[..., Any]) -> Callable[..., Any]:
        def counted(*args: Any) -> Any:
            if caller := find_caller():
                visits[caller] += 1
            return method(*args)

        return counted

    def count_steps(method: Callable[..., Any]) -> Callable[..., Any]:
        def step(rows: Iterable[Any], caller: str) -> Iterator[Any]:
            for row in rows:
                visits[caller] += 1
                yield row

        def counted(*args: Any) -> Any:
            caller = find_caller()
            return method(*args) if caller is None else step(method(*args), caller)

        return counted

    def count_differences(new: Map[Any, Any], old: Map[Any, Any]) -> list[Any]:
        keys: list[Any] = originals[Map, "diff"](new, old)
        visits[find_caller() or ""] += len(keys)
        return keys

    def compare(one: Map[Any, Any], other: object) -> Any:
        if isinstance(other, Map) and one._mask == other._mask and (caller := find_caller()):
            visits[caller] += sum(a is not b for a, b in zip(one._shards, other._shards, strict=True))
        return originals[Map, "__eq__"](one, other)

    views = {"keys": persistent_map._Keys, "values": persistent_map._Values, "items": persistent_map._Items}
    changes: dict[tuple[type, str], Any] = {
        **{(Map, name): count_calls(getattr(Map, name)) for name in ("__getitem__", "get", "__contains__")},
        **{(Map, name): count_calls(getattr(Map, name)) for name in ("set", "delete")},
        **{(kind, "__iter__"): count_steps(vars(kind)["__iter__"]) for kind in (Map, views["values"], views["items"])},
        # A small map would return the views of its dict, which cannot count.
        **{(Map, name): lambda rows, view=view: view(rows) for name, view in views.items()},
        (Map, "__eq__"): compare,
        (Map, "diff"): count_differences,
    }
    originals = {(kind, name): vars(kind)[name] for kind, name in changes}
    try:
        for (kind, name), method in changes.items():
            setattr(kind, name, method)
        yield visits
    finally:
        for (kind, name), method in originals.items():
            setattr(kind, name, method)


def find_growth(few: Visits, many: Visits, *, slack: int = 0) -> dict[str, tuple[int, int]]:
    """Return the functions that make over `slack` more visits in the larger state, with both of their counts."""
    return {caller: (few[caller], visits) for caller, visits in many.most_common() if visits > few[caller] + slack}


def grow(fsm: StateMachine, numbers: range, *, nodes: Sequence[str] = ()) -> None:
    """Apply `list_growth` to a founded cluster, without a log."""
    feed = Feed(fsm, session=f"growth-{next(_sessions)}")
    for command in list_growth(lambda: fsm.state, numbers, nodes=nodes):
        feed.accepted(command)


def list_growth(
    get_state: Callable[[], State], numbers: range, *, nodes: Sequence[str] = (), replicas: int = 1
) -> Iterator[commands.AnyCommand]:
    """Yield commands that add rows to all big tables. Each must be applied before the next one is taken.

    For each number, one of CROWDED gets the app ``app-N`` with a domain, a published port, a secret, a config file, a
    volume and a dependency, and the job ``job-N``. The stack ``stack-N`` gets one app in a namespace of its own.

    Args:
        nodes: where the replicas are reported to run. By default, a node ``filler-N`` is added for each tenth number.
        replicas: of each app. With 0, no nodes are added, which suits clusters whose daemons run.
    """
    node = ""
    for number in numbers:
        if nodes:
            node = nodes[number % len(nodes)]
        elif replicas and (not node or number % 10 == 0):
            node, about = f"filler-{number}", facts(1000 + number, engine="docker")
            yield commands.AddNode(node, about)
            yield commands.StartNode(node, boot_id=node, facts=about)
        yield commands.Batch(list(_list_rows(number, replicas)))
        if task_ids := sorted(get_state().unplaced_task_ids) if replicas else []:
            yield commands.PlaceTasks([commands.Placement(task_id, node) for task_id in task_ids])
            yield commands.ReportTasks(node, [commands.TaskReport(i, _make_status(i, number)) for i in task_ids])


def _make_status(task_id: str, number: int) -> TaskStatus:
    address = f"10.250.{number // 250}.{number % 250 + 1}"
    return TaskStatus(state=TaskState.RUNNING, health=Health.HEALTHY, engine_id=task_id, ip_address=address)


def _list_rows(number: int, replicas: int) -> Iterator[commands.AnyCommand]:
    namespace, stack = CROWDED[number % 2], f"stack-{number}"
    own: dict[str, Any] = {"namespace": namespace, "created_by": "admin", "updated_by": "admin"}
    own |= {"created_at_s": 1.0, "updated_at_s": 1.0}
    value = SealedValue(sealed=b"sealed", data_key=DataKey(id="filler", key_sealed=b"key", created_at_s=1.0))
    yield commands.CreateSecret(row=Secret(name=f"secret-{number}", **own), value=value)
    yield commands.CreateConfigFile(row=ConfigFile(name=f"config-{number}", **own), content=b"text")
    common = {"image": f"image-{number}", "resolve_image": False, "resources": {"cpu": 0.001, "memory": "6M"}}
    app = {
        "name": f"app-{number}",
        "namespace": namespace,
        "ports": [{"container_port": 80, "host_port": FIRST_PORT + number}],
        "routes": [{"domain": f"app-{number}.test"}],
        "secrets": [{"name": f"secret-{number}"}],
        "configs": [{"name": f"config-{number}", "target": "/config"}],
        "volumes": [{"name": f"volume-{number}", "mount_path": "/data"}],
        "depends_on": [{"app": f"app-{number - 2}"}] if number % 4 >= 2 else [],
    }
    member = {"name": "web", "namespace": stack, "labels": {STACK_LABEL: stack}}
    for fields in (app, member):
        yield commands.DeployApp(msgspec.convert({**common, **fields, "replicas": replicas}, AppSpec))
    job = {**common, "name": f"job-{number}", "namespace": namespace, "schedule": "0 0 29 2 *"}
    yield commands.CreateJob(msgspec.convert(job, JobSpec))
