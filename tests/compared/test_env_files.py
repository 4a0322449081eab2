"""Generated env files give the variables that the real `docker compose config` gives, or are refused."""

import json
import os
import random
import subprocess
from collections import Counter
from collections.abc import Iterator
from pathlib import Path

import pytest

from api.compose_syntax.env_file import parse_env_variables
from api.compose_syntax.errors import ComposeError

pytestmark = [pytest.mark.soak, pytest.mark.timeout(1800)]
FILES = int(os.environ.get("HIVEMIND_ENV_FILES", "5000"))
SHELL = {"SET": "shell", "EMPTY": ""}
NAMES = ["A", "B", "SET", "lower", "with.dot", "with-dash", "list[0]", "9LIVES", "ÜBER", "exported"]
FRAGMENTS = [
    *(
        "word",
        "s3cret",
        "é🐝",
        "1",
        "http://u:p@h/?a=b&c",
        " ",
        "  ",
        "\t",
        "\xa0",
        "#",
        " #",
        "\t#",
        "=",
        ":",
        "-",
        "`",
    ),
    *("{", "}", "{}", '{"a": {"b": 1}}', "$", "$$", "$1", "$2a$14$x", "$A", "${A}", "$SET", "${NONE}", "$(date)"),
    *(
        rf"\{letter}"
        for letter in ("n", "r", "t", "a", "b", "c", "f", "v", "x41", "u00e9", "0", "0101", "018", "$", " ")
    ),
    *("\\\\", "\\'", '\\"', "'", '"'),
]
ONLY_REFUSED_HERE = ("has text after its closing quotation mark", "expected NAME=VALUE")
"""Compose reads what follows a closing mark as the next line, and takes lines without a name."""


def make_text(rng: random.Random, depth: int = 0) -> str:
    def make_piece() -> str:
        if depth < 3 and rng.random() < 0.2:
            name, operator = (
                rng.choice(["A", "SET", "EMPTY", "NONE"]),
                rng.choice([":-", "-", ":+", "+"] * 4 + [":?", "?"]),
            )
            return f"${{{name}{operator}{make_text(rng, depth + 1)}}}"
        return rng.choice(FRAGMENTS)

    return "".join(make_piece() for _ in range(rng.choice([0, 1, 1, 2, 3, 5])))


def make_line(rng: random.Random) -> str:
    if rng.random() < 0.15:
        return rng.choice(["", "  ", "# comment", "  # A=1", "SET", "NONE", "export SET", "SET  "])
    quote, value = rng.choice(["", "", '"', "'"]), make_text(rng)
    if quote and rng.random() < 0.15:
        value += f"\n{make_text(rng)}"
    start, sign = rng.choice(["", "", "", " ", "export ", "export\t"]), rng.choice(["=", "=", "=", " = ", "= ", ": "])
    return f"{start}{rng.choice(NAMES)}{sign}{quote}{value}{quote}{rng.choice(['', '', '', ' ', ' # note', '#x'])}"


def make_file(seed: int) -> str:
    rng = random.Random(seed)
    lines = [make_line(rng) for _ in range(rng.randint(1, 4))]
    # Compose takes a last line without a sign and without a line break for a value with an empty name.
    text = "\n".join(lines) + ("" if rng.random() < 0.2 and "=" in lines[-1] else "\n")
    return rng.choice(["", "", "", "\ufeff"]) + (text.replace("\n", "\r\n") if rng.random() < 0.15 else text)


def parse_with_compose(folder: Path, seeds: list[int]) -> Iterator[tuple[int, dict[str, str] | None]]:
    """Yield each seed with its file's variables; None if compose refuses the file. One refusal fails a whole call."""
    services = {f"s{seed}": {"image": "a", "env_file": f"{seed}.env"} for seed in seeds}
    (folder / "compose.yaml").write_text(json.dumps({"name": "p", "services": services}))
    command = [os.environ["HIVEMIND_TEST_COMPOSE"], "config", "--format", "json"]
    done = subprocess.run(command, cwd=folder, env=SHELL | {"HOME": str(folder)}, capture_output=True, check=False)
    if done.returncode == 0:
        for name, service in json.loads(done.stdout)["services"].items():
            # The output is a compose file again, with two dollar signs for one.
            yield int(name[1:]), {key: text.replace("$$", "$") for key, text in service.get("environment", {}).items()}
    elif len(seeds) == 1:
        yield seeds[0], None
    else:
        yield from parse_with_compose(folder, seeds[::2])
        yield from parse_with_compose(folder, seeds[1::2])


def test_generated_env_files_are_parsed_like_compose(tmp_path: Path, figure) -> None:
    ours: dict[int, dict[str, str] | str] = {}
    for seed in range(FILES):
        (tmp_path / f"{seed}.env").write_bytes(make_file(seed).encode())
        try:
            ours[seed] = parse_env_variables(make_file(seed), SHELL)
        except ComposeError as error:
            ours[seed] = str(error)
    read = [seed for seed in ours if isinstance(ours[seed], dict)]
    batches = [read[at : at + 50] for at in range(0, len(read), 50)] + [[seed] for seed in sorted(ours.keys() - read)]
    counts, differences = Counter(), []
    for seed, theirs in (each for batch in batches for each in parse_with_compose(tmp_path, batch)):
        own = ours[seed]
        if theirs is None:
            counts["refused by both" if isinstance(own, str) else "refused only by compose"] += 1
        elif isinstance(own, str) and any(words in own for words in ONLY_REFUSED_HERE):
            counts["refused only here"] += 1
        elif own == theirs:
            counts["equal"] += 1
        else:
            differences.append(f"{make_file(seed)!r}: compose {theirs!r}, Hivemind {own!r}")
    figure(f"{FILES} env files: {dict(counts)}, {len(differences)} differences")
    assert not differences, "\n".join(sorted(differences, key=len)[:15])
    assert counts["equal"] > FILES * 0.6
