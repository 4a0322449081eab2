"""Parses a Dockerfile to find what it makes the engine fetch: base images, a frontend and URLs.

Source: the Dockerfile reference, "Parser directives", "FROM", "COPY --from", "RUN --mount", "ADD" and "Understand how
ARG and FROM interact".
"""

import re
from collections.abc import Iterator, Mapping, Sequence
from itertools import takewhile

from msgspec import DecodeError, Struct, json

from consensus.model.cluster_image import tagged
from consensus.model.image import repository

_VARIABLE = re.compile(
    r"\$(?:\{(?P<braced>\w+)(?:(?P<colon>:?)(?P<sign>[-+?])(?P<word>(?:[^{}$]|\$\w|\$\{\w+\})*))?\}|(?P<plain>\w+))"
)
_PLATFORM_ARG = re.compile(r"(BUILD|TARGET)(PLATFORM|OS|ARCH|VARIANT)")
_DIRECTIVE = re.compile(r"[ \t]*#[ \t]*(\w+)[ \t]*=[ \t]*(\S+).*\n")
_SHELL_WORD = re.compile(r"""(?:<<-?[ \t]+(?=["'A-Za-z_])|"[^"]*"|'[^']*'|\S)+""")
_HEREDOC = re.compile(r"\d*<<(?P<dash>-?)\s*(?P<end>[^<]+)")
_SOURCE = re.compile(r"(?:--|,|--mount=)from=([^\s,]+)", re.IGNORECASE)
_GAP = r"(?:[ \t]|[\\`]\r?\n)+"
_FROM_LINE = re.compile(
    rf"^(?P<before>[ \t]*FROM{_GAP}(?:--\S+{_GAP})*)(?P<name>\S+)(?=(?:{_GAP}AS{_GAP}\S+)?[ \t\r]*$)",
    re.IGNORECASE | re.MULTILINE,
)
_FROM_FLAG = re.compile(r"(?P<before>\s--(?:mount=(?:\S*,)?)?from=)(?P<name>[^\s,]+)", re.IGNORECASE)
_QUOTES = str.maketrans("", "", "\"'\\`")
_ESCAPE = re.compile(r"(?:[ \t]*#.*\n)*?[ \t]*#[ \t]*escape[ \t]*=[ \t]*`", re.IGNORECASE)
_SYNTAX = re.compile(r"^\s*(?:#|//)\s*syntax\s*=\s*(\S+)", re.IGNORECASE | re.MULTILINE)
_FRONTENDS = frozenset(map(repository, ("docker/dockerfile", "docker/dockerfile-upstream")))
_REMOTE = re.compile(r"://|@[^\s/]+:|\.git(#|$)")
_MAY_BE_REMOTE = re.compile(r"((h|ht|htt|https?|g|gi|git|s|ss|ssh)(:/?)?|[^/]*@[^/]*)?\$")
_LOADS = re.compile(r"(?:\[[^\]]*\] )?(?:load metadata for|FROM) (\S+)")
_ADDS = re.compile(r"\[[^\]]*\] (?:ONBUILD )?ADD\s(.*)", re.IGNORECASE | re.DOTALL)
NO_URLS = "the node itself would fetch this; use COPY for files of the context, and RUN with curl or git for URLs"


def list_base_images(dockerfile: str, args: Mapping[str, str | None]) -> list[str]:
    """Return the frontend and the images that a Dockerfile uses, in order and without duplicates.

    `args` are the build arguments. Names that only the builder can expand, or that an unset variable leaves incomplete,
    are omitted.
    """
    stages: set[str] = set()
    images: dict[str, None] = {args.get("BUILDKIT_SYNTAX") or _find_syntax_frontend_image(dockerfile): None}
    for stage in _parse_stages(dockerfile, args):
        images |= dict.fromkeys(name for name in stage.base if name.lower() not in stages)
        stages.add(stage.name)
        images |= dict.fromkeys(name for name in stage.sources if name.lower() not in stages and not name.isdecimal())
    return [image for image in images if image not in ("", "scratch") and "$" not in image and image[-1] not in ":@/"]


