"""Extra values for a stack's build secrets: managed database passwords, and a digest for the build cache."""

import hmac

import msgspec
from msgspec.structs import replace

from api.deploy_engine.model.database_specs import make_password_mount
from api.deploy_engine.settings.store import load_settings_for_next_deploy
from api.dispatch.call import Call
from api.stacks.source.stored_variables import open_secret
from consensus.model.database_connections import format_password_reference, make_password_reference_name
from consensus.model.secret_references import PREFIX
from consensus.model.stack_build_settings import SECRETS_ARGUMENT
from runtime.engine.image_build import BuildRequest

_NO_PASSWORD = b"not-created-yet"
"""Placeholder password for a database that does not exist yet.

A preview environment's databases are created after its first build. No build can reach a database, so any password
works.
"""


def list_build_database_passwords(call: Call, stack: str) -> list[tuple[str, str]]:
    """Return the database passwords that the stack's build secrets refer to, as (variable name, value) pairs.

    Raises ApiError.
    """
    settings = load_settings_for_next_deploy(call, stack)
    texts = settings.build_secrets.values()
    names = (name for name in settings.databases if any(format_password_reference(name) in text for text in texts))
    found = ((name, open_secret(call, stack, make_password_mount(name).name) or _NO_PASSWORD) for name in names)
    return [
        (make_password_reference_name(name).removeprefix(PREFIX), value.decode(errors="replace"))
        for name, value in found
    ]


def add_secrets_digest(request: BuildRequest, key: bytes) -> BuildRequest:
    """Return the request with the digest of its secrets in `SECRETS_ARGUMENT`, if it has that argument.

    The argument is visible in the image's history. The digest is an HMAC, so guessed secrets cannot be tested against
    it without the cluster's `key`.
    """
    if SECRETS_ARGUMENT not in request.options.args:
        return request
    text = msgspec.json.encode(["build secrets", request.namespace, sorted(request.credentials.secrets.items())])
    args = request.options.args | {SECRETS_ARGUMENT: hmac.digest(key, text, "sha256").hex()[:32]}
    return replace(request, options=replace(request.options, args=args))
