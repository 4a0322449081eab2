"""Notes that tell the user where Hivemind deviates from what a compose file or manifest asks for."""

from __future__ import annotations

from msgspec import Struct

from consensus.model.expansion_limits import spend


class DeployNote(Struct, frozen=True):
    """A note about a key in a compose file or manifest that Hivemind does not honour.

    Attributes:
        place: the key's path, such as ``services.web.gpus``.
        refused: whether the deploy is rejected, because the stack would not work as its author expects.
    """

    place: str
    message: str
    refused: bool = False

    def __post_init__(self) -> None:
        # Count the note against the request's budget, because thousands of notes may each repeat a long name.
        spend(size=len(self.place) + len(self.message))

    def __str__(self) -> str:
        return f"{self.place}: {self.message}"
