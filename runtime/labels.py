"""The labels and names that identify this node's containers and volumes in the container engine.

Daemons of one or several clusters may share an engine. Each touches only the objects whose labels name its own cluster
and node.
"""

from collections.abc import Mapping

CLUSTER = "hivemind.cluster"
NODE = "hivemind.node"
APP = "hivemind.app"
TASK = "hivemind.task"
VOLUME = "hivemind.volume"
SCRATCH = "hivemind.scratch"
"""Marks the engine volumes that back scratch directories. The value is always ``yes``, and TASK names their replica."""
FOLDER = "hivemind.folder-copy"
"""Marks the engine volumes that hold the files of a `folder` volume. The value is always ``yes``."""
HELPER = "hivemind.helper"
"""Marks a helper container that works for a database and belongs to no task. The value is the helper's key."""
ADDRESS = "hivemind.address"
"""The replica's IP address. Set if the container was created with that address in its environment."""
_SIDE_SEPARATOR = ":"
"""Separates a task id from the name of a sidecar or init container. Neither can contain it."""
SECRET_VARIABLES = "hivemind.secret-variables"
"""The path of the file with the values for secret references in the container's health checks. Set only if there are
any.
"""
SITE = "hivemind.site"
"""Marks a container whose files outside volumes are saved before it is removed. The value is JSON."""
IMAGE_CHECK = "hivemind.image-check"
"""The image's health check as JSON. Set if the container is probed with it."""
IMAGE_PORTS = "hivemind.image-ports"
"""The image's exposed ports, separated by commas. Set if the container runs the image's default server."""


def make_node_ownership_labels(cluster_id: str, node_id: str) -> dict[str, str]:
    """Return the labels that all of this node's objects have. They also serve as the filter for listings and events."""
    return {CLUSTER: cluster_id, NODE: node_id}


def belongs_to_this_node(labels: Mapping[str, str], cluster_id: str, node_id: str) -> bool:
    return labels.get(CLUSTER) == cluster_id and labels.get(NODE) == node_id


def container_name(task_id: str) -> str:
    """Return the container's name. Task ids are never reused, so an existing name belongs to the same task."""
    return f"hivemind-{task_id.replace(_SIDE_SEPARATOR, '.')}"


def side_container_id(task_id: str, name: str) -> str:
    """Return the id of one of a task's additional containers, such as a sidecar.

    On the node, this id is used in place of a task id in labels, requests and folder names.
    """
    return f"{task_id}{_SIDE_SEPARATOR}{name}"


def get_parent_task_id(task_id: str) -> str:
    """Return the id of the task that a container id belongs to. For the main container, this is `task_id` itself."""
    return task_id.partition(_SIDE_SEPARATOR)[0]


def side_container_name(task_id: str) -> str:
    """Return the name of the additional container in a container id, or "" for the main container."""
    return task_id.partition(_SIDE_SEPARATOR)[2]


def is_side_container(task_id: str) -> bool:
    """Return whether the id refers to an additional container rather than the main one."""
    return _SIDE_SEPARATOR in task_id


def make_scratch_volume_name(task_id: str, directory: str) -> str:
    """Return the engine's name for the volume that backs a replica's scratch directory."""
    return f"hivemind-{task_id}-{directory}"
