"""Builds a SvelteKit project as a Node server, although its adapter is for a hosting platform."""

from __future__ import annotations

import re

from api.formats.detection.node_install import Package

_NODE_ADAPTER = "@sveltejs/adapter-node"
_NODE_ADAPTER_VERSIONS = {"2": "5.5.8"}
"""By major version of SvelteKit. Pinned, so that an unchanged commit keeps building."""
_PORTABLE_ADAPTERS = ("@sveltejs/adapter-auto", "@sveltejs/adapter-vercel", "@sveltejs/adapter-netlify")
"""Their platforms run Node. Code for others, such as Cloudflare, usually needs that platform's bindings."""
_FOLDER = "/home/app/adapter"


def list_replaced_adapters(package: Package) -> list[str]:
    """Return the adapters that the build replaces with adapter-node; none if the project has its own, or cannot."""
    libraries = package.libraries
    has_own = _NODE_ADAPTER in libraries or "@sveltejs/adapter-static" in libraries
    return (
        [name for name in _PORTABLE_ADAPTERS if name in libraries] if _choose_version(package) and not has_own else []
    )


def make_adapter_command(package: Package) -> str:
    """Return the command that installs adapter-node in place of those adapters, so that no source needs a change."""
    # The adapter takes its peer, SvelteKit, from the project.
    flags = f"--prefix {_FOLDER} --legacy-peer-deps --no-audit --no-fund"
    install = f"npm install {flags} {_NODE_ADAPTER}@{_choose_version(package)}"
    links = (
        f"rm -rf node_modules/{name} && ln -s {_FOLDER}/node_modules/{_NODE_ADAPTER} node_modules/{name}"
        for name in list_replaced_adapters(package)
    )
    return " && ".join((install, *links))


def _choose_version(package: Package) -> str:
    major = re.match(r"[\^~=]?([0-9]+)\b", package.libraries.get("@sveltejs/kit", ""))
    return _NODE_ADAPTER_VERSIONS.get(major[1], "") if major else ""
