"""CI/CD pipelines, which build, test and deploy an app or a stack from a git repository.

Each execution of a pipeline is a run (pipeline_run.py).
"""

import re
from collections.abc import Iterator
from typing import Annotated

from msgspec import Meta, Struct, field
from msgspec.structs import replace

from consensus.model.address_validation import url_problems
from consensus.model.app_spec import MAX_REPLICAS
from consensus.model.commit_status import CommitStatus
from consensus.model.image_and_env_validation import image_problems
from consensus.model.moment import Moment
from consensus.model.namespace import DEFAULT, Name, strip_namespace
from consensus.model.ownership import AuthorRights, Person
from consensus.model.pipeline_cache import PipelineCache
from consensus.model.pipeline_run import Commit
from consensus.model.pipeline_stack import DeployedCommit, IgnoredFile, PipelineStack, escape_path_as_pattern
from consensus.model.pipeline_step import (
    Command,
    PipelineStep,
    find_repo_path_problems,
    step_problems,
    variable_problems,
)
from consensus.model.pipeline_trigger import PipelineTriggers
from consensus.model.preview import PreviewLink
from consensus.model.sizes_and_durations import Duration, duration_problems, duration_s
from consensus.model.ssh import (
    PinnedHostKey,
    looks_like_ssh_address,
    parse_host_keys,
    parse_ssh_address,
    ssh_address_problems,
)
from consensus.model.update_strategy import ABTesting, Strategy

MIN_POLL_S = 10.0
Path = Annotated[str, Meta(min_length=1, max_length=1024)]
Url = Annotated[str, Meta(min_length=1, max_length=2048)]


class PipelineBuild(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, omit_defaults=True):
    """The build settings of a pipeline.

    Attributes:
        build_command: a shell command that runs in `docker_image`, in the repository's directory.
        docker_image: the image in which commands run, unless their step has its own image.
        build_args: environment variables for all commands, also passed to the Dockerfile as build arguments.
        dockerfile: the path of the Dockerfile in the repository.
        submodules: whether to fetch submodules; otherwise their directories are empty.
        lfs: whether to fetch Git LFS files; otherwise they contain only pointers.
        host_key: the SSH server's public keys, one per line. By default, the key seen at the first connection is
            trusted.
    """

    build_command: Command = ""
    docker_image: Annotated[str, Meta(max_length=512)] = ""
    build_args: dict[str, str] = field(default_factory=dict)
    dockerfile: Path = "Dockerfile"
    submodules: bool = True
    lfs: bool = True
    host_key: Annotated[str, Meta(max_length=16_384)] = ""


class PipelineDeployment(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, omit_defaults=True):
    """How a pipeline deploys the built image. An existing app keeps all its other settings.

    Attributes:
        strategy: the update strategy; by default the app's own.
        environment: the value of the app's label ``environment``.
        replicas: by default the app's current number of replicas, or 1 for a new app.
        app: the app's name; by default the pipeline's name.
    """

    strategy: Strategy | None = None
    environment: Annotated[str, Meta(max_length=63)] = ""
    replicas: Annotated[int, Meta(ge=1, le=MAX_REPLICAS)] | None = None
    app: Name | None = None


class PipelineTests(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, omit_defaults=True):
    """How to test the repository after the build.

    Attributes:
        reports_path: a JUnit report, or a directory with reports.
        timeout_seconds: the time limit for `test_command`; by default 30 minutes.
    """

    test_command: Command = ""
    reports_path: Annotated[str, Meta(max_length=1024)] = ""
    timeout_seconds: Annotated[int, Meta(ge=1, le=86_400)] = 1800


class PipelineRuns(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, omit_defaults=True):
    """The time and history limits for a pipeline's runs.

    Attributes:
        timeout: the limit for all steps before the deployment, which has its own timeout.
        history: how many runs are kept, with their logs.
    """

    timeout: Duration = "6h"
    history: Annotated[int, Meta(ge=1, le=200)] = 50


FIRST_POLL_INTERVAL = "1m"
"""The poll interval of a stack that polls its repository until a webhook is set up."""
FALLBACK_POLL_S = 300.0


