"""API routes that clients call before creating a stack (a group of resources deployed together).

They check whether the stack's name is available, and preview what a git repository would deploy.
"""

import os
import shutil
import tempfile
from contextlib import suppress
from itertools import count
from pathlib import Path

import trio
from msgspec import Struct
from msgspec.structs import asdict

from api.deploy_engine.settings.secret_rows import find_secret
from api.deploy_engine.settings.store import load_settings_for_next_deploy
from api.dispatch.call import Call, raise_for_problems
from api.http.errors import InvalidRequest, NotFound, PermissionDenied, Unavailable
from api.http.responses import Response
from api.interfaces.inspection_types import InspectionRequest, ProjectDescription
from api.resources.name_resolution import get_read_permission
from api.resources.route import Route
from api.routes.stacks import parse_stack_name
from api.stacks.source.deploy_method_history import DeployMethodHistory
from api.views.stack import stack_has_workloads_or_source
from api.views.stack_git_source import RepositoryInspectionBody
from consensus.authorization.access import VIEW_ENV, Access, RequiredPermission
from consensus.log.feature_levels import BUILD_SETTINGS, STACK_SETTINGS
from consensus.model.build_settings import BaseImages
from consensus.model.domain_settings import DomainSettings
from consensus.model.pipeline import PipelineSpec
from consensus.model.pipeline_stack import StackFormat
from consensus.model.preview import make_dns_label
from consensus.model.secret import SecretUnavailable
from consensus.model.setting import read_settings_section
from consensus.model.ssh import parse_host_keys
from consensus.queries.network.domains import get_api_domain
from runtime.pipelines.deps import open_repository
from runtime.pipelines.git_urls import CheckoutFailed
lazy from runtime.pipelines.checkout import CheckoutOptions, Repository

_DEPLOY_PERMISSION = RequiredPermission(Access.OPERATE, "apps:create")
_TIMEOUT_S = 90.0
_BRANCH_TIMEOUT_S = 10.0
_MAX_CHECKOUT_BYTES = 1024**3
_MAX_BRANCHES = 200
_TOO_LARGE_HINT = "`hivemind stack deploy --repository` deploys it without this preview"
_CHECKOUT_SEMAPHORE = trio.lowlevel.RunVar[trio.Semaphore]("repository readers")
_MAX_CONCURRENT_CHECKOUTS = 2


class StackNameAnswer(Struct, frozen=True, kw_only=True):
    """Whether a name is available for a new stack, and which stack features the cluster supports.

    Attributes:
        domain: a suggested unused subdomain of the `domains.base` setting, or null if that is not set.
        has_settings: whether stack settings are supported. False until all nodes run version 0.7.0.
        has_build_settings: whether build settings are supported. False until all nodes run version 0.8.0.
    """

    is_taken: bool
    domain: str | None
    has_settings: bool
    has_build_settings: bool = False


class RepositoryInspection(ProjectDescription, frozen=True, kw_only=True):
    """A preview of a deploy from a git repository. `branches` lists at most the first 200 branches."""

    branch: str
    branches: list[str]
    commit_hash: str
    commit_message: str


async def check_stack_name(call: Call) -> Response:
    """Check whether a stack name is available, and get a suggested domain."""
    name, state = parse_stack_name(call.path["stack_name"]), call.state
    if not (call.reach.holds(name) or call.identity.get_allowed_namespaces(get_read_permission("apps")).holds(name)):
        raise NotFound(f"there is no namespace {name!r} that you can deploy to; a stack has the name of its namespace")
    call.require_permission_in_namespace(name)
    has_settings, domain = state.feature_level >= STACK_SETTINGS, None
    if base := read_settings_section(state.settings, DomainSettings).base:
        names = (f"{make_dns_label(name if number == 1 else f'{name}-{number}')}.{base}" for number in count(1))
        domain = next(each for each in names if each not in state.apps_by_domain and each != get_api_domain(state))
    is_taken = stack_has_workloads_or_source(state, name)
    return Response(
        StackNameAnswer(
            is_taken=is_taken,
            domain=domain,
            has_settings=has_settings,
            has_build_settings=state.feature_level >= BUILD_SETTINGS,
        )
    )


async def inspect_repository(call: Call) -> Response:
    """Preview a deploy from a git repository.

    Returns the branch, build method, ports and missing variables. Nothing is stored. Requires the same permissions as a
    deploy from git. Submodules and Git LFS files are not fetched.
    """
    body = await call.decode_body(RepositoryInspectionBody)
    name = parse_stack_name(call.path["stack_name"])
    for need in (_DEPLOY_PERMISSION, VIEW_ENV):
        call.identity.authorise_in_namespace(need, name)
    raise_for_problems(body.problems())
    images, settings = (
        read_settings_section(call.state.settings, BaseImages),
        load_settings_for_next_deploy(call, name),
    )
    build, kind = body.build.apply_to(settings.build), body.format
    raise_for_problems((f"build.{field}", text) for field, text in build.problems())
    if kind == "auto":
        kind = await _find_build_method(call, name) if build.build_method is None else "dockerfile"
    login = "" if body.repository_secret is None else _read_repository_secret(call, name, body.repository_secret)
    host_keys = parse_host_keys(body.host_key) if body.host_key else []
    # Limit concurrent inspections, because each checkout takes disk space.
    _CHECKOUT_SEMAPHORE.set(readers := _CHECKOUT_SEMAPHORE.get(trio.Semaphore(_MAX_CONCURRENT_CHECKOUTS)))
    with trio.move_on_after(_TIMEOUT_S):
        async with readers:
            folder = Path(await trio.Path(tempfile.mkdtemp(prefix="hivemind-inspection-")).resolve())
            try:
                repository = open_repository(
                    body.repository_url, login, call.deps.urls, host_keys, _accept_host_key, "change `host_key`"
                )
                default, branches = await repository.list_branches(folder)
                branch = body.branch or default
                commit_hash, message = await _check_out_with_size_limit(repository, branch, folder)
                request = InspectionRequest(
                    checkout=str(folder),
                    path=body.path,
                    format=kind,
                    images=images,
                    variables=settings.interpolation_variables,
                    stack=name,
                    build=build,
                )
                found = asdict(await call.deps.inspect_checkout(request))
            except CheckoutFailed as error:
                reason = str(error)
                has_field = reason.startswith("repository_secret:")
                raise InvalidRequest(reason if has_field else f"repository_url: {reason}") from None
            finally:
                with trio.CancelScope(shield=True):
                    await trio.to_thread.run_sync(shutil.rmtree, folder, True)
        found |= {"branch": branch, "commit_hash": commit_hash, "commit_message": message}
        return Response(RepositoryInspection(**found, branches=branches[:_MAX_BRANCHES]))
    raise InvalidRequest(f"repository_url: reading it took longer than {_TIMEOUT_S:g} s; {_TOO_LARGE_HINT}")


