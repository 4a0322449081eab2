"""Represent and search app catalog templates, and pick the parser for their format (Coolify or Dokploy)."""

import hashlib
import re
from collections.abc import Iterable, Mapping

import msgspec
from msgspec import Struct

from api.stacks.catalog import coolify, dokploy
from api.stacks.catalog.model import TemplateItem
from api.stacks.catalog.project_draft import BrokenTemplate, ProjectDraft, TemplateMetadata
from api.stacks.catalog.template_files import INSTRUCTIONS, LICENCE, META, SETTINGS, UNREADABLE
from api.stacks.catalog.values import TemplateValues
from consensus.encoding.expansion_limits import TooLarge, limit_document_expansion

_LICENCES = {
    r"\bMIT License": "MIT",
    r"Apache License\s+Version 2\.0": "Apache-2.0",
}


class Template(Struct, frozen=True, kw_only=True):
    """An app catalog template in Coolify or Dokploy format.

    Attributes:
        files: the text of each of the template's files, by file name.
        words: all the searchable text of the template, in lower case.
    """

    item: TemplateItem
    files: Mapping[str, str]
    instructions: str
    is_ignored: bool
    words: str

    @property
    def revision(self) -> str:
        """A hash of the files that define the compose project, excluding metadata and instructions."""
        texts = [text for name, text in sorted(self.files.items()) if name not in (META, INSTRUCTIONS)]
        return hashlib.sha256(msgspec.msgpack.encode(texts)).hexdigest()[:12]

    def build_project(self, values: TemplateValues) -> ProjectDraft:
        """Build the template's compose project, using `values` for its variables. Raises BrokenTemplate."""
        if self.item.problem:
            raise BrokenTemplate(self.item.problem)
        try:
            with limit_document_expansion("variables, generated values and files"):
                if SETTINGS in self.files:
                    layout = dokploy.build_project_draft(self.files, values)
                else:
                    layout = coolify.build_project_draft(*next(iter(self.files.items())), values)
                layout.adapt_single_host_settings()
        except TooLarge as error:
            raise BrokenTemplate(f"it has {error}") from None
        return layout


def parse_templates(source: str, files: Mapping[str, str]) -> list[Template]:
    """Return the templates in `files`, which must have the format that `folders.read_templates` returns."""
    grouped: dict[str, dict[str, str]] = {}
    for path, text in sorted(files.items()):
        name, _, file = path.partition("/")
        if file and f"{name}/{SETTINGS}" in files:
            grouped.setdefault(name, {})[file] = text
        elif not file and name.endswith(".yaml") and f"{name[:-5]}/{SETTINGS}" not in files:
            grouped[name[:-5]] = {name: text}
    licence = detect_licence(files)
    return [_parse_template(source, name, each, licence) for name, each in grouped.items()]


def detect_licence(files: Mapping[str, str]) -> str:
    """Return the short name of the licence in `files`, such as "MIT".

    For an unrecognised licence, return its first line. Return "" if there is no licence file.
    """
    text = files.get(LICENCE, "").strip()[:200]
    known = (name for pattern, name in _LICENCES.items() if re.search(pattern, text))
    return next(known, sanitise_to_one_line(text.partition("\n")[0], 80))


def sanitise_to_one_line(text: str, longest: int) -> str:
    """Sanitise untrusted text: collapse it to one line, strip terminal control characters, and truncate it."""
    line = " ".join(text[: 2 * longest].split())
    return (line if line.isprintable() else "".join(filter(str.isprintable, line)))[:longest]


def _parse_template(source: str, name: str, files: Mapping[str, str], licence: str) -> Template:
    about, problem = TemplateMetadata(), ""
    try:
        for file, text in files.items():
            if text.startswith(UNREADABLE):
                raise BrokenTemplate(f"{file}: {text[1:]}")
        about = dokploy.read_metadata(files) if SETTINGS in files else coolify.read_metadata(next(iter(files.values())))
    except BrokenTemplate as error:
        problem = sanitise_to_one_line(str(error), 300)
    name, website = sanitise_to_one_line(name, 100), sanitise_to_one_line(about.website, 300)
    item = TemplateItem(
        id=f"{source}/{name}",
        name=name,
        source=source,
        title=sanitise_to_one_line(about.title, 100) or name,
        description=sanitise_to_one_line(about.description, 500),
        category=sanitise_to_one_line(about.category, 40).lower(),
        tags=[tag for each in about.tags[:30] if (tag := sanitise_to_one_line(each, 40).lower())],
        website=website if re.fullmatch(r"https?://\S+", website) else "",
        licence=licence,
        problem="its collection marks it as ignored" if about.is_ignored else problem,
    )
    lines = (sanitise_to_one_line(line, 500) for line in about.instructions.splitlines()[:200])
    words = " ".join((item.id, item.title, item.description, item.category, *item.tags)).lower()
    return Template(item=item, files=files, instructions="\n".join(lines), is_ignored=about.is_ignored, words=words)


def search_templates(templates: Iterable[Template], text: str) -> list[Template]:
    """Return the templates that match all words in `text`, with matches in the template name ranked first."""
    words = text.lower().split()
    whole = "-".join(words)

    def rank(template: Template) -> tuple[bool, bool, bool, str]:
        name = template.item.name.lower()
        return name != whole, not name.startswith(whole), not all(word in name for word in words), name

    return sorted((each for each in templates if all(word in each.words for word in words)), key=rank)
