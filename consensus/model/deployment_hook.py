"""Hooks: commands that a deployment runs once, before or after its changes."""

from collections.abc import Iterator
from typing import Annotated

from msgspec import Meta, Struct, field

from consensus.model.image import Architectures, Digest, digest_problems
from consensus.model.image_and_env_validation import env_problems, image_problems
from consensus.model.job_run import RunPolicy
from consensus.model.sizes_and_durations import Duration, duration_problems, duration_s


class Hook(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, omit_defaults=True):
    """A command that a deployment runs in its own container, alongside the replicas.

    It gets the new spec's environment and volumes. A `rollback` hook uses the old spec.

    Attributes:
        command: a shell string or an argument list.
        image: by default the app's new image; for `rollback`, its old one.
        image_digest: the digest of `image`, as for an app.
        image_architectures: the architectures of `image`, as for an app.
        env: additional environment variables.
        timeout: for all attempts together; by default there is no limit.
        retries: the number of retries.
    """

    command: Annotated[str, Meta(min_length=1)] | Annotated[list[str], Meta(min_length=1)]
    image: Annotated[str, Meta(min_length=1, max_length=512)] | None = None
    image_digest: Digest = ""
    image_architectures: Architectures = field(default_factory=list)
    env: dict[str, str] = field(default_factory=dict)
    timeout: Duration | None = None
    retries: Annotated[int, Meta(ge=0, le=100)] = 0

    @property
    def argv(self) -> list[str]:
        return ["/bin/sh", "-c", self.command] if isinstance(self.command, str) else self.command

    @property
    def policy(self) -> RunPolicy:
        timeout_s = None if self.timeout is None else duration_s(self.timeout)
        return RunPolicy(backoff_limit=self.retries, retry_delay_s=1.0, timeout_s=timeout_s)


class Hooks(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, omit_defaults=True):
    """The commands that a deployment runs before its changes, after them, and after a rollback.

    If `pre` or `post` fails, the deployment fails. A failed `rollback` is only reported.

    Attributes:
        pre: runs before the first replica changes.
        post: runs after all replicas have changed.
        rollback: runs after a rollback has restored all replicas.
    """

    pre: Hook | None = None
    post: Hook | None = None
    rollback: Hook | None = None

    def get_by_name(self, name: str) -> Hook | None:
        """Return the hook named `pre`, `post` or `rollback`, or None if it is not set."""
        hook: Hook | None = getattr(self, name)
        return hook

    def problems(self) -> Iterator[tuple[str, str]]:
        for name in self.__struct_fields__:
            hook = self.get_by_name(name)
            if hook is not None:
                for path, text in duration_problems(hook, ("timeout",), positive=("timeout",)):
                    yield f"{name}.{path}", text
                yield from env_problems(f"{name}.env", hook.env)
                if hook.image is not None:
                    yield from image_problems(f"{name}.image", hook.image)
                yield from ((f"{name}.{path}", text) for path, text in digest_problems(hook))
