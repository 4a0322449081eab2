"""Load and save CLI contexts: the server, token and pinned CA of each cluster that the user logged in to.

They are stored in ~/.hivemind/contexts.json. The current context's token is also written to ~/.hivemind/token, for
other clients.
"""

from collections.abc import Sequence
from pathlib import Path
from urllib.parse import urlsplit

import click
import msgspec
from msgspec import Struct
from msgspec.structs import replace

lazy from consensus.atomic_files import open_private_replacement

_API_PORT = 4483


class Context(Struct, frozen=True):
    """The saved connection settings for one cluster.

    Attributes:
        server: comma-separated node URLs, as the user typed them.
        token: the API token, or None after a logout.
        ca: the pinned CA certificate (PEM). If set, all requests use TLS, regardless of the scheme in `server`.
        nodes: the URLs of nodes to fail over to if `server` is down, as recorded at login.
    """

    server: str
    token: str | None = None
    ca: str | None = None
    nodes: tuple[str, ...] = ()


class Contexts(Struct, frozen=True):
    """All saved contexts, by name. `current` is None if the current context was removed."""

    current: str | None = None
    contexts: dict[str, Context] = {}

    @property
    def server(self) -> str | None:
        context = None if self.current is None else self.contexts.get(self.current)
        return None if context is None else context.server


def get_token_path() -> Path:
    return Path.home() / ".hivemind/token"


def _get_contexts_path() -> Path:
    return Path.home() / ".hivemind/contexts.json"


def read_saved_token() -> str | None:
    try:
        return get_token_path().read_text("utf-8").strip() or None
    except FileNotFoundError:
        return None


def load_contexts() -> Contexts:
    """Load the saved contexts. Raises click.UsageError if the file is damaged."""
    try:
        return msgspec.json.decode(_get_contexts_path().read_bytes(), type=Contexts)
    except FileNotFoundError:
        return Contexts()
    except msgspec.MsgspecError as error:
        raise click.UsageError(f"{_get_contexts_path()}: {error}; repair or delete the file") from error


def save_login(name: str | None, server: str, token: str, ca: str | None, nodes: Sequence[str] = ()) -> None:
    """Save a context and make it current. Its name defaults to the server's host name."""
    name = name or _get_host(server)
    saved = load_contexts()
    _save_contexts_and_token(Contexts(name, {**saved.contexts, name: Context(server, token, ca, tuple(nodes))}))


def pin_ca(context: Context, ca: str) -> None:
    """Pin the CA certificate `ca` (PEM) in a saved context."""
    saved = load_contexts()
    pinned = {name: replace(each, ca=ca) if each == context else each for name, each in saved.contexts.items()}
    _write_private_file(
        _get_contexts_path(), msgspec.json.format(msgspec.json.encode(replace(saved, contexts=pinned)), indent=2)
    )


def forget_current_token() -> None:
    """Forget the token of the current context."""
    saved = load_contexts()
    if saved.current in saved.contexts:
        context = replace(saved.contexts[saved.current], token=None)
        saved = replace(saved, contexts={**saved.contexts, saved.current: context})
    _save_contexts_and_token(saved)


def set_current(name: str) -> None:
    """Make `name` the current context. Raises click.UsageError if there is no such context."""
    saved = load_contexts()
    get_context(saved, name)
    _save_contexts_and_token(replace(saved, current=name))


def remove(name: str) -> None:
    """Remove a context. Raises click.UsageError if there is no such context."""
    saved = load_contexts()
    get_context(saved, name)
    others = {other: context for other, context in saved.contexts.items() if other != name}
    if saved.current != name:
        _write_private_file(_get_contexts_path(), msgspec.json.encode(replace(saved, contexts=others)))
    else:
        _save_contexts_and_token(Contexts(None, others))


def get_context(saved: Contexts, name: str) -> Context:
    """Return the context with this name. Raises click.UsageError."""
    if name not in saved.contexts:
        raise click.UsageError(f"there is no context {name!r}; there are: {', '.join(saved.contexts) or 'none'}")
    return saved.contexts[name]


def _get_host(server: str) -> str:
    url = urlsplit(server.partition(",")[0].strip())
    return url.netloc.removesuffix(f":{_API_PORT}")


def _save_contexts_and_token(contexts: Contexts) -> None:
    """Write the contexts file, and update or delete the token file to match the current context."""
    context = None if contexts.current is None else contexts.contexts.get(contexts.current)
    _write_private_file(_get_contexts_path(), msgspec.json.format(msgspec.json.encode(contexts), indent=2))
    if context is None or context.token is None:
        get_token_path().unlink(missing_ok=True)
    else:
        _write_private_file(get_token_path(), f"{context.token}\n".encode())


def _write_private_file(path: Path, data: bytes) -> None:
    path.parent.mkdir(mode=0o700, exist_ok=True)
    with open_private_replacement(path) as file:
        file.write(data)
