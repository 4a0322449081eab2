"""A seeded generator of a compose project's life: edits of its files and images, each followed by a command."""

import random
from collections.abc import Iterator
from dataclasses import dataclass, field
from itertools import count
from typing import Any

import yaml

REGISTRY_PORT = 5000
EDITS = 5
_SERVER = "mkdir -p /www && echo $SERVICE > /www/index.html && exec httpd -f -p 80 -h /www"


@dataclass
class Step:
    """`files` has all files of the project. `pushed` are the tags that get a new image, before the `commands` run."""

    edit: str
    files: dict[str, str]
    commands: list[list[str]]
    pushed: list[str] = field(default_factory=list)
    domain_of: str = ""


class History:
    def __init__(self, seed: int) -> None:
        self.name = f"h{seed}"
        self.ports = [20000 + 2 * seed, 20001 + 2 * seed]
        self.domain = f"{self.name}.test"
        self._rng, self._numbers = random.Random(seed), count(1)
        self._files = {"app.env": "WORD=#one", "app.conf": "one"}
        self._services: dict[str, dict[str, Any]] = {}
        self._volumes: dict[str, dict[str, str]] = {}
        self._pushed = ["a", "b"]

    def list_steps(self) -> Iterator[Step]:
        for _ in range(2):
            self._add_service()
        first, second = self._services.values()
        first |= {"volumes": [f"{self._add_volume()}:/data"], "ports": [f"{self.ports[0]}:80"]}
        second |= {"volumes": ["./app.conf:/app.conf:ro"], "env_file": [{"path": "app.env", "required": False}]}
        self._move_domain()
        yield self._make_step("first deploy", [self._make_up()])
        edits = [
            *(self._move_tag, self._move_tag, self._change_tag, self._add_service, self._remove_service),
            *(self._rename_service, self._rename_key, self._rename_key, self._rename_volume, self._toggle_profile),
            *(self._move_ports, self._move_domain, self._edit_file, self._remove_file),
        ]
        for number in range(EDITS):
            if number == EDITS - 1 and self._rng.random() < 0.2:
                self._services, self._volumes = {}, {}
                self._add_service()
                yield self._make_step("another project of the same name", [["up", "-d", "--wait"]])
            else:
                edit = self._rng.choice(edits)
                edit()
                commands = self._choose_commands()
                if edit == self._move_domain:
                    # A service whose profile is not chosen keeps its domain, and the deploy is then refused.
                    commands = [each if each[0] == "--profile" else ["--profile", "ops", *each] for each in commands]
                yield self._make_step(edit.__name__.replace("_", " ").strip(), commands)

    def _make_step(self, edit: str, commands: list[list[str]]) -> Step:
        services = {name: {**keys, "environment": {"SERVICE": name}} for name, keys in self._services.items()}
        text = yaml.safe_dump({"name": self.name, "services": services, "volumes": self._volumes})
        pushed, self._pushed = self._pushed, []
        domain_of = next((name for name, keys in services.items() if "x-hivemind" in keys), "")
        return Step(edit, {**self._files, "compose.yaml": text}, commands, pushed, domain_of)

    def _make_up(self) -> list[str]:
        """Hivemind always deletes the services that have left the files, as `--remove-orphans` does."""
        flags = self._rng.choices([[], ["--pull", "always"], ["--force-recreate"]], [5, 3, 1])[0]
        return [*self._rng.choice([[], ["--profile", "ops"]]), "up", "-d", "--wait", "--remove-orphans", *flags]

    def _choose_commands(self) -> list[list[str]]:
        up, of_all = self._make_up(), ["--profile", "ops"]
        others = [[up], [up, [*of_all, "restart"]], [[*of_all, "down", "--remove-orphans"], up]]
        return self._rng.choices(others, [10, 1, 1])[0]

    def _pick(self) -> dict[str, Any]:
        return self._rng.choice(list(self._services.values()))

    def _choose_image(self) -> str:
        return f"127.0.0.1:{REGISTRY_PORT}/{self.name}:{self._rng.choice('ab')}"

    def _add_volume(self) -> str:
        key = f"v{next(self._numbers)}"
        self._volumes[key] = {"name": f"{self.name}-{key}"} if self._rng.random() < 0.6 else {}
        return key

    def _add_service(self) -> None:
        keys = {"image": self._choose_image(), "command": ["sh", "-c", _SERVER.replace("$", "$$")]}
        keys |= {"pull_policy": "always"} if self._rng.random() < 0.25 else {}
        # One network for all, because Docker has addresses for only about thirty.
        self._services[f"s{next(self._numbers)}"] = {**keys, "stop_signal": "SIGKILL", "network_mode": "bridge"}

    def _remove_service(self) -> None:
        name = self._rng.choice(list(self._services))
        if any("profiles" not in keys for other, keys in self._services.items() if other != name):
            del self._services[name]

    def _rename_service(self) -> None:
        self._services[f"s{next(self._numbers)}"] = self._services.pop(self._rng.choice(list(self._services)))

    def _move_tag(self) -> None:
        self._pushed.append(self._pick()["image"].rpartition(":")[2])

    def _change_tag(self) -> None:
        self._pick()["image"] = self._choose_image()

    def _rename_key(self) -> None:
        (old,), new = self._volumes, f"v{next(self._numbers)}"
        self._volumes = {new: self._volumes[old]}
        for keys in self._services.values():
            if keys.get("volumes") == [f"{old}:/data"]:
                keys["volumes"] = [f"{new}:/data"]

    def _rename_volume(self) -> None:
        (key,) = self._volumes
        self._volumes[key] = self._rng.choice([{}, {"name": f"{self.name}-x"}, {"name": f"{self.name}-{key}"}])

    def _toggle_profile(self) -> None:
        keys = self._pick()
        if not keys.pop("profiles", None) and sum("profiles" not in each for each in self._services.values()) > 1:
            keys["profiles"] = ["ops"]

    def _move_ports(self) -> None:
        for keys in self._services.values():
            keys.pop("ports", None)
        for port in self.ports[: self._rng.randint(1, 2)]:
            self._pick().setdefault("ports", []).append(f"{port}:80")

    def _move_domain(self) -> None:
        for keys in self._services.values():
            keys.pop("x-hivemind", None)
        self._pick()["x-hivemind"] = {"routes": [{"domain": self.domain, "port": 80, "tls": "off"}]}

    def _edit_file(self) -> None:
        name, number = self._rng.choice(["app.env", "app.conf"]), next(self._numbers)
        if name in self._files:
            self._files[name] = f"WORD='word {number}'"

    def _remove_file(self) -> None:
        self._files.pop(self._rng.choice(["app.env", "app.conf"]), None)
