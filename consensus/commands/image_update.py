"""New images of apps with `image_updates`. The leader proposes both commands."""

from __future__ import annotations

from consensus.commands.base import Command
from consensus.model.image_update import NewImage


class RecordImageCheck(Command, frozen=True):
    """Replaces the last result. `apply` decides which of `images` were tried."""

    app: str
    images: tuple[NewImage, ...] = ()
    problem: str = ""


class DeployNewImages(Command, frozen=True):
    """Begins the rollout of the app's untried images; refused if none is due."""

    app: str
