"""The Dockerfile of a static site, which nginx serves without root."""

from __future__ import annotations

import json
import posixpath
import shlex

from api.formats.detection.folder import DetectionError, Folder
from api.formats.detection.recipe import OWNER, Inputs, Recipe, finish, join_names
from api.formats.detection.server_code import ServerCode, find_server_code

PORT = 8080
ROOTS = (".", "public", "dist", "build", "_site", "site", "www", "html", "docs")
"""Where the index.html of a site without a build step may be."""
COMMAND = [
    "sh",
    "-c",
    'sed "s/@PORT@/$PORT/" /etc/site.conf > /tmp/nginx.conf && exec nginx -e stderr -c /tmp/nginx.conf',
]
HOW_TO_PUBLISH = "to publish it, run `hivemind stack dockerfile --save`, and delete the step that removes it"
_MAX_REMOVED_CHARS = 50_000
"""A line of a Dockerfile has at most 64 KiB."""
_CONFIGURATION = r"""daemon off; pid /tmp/nginx.pid; error_log stderr; events {}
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


def find_root(folder: Folder) -> str:
    """Return the folder with the site's start page, or ""."""
    return next((root for root in ROOTS if folder.find(f"{root}/index.html", f"{root}/index.htm")), "")


def describe_site(folder: Folder, root: str, inputs: Inputs) -> Recipe:
    """Raises DetectionError and OSError."""
    summary = "static site" if root == "." else f"static site in {root}/"
    lines = make_server_stage(inputs, f"{root} /srv/site", is_single_page=False)
    code = find_server_code(folder, root)
    # Most sites have nothing to remove, and a step after COPY would slow down each edit.
    if code.paths or code.sources or not code.is_complete:
        lines += remove_paths(code, "/srv/site")
        lines.append(f"RUN {remove_sources(code, '/srv/site')}")
    return Recipe(
        method="static",
        summary=summary,
        dockerfile=finish(summary, lines, PORT, COMMAND),
        port=PORT,
        warnings=warn_of_server_code(code, root),
    )


def remove_paths(code: ServerCode, site: str) -> list[str]:
    """Return the instruction that deletes the servers in the folder `site` of an image. Raises DetectionError."""
    command = json.dumps(["rm", "-rf", *(f"{site}/{path}" for path in code.paths)])
    if len(command) > _MAX_REMOVED_CHARS:
        raise DetectionError(f"found a page, but also servers in {join_names(code.paths)}: add a Dockerfile")
    return [f"RUN {command}"] if code.paths else []


def remove_sources(code: ServerCode, site: str) -> str:
    """Return the shell command that deletes and reports the files in server languages, also those that a build made."""
    names = " -o ".join(f"-iname '{pattern}'" for pattern in code.patterns)
    return f"find {site} -type f \\( {names} \\) -exec echo warning: omitted server code: {{}} + -exec rm -f {{}} +"


def warn_of_server_code(code: ServerCode, root: str) -> tuple[str, ...]:
    names = [posixpath.normpath(f"{root}/{name}") for name in (*code.paths, *code.sources)]
    warning = f"a static site runs no server code, so it omits {join_names(names)}; {HOW_TO_PUBLISH}"
    return (warning,) if names else ()


def make_server_stage(inputs: Inputs, copied: str, *, is_single_page: bool) -> list[str]:
    """`copied`: the arguments of COPY. A single-page application gets its index.html for unknown paths."""
    text = _CONFIGURATION.replace("FALLBACK", "/index.html" if is_single_page else "=404")
    quoted = " \\\n  ".join(map(shlex.quote, text.split("\n")))
    return [
        f"FROM {inputs.images.static_image}",
        f"RUN printf '%s\\n' \\\n  {quoted} > /etc/site.conf",
        f"COPY --chown={OWNER} {copied}",
        f"USER {OWNER}",
    ]
