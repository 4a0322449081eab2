"""Labels and names that mark this node's containers and volumes on the engine.

Daemons of one or several clusters may share an engine. Each touches only objects whose labels name its cluster and its
node.
"""

from __future__ import annotations

from collections.abc import Mapping

CLUSTER = "hivemind.cluster"
NODE = "hivemind.node"
APP = "hivemind.app"
TASK = "hivemind.task"
VOLUME = "hivemind.volume"
SCRATCH = "hivemind.scratch"
"""The value is always ``yes``, on the engine's volumes for scratch directories. TASK names their replica."""
FOLDER = "hivemind.folder-copy"
"""The value is always ``yes``, on the engine's volumes with the files of a volume of type `folder`."""
HELPER = "hivemind.helper"
"""The key of a container that works for a database, and belongs to no task."""
ADDRESS = "hivemind.address"
"""The replica's address, if the container was created with it in its environment."""
_BESIDE = ":"
"""Separates a task's id from the name of a further container. Neither contains it."""
SECRET_VARIABLES = "hivemind.secret-variables"
"""The path of the file with the values for the references in the container's checks; set if it has references."""
IMAGE_CHECK = "hivemind.image-check"
"""The health check of the container's image as JSON; set if the container is probed by it."""
IMAGE_PORTS = "hivemind.image-ports"
"""The ports that the container's image exposes, separated by commas; set if the container runs the image's server."""


def own_labels(cluster_id: str, node_id: str) -> dict[str, str]:
    """The labels of every object of this node; also the filter for listings and events."""
    return {CLUSTER: cluster_id, NODE: node_id}


def is_own(labels: Mapping[str, str], cluster_id: str, node_id: str) -> bool:
    return labels.get(CLUSTER) == cluster_id and labels.get(NODE) == node_id


def container_name(task_id: str) -> str:
    """The container's name. Task ids are never reused, so if the name is taken, the container is of the same task."""
    return f"hivemind-{task_id.replace(_BESIDE, '.')}"


def beside(task_id: str, name: str) -> str:
    """The id of a further container of a task. On the node it stands for a task id: in labels, requests and folders."""
    return f"{task_id}{_BESIDE}{name}"


def replica_of(task_id: str) -> str:
    """The id of the task that the container belongs to; `task_id` itself for the main container."""
    return task_id.partition(_BESIDE)[0]


def name_beside(task_id: str) -> str:
    """The name of a further container; "" for the main one."""
    return task_id.partition(_BESIDE)[2]


def is_beside(task_id: str) -> bool:
    """Whether the id is of a container beside the main one."""
    return _BESIDE in task_id


def scratch_name(task_id: str, directory: str) -> str:
    """The engine's name for the volume of a replica's scratch directory."""
    return f"hivemind-{task_id}-{directory}"
