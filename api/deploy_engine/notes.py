"""What a file asks for and Hivemind does otherwise."""

from __future__ import annotations

from msgspec import Struct

from consensus.model.expansion import spend


class Note(Struct, frozen=True):
    """A key of a compose file or a manifest that is not honoured.

    Attributes:
        place: the key with its service, such as ``services.web.gpus``.
        refused: whether the stack would not work as its author expects, so that it is not deployed.
    """

    place: str
    message: str
    refused: bool = False

    def __post_init__(self) -> None:
        # Each of thousands of notes may repeat a long name.
        spend(size=len(self.place) + len(self.message))

    def __str__(self) -> str:
        return f"{self.place}: {self.message}"