class PipelineSpec(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, omit_defaults=True):
    """The configuration of a pipeline.

    Attributes:
        repository_url: the git repository, such as ``https://github.com/user/repo`` or ``git@host:user/repo``.
        repository_secret: the name of a secret with an access token, ``user:password``, or a private SSH key.
        poll_interval: how often to poll for a new commit or tag, such as ``5m``; by default never.
        trigger_config: the events that start a run; by default all pushes to the branch.
        steps: commands that run in containers, in order. `build_command` and `test_command` are shorthand for two
            steps.
        cache_config: directories that persist between runs.
        run_config: how long a run may take, and how many runs are kept.
        deployment_config: how to deploy the image. If omitted, the image is not deployed.
        webhook_url: receives a POST request when a run starts and when it ends.
        webhook_secret: the name of a secret that signs these requests, as GitHub signs webhooks.
        status_config: if set, the status of each built commit is reported to the git server.
        stack_config: if set, the pipeline deploys the stack of the same name from files in the repository.
    """

    repository_url: Url
    repository_secret: Name | None = None
    branch: Annotated[str, Meta(min_length=1, max_length=255)] = "main"
    poll_interval: Duration | None = None
    trigger_config: PipelineTriggers = PipelineTriggers()
    build_config: PipelineBuild = PipelineBuild()
    deployment_config: PipelineDeployment | None = None
    test_config: PipelineTests = PipelineTests()
    run_config: PipelineRuns = PipelineRuns()
    steps: Annotated[list[PipelineStep], Meta(max_length=100)] = field(default_factory=list)
    cache_config: PipelineCache = PipelineCache()
    webhook_url: Annotated[str, Meta(max_length=2048)] = ""
    webhook_secret: Name | None = None
    status_config: CommitStatus | None = None
    stack_config: PipelineStack | None = None

    def problems(self) -> Iterator[tuple[str, str]]:
        """Yield (field path, message) for each validation error that the type annotations cannot catch."""
        yield from self._repository_problems()
        if not is_valid_git_ref(self.branch):
            yield "branch", f"expected the name of a branch, got {self.branch!r}"
        unreadable = list(duration_problems(self, ("poll_interval",), positive=("poll_interval",)))
        yield from unreadable
        if not unreadable and self.poll_interval is not None and duration_s(self.poll_interval) < MIN_POLL_S:
            yield "poll_interval", f"expected at least {MIN_POLL_S:g}s, got {self.poll_interval}"
        yield from ((f"trigger_config.{name}", text) for name, text in self.trigger_config.problems())
        runs = duration_problems(self.run_config, ("timeout",), positive=("timeout",))
        yield from ((f"run_config.{name}", text) for name, text in runs)
        yield from self._build_problems()
        if self.webhook_url:
            yield from _url_problems("webhook_url", self.webhook_url, ("https", "http"))
        elif self.webhook_secret is not None:
            yield "webhook_url", "required with webhook_secret"
        yield from self._commit_status_problems()
        if self.stack_config is not None:
            yield from ((f"stack_config.{name}", text) for name, text in self.stack_config.problems())
            if self.deployment_config is not None:
                yield "deployment_config", "expected none with stack_config: the files of the stack describe its apps"
            shared = "stack_config.previews.variables_secret"
            if shared in self.secrets and [*self.secrets.values()].count(self.secrets[shared]) > 1:
                yield shared, "expected a secret that the stack itself does not use: each pull request can read it"
        config = self.deployment_config
        if config is not None and config.strategy is not None:
            if isinstance(config.strategy, ABTesting):
                yield "deployment_config.strategy.type", "expected another one than ab-testing, which names its images"
            yield from ((f"deployment_config.strategy.{name}", text) for name, text in config.strategy.problems())

    def _repository_problems(self) -> Iterator[tuple[str, str]]:
        if looks_like_ssh_address(self.repository_url):
            yield from ssh_address_problems("repository_url", self.repository_url)
            if self.repository_secret is None:
                yield "repository_secret", "required with an SSH address: `hivemind secret keygen` makes a deploy key"
        elif self.repository_url.lower().startswith("https://"):
            yield from _url_problems("repository_url", self.repository_url, ("https",))
        else:
            yield "repository_url", "expected a URL that begins with https://, or an SSH address such as git@HOST:PATH"
        if self.build_config.host_key:
            try:
                parse_host_keys(self.build_config.host_key)
            except ValueError as error:
                yield "build_config.host_key", str(error)

    def _build_problems(self) -> Iterator[tuple[str, str]]:
        build, test = self.build_config, self.test_config
        short_forms = {"build_config.build_command": build.build_command, "test_config.test_command": test.test_command}
        if build.docker_image:
            yield from image_problems("build_config.docker_image", build.docker_image)
        elif any(short_forms.values()):
            what = next(name for name, command in short_forms.items() if command)
            yield "build_config.docker_image", f"required with {what}, which runs in it"
        yield from variable_problems("build_config.build_args", build.build_args)
        yield from find_repo_path_problems("build_config.dockerfile", build.dockerfile)
        yield from find_repo_path_problems("test_config.reports_path", test.reports_path)
        if test.reports_path and not test.test_command:
            yield "test_config.test_command", "required with reports_path"
        yield from step_problems(self.steps, build.docker_image)
        yield from ((f"cache_config.{name}", text) for name, text in self.cache_config.problems())
        for name, command in short_forms.items() if self.steps else ():
            if command:
                yield name, "expected none with steps: it is the short form of a step"

    def _commit_status_problems(self) -> Iterator[tuple[str, str]]:
        status = self.status_config
        if status is None:
            return
        yield from ((f"status_config.{name}", text) for name, text in status.problems(self.repository_url))
        if status.api_url:
            yield from _url_problems("status_config.api_url", status.api_url, ("https",))
        if status.secret is None and self.repository_secret is None:
            yield "status_config.secret", "required without repository_secret: it has the access token"
        elif status.secret is None and looks_like_ssh_address(self.repository_url):
            yield "status_config.secret", "required with an SSH address: statuses need an access token"

    @property
    def effective_triggers(self) -> PipelineTriggers:
        """The effective triggers: `trigger_config`, with `paths` defaulting to the stack's folder."""
        given = self.trigger_config
        if self.stack_config is None or given.paths or given.tags:
            return given
        return replace(given, paths=self.stack_config.trigger_patterns)

    @property
    def command_steps(self) -> list[PipelineStep]:
        """The command steps: `steps` if set, otherwise steps built from `build_command` and `test_command`."""
        if self.steps:
            return self.steps
        build, test = self.build_config, self.test_config
        found = [PipelineStep(name="build", command=build.build_command)] if build.build_command else []
        if test.test_command:
            timeout, reports = test.timeout_seconds, test.reports_path
            found.append(PipelineStep(name="test", command=test.test_command, timeout=timeout, reports_path=reports))
        return found

    @property
    def images(self) -> list[str]:
        """The images in which the pipeline's commands run."""
        return [step.image or self.build_config.docker_image for step in self.command_steps]

    @property
    def secrets(self) -> dict[str, str]:
        """The names of all secrets that the pipeline uses, keyed by field path."""
        steps = enumerate(self.steps)
        used = {f"steps[{i}].secrets[{k}].name": each.name for i, one in steps for k, each in enumerate(one.secrets)}
        if self.stack_config is not None:
            used |= {f"stack_config.{name}": secret for name, secret in self.stack_config.secrets.items()}
        others = {
            "repository_secret": self.repository_secret,
            "webhook_secret": self.webhook_secret,
            "status_config.secret": None if self.status_config is None else self.status_config.secret,
        }
        return {field: name for field, name in others.items() if name is not None} | used


