"""What a recovery point holds besides the data of volumes: all that users have declared in one namespace.

Names are bare, as users write them, so the contents fit into any cluster. Values are in plain text: the repository
encrypts them, and the replicated state only has `SealedContents`.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Literal

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from consensus.model.anonymous_volume import SlotVolumes
from consensus.model.app_spec import AppSpec
from consensus.model.backup_policy import StackBackupSettings
from consensus.model.certificate import PemBundle
from consensus.model.cluster_image import ClusterImage
from consensus.model.database import DataFacts
from consensus.model.domain_page import DomainPage
from consensus.model.job import JobSpec
from consensus.model.namespace import Name
from consensus.model.network_policy import NetworkPolicy
from consensus.model.ownership import AuthorRights
from consensus.model.service import Service
from consensus.model.stack_deploy import SavedDeploy
from consensus.model.stack_rendering import Rendering
from consensus.model.volume import Volume
from consensus.model.volume_group import VolumePolicy


class SavedVersion(Struct, frozen=True):
    number: int
    value: bytes
    author_rights: AuthorRights = "namespaces"


class SavedData(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A secret or a config file. `versions`: those that specs use, and last the newest one."""

    versions: tuple[SavedVersion, ...]
    description: str = ""
    labels: dict[str, str] = {}
    type: Literal["text", "registry"] = "text"
    host: str | None = None
    username: str | None = None

    def __post_init__(self) -> None:
        if not self.versions:
            raise ValueError("expected at least one version")

    def get_value(self, number: int = 0) -> bytes:
        """Return the value of a version, such as `DataMount.used_version`; by default the newest."""
        return next((each for each in self.versions if each.number == number), self.versions[-1]).value


class StackContents(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The objects of a namespace, by name.

    Attributes:
        tenant: that of the namespace. Another tenant that gets its name later must not restore it.
        apps: with their domains, image digests, and versions of secrets and config files.
        volumes: without snapshots. `node_id` is where the data was.
        mount_options: by volume, those that contain a password.
        secrets: including the stack's compose files and variables, and Helm releases.
        certificates: the uploaded ones.
        services: those that a user has created or configured.
        images: those that only the cluster holds, including project folders, with the versions in use.
        anonymous_volumes: by app and `slot_key`.
        databases: by app.
        stopped: by stopped app, the number of replicas that a start brings back.
        finished: the apps outside of stacks that had run to their end.
        paused: the jobs that starting the stack resumes.
        confined, guarded: the apps and jobs, and the volumes, with these restrictions. An admin's restore keeps them.
        pages: by app and domain.
        omitted: what the namespace had besides, as text for a warning.
        deploy: the stack's current deploy; None in recovery points of version 0.6.0.
        completed: the one-shots that a restore does not run, because the data may be newer than they are.
        interrupted: the migrations that had begun to change the data, and had not succeeded.
        rendering: the stack's source and rendered specs; None in recovery points of versions before 0.8.0.
    """

    namespace: Name
    tenant: str = ""
    apps: dict[Name, AppSpec] = {}
    jobs: dict[Name, JobSpec] = {}
    policies: dict[Name, NetworkPolicy] = {}
    volumes: dict[Name, Volume] = {}
    volume_policies: dict[Name, VolumePolicy] = {}
    mount_options: dict[Name, str] = {}
    secrets: dict[Name, SavedData] = {}
    configs: dict[Name, SavedData] = {}
    certificates: dict[str, PemBundle] = {}
    services: dict[Name, Service] = {}
    images: tuple[ClusterImage, ...] = ()
    anonymous_volumes: dict[Name, dict[str, SlotVolumes]] = {}
    databases: dict[Name, DataFacts] = {}
    stopped: dict[Name, int] = {}
    finished: tuple[str, ...] = ()
    paused: tuple[str, ...] = ()
    confined: tuple[str, ...] = ()
    guarded: tuple[str, ...] = ()
    pages: dict[Name, dict[str, DomainPage]] = {}
    backup_settings: StackBackupSettings = StackBackupSettings()
    omitted: tuple[str, ...] = ()
    deploy: SavedDeploy | None = None
    completed: tuple[Name, ...] = ()
    interrupted: tuple[Name, ...] = ()
    rendering: Rendering | None = None

    @property
    def warnings(self) -> list[str]:
        return [
            f"the data is from the middle of the migration {name}, which did not finish" for name in self.interrupted
        ]

    @property
    def workloads(self) -> list[AppSpec | JobSpec]:
        return [*self.apps.values(), *self.jobs.values()]


_CONFIDENTIAL = ("mount_options", "secrets", "configs", "certificates")


class SealedContents(Struct, frozen=True):
    """`objects` lacks the confidential fields, which `values_sealed` has under the member key."""

    objects: StackContents
    values_sealed: bytes


def encode_contents(contents: StackContents) -> bytes:
    return msgspec.json.encode(contents)


def decode_contents(data: bytes) -> StackContents:
    """Raises msgspec.DecodeError."""
    return msgspec.json.decode(data, type=StackContents)


def seal_contents(contents: StackContents, seal: Callable[[bytes], bytes]) -> SealedContents:
    values = StackContents(namespace=contents.namespace, **{name: getattr(contents, name) for name in _CONFIDENTIAL})
    objects = replace(contents, **{name: {} for name in _CONFIDENTIAL})
    return SealedContents(objects, seal(msgspec.msgpack.encode(values)))


def unseal_contents(sealed: SealedContents, unseal: Callable[[bytes], bytes]) -> StackContents:
    values = msgspec.msgpack.decode(unseal(sealed.values_sealed), type=StackContents)
    return replace(sealed.objects, **{name: getattr(values, name) for name in _CONFIDENTIAL})
