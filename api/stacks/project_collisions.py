"""Keeps apart different compose projects that are accidentally deployed to the same stack. Does no I/O.

For example, the projects in `shop/docker` and `wiki/docker` are both named after their folder. A project that shares no
service with the stack gets a number, which is stored as a label on its apps and jobs. Later deploys use the label to
avoid pruning the other project's services. The first project has no such label.
"""

from itertools import count

from msgspec.structs import replace

from api.deploy_engine.model.desired_state import PROJECT_LABEL, DesiredObjects
from api.views.stack import LABEL
from consensus.model.namespace import strip_namespace
from consensus.store.state import State
from consensus.store.tables import list_rows_by_label

_KINDS = ("app", "job")


def exempt_other_projects_from_prune(
    state: State, stack: str, wanted: DesiredObjects, *, is_asked: bool
) -> tuple[DesiredObjects, list[str]]:
    """Label the desired objects with their project number, and exempt other projects' services from pruning.

    The exemption applies only if `is_asked` is true.

    Returns the updated objects and the names of the exempted services.
    """
    rows = [row for table in ("apps", "jobs") for row in list_rows_by_label(state, table, stack, LABEL, stack)]
    numbers = {strip_namespace(row.name): row.spec.labels.get(PROJECT_LABEL, "") for row in rows}
    known = {*wanted.apps, *wanted.jobs, *(name for kind, name in wanted.spared if kind in _KINDS)}
    # Services added through settings belong to no project, and may predate the first project.
    services = {} if wanted.settings is None else wanted.settings.services
    numbers = {name: number for name, number in numbers.items() if name not in services or services[name].spec is None}
    # Services that share a network namespace form one app, whose name changes with its members.
    known |= {side.name for spec in wanted.apps.values() for side in spec.sidecars}
    known |= {strip_namespace(row.name) for row in rows if any(side.name in known for side in row.spec.sidecars)}
    own = {number for name, number in numbers.items() if name in known}
    if not own and numbers and is_asked:
        own = {next(number for number in map(str, count(2)) if number not in numbers.values())}
    strangers = sorted(name for name, number in numbers.items() if number not in own) if is_asked else []
    if number := min(own, default=""):
        wanted = wanted.add_labels({PROJECT_LABEL: number})
    return replace(wanted, spared=wanted.spared | {(kind, name) for kind in _KINDS for name in strangers}), strangers
