"""Generates the Dockerfile for a static site, which nginx serves as a non-root user."""

import json
import posixpath
import re
from collections.abc import Iterator
from itertools import islice

from msgspec.structs import replace

from api.formats.detection.dockerfile_instructions import make_file_step
from api.formats.detection.project_folder import BoundedProjectFolder, DetectionError
from api.formats.detection.recipe import OWNER, BuildRecipe, DetectionInputs, assemble_dockerfile, join_names_truncated
from api.formats.detection.server_code import ServerSideFiles, find_server_code, list_site_files

PORT = 8080
ROOTS = (".", "public", "dist", "build", "_site", "site", "www", "html", "docs")
"""The folders to search for the index.html of a site without a build step."""
COMMAND = [
    "sh",
    "-c",
    'sed "s/@PORT@/$PORT/" /etc/site.conf > /tmp/nginx.conf && exec nginx -e stderr -c /tmp/nginx.conf',
]
_PAGES = (".html", ".htm")
_SITE_FILE = re.compile(
    r"(?:\.(?:html?|s?css|m?js|map|md|svg|png|jpe?g|gif|webp|avif|ico|woff2?|[ot]tf|eot|mp[34]|wav|ogg|webm)"
    r"|(?:^|/)(?:LICEN[CS]E(?:\.txt)?|robots\.txt|CNAME))\Z",
    re.IGNORECASE,
)
_NO_CODE = ServerSideFiles(paths=[], sources=[], patterns=[], is_complete=True)
_MAX_REMOVED_CHARS = 50_000
"""Limit for the removal command, since a Dockerfile line may have at most 64 KiB."""
_NGINX_CONFIG = r"""daemon off; pid /tmp/nginx.pid; error_log stderr; events {}
http {
  include /etc/nginx/mime.types; types { text/javascript mjs; } default_type application/octet-stream;
  client_body_temp_path /tmp/body; proxy_temp_path /tmp/proxy; fastcgi_temp_path /tmp/fastcgi;
  uwsgi_temp_path /tmp/uwsgi; scgi_temp_path /tmp/scgi;
  access_log /dev/stdout; server_tokens off; absolute_redirect off; sendfile on; charset utf-8;
  gzip on; gzip_types text/css text/javascript application/javascript application/json image/svg+xml;
  server {
    listen @PORT@; root /srv/site; index index.html index.htm; add_header Cache-Control no-cache;
    location ~ /[.](?!well-known/)|[.]env$ { return 404; }
    location / { try_files $uri $uri.html $uri/ FALLBACK; }
    error_page 404 /404.html; location = /404.html { log_not_found off; }
  }
}"""


def find_site_root(folder: BoundedProjectFolder) -> str:
    """Return the folder that contains the site's index page, or ""."""
    return next((root for root in ROOTS if _has_index_page(folder, root)), "")


def _has_index_page(folder: BoundedProjectFolder, root: str) -> bool:
    return bool(folder.find_first_existing(f"{root}/index.html", f"{root}/index.htm"))


def is_collection_of_pages(folder: BoundedProjectFolder) -> bool:
    """Return whether a folder without a start page holds several pages, and nothing but their assets."""
    try:
        # Most other folders are ruled out by their own files, without a walk through the tree.
        if not all(name[0] == "." or _SITE_FILE.search(name) for name in folder.walk(0)):
            return False
        if len(list(islice(_list_pages(folder, "."), 2))) < 2:
            return False
        names, is_complete = list_site_files(folder, ".")
    except DetectionError, OSError:
        # CLI commands run this check on any working directory. An unreadable directory does not count as a site.
        return False
    return is_complete and all(map(_SITE_FILE.search, names))


def _list_pages(folder: BoundedProjectFolder, root: str) -> Iterator[str]:
    """Yield the URL paths of the pages in the folder `root`, and of the start pages in its subfolders."""
    for name in BoundedProjectFolder(folder.path / root).walk(1) if (folder.path / root).is_dir() else ():
        place, _, file = name.rpartition("/")
        if file.endswith(_PAGES) and file[0] != "." and (not place or file.startswith("index.")):
            yield f"/{place}/" if place else f"/{file}"


def choose_configured_site_root(folder: BoundedProjectFolder, inputs: DetectionInputs) -> str:
    """Return the site's folder when the settings request a static site without a build step. Raises DetectionError."""
    if (chosen := inputs.build.output_folder) is None:
        root, place = find_site_root(folder) or ("." if any(_list_pages(folder, ".")) else ""), "the usual folders"
    else:
        place = posixpath.normpath(chosen)
        root = (
            place
            if folder.exists_inside_folder(place)
            and (_has_index_page(folder, place) or any(_list_pages(folder, place)))
            else ""
        )
    if not root:
        raise DetectionError(
            f"output_folder: found no index.html in {place}; name the site's folder with"
            f" {inputs.format_suggested_command('--output-folder DIR')}, or the command that makes it"
            " with --build-command, or add one"
        )
    return root


def make_static_site_recipe(folder: BoundedProjectFolder, root: str, inputs: DetectionInputs) -> BuildRecipe:
    """Return the recipe that serves the folder `root` without a build step. Raises DetectionError and OSError."""
    summary = "static site" if root == "." else f"static site in {root}/"
    lines = make_nginx_stage(inputs, f"{root} /srv/site", is_single_page=False)
    code = _find_server_code_to_omit(folder, root, inputs)
    # Most sites have nothing to remove, and a step after COPY would slow down each edit.
    if code.paths or code.sources or not code.is_complete:
        lines += _make_path_removal_step(code, "/srv/site", inputs)
        lines.append(f"RUN {_make_source_removal_command(code, '/srv/site')}")
    return BuildRecipe(
        method="static",
        summary=summary,
        dockerfile=assemble_dockerfile(summary, lines, PORT, COMMAND),
        port=PORT,
        warnings=(*_warn_of_missing_index(folder, root, inputs), *_warn_about_server_code(code, root, inputs)),
        output_folder=root,
    )


