"""Detects databases and upload directories among the files in a container's writable layer. Does no I/O.

Detection uses file names only. Caches, logs, temporary files and build output are not considered data.
"""

import re
from collections.abc import Iterator, Mapping
from posixpath import basename, dirname

from consensus.model.database_data_paths import is_within
from runtime.container_access import OTHER_SITE_FILES, LayerData
from runtime.volumes.sync.database_detection import DatabaseFinder

MAX_FINDINGS = 10
_MAX_SITE_FINDINGS = 20
_MAX_PATHS = 20_000
_MAX_PATH_LENGTH = 300
_SITE_FOLDER = "/app"
_SYSTEM = re.compile(
    r"/(dev|etc|proc|run|sys|tmp|usr/(local/)?(lib|lib64|share/(?!nginx)\w+)|var/(lock|log|run|spool|tmp)"
    r"|var/lib/(apk|apt|dpkg|nginx|php|rpm)|app/wp-content/upgrade(-temp-backup)?)(/|$)"
)
_DISPOSABLE_FOLDER = re.compile(
    r"(.*[._-])?(caches?|logs?|te?mp)|__pycache__|node_modules|(site|dist)-packages|vendor|venv|framework|sessions"
    r"|templates_c|compiled?|staticfiles|static_?root|(collected_?)static"
    r"|\.(git|venv|npm|yarn|pnpm-store|bun|next|nuxt|output|svelte-kit|turbo|pki|mozilla|gunicorn)",
    re.IGNORECASE,
)
_DISPOSABLE_FILE = re.compile(r"(.*[._-])?cache([._-].*)?|celerybeat.*|thumbs\.db|\.coverage.*|.*\.log", re.IGNORECASE)
_ORDINARY_WORD = re.compile(r"(.*[._-])?(logs?|te?mp)|.*[._-]caches?|sessions|framework|static", re.IGNORECASE)
"""The disposable folder names that an author may also give to pages, such as `travel-log`."""
_CONTENT_FOLDERS = frozenset({"content", "pages", "posts"})
_WORDPRESS_DROP_IN = re.compile(r".*/wp-content/[^/]*cache[^/]*\.php")
_HIDDEN_SETTINGS = re.compile(r"\.(env(\..+)?|htaccess|htpasswd)")
_STRAPI_DATABASE = "/.tmp/data.db"
_JSON_DATABASE = re.compile(r"(db|database)\.json")
_UPLOADS = re.compile(
    r"(.*[._-])?(uploads?|uploaded|attachments)([._-]?files)?|user[_-]?(files|content)", re.IGNORECASE
)
_MAY_BE_UPLOADS = re.compile(r"media([_-]?(files|root))?|storage|files|avatars|photos|documents", re.IGNORECASE)
"""Ambiguous directory names: build steps create such directories too."""
_DOCUMENT = re.compile(r".+\.(jpe?g|png|gif|webp|heic|pdf|docx?|xlsx?|odt|mp[34]|mov|webm)", re.IGNORECASE)
_BUCKET = re.compile(r".*/(images?|img|pictures)/([0-9a-f]{1,3}|\d+)")
"""A folder that is named after a hash, year or ID. More will appear beside it, so the volume belongs on its parent."""
_BUILD_OUTPUT = frozenset({"static", "assets", "packs", "dist", "build", "out", "_site"})
_ASSET = re.compile(r".+\.(css|m?js)")
_DATA_FOLDER = re.compile(r"(.*[._-])?data|storage|instance|sqlite3?", re.IGNORECASE)
"""Excludes `db`, `database` and `prisma`, where frameworks keep their migrations."""
_PLUGIN_FOLDER = re.compile(r"(.*[._-])?(plugins|themes|extensions|addons)|tpl", re.IGNORECASE)
_SETTINGS_FOLDER = re.compile(r"conf|cfg|settings")
"""Excludes `config`, where frameworks keep code that changes with each version."""


def find_layer_data(changes: Mapping[str, bool]) -> list[LayerData]:
    """Return the databases, followed by the upload directories. `changes` comes from `Engine.list_changes`."""
    return _find_databases_and_uploads(changes, *_list_written_paths(changes))


