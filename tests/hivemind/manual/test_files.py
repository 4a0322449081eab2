"""Files in the pages are accepted by the commands that read them."""

from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

import pytest
import yaml

from hivemind import config
from hivemind.settings import SETTINGS
from tests.hivemind.cli.test_namespaces import Hivemind, bridge, hivemind, world
from tests.hivemind.manual.shell import PAGES, Block, blocks

__all__ = ["bridge", "hivemind", "world"]
FILES = [block for page in PAGES for block in blocks(page) if block.language in ("yaml", "json")]
TEXTS = {page.stem: page.read_text() for page in PAGES}


def command_of(content: Mapping[str, Any]) -> tuple[str, ...]:
    """The command that reads a file with this content."""
    match set(content):
        case keys if keys >= {"apiVersion", "kind"}:
            return ("apply", "-d", "-f")
        case keys if "services" in keys:
            return ("stack", "deploy", "-d", "-f")
        case keys if keys & {"ingress_rules", "egress_rules"}:
            return ("network-policy", "create", "-f")
        case keys if "max_severity" in keys:
            return ("security-policy", "create", "-f")
        case keys if "repository_url" in keys:
            return ("pipeline", "create", "-f")
        case keys if "email" in keys:
            return ("alert-receiver", "create", "-f")
        case keys if "provider_type" in keys:
            return ("cloud-provider", "create", "-f")
        case keys if "issuer" in keys:
            return ("login-provider", "create", "-f")
        case keys if "until" in keys:
            return ("silence", "create", "-f")
        case keys if "schedule" in keys:
            return ("job", "create", "-f")
        case _:
            return ("app", "deploy", "-d", "-f")


@pytest.mark.parametrize("block", FILES, ids=lambda block: f"{block.page}:{block.line}")
async def test_each_example_file_is_valid(block: Block, hivemind: Hivemind, tmp_path: Path) -> None:
    documents = [each for each in yaml.safe_load_all(block.text) if each]
    file = tmp_path / "file.yaml"
    file.write_text(block.text.replace("…", "x" * 32))
    if set(documents[0]) & {"scrape_configs", "groups"}:
        return  # Prometheus reads it.
    if "Statement" in documents[0]:
        return  # An S3 service reads it.
    if "jobs" in documents[0]:
        return  # GitHub Actions reads it.
    if set(documents[0]) <= {setting.name for setting in SETTINGS}:
        config.load({}, {}, file).validate()
        return
    command = command_of(documents[0])
    if command[0] == "app" and "image" not in documents[0]:
        # A part of a file.
        file.write_text(f"name: web\nimage: web\n{block.text}")
    value = tmp_path / "value"
    value.write_text("value")
    for kind, name in list_used_secrets_and_configs(documents):
        await hivemind(kind, "create", name, str(value))
    if "services" in documents[0]:
        (tmp_path / "nginx.conf").write_text("events {}")
        for name, secret in documents[0].get("secrets", {}).items():
            if secret.get("external"):
                await hivemind("namespace", "create", documents[0]["name"])
                await hivemind("secret", "create", "-n", documents[0]["name"], name, str(value))
        if "build: ." in block.text:
            # The simulated engine builds nothing.
            file.write_text(block.text.replace("build: .", "image: web"))
    for mapping in documents[0].get("mappings", ()):
        for kind in {"group", "tenant"} & set(mapping):
            await hivemind(kind, "create", mapping[kind])
    if "login:" in block.text:
        await hivemind("admin", "config", "set", "domains.api", "hive.example.com")
    result = await hivemind(*command, str(file))
    if result.exit_code != 0:
        # A page may show a file that is refused, together with the message.
        assert f"\n{result.output.strip()}\n" in TEXTS[block.page], result.output


def list_used_secrets_and_configs(content: Any) -> Iterator[tuple[str, str]]:
    """The secrets and config files that an app, a receiver of alerts or the steps of a pipeline use."""
    for document in (part for whole in content for part in (whole, *whole.get("steps", ()))):
        if "provider_type" in document or "issuer" in document:
            yield "secret", document["secret"]
        for route in document.get("routes", ()):
            if "basic_auth" in route:
                yield "secret", route["basic_auth"]
        if "email" in document:
            yield "secret", document["email"]["secret"]
        for field, kind in (("secrets", "secret"), ("configs", "config-file")):
            for use in document.get(field, ()) if "services" not in document else ():
                yield kind, use if isinstance(use, str) else use["name"]