def find_base_platforms(dockerfile: str, args: Mapping[str, str | None]) -> dict[str, str]:
    """Return the platforms of the frontend and of the images with `FROM --platform`. "" means the builder's own.

    An image that is also used for the build's target platform is omitted.
    """
    stages = _parse_stages(dockerfile, args)
    platforms = {args.get("BUILDKIT_SYNTAX") or _find_syntax_frontend_image(dockerfile): ""}
    for stage in stages:
        platforms |= dict.fromkeys(stage.base, "" if "$" in stage.platform else stage.platform)
    for stage in stages:
        is_for_target = not stage.platform or "TARGET" in stage.platform
        for image in (*stage.base, *stage.sources) if is_for_target else stage.sources:
            platforms.pop(image, None)
    return {image: platform for image, platform in platforms.items() if image}


def _find_syntax_frontend_image(dockerfile: str) -> str:
    """Return the image in the `syntax` directive, or "". Directives end at the first line that is not one."""
    text, position = dockerfile.removeprefix("\ufeff"), 0
    while directive := _DIRECTIVE.match(text, position):
        if directive[1].lower() == "syntax":
            return directive[2]
        position = directive.end()
    return ""


def list_images_needed_by_stage(dockerfile: str, args: Mapping[str, str | None], target: str = "") -> list[str]:
    """Return the base images that are needed to build the stage `target`. The default target is the last stage."""
    stages = _parse_stages(dockerfile, args)
    images = _trace_stage_dependencies(stages, target)[1]
    return [image for image in list_base_images(dockerfile, args) if image in images]


def list_args_without_default(dockerfile: str, args: Mapping[str, str | None], target: str = "") -> set[str]:
    """Return the ARGs without a default that the stage `target` depends on, or that a FROM line uses."""
    stages = _parse_stages(dockerfile, args)
    needed, number = _trace_stage_dependencies(stages, target)[0], -1
    used, with_default = set[str](), set[str]()
    for instruction, rest in list_instructions(dockerfile):
        if instruction == "FROM":
            number += 1
            # The builder expands the FROM lines of all stages.
            used.update(match["braced"] or match["plain"] for match in _VARIABLE.finditer(rest) if not match["sign"])
        elif instruction == "ARG":
            declared = [word.partition("=") for word in rest.split()]
            with_default.update(name for name, equals, _ in declared if equals)
            used.update(name for name, _, _ in declared if number in needed)
    return used - with_default


def _trace_stage_dependencies(stages: Sequence[_Stage], target: str) -> tuple[set[int], set[str]]:
    """Return the numbers of the stages, and the images, that the stage `target` depends on."""
    numbers = {stage.name: number for number, stage in enumerate(stages)}
    needed, images = {numbers.get(target.lower() or " ", len(stages) - 1)}, set[str]()
    # Stages refer only to earlier ones.
    for number, stage in reversed(list(enumerate(stages))):
        for name in (*stage.base, *stage.sources) if number in needed else ():
            earlier = int(name) if name.isdecimal() else numbers.get(name.lower(), number)
            if earlier < number:
                needed.add(earlier)
            else:
                images.add(name)
    return needed, images


def replace_images(dockerfile: str, args: Mapping[str, str | None], images: Mapping[str, str]) -> str:
    """Return the Dockerfile with the image names in FROM and ``--from`` replaced according to `images`."""
    known, by_name = _parse_global_args(dockerfile, args), {tagged(name): image for name, image in images.items()}

    def replace(match: re.Match[str]) -> str:
        return match["before"] + by_name.get(tagged(expand_variables(match["name"], known)), match["name"])

    return _FROM_FLAG.sub(replace, _FROM_LINE.sub(replace, dockerfile))