def _warn_of_missing_index(folder: BoundedProjectFolder, root: str, inputs: DetectionInputs) -> list[str]:
    if _has_index_page(folder, root):
        return []
    return [
        f"the site has no index.html, so / responds with 403, and its pages are at"
        f" {join_names_truncated(list(_list_pages(folder, root)), 3)}; add one, or serve a subfolder with"
        f" {inputs.format_suggested_command('--output-folder DIR')}"
    ]


def make_built_site_recipe(
    folder: BoundedProjectFolder,
    inputs: DetectionInputs,
    builder: BuildRecipe,
    outputs: str,
    root: str,
    *,
    is_single_page: bool,
    remedy: str = "",
) -> BuildRecipe:
    """Return the recipe that builds a static site and serves the output. Raises DetectionError and OSError.

    Args:
        builder: a recipe whose `dockerfile` is the stage `build`, which leaves its output in /app.
        outputs: shell patterns for the folders that may contain the site. The output folder setting overrides them.
        root: the source folder that the build copies into the site.
        remedy: the advice for a build without a start page, if that cannot be a server.
    """
    if (chosen := inputs.build.output_folder) is not None:
        outputs = posixpath.normpath(chosen)
        root = outputs if folder.has(f"{outputs}/index.html") else root
    code = _find_server_code_to_omit(folder, root, inputs)
    problem = (
        f"the build has left no index.html in {outputs}; name its folder with 'hivemind set web --output-folder DIR',"
        " or the command of a server with --start-command"
    )
    if remedy:
        problem = f"the build has left no index.html in {outputs}; {remedy} with 'hivemind set web --output-folder DIR'"
    collect = (
        f'RUN for site in {outputs} ""; do [ -f "$site/index.html" ] && break; done; \\\n'
        f'  [ -n "$site" ] || {{ echo "{problem}" >&2; exit 1; }}; \\\n'
        '  rm -rf "$site/node_modules" && cp -RL "$site/." ~/site'
    )
    collect += f" && \\\n  {_make_source_removal_command(code, '~/site')}" if code.patterns else ""
    summary = f"static site, built by {builder.summary}"
    server = make_nginx_stage(inputs, "--from=build /home/app/site /srv/site", is_single_page=is_single_page)
    lines = [builder.dockerfile, collect, *_make_path_removal_step(code, "/home/app/site", inputs), "", *server]
    return replace(
        builder,
        method="static",
        summary=summary,
        dockerfile=assemble_dockerfile(summary, lines, PORT, COMMAND),
        port=PORT,
        warnings=(*builder.warnings, *_warn_about_server_code(code, root, inputs, is_built=True)),
        output_folder=" or ".join(dict.fromkeys(outputs.split())),
    )


def _find_server_code_to_omit(folder: BoundedProjectFolder, root: str, inputs: DetectionInputs) -> ServerSideFiles:
    return _NO_CODE if inputs.build.publish_server_code else find_server_code(folder, root)


def _make_path_removal_step(code: ServerSideFiles, site: str, inputs: DetectionInputs) -> list[str]:
    """Return the instruction that deletes server code from the image's folder `site`. Raises DetectionError."""
    command = json.dumps(["rm", "-rf", *(f"{site}/{path}" for path in code.paths)])
    if len(command) > _MAX_REMOVED_CHARS:
        raise DetectionError(
            f"found a page, but also servers in {join_names_truncated(code.paths)}: name the site's own folder with"
            f" {inputs.format_suggested_command('--output-folder DIR')}, or publish everything with"
            " --publish-server-code"
        )
    return [f"RUN {command}"] if code.paths else []


def _make_source_removal_command(code: ServerSideFiles, site: str) -> str:
    """Return a shell command that reports and deletes files in server-side languages, including generated ones."""
    names = " -o ".join(f"-iname '{pattern}'" for pattern in code.patterns)
    return f"find {site} -type f \\( {names} \\) -exec echo warning: omitted server code: {{}} + -exec rm -f {{}} +"


def _warn_about_server_code(
    code: ServerSideFiles, root: str, inputs: DetectionInputs, *, is_built: bool = False
) -> tuple[str, ...]:
    names = [posixpath.normpath(f"{root}/{name}") for name in (*code.paths, *code.sources)]
    advice = f"to publish it, run {inputs.format_suggested_command('--publish-server-code')}"
    # The PHP method would not build the pages.
    if not is_built and any(name.endswith(".php") for name in code.sources):
        advice = f"to run it, choose {inputs.format_suggested_command('--build-method php')}; {advice}"
    warning = f"a static site runs no server code, so it omits {join_names_truncated(names)}; {advice}"
    return (warning,) if names else ()


def make_nginx_stage(inputs: DetectionInputs, copied: str, *, is_single_page: bool) -> list[str]:
    """Return the Dockerfile stage in which nginx serves the site.

    `copied` holds the arguments of COPY. A single-page application serves its index.html for unknown paths.
    """
    text = _NGINX_CONFIG.replace("FALLBACK", "/index.html" if is_single_page else "=404")
    return [
        f"FROM {inputs.images.static_image}",
        make_file_step(text, "/etc/site.conf"),
        f"COPY --chown={OWNER} {copied}",
        f"USER {OWNER}",
    ]
