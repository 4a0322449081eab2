"""The errors of container engines.

    EngineError
    ├── EngineUnavailable      temporary: no response, a broken connection, or the engine is stopping
    ├── EngineBusy             temporary: the engine failed to process the request (status 5xx)
    ├── ImageNotFound          neither on the engine nor in its registry
    ├── ImageInUse             a container uses the image
    ├── ForeignImage           the image exists, but for another architecture
    ├── ImagePullFailed        temporary: the pull failed
    ├── RegistryRefused        the registry requires other credentials, or denies access
    ├── LoginUnavailable       temporary: the registry credentials cannot be read
    ├── ContainerNotFound
    ├── ContainerNotRunning    exec, kill or stats on a container that is not running
    │   └── ContainerPaused    a person has paused it
    ├── ContainerRunning       removing a running container without force
    ├── VolumeNotFound
    ├── VolumeInUse
    ├── NameConflict           the name is taken by another container
    ├── NoSuchFile             the container has no file or directory with this path
    ├── PathNotFound           a host path that the container mounts does not exist
    └── InvalidSpec            the engine will never accept this spec

If `temporary` is true, the same request may succeed later. Otherwise the spec must change, or a person must act. The
message is the engine's error text, if there is any.
"""

from typing import ClassVar


class EngineError(Exception):
    """The base of all engine errors. `str()` is a message for the user."""

    temporary: ClassVar[bool] = False


class EngineUnavailable(EngineError):
    """The engine did not respond, or its connection broke."""

    temporary: ClassVar[bool] = True


class EngineBusy(EngineError):
    """The engine failed to process the request (Docker: status 5xx). A retry may succeed."""

    temporary: ClassVar[bool] = True


class ImageNotFound(EngineError):
    """The image is neither on the engine nor in its registry."""


class ImageInUse(EngineError):
    """A container uses the image."""


class ForeignImage(EngineError):
    """The image is for an architecture that this machine cannot run."""

    def __init__(self, image: str, architecture: str, machine: str) -> None:
        super().__init__(f"image {image} is made for {architecture}, and this machine is {machine}")
        self.architecture = architecture
        self._arguments = (image, architecture, machine)

    def __reduce__(self) -> tuple[type[ForeignImage], tuple[str, str, str]]:
        """Support copying, because each caller that shares a pull raises its own copy of the error."""
        return type(self), self._arguments


class ImagePullFailed(EngineError):
    """The pull failed, because of the network, the registry or credentials."""

    temporary: ClassVar[bool] = True


class RegistryRefused(EngineError):
    """The registry denies access to the image with these credentials, or without any."""


class LoginUnavailable(EngineError):
    """The registry credentials cannot be read: their secret is damaged, or the program that issues them failed."""

    temporary: ClassVar[bool] = True


class ContainerNotFound(EngineError):
    """No container has this id or name."""


class ContainerNotRunning(EngineError):
    """The container exists, but does not run."""


class ContainerPaused(ContainerNotRunning):
    """A person has paused the container with the engine's own command."""


class ContainerRunning(EngineError):
    """The operation requires a stopped container, but the container runs."""


class VolumeNotFound(EngineError):
    """No volume has this name."""


class VolumeInUse(EngineError):
    """A container still mounts the volume."""


class NameConflict(EngineError):
    """Another container has this name."""


class NoSuchFile(EngineError):
    """The container has no file or directory with this path."""


class PathNotFound(EngineError):
    """A bind mount's source, `path`, does not exist on the engine's machine."""

    def __init__(self, path: str) -> None:
        super().__init__(f"{path} does not exist")
        self.path = path


class InvalidSpec(EngineError):
    """The engine rejects the spec; a retry cannot succeed."""
