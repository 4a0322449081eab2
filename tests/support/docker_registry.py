"""Debian's docker-registry, with basic authentication or with tokens from `tests.support.token_server`.

    with DockerRegistry(tmp_path, tokens=True) as registry:
        registry.put_image("library/base:1")        # busybox; needs no engine and no login
        docker pull {registry.host}/library/base:1  # with an anonymous token, as from Docker Hub

        registry.set_password("ann", "secret")
        registry.put_image("team/web:1")            # only users may pull it

`registry.tokens` says who may do what (`public`, `limits`), and records the requests for tokens (`asked`).

For other machines, `address` is where the registry and its token server listen, and `name` is what clients call them,
if that differs. Engines speak plain HTTP only to loopback, so such registries need `tls`:

    DockerRegistry(folder, tokens=True, tls=True, address=address_of_the_bridge)  # hosts of a lab
    DockerRegistry(folder, tokens=True, tls=True, name="10.0.2.2")                # a guest in qemu's user network

Clients must then trust the file `registry.certificate`. Docker reads it at /etc/docker/certs.d/{registry.host}/ca.crt,
and other programs in the system's store or at $SSL_CERT_FILE.

The registry is a process of its own, which ends with the context. Changed passwords are valid at once.
"""

import ctypes
import gzip
import hashlib
import json
import os
import secrets
import shutil
import socket
import ssl
import subprocess
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from types import TracebackType
from typing import Any, Self

import httpx2

from runtime.engine.docker_api import Docker
from tests.support.addresses import free_port
from tests.support.images import busybox_config, busybox_layer, image_archive
from tests.support.token_server import TokenServer, write_certificate

PROGRAM = "docker-registry"
_START_S = 60.0
_OCI = "application/vnd.oci.image"