def prepend_instruction_to_stages(dockerfile: str, stages: Sequence[str], instruction: str) -> str:
    """Return the Dockerfile with `instruction` inserted at the start of each of the named stages."""
    names = "|".join(map(re.escape, stages))
    line = re.compile(rf"^[ \t]*FROM{_GAP}(?:--\S+{_GAP})*\S+{_GAP}AS{_GAP}(?:{names})[ \t\r]*$", _FROM_LINE.flags)
    return line.sub(lambda match: f"{match[0]}\n{instruction}", dockerfile)


class _Stage(Struct, frozen=True):
    """A Dockerfile stage. `base` holds the stage or image in its FROM, and `sources` the ones it copies from."""

    name: str
    base: list[str]
    sources: list[str]
    platform: str


def _parse_global_args(dockerfile: str, args: Mapping[str, str | None]) -> dict[str, str]:
    """Return the values of the ARGs before the first FROM."""
    known = {name: value for name, value in args.items() if value is not None and _PLATFORM_ARG.fullmatch(name)}
    for instruction, rest in takewhile(lambda line: line[0] != "FROM", list_instructions(dockerfile)):
        for name, equals, default in (word.partition("=") for word in rest.split() if instruction == "ARG"):
            value = args.get(name)
            if value is not None or equals:
                known[name] = expand_variables(default, known) if value is None else value
    return known


def _parse_stages(dockerfile: str, args: Mapping[str, str | None]) -> list[_Stage]:
    known = _parse_global_args(dockerfile, args)
    stages: list[_Stage] = []
    for instruction, rest in list_instructions(dockerfile):
        if instruction == "FROM":
            flags, words = _split_flags(expand_variables(rest, known))
            platform = next((flag.partition("=")[2] for flag in flags if flag.startswith("--platform=")), "")
            stages.append(_Stage(words[2].lower() if len(words) == 3 else "", words[:1], [], platform))
        elif instruction in ("COPY", "RUN") and stages:
            stages[-1].sources.extend(_SOURCE.findall(expand_variables(" ".join(_split_flags(rest)[0]), known)))
    return stages


def explain_forbidden_dockerfile(dockerfile: str, args: Mapping[str, str | None]) -> str:
    """Return why a user who is limited to some namespaces may not build the Dockerfile, or "" if they may.

    A custom frontend could use every image on the node. URLs in ADD are refused because the engine fetches them from
    the node's own network, and follows their redirects.
    """
    if not dockerfile.strip():
        return "expected the Dockerfile as a regular file of at most 1 MiB, which the context has once"
    if dockerfile.removeprefix("\ufeff").lstrip().startswith(("{", "#!")):
        return "expected a Dockerfile that begins with a directive, a comment or an instruction"
    for frontend in filter(None, (*_SYNTAX.findall(dockerfile.removeprefix("\ufeff")), args.get("BUILDKIT_SYNTAX"))):
        if not is_official_frontend(frontend):
            return f"syntax: expected docker/dockerfile, got {frontend[:200]!r}"
    # Builders that do not support here-documents read their lines as instructions.
    for instruction, rest in list_instructions(dockerfile, has_heredocs=False):
        for source in _list_copy_source_paths(rest) if instruction == "ADD" else ():
            if _REMOTE.search(source) or _MAY_BE_REMOTE.match(source):
                return f"ADD {source[:200]}: {NO_URLS}"
    return ""


