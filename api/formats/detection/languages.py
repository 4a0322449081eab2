"""Recognises the language of a project by its manifests, whether or not a Dockerfile can be generated for it."""

from collections.abc import Iterable

OTHER_LANGUAGES = {
    "go.mod": "Go",
    "Cargo.toml": "Rust",
    "Gemfile": "Ruby",
    "_config.yml": "Jekyll",
    "hugo.toml": "Hugo",
    "composer.json": "PHP",
    ".php": "PHP",
    "pom.xml": "Java",
    "build.gradle": "Java",
    "build.gradle.kts": "Kotlin",
    "mix.exs": "Elixir",
    "deno.json": "Deno",
    ".csproj": ".NET",
}
"""The languages besides Node and Python, by the end of a file name. Such a folder is never taken for a static site."""
FURTHER_MANIFESTS = {
    "config.ru": "Ruby",
    "go.work": "Go",
    "deno.jsonc": "Deno",
    ".fsproj": ".NET",
    ".vbproj": ".NET",
    ".sln": ".NET",
    "build.sbt": "Scala",
    "project.clj": "Clojure",
    "deps.edn": "Clojure",
    "Package.swift": "Swift",
    ".cabal": "Haskell",
    "rebar.config": "Erlang",
    "gleam.toml": "Gleam",
    "shard.yml": "Crystal",
    ".nimble": "Nim",
    "build.zig": "Zig",
    "cpanfile": "Perl",
    ".psgi": "Perl",
    ".rockspec": "Lua",
    "dune-project": "OCaml",
    "pubspec.yaml": "Dart",
    "CMakeLists.txt": "C or C++",
}
"""Manifests that may declare a server. They only keep a static site from publishing the folder that has them."""
_SITE_GENERATORS = ("Jekyll", "Hugo")


def list_manifests(names: Iterable[str], languages: dict[str, str] = OTHER_LANGUAGES) -> list[tuple[str, str]]:
    """Return (file name, language) for each of `names` that shows a language."""
    names = list(names)
    return [(name, language) for end, language in languages.items() for name in names if name.endswith(end)]


def list_server_manifests(names: Iterable[str]) -> list[tuple[str, str]]:
    """Like `list_manifests`, for all languages in which a server could be written."""
    found = list_manifests(names, OTHER_LANGUAGES | FURTHER_MANIFESTS)
    return [(name, language) for name, language in found if language not in _SITE_GENERATORS]
