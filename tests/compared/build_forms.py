"""Each key of the Compose specification's `build` in each of its forms, with what the image then has in /result."""

import json
import platform
from typing import Any

from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ed25519
from msgspec import Struct

from consensus.model.architecture import normalize_architecture
from tests.support.images import BUSYBOX_IMAGE

KEYS = frozenset({
    "additional_contexts", "args", "cache_from", "cache_to", "context", "dockerfile", "dockerfile_inline",
    "entitlements", "extra_hosts", "isolation", "labels", "network", "no_cache", "no_cache_filter", "platforms",
    "privileged", "provenance", "pull", "sbom", "secrets", "shm_size", "ssh", "tags", "target", "ulimits",
})  # fmt: skip
"""Source: the specification's JSON schema, and compose-go for `no_cache_filter`."""
OWN_PLATFORM = f"linux/{normalize_architecture(platform.machine())}"
FROM = f"FROM {BUSYBOX_IMAGE}"
FILES = {
    ".env": "TOKEN=from-variable\nPASSED=on\n",
    "token.txt": "from-file",
    "id_ed25519": ed25519.Ed25519PrivateKey.generate()
    .private_bytes(serialization.Encoding.PEM, serialization.PrivateFormat.OpenSSH, serialization.NoEncryption())
    .decode(),
    "app/Dockerfile": f"{FROM}\nCOPY word /result\n",
    "app/word": "app",
    "app/sub/Other": f"{FROM}\nRUN echo other > /result\n",
    "app/sub/ä b.txt": "",
    "Outside": f"{FROM}\nCOPY . /c\nRUN ls /c > /result\n",
    "shared/.dockerignore": "lib/ignored\n",
    "shared/lib/word": "shared",
    "shared/lib/ignored": "",
    "shared/unused": "",
}
SECRETS = {"token": {"environment": "TOKEN"}, "file": {"file": "token.txt"}, "unset": {"environment": "UNSET"}}


class Form(Struct, frozen=True):
    """`result` ends with the image's label `word`. `since_api`: older engines ignore the key or lack the syntax."""

    build: Any
    result: str
    service: dict[str, Any] = {}
    since_api: tuple[int, int] = (0, 0)


def inline(dockerfile: str, **keys: Any) -> dict[str, Any]:
    return {"context": "app", "dockerfile_inline": dockerfile.replace("$", "$$"), **keys}


def run(command: str, flags: str = "", **keys: Any) -> dict[str, Any]:
    return inline(f"{FROM}\nARG A=default\nARG PASSED\nRUN {flags} ({command}) > /result", **keys)


def _read_secret(name: str, secrets: list[Any]) -> dict[str, Any]:
    return run(f"cat /run/secrets/{name} && echo .", f"--mount=type=secret,id={name},required", secrets=secrets)