def list_context_sources(dockerfile: str, context: str = "") -> list[str]:
    """Return the paths and patterns that COPY, ADD and bind mounts read from the context, with variables unexpanded.

    `context` is the name of an additional context. A stage that is built on that context reads everything.
    """

    def is_meant(name: str) -> bool:
        return "$" in name or tagged(name) == tagged(context) if name and context else name == context

    sources = []
    for instruction, rest in list_instructions(dockerfile):
        flags, words = _split_flags(rest)
        origin = next((flag.removeprefix("--from=") for flag in flags if flag.startswith("--from=")), "")
        if instruction == "FROM" and words and is_meant(words[0]):
            sources.append(".")
        elif instruction in ("COPY", "ADD") and is_meant(origin.translate(_QUOTES)):
            try:
                sources += json.decode(" ".join(words), type=list[str])[:-1]
            except DecodeError:
                sources += _list_copy_source_paths(rest)
        for flag in flags if instruction == "RUN" else ():
            fields = flag.translate(_QUOTES).removeprefix("--mount=").split(",")
            mount = {key.lower(): value for key, _, value in (field.partition("=") for field in fields)}
            if flag.startswith("--mount=") and mount.get("type", "bind") == "bind" and is_meant(mount.get("from", "")):
                sources.append(mount.get("source") or mount.get("src") or ".")
    return sources


def is_official_frontend(image: str) -> bool:
    return repository(image) in _FRONTENDS


def parse_image_from_buildkit_step(step: str) -> str:
    """Return the image that the BuildKit step with this name loads, or "" for other steps."""
    match = _LOADS.match(step)
    return "" if match is None else match[1]


def is_add_from_url_step(step: str) -> bool:
    """Return whether the BuildKit step with this name is an ADD from a URL."""
    match = _ADDS.match(step)
    return match is not None and any(map(_REMOTE.search, _list_copy_source_paths(match[1])))


def _list_copy_source_paths(rest: str) -> list[str]:
    return [word.strip("[],") for word in _split_flags(rest.translate(_QUOTES).replace(",", ", "))[1]][:-1]


def _split_flags(rest: str) -> tuple[list[str], list[str]]:
    """Split an instruction's arguments into its leading flags and the remaining words."""
    words = rest.split()
    count = next((i for i, word in enumerate(words) if not word.startswith("--")), len(words))
    return words[:count], words[count:]


def list_instructions(dockerfile: str, *, has_heredocs: bool = True) -> Iterator[tuple[str, str]]:
    """Yield each instruction in upper case, with its arguments. A leading ONBUILD is stripped."""
    dockerfile = dockerfile.removeprefix("\ufeff")
    escape, whole = "`" if _ESCAPE.match(dockerfile) else "\\", ""
    lines = iter((*dockerfile.split("\n"), "\0"))
    for line in lines:
        text = line.rstrip()
        if text.lstrip().startswith("#") or not text:
            continue
        if text.endswith(escape):
            whole += text[:-1]
            continue
        words, whole = (whole + text.strip("\0")).split(), ""
        while words and words[0].upper() == "ONBUILD":
            del words[0]
        if words:
            instruction, rest = words[0].upper(), " ".join(words[1:])
            yield instruction, rest
            if has_heredocs and instruction in ("RUN", "COPY", "ADD"):
                _skip_heredocs(rest, lines)


def _skip_heredocs(rest: str, lines: Iterator[str]) -> None:
    """Consume from `lines` the here-documents that an instruction with the arguments `rest` starts."""
    for heredoc in filter(None, map(_HEREDOC.fullmatch, _SHELL_WORD.findall(rest))):
        end, indent = heredoc["end"].translate(_QUOTES), "\t" if heredoc["dash"] else ""
        for line in lines:
            if line.rstrip("\r").lstrip(indent) == end:
                break


def expand_variables(text: str, known: Mapping[str, str]) -> str:
    """Expand the variables in `text`. Variables that the builder sets are left as they are, unless `known`."""

    def value(match: re.Match[str]) -> str:
        name = match["braced"] or match["plain"]
        if name not in known and _PLATFORM_ARG.fullmatch(name):
            return match[0]
        is_set = bool(known.get(name)) if match["colon"] else name in known
        if match["sign"] == ("+" if is_set else "-"):
            return expand_variables(match["word"], known)
        return known.get(name, "")

    return _VARIABLE.sub(value, text.translate(_QUOTES))
