"""Decrypt files that SOPS encrypted with age: dotenv, YAML, JSON, and other files as a whole.

SOPS encrypts each value with AES-GCM, using the value's path as associated data. The data key is encrypted with age for
each recipient. An encrypted SHA-512 of all values, in order, detects files that were edited or merged without SOPS.
"""

import base64
import hashlib
import json
import os
import re
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any

from msgspec import Struct, field
lazy import pyrage
lazy from cryptography.exceptions import InvalidTag
lazy from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from consensus.model.secret_references import MIN_SECRET_DIGITS
from hivemind.deploying.errors import InvalidInput
from hivemind.system.secret_files import BadSecretFile, read_secret_file
lazy from hivemind.deploying.sops_documents import decrypt_json, decrypt_yaml, load_yaml

KEY_VARIABLE = "SOPS_AGE_KEY"
_FILE_VARIABLE = "SOPS_AGE_KEY_FILE"
_ENCRYPTED_VALUE = re.compile(r"ENC\[AES256_GCM,data:([^,]*),iv:([^,]+),tag:([^,]+),type:([a-z]+)\]")
_DOTENV = re.compile(rb"^sops_mac=ENC\[AES256_GCM,", re.MULTILINE)
_INI = re.compile(rb"^\[sops\]\s.*^mac *= *ENC\[AES256_GCM,", re.MULTILINE | re.DOTALL)
_TREE = re.compile(rb"""^\s*"?mac"?: *"?ENC\[AES256_GCM,|"mac": ?"ENC\[AES256_GCM,""", re.MULTILINE)
_AGE_KEY = re.compile(r"sops_age__list_([0-9]+)__map_(enc|recipient)")
_MAC_ONLY_ENCRYPTED_PREFIX = bytes.fromhex("8a3fd2ad54ce66527b1034f3d147be0b0b975b3bf44f72c6fdadec8176f27d69")
"""The bytes with which SOPS initialises the checksum if `mac_only_encrypted` is set."""


class Undecryptable(Exception):
    """A file cannot be decrypted. The message gives the reason, and never includes a value."""


class SopsKeyring(Struct, frozen=True):
    """The age keys with which a deploy decrypts SOPS files, and a record of what was decrypted.

    Attributes:
        read_keys: returns keys in age-keygen's format, one per line, or "". It may raise OSError.
        advice: a hint for error messages on how to supply a key.
        on_value: called with each decrypted string, so that logs can redact it.
        decrypted: the (name, value) pairs that `open` has decrypted so far, by file. A file that was encrypted as a
            whole has the name "".
    """

    read_keys: Callable[[], str]
    advice: str
    on_value: Callable[[str], object] = len
    decrypted: dict[Path, list[tuple[str, str]]] = field(default_factory=dict)

    @classmethod
    def from_environment(cls, environment: Mapping[str, str] = os.environ) -> SopsKeyring:
        """Create a keyring from SOPS_AGE_KEY and SOPS_AGE_KEY_FILE."""

        def read_keys() -> str:
            file = environment.get(_FILE_VARIABLE)
            in_file = read_secret_file(Path(file), may_be_empty=True) if file else ""
            return f"{environment.get(KEY_VARIABLE, '')}\n{in_file}"

        return cls(read_keys, f"set {_FILE_VARIABLE} or {KEY_VARIABLE}")

    def open(self, path: Path, data: bytes) -> bytes:
        """Return `data`, the contents of the file `path`, decrypted if SOPS encrypted it. Raises InvalidInput."""
        if b"ENC[AES256_GCM," not in data:
            return data
        try:
            return self._decrypt_if_encrypted(path, data)
        except Undecryptable as error:
            raise InvalidInput(f"{path} is encrypted by SOPS, and {error}") from None
        except BadSecretFile as error:
            raise InvalidInput(f"{_FILE_VARIABLE}: {error}") from None
        except ValueError, TypeError, KeyError, AttributeError, RecursionError:
            raise InvalidInput(f"{path} is encrypted by SOPS, and damaged: try `sops decrypt` on it") from None

    def _decrypt_if_encrypted(self, path: Path, data: bytes) -> bytes:
        data = data.removeprefix(b"\xef\xbb\xbf").replace(b"\r\n", b"\n") if self._is_sops_encrypted(data) else data
        if _DOTENV.search(data):
            return self._decrypt_dotenv(path, data.decode())
        if _INI.search(data):
            raise Undecryptable("in the format INI, which is not read: encrypt it with `--input-type binary`")
        if not _TREE.search(data):
            return data
        is_json = data.lstrip().startswith(b"{")
        documents = [json.loads(data)] if is_json else load_yaml(data)
        if not all(isinstance(each, dict) and "sops" in each for each in documents):
            # This file is not encrypted itself. It only embeds an encrypted file, as a chart's values may.
            return data
        [metadata, *_] = [each.pop("sops") for each in documents]
        cipher = self._make_file_decryptor(metadata)
        whole = documents[0].get("data")
        is_whole = is_json and len(documents[0]) == 1 and isinstance(whole, str) and path.suffix != ".json"
        if is_whole:
            plain = cipher.decrypt_string(whole, "data:")
        else:
            plain = (decrypt_json if is_json else decrypt_yaml)(data, cipher.decrypt_scalar)
        cipher.verify_checksum()
        self.decrypted[path] = [("" if is_whole else key, text) for key, text in cipher.opened]
        return plain

    @staticmethod
    def _is_sops_encrypted(data: bytes) -> bool:
        return any(pattern.search(data) for pattern in (_DOTENV, _INI, _TREE))

    def _decrypt_dotenv(self, path: Path, text: str) -> bytes:
        lines = (line.partition("=") for line in text.split("\n") if line and line[0] != "#")
        pairs = [(name, value.replace("\\n", "\n")) for name, _, value in lines]
        metadata: dict[str, Any] = {name[5:]: value for name, value in pairs if name.startswith("sops_")}
        recipients: dict[str, dict[str, str]] = {}
        for name, value in pairs:
            if found := _AGE_KEY.fullmatch(name):
                recipients.setdefault(found[1], {})[found[2]] = value
        cipher = self._make_file_decryptor({**metadata, "age": list(recipients.values())})
        opened = [
            (name, cipher.decrypt_string(value, f"{name}:")) for name, value in pairs if not name.startswith("sops_")
        ]
        cipher.verify_checksum()
        self.decrypted[path] = cipher.opened
        return "".join(name + "=" + value.decode().replace("\n", "\\n") + "\n" for name, value in opened).encode()

    def _make_file_decryptor(self, metadata: Mapping[str, Any]) -> _FileDecryptor:
        if not (entries := metadata.get("age")):
            raise Undecryptable("not with age alone: other kinds of keys, and groups of keys, are not read")
        lines = [line.strip() for line in self.read_keys().splitlines()]
        try:
            keys = [pyrage.x25519.Identity.from_str(line) for line in lines if line and line[0] != "#"]
        except pyrage.IdentityError:
            raise Undecryptable(f"its key is unreadable: expected lines AGE-SECRET-KEY-1…; {self.advice}") from None
        own = {str(key.to_public()) for key in keys}
        entry = next((each for each in entries if each["recipient"] in own), None)
        if entry is None:
            recipients = ", ".join(str(each["recipient"])[:80] for each in entries[:3])
            raise Undecryptable(f"{'no key fits' if keys else 'needs the key of'} {recipients}: {self.advice}")
        armour = entry["enc"].strip().splitlines()
        try:
            return _FileDecryptor(
                pyrage.decrypt(base64.b64decode("".join(armour[1:-1])), keys), metadata, self.on_value
            )
        except pyrage.DecryptError as error:
            raise ValueError from error


