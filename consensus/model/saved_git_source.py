"""The git repository that a stack followed at a recovery point, and the command that reconnects it.

A restore does not create the pipeline itself. It would act on behalf of its former owner, and its first poll would
replace the restored code with the newest commit.
"""

from msgspec import Struct
from msgspec.structs import replace

from consensus.model.commit_status import CommitStatus
from consensus.model.pipeline import FIRST_POLL_INTERVAL, Pipeline, PipelineSpec
from consensus.model.pipeline_stack import PipelineStack, StackFormat


class SavedGitSource(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The settings of a stack's pipeline that `stack deploy` has flags for. Variables are saved with the stack.

    Attributes:
        repository_url: empty in recovery points of versions before 0.9.0, which did not record it.
        omitted: the names of the pipeline's other settings that were in use, such as `test_config`.
    """

    repository_url: str = ""
    repository_secret: str = ""
    host_key: str = ""
    branch: str = ""
    path: str = ""
    format: StackFormat = "auto"
    files: tuple[str, ...] = ()
    profiles: tuple[str, ...] = ()
    watch_paths: tuple[str, ...] = ()
    poll_interval: str = ""
    has_webhook: bool = False
    commit_status: CommitStatus | None = None
    omitted: tuple[str, ...] = ()

    def make_reconnect_command(self, stack: str) -> tuple[str, ...]:
        """Return the CLI arguments that connect `stack` to the repository. `URL` stands for an unknown one."""
        status = self.commit_status
        flags = [
            ("--repository", self.repository_url or "URL"),
            ("--branch", self.branch),
            ("--repository-secret", self.repository_secret),
            ("--host-key", self.host_key),
            ("--path", self.path),
            ("--type", "" if self.format == "auto" else self.format),
            *(("-f", each) for each in self.files),
            *(("--profile", each) for each in self.profiles),
            *(("--watch-path", each) for each in self.watch_paths),
            ("--poll-interval", self.poll_interval),
            ("--commit-status", status and status.type),
            ("--status-secret", status and status.secret),
            ("--status-api-url", status and status.api_url),
        ]
        words = (word for flag, value in flags if value for word in (flag, value))
        return ("stack", "deploy", stack, *words, *("--webhook",) * self.has_webhook)


UNKNOWN_GIT_SOURCE = SavedGitSource(poll_interval=FIRST_POLL_INTERVAL)


def save_git_source(pipeline: Pipeline) -> SavedGitSource:
    spec, config = pipeline.spec, pipeline.spec.stack_config or PipelineStack()
    # A webhook cannot be recreated with its old URL, so the stack polls until a person has entered the new one.
    polls = bool(pipeline.hook) or config.poll_until_webhook
    return SavedGitSource(
        repository_url=spec.repository_url,
        repository_secret=spec.repository_secret or "",
        host_key="\n".join(pipeline.host_keys),
        branch=spec.branch,
        path=config.path,
        format=config.format,
        files=tuple(config.files),
        profiles=tuple(config.profiles),
        watch_paths=tuple(spec.trigger_config.paths),
        poll_interval=str(spec.poll_interval or FIRST_POLL_INTERVAL * polls),
        has_webhook=bool(pipeline.hook),
        commit_status=spec.status_config,
        omitted=(*_list_settings_without_flags(spec), *("previews",) * (config.previews is not None)),
    )


def _list_settings_without_flags(spec: PipelineSpec) -> list[str]:
    default = PipelineSpec(repository_url=spec.repository_url)
    rest = replace(
        spec,
        build_config=replace(spec.build_config, host_key=""),
        trigger_config=replace(spec.trigger_config, paths=[]),
    )
    saved = ("repository_secret", "branch", "poll_interval", "status_config", "stack_config")
    return [
        name for name in spec.__struct_fields__ if name not in saved and getattr(rest, name) != getattr(default, name)
    ]
