"""Submit a stack deploy in one request. The cluster then completes it or rolls it back."""

from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

from msgspec import Struct

from hivemind.client.errors import ApiError
from hivemind.deploying.errors import DeployError
from hivemind.deploying.older_node_fallbacks import is_stack_deploy_unsupported

Response = dict[str, Any]
Send = Callable[[dict[str, Any]], Response]
"""A function that sends the deploy request with the given extra fields. Raises ClientError."""


class DeployMode(Struct, frozen=True, kw_only=True):
    """How a deploy is applied.

    Attributes:
        atomic: whether old services keep running until the new ones serve, and a failure rolls the stack back.
            Otherwise all changes are applied at once.
        watched: whether the caller waits for the result. Below feature level 6, an atomic deploy requires this.
        timeout_s: how long the user is willing to wait for a service. It extends the default progress deadline.
    """

    atomic: bool = True
    watched: bool = True
    timeout_s: float | None = None

    @classmethod
    def from_flags(cls, *, detach: bool, atomic: bool, timeout_s: float) -> DeployMode:
        """Return the mode for ``--detach``, ``--atomic`` and ``--timeout``."""
        return cls(atomic=atomic or not detach, watched=not detach, timeout_s=timeout_s)


class SubmittedDeploy(Struct, frozen=True):
    """A deploy that the cluster has accepted.

    Attributes:
        response: the API's response, unmodified.
        finish: a function that sends the second of two requests. It is set only for older clusters (below feature level
            6), which take an atomic deploy in two stages.
    """

    stack: str
    response: Response
    finish: Callable[[], Response] | None = None

    @property
    def number(self) -> int | None:
        """The deploy's number, or None below feature level 6 or if there was nothing to do."""
        number: int | None = self.response.get("deploy")
        return number

    def warn_of_irreversible_volume_edits(self) -> list[str]:
        """Return a warning for each volume whose edits a rollback would not undo."""
        volumes = (each for each in self.response["objects"] if (each["kind"], each["change"]) == ("volume", "update"))
        return [f"volume {each['name']} keeps the files and settings that this deploy has given it" for each in volumes]

    def merge_deferred_changes(self) -> Response:
        """Return the response with its `deferred` changes merged into `objects`."""
        if not self.response.get("deferred"):
            return self.response
        objects = {(each["kind"], each["name"]): each for each in self.response["objects"]}
        for each in self.response["deferred"]:
            if (key := (each["kind"], each["name"])) not in objects or objects[key]["change"] == "none":
                objects[key] = each
        return {**self.response, "objects": list(objects.values()), "deferred": []}


def submit_deploy(
    stack: str, send: Send, mode: DeployMode, *, restart: Sequence[str] = (), has_stages: bool = True
) -> SubmittedDeploy:
    """Submit a deploy. Raises ClientError, or DeployError if the cluster is too old for `mode`.

    Args:
        restart: the services whose containers are replaced even if unchanged. Older clusters do not restart them.
        has_stages: whether the request supports the field `stage`, which older clusters need instead of `atomic`.
    """
    fields: dict[str, Any] = {"restart": list(restart)} if restart else {}
    if mode.atomic:
        fields |= {"atomic": True} | ({"timeout": mode.timeout_s} if mode.timeout_s else {})
    try:
        return SubmittedDeploy(stack, send(fields))
    except ApiError as error:
        if not (fields and is_stack_deploy_unsupported(error)):
            raise
    if mode.atomic and not mode.watched:
        raise DeployError(
            "--atomic without waiting needs version 0.6.0 on all nodes. Nothing was deployed: run `hivemind cluster"
            " upgrade` first, or leave out --detach"
        )
    if not (mode.atomic and has_stages):
        return SubmittedDeploy(stack, send({}))
    return SubmittedDeploy(stack, send({"stage": "first"}), partial(send, {"stage": "last"}))