class DockerRegistry:
    """The context is entered when the registry accepts connections.

    Attributes:
        host: ``NAME:PORT``, with which the names of its images begin.
        certificate: the PEM file that clients trust if `tls` is set.
    """

    def __init__(
        self, folder: Path, *, tokens: bool = False, address: str = "127.0.0.1", name: str = "", tls: bool = False
    ) -> None:
        self._folder = folder
        self._address, self._name = address, name or address
        self._tls = tls
        self._port = 0
        self._process: subprocess.Popen[bytes] | None = None
        self.passwords: dict[str, str] = {}
        self.tokens = TokenServer(self.passwords, address) if tokens else None
        self.certificate = folder / "registry.pem"
        self.host = ""

    def set_password(self, username: str, password: str) -> None:
        self.passwords[username] = password
        # The registry reads the file again when its time is newer than that of the last one.
        path = self._folder / "htpasswd"
        before_ns = path.stat().st_mtime_ns if path.exists() else 0
        path.write_text("".join(f"{name}:{_bcrypt(word)}\n" for name, word in self.passwords.items()))
        os.utime(path, ns=(max(time.time_ns(), before_ns + 10**9),) * 2)

    async def push(self, docker: Docker, name: str) -> str:
        """Push a new busybox image as `name`, and remove it from the engine. Returns its full name."""
        username, password = next(reversed(self.passwords.items()))
        image, layer = f"{self.host}/{name}", busybox_layer()
        archive = image_archive(image, layer, busybox_config(layer, env={"ID": secrets.token_hex(8)}))
        async with docker.images.import_image(archive) as documents:
            async for _ in documents:
                continue
        async with docker.images.push(image, auth={"username": username, "password": password}) as documents:
            async for _ in documents:
                continue
        await docker.images.delete(image)
        return image

    def put_image(
        self,
        name: str,
        *,
        layer: bytes | None = None,
        command: Sequence[str] = ("/bin/sh",),
        env: Mapping[str, str] = {},
    ) -> str:
        """Store an image as `name` (``team/web:1``), and return its full name. `layer`: its files, or else busybox."""
        layer = layer or busybox_layer()
        config = (f"{_OCI}.config.v1+json", busybox_config(layer, command=command, env=env))
        self.put_artifact(name, config, (f"{_OCI}.layer.v1.tar+gzip", gzip.compress(layer, 1, mtime=0)))
        return f"{self.host}/{name}"

    def put_artifact(self, name: str, config: tuple[str, bytes], *layers: tuple[str, bytes]) -> str:
        """Store an OCI manifest as `name`, and return its digest. Each blob is a media type and the content."""
        repository, _, tag = name.partition(":")
        with self._connect(repository) as client:
            blobs = [_put_blob(client, *each) for each in (config, *layers)]
            kind = f"{_OCI}.manifest.v1+json"
            manifest = {"schemaVersion": 2, "mediaType": kind, "config": blobs[0], "layers": blobs[1:]}
            stored = client.put(f"manifests/{tag}", content=json.dumps(manifest), headers={"Content-Type": kind})
            return stored.raise_for_status().headers["Docker-Content-Digest"]

    def put_variant(self, name: str, tag: str, labels: Mapping[str, str]) -> None:
        """Store the image `name` with other labels under another tag, without uploading its layers again."""
        repository, _, source = name.partition(":")
        kind = f"{_OCI}.manifest.v1+json"
        with self._connect(repository) as client:
            manifest = client.get(f"manifests/{source}", headers={"Accept": kind}).raise_for_status().json()
            config = client.get(f"blobs/{manifest['config']['digest']}").raise_for_status().json()
            config["config"]["Labels"] = dict(labels)
            manifest["config"] = _put_blob(client, manifest["config"]["mediaType"], json.dumps(config).encode())
            client.put(f"manifests/{tag}", json=manifest, headers={"Content-Type": kind}).raise_for_status()

    def put_index(self, name: str, images: Mapping[str, str]) -> None:
        """Store an index as `name`. `images`: by architecture, the digests of manifests in the same repository."""
        repository, _, tag = name.partition(":")
        kind, entries = f"{_OCI}.manifest.v1+json", []
        with self._connect(repository) as client:
            for architecture, digest in images.items():
                size = len(client.get(f"manifests/{digest}", headers={"Accept": kind}).raise_for_status().content)
                platform = {"os": "linux", "architecture": architecture}
                entries.append({"mediaType": kind, "digest": digest, "size": size, "platform": platform})
            index = {"schemaVersion": 2, "mediaType": f"{_OCI}.index.v1+json", "manifests": entries}
            headers = {"Content-Type": f"{_OCI}.index.v1+json"}
            client.put(f"manifests/{tag}", content=json.dumps(index), headers=headers).raise_for_status()

    @contextmanager
    def _connect(self, repository: str) -> Iterator[httpx2.Client]:
        """Yield a client that may push to `repository`."""
        url = f"{'https' if self._tls else 'http'}://{self._address}:{self._port}/v2/{repository}/"
        trusted = ssl.create_default_context(cafile=self.certificate) if self._tls else False
        with httpx2.Client(base_url=url, verify=trusted, trust_env=False, timeout=_START_S) as client:
            if self.tokens is None:
                client.auth = next(iter(self.passwords.items()))
            else:
                client.headers["Authorization"] = f"Bearer {self.tokens.sign([f'repository:{repository}:pull,push'])}"
            yield client

    def __enter__(self) -> Self:
        program = shutil.which(PROGRAM)
        assert program is not None, f"{PROGRAM} is missing; scripts/test --full installs it"
        self._port = free_port(self._address)
        self.host = f"{self._name}:{self._port}"
        self.set_password(secrets.token_hex(4), secrets.token_hex(8))
        http: dict[str, Any] = {"addr": f"{self._address}:{self._port}"}
        key = self._folder / "registry-key.pem"
        if self._tls:
            write_certificate(self.certificate, key, {self._address, self._name})
            http["tls"] = {"certificate": str(self.certificate), "key": str(key)}
        auth: dict[str, Any] = {"htpasswd": {"realm": "test", "path": str(self._folder / "htpasswd")}}
        if self.tokens is not None:
            auth = {
                "token": self.tokens.start(self._folder, self._name, (self.certificate, key) if self._tls else None)
            }
        config = {
            "version": "0.1",
            "log": {"level": "error"},
            "storage": {"filesystem": {"rootdirectory": str(self._folder / "data")}, "delete": {"enabled": True}},
            "http": http,
            "auth": auth,
        }
        path = self._folder / "registry.yml"
        path.write_text(json.dumps(config))  # JSON is also YAML.
        with (self._folder / "registry.log").open("wb") as log:
            self._process = subprocess.Popen([program, "serve", str(path)], stdout=log, stderr=log)
        try:
            self._wait_until_it_listens()
        except BaseException:
            self.__exit__(None, None, None)
            raise
        return self

    def _wait_until_it_listens(self) -> None:
        deadline_s = time.monotonic() + _START_S
        while True:
            try:
                socket.create_connection((self._address, self._port)).close()
                return
            except ConnectionRefusedError:
                assert self._process is not None
                ended = self._process.poll() is not None or time.monotonic() > deadline_s
                assert not ended, (self._folder / "registry.log").read_text()
                time.sleep(0.02)

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.stop()
        if self.tokens is not None:
            self.tokens.close()

    def stop(self) -> None:
        if self._process is not None:
            self._process.terminate()
            self._process.wait()


def _put_blob(client: httpx2.Client, media_type: str, content: bytes) -> dict[str, object]:
    digest = f"sha256:{hashlib.sha256(content).hexdigest()}"
    upload = httpx2.URL(client.post("blobs/uploads/").raise_for_status().headers["Location"])
    client.put(upload.copy_merge_params({"digest": digest}), content=content).raise_for_status()
    return {"mediaType": media_type, "digest": digest, "size": len(content)}


def _bcrypt(password: str) -> str:
    """The only hash that the registry accepts. The standard library lacks it."""
    library = ctypes.CDLL("libcrypt.so.1")
    library.crypt.restype = ctypes.c_char_p
    salt = "".join(secrets.choice("abcdefghijklmnopqrstuvwxyz") for _ in range(21))
    hashed = library.crypt(password.encode(), f"$2b$04${salt}u".encode())
    return bytes(hashed).decode()