def _find_databases_and_uploads(changes: Mapping[str, bool], paths: list[str], files: list[str]) -> list[LayerData]:
    names: dict[str, set[str]] = {}
    for path in paths:
        names.setdefault(dirname(path), set()).add(basename(path))
    databases = {each.path: each for each in _find_databases(files, names, changes)}
    others = [path for path in files if changes[path] and not any(path.startswith(each) for each in databases)]
    generated = {_find_outermost_added_directory(path, changes) for path in others if _ASSET.fullmatch(path)}
    folders = sorted({_find_upload_folder(path, changes, generated) for path in others} - {""})
    uploads: list[LayerData] = []
    for folder in folders:
        if len(uploads) < MAX_FINDINGS and not any(is_within(folder, each.path) for each in uploads):
            uploads.append(LayerData(kind="uploads", path=folder, folder=folder))
    return [*databases.values(), *uploads][:MAX_FINDINGS]


def find_application_data(changes: Mapping[str, bool], *, is_php_site: bool = False) -> list[LayerData]:
    """Like `find_layer_data`, for an image that was built from a project. Adds what a PHP site has written.

    Installers and flat-file systems keep their settings, users and pages in scripts, under any name. So once a script
    was written below /app, every file that was written there counts. In a generated PHP image, any file that is not
    hidden has that effect, and so do ``.env`` and access rules.
    """
    paths, files = _list_written_paths(changes, is_php_site=is_php_site)
    found = _find_databases_and_uploads(changes, paths, files)
    written = [path for path in files if path.startswith(f"{_SITE_FOLDER}/")]
    if not any(path.endswith(".php") or (is_php_site and _is_visible_or_settings(path)) for path in written):
        return found
    others = (path for path in written if not any(_is_part_of(path, each) for each in found))
    folders = {path: _find_site_folder(path, changes) for path in others}
    places = sorted({(not folder, folder or path, folder) for path, folder in folders.items()})
    added = [
        LayerData(
            kind="uploads" if folder else "database",
            path=path,
            folder=folder,
            is_site_file=True,
            is_project_file=not folder and (not changes[path] or _belongs_in_project(path)),
        )
        for _, path, folder in places
    ]
    if len(added) > _MAX_SITE_FINDINGS:
        added[_MAX_SITE_FINDINGS:] = [
            LayerData(kind="database", path=OTHER_SITE_FILES, folder="", is_site_file=True, is_project_file=True)
        ]
    return [*found, *added]


def _is_visible_or_settings(path: str) -> bool:
    return "/." not in dirname(path) and ("/." not in path or bool(_HIDDEN_SETTINGS.fullmatch(basename(path))))


def _belongs_in_project(added: str) -> bool:
    """Return whether an added file works only at its own path, like an ``.htaccess``."""
    return basename(added).startswith(".") or bool(_WORDPRESS_DROP_IN.fullmatch(added))


def _list_written_paths(changes: Mapping[str, bool], *, is_php_site: bool = False) -> tuple[list[str], list[str]]:
    """Return the changed paths that may be data, the shallowest first, and those of them that contain no other."""
    shown = (path for path in changes if len(path) <= _MAX_PATH_LENGTH and path.isprintable())
    candidates = (path for path in shown if _may_be_data(path, is_php_site=is_php_site))
    paths = sorted(candidates, key=lambda path: (path.count("/"), path))
    parents = set(map(dirname, changes))
    return paths[:_MAX_PATHS], [path for path in paths[:_MAX_PATHS] if path not in parents]


def _is_part_of(path: str, data: LayerData) -> bool:
    # A database file has companions such as NAME-wal.
    return is_within(path, data.folder) if data.folder else path.startswith(data.path)