_HOSTS = "grep -w one /etc/hosts"
_SHM = "df -k /dev/shm | awk 'NR == 2 {print $2}'"
_AGENT = "test -S $SSH_AUTH_SOCK && echo agent"
_NEWER = (1, 42)
FORMS = {
    "short": Form("./app", "app"),
    "context": Form({"context": "app"}, "app"),
    "context-omitted": Form({"dockerfile_inline": f"{FROM}\nCOPY app/word /result"}, "app"),
    "dockerfile": Form({"context": "app", "dockerfile": "sub/Other"}, "other"),
    "dockerfile-outside": Form({"context": "app", "dockerfile": "../Outside"}, "Dockerfile sub word"),
    "inline": Form(inline(f"{FROM}\nCOPY . /c\nRUN ls /c > /result"), "Dockerfile sub word"),
    "wildcards": Form(inline(f'{FROM}\nCOPY ["s*/ä *", "w?rd", "/c/"]\nRUN ls /c | wc -l > /result'), "2"),
    "args-map": Form(run("echo $A $PASSED", args={"A": 1, "PASSED": None}), "1 on"),
    "args-list": Form(run("echo $A $PASSED", args=["A=a=b", "PASSED"]), "a=b on"),
    "args-unset": Form(run("echo $A", args=["A"]), "default"),
    "target": Form(inline(f"{FROM} AS one\nRUN echo one > /result\n{FROM}\nRUN false", target="one"), "one"),
    "labels-map": Form(run("true", labels={"word": "map"}), "map"),
    "labels-list": Form(run("true", labels=["word=list", "empty"]), "list"),
    "tags": Form(run("echo tags", tags=["127.0.0.1:9/forms/more:1"]), "tags"),
    "secrets-variable": Form(_read_secret("token", ["token"]), "from-variable."),
    "secrets-file": Form(_read_secret("file", ["file"]), "from-file."),
    "secrets-long": Form(_read_secret("other", [{"source": "file", "target": "other", "mode": "0440"}]), "from-file."),
    "secrets-unset": Form(_read_secret("unset", ["unset"]), "."),
    "secrets-not-granted": Form(run("cat /s 2>/dev/null; echo .", "--mount=type=secret,id=token,dst=/s"), "."),
    "ssh-list": Form(run(_AGENT, "--mount=type=ssh,required", ssh=["default=./id_ed25519"]), "agent"),
    "ssh-map": Form(run(_AGENT, "--mount=type=ssh,id=git,required", ssh={"git": "./id_ed25519"}), "agent"),
    "contexts-folder": Form(
        inline(f"{FROM}\nCOPY --from=lib lib /c\nRUN cat /c/* > /result && ls /c >> /result",
               additional_contexts={"lib": "./shared"}),
        "sharedword",
    ),
    "contexts-mounted": Form(
        run("ls /m", "--mount=from=lib,target=/m", additional_contexts=["lib=shared", "unused=app"]), "lib unused"
    ),
    "contexts-as-base": Form(
        inline(f"FROM lib AS a\n{FROM}\nCOPY --from=a lib/word /result", additional_contexts={"lib": "shared"}),
        "shared",
    ),
    "contexts-image": Form(
        inline("FROM a\nRUN echo image > /result", additional_contexts={"a": f"docker-image://{BUSYBOX_IMAGE}"}),
        "image",
    ),
    "contexts-service": Form(inline("FROM a", additional_contexts={"a": "service:short"}), "app"),
    "extra_hosts-list": Form(run(_HOSTS, extra_hosts=["one=192.0.2.1"]), "192.0.2.1 one"),
    "extra_hosts-colon": Form(run(f"{_HOSTS};", extra_hosts=["one:[2001:db8::1]"]), "2001:db8::1 one"),
    "extra_hosts-map": Form(run(f"{_HOSTS} -h", extra_hosts={"one": "192.0.2.2"}), "192.0.2.2 one"),
    "network-none": Form(run("ls /sys/class/net | grep -c eth || true", network="none"), "0"),
    "network-host": Form(run("echo host", network="host", entitlements=["network.host"]), "host"),
    "shm_size-text": Form(run(_SHM, shm_size="128m"), "131072", since_api=_NEWER),
    "shm_size-number": Form(run(_SHM, shm_size=1048576), "1024", since_api=_NEWER),
    "ulimits-number": Form(run("ulimit -Sn; ulimit -Hn", ulimits={"nofile": 777}), "777 777", since_api=_NEWER),
    "ulimits-both": Form(
        run("ulimit -Sn && ulimit -Hn", ulimits={"nofile": {"soft": 555, "hard": 666}}), "555 666", since_api=_NEWER
    ),
    "no_cache": Form(run("echo fresh", no_cache=True), "fresh"),
    "no_cache_filter": Form(inline(f"{FROM} AS a\nRUN echo a > /result", no_cache_filter=["a"]), "a"),
    "pull": Form(inline("FROM scratch\nCOPY word /result", pull=True), "app"),
    "cache_from": Form(
        run("echo from", cache_from=["127.0.0.1:9/a", "type=registry,ref=127.0.0.1:9/b", "type=local,src=none"]), "from"
    ),
    "cache_to": Form(run("echo to", cache_to=["type=inline"]), "to"),
    "platforms": Form(run("echo listed", platforms=[OWN_PLATFORM]), "listed"),
    "platform-of-service": Form(
        inline("FROM scratch\nARG TARGETARCH\nLABEL word=$TARGETARCH\nCOPY sub/*.txt /result"),
        "s390x",
        {"platform": "linux/s390x"},
    ),
    "switched-off": Form(run("echo off", privileged=False, provenance=False, sbom=False, isolation="default"), "off"),
}  # fmt: skip

REFUSED = {
    "privileged": ({"privileged": True}, "privileged: nodes run no privileged build steps; remove it, or"),
    "insecure": ({"entitlements": ["security.insecure"]}, "entitlements: nodes do not grant security.insecure"),
    "host": ({"entitlements": ["network.host"]}, "entitlements: .* add `network: host`"),
    "agent": ({"ssh": ["default"]}, "ssh: nodes cannot reach your SSH agent; give a key file as default=PATH"),
    "network": ({"network": "backend"}, "network: expected default, host or none"),
    "layout": ({"additional_contexts": {"a": "oci-layout://a"}}, "additional_contexts.a: .*docker-image://"),
    "secret": ({"secrets": ["none"]}, r"secrets\[0\]: the top-level `secrets` has no 'none'"),
}
"""Keys of a build, and the error."""
IGNORED = {
    "cache_from": ["type=gha"],
    "cache_to": ["user/app:cache"],
    "isolation": "hyperv",
    "provenance": "mode=max",
    "sbom": True,
    "platforms": ["linux/amd64", "linux/arm64"],
}
"""The values that get a warning."""


def name_image(project: str, form: str) -> str:
    """The name leads to a closed port of loopback, so that no registry is asked."""
    return f"127.0.0.1:9/{project}/{form.replace('_', '-')}"


def make_files(project: str, forms: dict[str, Form]) -> dict[str, str]:
    """Return a project with a service for each form, of which none runs."""
    services = {
        name.replace("_", "-"): {
            "build": form.build,
            "image": name_image(project, name),
            "deploy": {"replicas": 0},
            **form.service,
        }
        for name, form in forms.items()
    }
    used = [each for form in forms.values() if isinstance(form.build, dict) for each in form.build.get("secrets", ())]
    secrets = {name: item for name, item in SECRETS.items() if name in used}
    return {**FILES, "compose.yaml": json.dumps({"name": project, "services": services, "secrets": secrets})}