async def choose_main_or_default_branch(call: Call, stack: str, spec: PipelineSpec) -> str | None:
    """Return `main` if the repository has that branch, and otherwise its default branch.

    Returns None if the repository cannot be read right now.
    """
    with trio.move_on_after(_BRANCH_TIMEOUT_S):
        try:
            for need in (_DEPLOY_PERMISSION, VIEW_ENV):
                call.identity.authorise_in_namespace(need, stack)
            login = (
                "" if spec.repository_secret is None else _read_repository_secret(call, stack, spec.repository_secret)
            )
            host_keys = parse_host_keys(spec.build_config.host_key) if spec.build_config.host_key else []
            default, branches = await call.deps.list_branches(spec.repository_url, login, host_keys)
        except CheckoutFailed, OSError, InvalidRequest, PermissionDenied, Unavailable:
            # The error is reported later, when the git source is saved or first deployed.
            return None
        return "main" if "main" in branches else default
    return None


async def _find_build_method(call: Call, stack: str) -> StackFormat:
    """Return the build method that the stack already uses, or `auto` if each deploy detects it.

    Raises Unavailable.
    """
    stored = DeployMethodHistory(
        call.state, stack, load_settings_for_next_deploy(call, stack), call.deps.secret_values.open
    )
    try:
        return await trio.to_thread.run_sync(stored.find_current) or "auto"
    except SecretUnavailable as error:
        raise Unavailable(str(error)) from None


def _read_repository_secret(call: Call, stack: str, secret: str) -> str:
    # The caller chooses the git server that receives the secret, so they need permission to read it.
    call.identity.authorise_in_namespace(get_read_permission("secrets"), stack)
    if (row := find_secret(call.state, stack, secret)) is None:
        raise InvalidRequest(f"repository_secret: namespace {stack!r} has no secret {secret!r}")
    try:
        return call.deps.secret_values.open(call.state, row.name, row.version).decode("utf-8-sig").strip()
    except SecretUnavailable as error:
        raise Unavailable(str(error)) from None
    except UnicodeDecodeError:
        raise InvalidRequest(f"repository_secret: expected text in secret {secret!r}") from None


async def _accept_host_key(_host_key: str) -> None:
    """Accept an SSH host key without storing it. The stack's first deploy pins the key."""


async def _discard_git_output(_line: str) -> None:
    """Discard a line of git's output. Only git's final error is reported."""


async def _check_out_with_size_limit(repository: Repository, branch: str, folder: Path) -> tuple[str, str]:
    """Check out `branch` into `folder`, and return the commit's hash and message.

    Raises CheckoutFailed, also if the checkout exceeds `_MAX_CHECKOUT_BYTES`.
    """
    failure = CheckoutFailed(f"it is larger than {_MAX_CHECKOUT_BYTES >> 30} GiB; {_TOO_LARGE_HINT}")

    async def watch_size(scope: trio.CancelScope) -> None:
        while await trio.to_thread.run_sync(_measure_disk_usage, folder) <= _MAX_CHECKOUT_BYTES:  # noqa: ASYNC110
            await trio.sleep(0.5)
        scope.cancel()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(watch_size, nursery.cancel_scope)
        try:
            commit = await repository.check_out(
                branch, None, folder, _discard_git_output, CheckoutOptions(submodules=False, lfs=False)
            )
            return commit.hash, commit.message
        except (CheckoutFailed, OSError) as error:
            failure = CheckoutFailed(str(error))
        finally:
            nursery.cancel_scope.cancel()
    raise failure


def _measure_disk_usage(folder: Path) -> int:
    total = 0
    for place, _, names in os.walk(folder):
        for name in names:
            # Git may rename its temporary files during the scan.
            with suppress(FileNotFoundError):
                total += Path(place, name).lstat().st_blocks * 512
    return total


ROUTES = (
    Route(
        method="GET",
        path="/stacks/{stack_name}/availability",
        access=_DEPLOY_PERMISSION.access,
        permission=_DEPLOY_PERMISSION.permission,
        handler=check_stack_name,
        answer=StackNameAnswer,
        sifted=True,
    ),
    Route(
        method="POST",
        path="/stacks/{stack_name}/inspect",
        access=Access.SELF,
        handler=inspect_repository,
        body=RepositoryInspectionBody,
        answer=RepositoryInspection,
        batchable=False,
        replicated=False,
    ),
)
