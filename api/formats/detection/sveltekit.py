"""Builds a SvelteKit project as a Node server, even if it is configured with a hosting platform's adapter."""

import re

from api.formats.detection.nodejs_install import PackageJson

_NODE_ADAPTER = "@sveltejs/adapter-node"
_NODE_ADAPTER_VERSIONS = {"2": "5.5.8"}
"""The version of adapter-node for each major version of SvelteKit. Pinned, so that a commit keeps building."""
_PORTABLE_ADAPTERS = ("@sveltejs/adapter-auto", "@sveltejs/adapter-vercel", "@sveltejs/adapter-netlify")
"""The adapters that adapter-node can replace, because their platforms run Node.

Code for other platforms, such as Cloudflare, usually needs that platform's bindings.
"""
_FOLDER = "/home/app/adapter"


def list_replaced_adapters(package: PackageJson) -> list[str]:
    """Return the project's adapters that the build replaces with adapter-node.

    The list is empty if the project already has adapter-node or adapter-static, or if its SvelteKit version is not
    supported.
    """
    libraries = package.all_dependencies
    has_own = _NODE_ADAPTER in libraries or "@sveltejs/adapter-static" in libraries
    return (
        [name for name in _PORTABLE_ADAPTERS if name in libraries]
        if _choose_adapter_version(package) and not has_own
        else []
    )


def make_adapter_install_command(package: PackageJson) -> str:
    """Return the command that installs adapter-node under the replaced adapters' names, so no source must change."""
    # The adapter uses the project's SvelteKit as its peer dependency.
    flags = f"--prefix {_FOLDER} --legacy-peer-deps --no-audit --no-fund"
    install = f"npm install {flags} {_NODE_ADAPTER}@{_choose_adapter_version(package)}"
    links = (
        f"rm -rf node_modules/{name} && ln -s {_FOLDER}/node_modules/{_NODE_ADAPTER} node_modules/{name}"
        for name in list_replaced_adapters(package)
    )
    return " && ".join((install, *links))


def _choose_adapter_version(package: PackageJson) -> str:
    major = re.match(r"[\^~=]?([0-9]+)\b", package.all_dependencies.get("@sveltejs/kit", ""))
    return _NODE_ADAPTER_VERSIONS.get(major[1], "") if major else ""
