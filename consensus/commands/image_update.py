"""Raft commands for automatic image updates of apps with `image_updates`. The leader proposes both."""

from consensus.commands.base import Command
from consensus.model.image_update import NewImage


class RecordImageCheck(Command, frozen=True):
    """Replace the result of the last check for new images.

    The state machine determines which of the `images` were already tried.
    """

    app: str
    images: tuple[NewImage, ...] = ()
    problem: str = ""


class DeployNewImages(Command, frozen=True):
    """Start rolling out the app's new images that have not been tried yet. Rejected if none is due."""

    app: str
