"""The one check that reads the stored state. No route lists all tables, so the model cannot see what is left there."""

from consensus.store.state import State
from consensus.store.tables import TABLES, find_namespace
from tests.sim.cluster.histories.commands import CLONE
from tests.sim.cluster.histories.files import NEIGHBOURS
from tests.sim.cluster.histories.project import STACK
from tests.sim.cluster.histories.settled import Complaint


def find_left_row(state: State) -> Complaint | None:
    """Look for rows of the deleted stacks in all tables. Locks and holds derive from rows, so none remains either.

    Resolved alerts and finished rollouts are history, which expires later. A namespace's ownerships stay.
    """
    left = [
        f"{table} {key}"
        for table in TABLES.keys() - {"alerts", "namespace_owners"}
        for key, row in getattr(state, table).items()
        if not (table == "deployments" and row.status.finished)
        if {str(key).partition("/")[0], find_namespace(state, table, key)} & {STACK, CLONE, *NEIGHBOURS}
    ]
    return ("nothing-is-left", ", ".join(sorted(left))) if left else None