def _find_site_folder(path: str, changes: Mapping[str, bool]) -> str:
    """Return the folder on which a volume would keep `path` without hiding the site's code, or "" if there is none."""
    parts, root = path.split("/"), _find_outermost_added_directory(path, changes)
    if len(parts) > 3 and (_DATA_FOLDER.fullmatch(parts[2]) or _SETTINGS_FOLDER.fullmatch(parts[2])):
        return "/".join(parts[:3])
    # An update deletes a plug-in's own folder, which fails halfway if that is a mount point.
    if depth := next((count for count, name in enumerate(parts[:-1], 1) if _PLUGIN_FOLDER.fullmatch(name)), 0):
        return "/".join(parts[:depth])
    if changes.get(root):
        return root
    # The engine lists an empty folder like a file, and installers create one for uploads.
    return path if changes[path] and "." not in parts[-1] and _UPLOADS.fullmatch(parts[-1]) else ""


def _may_be_data(path: str, *, is_php_site: bool) -> bool:
    return not _is_disposable_file(path) or (is_php_site and _is_site_content(path))


def _is_site_content(path: str) -> bool:
    """Return whether a PHP site's file is a page or a plug-in's script, even if a name in its path looks disposable."""
    if not is_within(path, _SITE_FOLDER) or _SYSTEM.match(path) or path.endswith(".log"):
        return False
    *folders, name = path.split("/")
    is_in_content = False
    for folder in folders:
        if _DISPOSABLE_FOLDER.fullmatch(folder) and not (is_in_content and _ORDINARY_WORD.fullmatch(folder)):
            return False
        is_in_content = is_in_content or folder in _CONTENT_FOLDERS
    if is_in_content:
        # The last name may be that of an empty folder.
        return not _DISPOSABLE_FOLDER.fullmatch(name)
    return name.endswith(".md") or bool(_WORDPRESS_DROP_IN.fullmatch(path))


def _is_disposable_file(path: str) -> bool:
    if _SYSTEM.match(path) or _DISPOSABLE_FILE.fullmatch(basename(path)):
        return True
    # The last name may be that of an empty folder.
    return any(map(_DISPOSABLE_FOLDER.fullmatch, path.split("/"))) and not path.endswith(_STRAPI_DATABASE)


def _find_databases(
    files: list[str], names: Mapping[str, set[str]], changes: Mapping[str, bool]
) -> Iterator[LayerData]:
    known, count = set(files), 0
    finder = DatabaseFinder(
        lambda folder: names.get(f"/{folder}", ()), lambda _: None, lambda path: f"/{path}" in known
    )
    last = ""
    for path in files:
        store = finder.find(path[1:])
        if store is None and not _JSON_DATABASE.fullmatch(basename(path)):
            continue
        main, folder = (path, dirname(path)) if store is None else (f"/{store.path}", f"/{store.directory}")
        is_own_folder = folder != "/" and bool(changes.get(folder) or _DATA_FOLDER.fullmatch(basename(folder)))
        if main == folder and not is_own_folder and store is not None and not store.spans_whole_directory:
            # The directory's other files belong to the image.
            main = path
        if main != last:
            last, count = main, count + 1
            yield LayerData(kind="database", path=main, folder=folder if is_own_folder or main == folder else "")
        if count > 10 * MAX_FINDINGS:
            return


def _find_outermost_added_directory(path: str, changes: Mapping[str, bool]) -> str:
    """Return the outermost parent directory of `path` that is not in the image, or else its direct parent."""
    folder = dirname(path)
    while changes.get(dirname(folder)) and folder != "/":
        folder = dirname(folder)
    return folder


def _find_upload_folder(path: str, changes: Mapping[str, bool], generated: set[str]) -> str:
    """Return the upload directory that contains the added file `path`, or "" if the file is not an upload.

    `generated` holds the added directories that contain scripts or stylesheets. An upload directory inside one of them
    is assumed to belong to a library.
    """
    parts, root = path.split("/")[:-1], _find_outermost_added_directory(path, changes)
    if basename(path).startswith("."):
        return ""
    is_built = root in generated or not _BUILD_OUTPUT.isdisjoint(parts)
    for count, name in enumerate(parts, 1):
        folder = "/".join(parts[:count])
        is_certain = _UPLOADS.fullmatch(name) and (root not in generated or is_within(root, folder))
        if is_certain or (not is_built and _MAY_BE_UPLOADS.fullmatch(name)):
            return folder
    if is_built or not changes.get(root) or not _DOCUMENT.fullmatch(path):
        return ""
    return dirname(root) if _BUCKET.fullmatch(root) else root
