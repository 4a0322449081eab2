"""The record of a removed container whose log its node retains for a while."""

from msgspec import Struct

from consensus.model.namespace_ownership import Provenance
from consensus.model.task import Task


class FormerContainer(Struct, frozen=True, kw_only=True):
    """A removed container whose log its node still has.

    Attributes:
        task: the task's last known state.
        namespace: the namespace of its app or job; "" if it is unknown.
        ownership: the ID of the namespace's ownership that ran it, or "".
        removed_at_s: Unix time; 0 before the removal.
    """

    task: Task
    namespace: str
    removed_at_s: float = 0.0
    ownership: str = ""

    @property
    def provenance(self) -> Provenance:
        return Provenance(ownership=self.ownership, at_s=self.task.created_at_s)
