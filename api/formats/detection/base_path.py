"""Handles a static site that is configured for a base path such as /project/, but will be served at /.

Unless the base path is overridden in the build, the site's pages would not find their scripts.
"""

import re
import shlex

from msgspec import Struct

from api.formats.detection.nodejs_install import PackageJson
from api.formats.detection.recipe import DetectionInputs

_BASE = re.compile(r"""\bbase\s{0,20}:\s{0,20}["'`]([^"'`\n]{0,200})["'`]""")
_GITHUB_PAGES = re.compile(r"https?://[\w-]+\.github\.io(/.*)", re.IGNORECASE)
_ENDS_WITH_VITE = re.compile(r"\bvite build\Z")


class BasePathOverride(Struct, frozen=True, kw_only=True):
    """An override that builds a site for the base path /.

    It is either a variable `assignment` before the build script, or `flags` after the script.
    """

    assignment: str = ""
    flags: str = ""
    warnings: tuple[str, ...] = ()

    def make_build_script_command(self, manager: str, script: str) -> str:
        """Return the command that runs a script of package.json with this override."""
        separator = "--" if self.flags and manager == "npm" else ""
        return " ".join(filter(None, (self.assignment, manager, "run", script, separator, self.flags)))


def plan_base_path_override(
    builder: str, configuration: str, package: PackageJson, inputs: DetectionInputs
) -> BasePathOverride:
    """Return the override and the warnings for a site's configured base path.

    A base path that is evidently for GitHub Pages is overridden where possible. Any other gets only a warning, because
    it may be meant for a CDN or a route.
    """
    homepage, script = str(package.homepage or ""), package.get_script("build")
    if builder == "react-scripts":
        place, base, command = "`homepage` in package.json", homepage, "PUBLIC_URL=/ react-scripts build"
    else:
        found = _BASE.search(configuration)
        place, base, command = f"`base` in {builder}.config", found[1] if found else "", f"{builder} build --base /"
    is_corrected = inputs.build.build_command is not None or re.search("--base|PUBLIC_URL", script)
    if is_corrected or ("PUBLIC_URL" in inputs.arguments and builder == "react-scripts"):
        return BasePathOverride()
    if not re.sub(r"^(?:\w+:)?//[^/]*", "", base).strip("./"):
        return BasePathOverride()
    pages = _GITHUB_PAGES.fullmatch(homepage)
    is_for_pages = _GITHUB_PAGES.fullmatch(base) or (pages and pages[1].strip("/") == base.strip("/"))
    if is_for_pages and not package.get_script("heroku-postbuild"):
        advice = inputs.format_suggested_command(f"--build-command {shlex.quote(script[:200])}")
        warning = f"{place} is for GitHub Pages, so the site is built for / instead; to keep it, run {advice}"
        if builder == "react-scripts":
            return BasePathOverride(assignment="PUBLIC_URL=/", warnings=(warning,))
        if builder == "vite" and _ENDS_WITH_VITE.search(script):
            return BasePathOverride(flags="--base /", warnings=(warning,))
    advice = inputs.format_suggested_command(f"--build-command {shlex.quote(command)}")
    warning = f"{place} is {base[:200]!r}, so pages will not find their scripts at /; remove it, or run {advice}"
    return BasePathOverride(warnings=(warning,))
