"""Detects deploy values that are still SOPS ciphertext, which an app would mistake for its real passwords."""

import re
from collections.abc import Iterator

from api.deploy_engine.model.desired_state import DeployNote, DesiredObjects

_CIPHERTEXT = re.compile(r"ENC\[AES256_GCM,data:[A-Za-z0-9+/=]*,iv:[A-Za-z0-9+/=]+,tag:[A-Za-z0-9+/=]+,type:\w+\]")
_REFUSAL = "is ciphertext of SOPS: only whole env files, files of secrets and values of charts are decrypted"
_MAX_REPORTED = 5


def find_sops_ciphertext(wanted: DesiredObjects) -> list[DeployNote]:
    """Return an error note for each variable or secret, up to a limit, whose whole value is SOPS ciphertext.

    Files that only contain some ciphertext are accepted, because an app may run SOPS itself.
    """
    places = [place for place, text in _list_env_and_secret_values(wanted) if _CIPHERTEXT.fullmatch(text)]
    return [DeployNote(place, _REFUSAL, refused=True) for place in places[:_MAX_REPORTED]]


def _list_env_and_secret_values(wanted: DesiredObjects) -> Iterator[tuple[str, str]]:
    for spec in wanted.workloads:
        for container in (spec, *spec.side_containers):
            yield from ((f"{spec.name}: variable {name}", text) for name, text in container.env.items())
    for name, secret in wanted.secrets.items():
        yield f"secret {name}", (secret.content or "").strip()