class _FileDecryptor:
    """Decrypts the values of one file, in order, while computing its checksum.

    Methods raise Undecryptable, or ValueError if the file is corrupt.
    """

    def __init__(self, key: bytes, metadata: Mapping[str, Any], on_value: Callable[[str], object]) -> None:
        self._aes, self._metadata, self._on_value = AESGCM(key), metadata, on_value
        self._sums_all = str(metadata.get("mac_only_encrypted")).lower() != "true"
        self._sum = hashlib.sha512(b"" if self._sums_all else _MAC_ONLY_ENCRYPTED_PREFIX)
        self.opened: list[tuple[str, str]] = []

    def decrypt_scalar(self, value: str, path: str) -> tuple[str, bytes] | None:
        """Add a scalar to the checksum, and return its type and plaintext, or None if it is not encrypted.

        `path` is the sequence of keys that leads to it, each followed by a colon.
        """
        if (found := _ENCRYPTED_VALUE.fullmatch(value)) is None:
            if self._sums_all:
                self._sum.update(value.encode(errors="surrogateescape"))
            return None
        if (kind := found[4]) == "comment":
            return kind, b""
        plain = self._decrypt_value(value, path)
        self._sum.update(plain)
        text = plain.decode(errors="replace")
        if kind == "str" or (kind in ("int", "float") and len(text) >= MIN_SECRET_DIGITS):
            self._on_value(text)
            self.opened.append((path.removesuffix(":"), text))
        return kind, plain

    def decrypt_string(self, value: str, path: str) -> bytes:
        """Return the plaintext of a string that may or may not be encrypted."""
        opened = self.decrypt_scalar(value, path)
        return value.encode() if opened is None else opened[1]

    def verify_checksum(self) -> None:
        if (
            self._decrypt_value(self._metadata["mac"], self._metadata["lastmodified"])
            != self._sum.hexdigest().upper().encode()
        ):
            raise Undecryptable("was changed without it, as by a merge: `sops edit --ignore-mac` seals it again")

    def _decrypt_value(self, value: str, path: str) -> bytes:
        if (found := _ENCRYPTED_VALUE.fullmatch(value)) is None:
            raise ValueError("not a sealed value")
        data, nonce, tag = map(base64.b64decode, found.groups()[:3])
        try:
            return self._aes.decrypt(nonce, data + tag, path.encode())
        except InvalidTag:
            raise Undecryptable(f"the value at {path.removesuffix(':')!r} was changed or moved without it") from None