def _url_problems(name: str, text: str, schemes: tuple[str, ...]) -> Iterator[tuple[str, str]]:
    if re.match("[^/]*//[^/]*@", text):
        yield name, "expected no user and password, which all readers of pipelines could see: use repository_secret"
    else:
        yield from url_problems(name, text, schemes)


def is_valid_git_ref(name: str) -> bool:
    """Return whether `name` is a valid branch or tag name, by the rules of git check-ref-format."""
    parts = name.split("/")
    return (
        not any(char in " ~^:?*[\\" or not char.isprintable() for char in name)
        and not any(part in name for part in ("..", "@{"))
        and not name.startswith("-")
        and not name.endswith(".")
        and name != "@"
        and all(part and not part.startswith(".") and not part.endswith(".lock") for part in parts)
    )


class Pipeline(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A pipeline's stored state.

    Attributes:
        next_number: the number of the next run.
        hook: the id in the incoming webhook's URL, from which the webhook secret is also derived; "" if there is no
            webhook.
        deliveries: the ids of the latest requests to the webhook.
        scheduled_until_s: the latest scheduled time that started a run, in Unix seconds.
        newest: the newest commit on the branch, or the newest tag, for which a run was started.
        author_rights: the lowest permission level among the users who have written the spec since the pipeline's owner
            was set.
        pinned_host_key: the key that the SSH server presented at the first connection.
        owner: the owner of a stack's pipeline. From feature level 5 on, the `Ownership` row takes precedence.
        preview_of: set if the pipeline deploys a pull request's preview. Its spec then tracks the original stack's
            spec.
        deployed: the commit that a stack's pipeline last deployed successfully.
        installed: the commit of a rollback, restore or other deploy that came after `deployed`. The hash is "" if that
            deploy had no commit.
        seen_at_s: when a poll last read the repository, in Unix seconds and accurate to a few minutes; 0 if never.
        poll_error: why the latest polls failed; "" if they succeeded.
        read_paths: the paths outside the stack's folder that its deploys have read; ``.`` means the whole repository.
        ignored_file: a file for a different build method that the stack's last run found and ignored.
        updated_index: see `Moment`.
    """

    name: str
    namespace: str = DEFAULT
    spec: PipelineSpec
    created_at_s: float = 0.0
    updated_at_s: float = 0.0
    next_number: int = 1
    hook: str = ""
    deliveries: list[str] = field(default_factory=list)
    newest: str = ""
    scheduled_until_s: float = 0.0
    author_rights: AuthorRights = "nodes"
    pinned_host_key: PinnedHostKey | None = None
    owner: Person | None = None
    preview_of: PreviewLink | None = None
    deployed: DeployedCommit | None = None
    seen_at_s: float = 0.0
    poll_error: str = ""
    read_paths: tuple[str, ...] = ()
    installed: DeployedCommit | None = None
    ignored_file: IgnoredFile | None = None
    updated_index: int = 0

    @property
    def running_commit(self) -> DeployedCommit | None:
        return self.installed or self.deployed

    @property
    def effective_triggers(self) -> PipelineTriggers:
        """The spec's triggers, extended by `read_paths` unless the user configured the paths explicitly."""
        triggers = self.spec.effective_triggers
        if not (self.read_paths and triggers.paths) or self.spec.trigger_config.paths:
            return triggers
        return replace(
            triggers,
            paths=[] if "." in self.read_paths else [*triggers.paths, *map(escape_path_as_pattern, self.read_paths)],
        )

    @property
    def poll_interval_s(self) -> float | None:
        """The poll interval in seconds, or None if the repository is not polled.

        Stacks poll even if they have a webhook, because webhook calls can get lost.
        """
        if self.spec.poll_interval is not None:
            return duration_s(self.spec.poll_interval)
        if self.is_waiting_for_webhook:
            return duration_s(FIRST_POLL_INTERVAL)
        return FALLBACK_POLL_S if self.hook and self.spec.stack_config is not None and self.newest else None

    @property
    def is_waiting_for_webhook(self) -> bool:
        return not self.hook and self.spec.stack_config is not None and self.spec.stack_config.poll_until_webhook

    def make_image_name(self, commit: Commit) -> str:
        """Return the name under which the image of `commit` is stored."""
        tag = re.sub(r"[^A-Za-z0-9_.-]+", "-", commit.tag or self.spec.branch).lstrip(".-")[:128] or "latest"
        return f"{strip_namespace(self.app)}:{tag}"

    @property
    def secret_namespace(self) -> str:
        """The namespace in which the spec's secrets are looked up.

        A preview's secrets stay in the original stack's namespace, where the pull request's files cannot access them.
        """
        return self.namespace if self.preview_of is None else self.preview_of.stack

    @property
    def host_keys(self) -> list[str]:
        """The accepted host keys of the SSH server. Empty for HTTPS, and until a key is configured or pinned."""
        address, pinned = parse_ssh_address(self.spec.repository_url), self.pinned_host_key
        if address is not None and self.spec.build_config.host_key:
            return parse_host_keys(self.spec.build_config.host_key)
        return [pinned.key] if address is not None and pinned is not None and pinned.server == address.server else []

    @property
    def app(self) -> str:
        """The name of the app that the pipeline deploys, without a namespace."""
        config = self.spec.deployment_config
        return (config.app if config is not None else None) or strip_namespace(self.name)

    @property
    def last_update(self) -> Moment:
        return Moment(self.updated_at_s, self.updated_index)
