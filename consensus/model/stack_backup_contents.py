"""The configuration stored in a stack backup: everything that users declared in one namespace.

Volume data is stored separately. Names have no namespace prefix, so the contents can be restored into any cluster.
Secret values are in plaintext here: the backup repository encrypts them, and the replicated state holds only
`SealedContents`.
"""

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
from consensus.model.migration_record import MigrationRecords
from consensus.model.namespace import Name
from consensus.model.network_policy import NetworkPolicy
from consensus.model.ownership import AuthorRights
from consensus.model.saved_git_source import UNKNOWN_GIT_SOURCE, SavedGitSource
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
    """A backed-up secret or config file. `versions` holds the versions that specs use, with the newest last."""

    versions: tuple[SavedVersion, ...]
    description: str = ""
    labels: dict[str, str] = {}
    type: Literal["text", "registry"] = "text"
    host: str | None = None
    username: str | None = None

    def __post_init__(self) -> None:
        if not self.versions:
            raise ValueError("expected at least one version")

    def get_version_value(self, number: int = 0) -> bytes:
        """Return the value of a version, such as `DataMount.used_version`; by default the newest."""
        return next((each for each in self.versions if each.number == number), self.versions[-1]).value


class StackContents(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The objects of one namespace in a backup, keyed by name.

    Attributes:
        tenant: the namespace's tenant, as in the recovery point.
        apps: the app specs, including their domains, image digests, and versions of secrets and config files.
        volumes: the volumes, without snapshots. `node_id` is the node that held the data.
        mount_options: the mount options that contain a password, by volume.
        secrets: includes the stack's compose files and variables, and Helm releases.
        certificates: only uploaded certificates.
        services: the services that a user created or configured.
        images: the images that exist only in the cluster, including project folders, with the versions in use.
        anonymous_volumes: each replica's anonymous volumes, by app and `get_replica_slot_key`.
        databases: the recorded facts about each database's data, by app.
        stopped: for each stopped app, the number of replicas that starting it restores.
        finished: the apps outside of stacks that had run to completion.
        paused: the jobs that resume when the stack is started.
        pauses: the stopped apps and paused jobs that automatic deploys do not start; None below feature level 9.
        confined, guarded: the apps and jobs (`confined`) and volumes (`guarded`) that carry permission restrictions.
            These restrictions are kept even if an admin does the restore.
        pages: the error and maintenance pages, by app and domain.
        omitted: descriptions of anything else in the namespace, for a warning.
        deploy: the stack's current deploy; None in recovery points of version 0.6.0.
        completed: the one-shot services, such as migrations, that a restore does not run, because the data may come
            from a later version.
        interrupted: the migrations that had started to change the data but had not succeeded.
        rendering: the stack's source and rendered specs; None in recovery points of versions before 0.8.0.
        migrations: see `StackState`. Each volume has its own.
        git: the repository that the stack followed; None in recovery points of versions before 0.9.0.
        certificate_releases: `Certificate.release` of those `certificates` that have one.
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
    pauses: tuple[Name, ...] | None = None
    migrations: MigrationRecords = ()
    git: SavedGitSource | None = None
    certificate_releases: dict[str, str] = {}

    @property
    def git_source(self) -> SavedGitSource | None:
        """The repository that the stack followed. An older recovery point only shows that there was one."""
        is_from_git = self.deploy is None or bool(self.deploy.source.commit)
        had_pipeline = is_from_git and f"pipeline {self.namespace}" in self.omitted
        return self.git or (UNKNOWN_GIT_SOURCE if had_pipeline else None)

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
    """A `StackContents` with its confidential fields encrypted, as stored in the replicated state.

    `objects` omits those fields. `values_sealed` holds them, encrypted with the cluster's member key.
    """

    objects: StackContents
    values_sealed: bytes


def encode_contents(contents: StackContents) -> bytes:
    return msgspec.json.encode(contents)


def decode_contents(data: bytes) -> StackContents:
    """Decode the JSON written by `encode_contents`. Raises msgspec.DecodeError."""
    return msgspec.json.decode(data, type=StackContents)


def encrypt_confidential_fields(contents: StackContents, seal: Callable[[bytes], bytes]) -> SealedContents:
    values = StackContents(namespace=contents.namespace, **{name: getattr(contents, name) for name in _CONFIDENTIAL})
    objects = replace(contents, **{name: {} for name in _CONFIDENTIAL})
    return SealedContents(objects, seal(msgspec.msgpack.encode(values)))


def decrypt_confidential_fields(sealed: SealedContents, unseal: Callable[[bytes], bytes]) -> StackContents:
    values = msgspec.msgpack.decode(unseal(sealed.values_sealed), type=StackContents)
    return replace(sealed.objects, **{name: getattr(values, name) for name in _CONFIDENTIAL})
