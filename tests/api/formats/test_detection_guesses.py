"""Tests the guesses of project detection in ambiguous cases, and its warnings about them."""

import json
import re
import shutil
import subprocess
from itertools import product

import pytest

from api.formats.detection.compose_generation import generate_project, warn_about_env_file
from api.formats.detection.project_folder import BoundedProjectFolder, DetectionError
from consensus.model.build_settings import BaseImages
from consensus.model.database_variables import map_database_variables
from consensus.model.stack_build_settings import StackBuild
from hivemind.deploying.events import DeployWarning
from hivemind.deploying.project_files import BuildWithoutComposeOptions, read_project
from runtime.builds.dockerfile_parser import list_base_images, list_context_sources, list_instructions
from tests.api.formats.test_detection import DJANGO, FASTAPI, PROJECT, SERVER, generate, load, package

LISTENER = 'require("http").createServer(handle).listen(process.env.PORT);'
VITE = {"package.json": package({"build": "vite build"}, ["vite"]), "index.html": ""}
PAGE = '<script src="js/lib/a.js"></script><a href="/linked/">'
PUBLIC = {
    "js/lib/a.js": "history.listen(f)",
    "js/lib/composer.json": "{}",
    "js/lib/package.json": package({"start": "gulp serve"}),
    "js/bundle.js": f"{LISTENER}{';' * 3000}",
    "js/api/client.js": "export const get = (request, result) => 1",
    "prism.php.js": "",
    "slides/index.html": "",
    "slides/requirements.txt": "",
}
PRIVATE = {
    "forms/contact.php": "",
    "a/b/c/d/e/f/CONFIG.PHP": "",
    "tests/old.php.bak": "",
    "js/lib/build.rb": "",
    "it's $here/server.mjs": 'import express from "express"; express().listen(1)',
    "backend/package.json": "{}",
    "backend/src/server.js": LISTENER,
    "backend/keys.json": "",
    "service/requirements.txt": "",
    "service/data.sqlite3": "",
    "api/mail.js": "export default function handler(req, res) {}",
}


@pytest.mark.parametrize(("root", "more"), [(".", {}), ("public", {}), ("public", VITE)], ids=["top", "below", "built"])
def test_a_static_site_omits_server_code_at_any_depth(make, tmp_path, root, more):
    """This runs the Dockerfile's own steps on a copy of the site."""
    files = {f"{root}/{name}": text for name, text in {"index.html": PAGE, **PUBLIC, **PRIVATE}.items()}
    folder, site = make({**files, **more}), tmp_path / "site"
    generated = generate(folder)
    shutil.copytree(folder / root, folder / "dist" if more else site)
    for key, rest in list_instructions(generated.recipe.dockerfile):
        if key == "RUN" and ("find " in rest or rest.startswith('["rm"')):
            text = re.sub("/srv/site|/home/app/site|~/site", str(site), rest)
            subprocess.run(json.loads(text) if text[0] == "[" else ["sh", "-c", text], cwd=folder, check=True)
    assert {str(each.relative_to(site)) for each in site.rglob("*") if each.is_file()} == {"index.html", *PUBLIC}
    assert re.search(r"so it omits \S*backend, .*--publish-server-code", " ".join(generated.warnings))


def test_a_site_without_server_code_needs_no_extra_build_step(make):
    generated = generate(
        make({"index.html": f"{PAGE} pyscript", "page/a.py": "", "own/a.php": "", ".dockerignore": "own", **PUBLIC})
    )
    assert (generated.warnings, "RUN" in generated.recipe.dockerfile.partition("COPY")[2]) == ([], False)


def make_entrypoint_project(text, script=""):
    return {"Dockerfile": f"FROM a\nEXPOSE 80\nENTRYPOINT {text}", "bin/boot.sh": script, "Procfile": "worker: work"}


def make_workspace_project(build, member, **more):
    root = package({"build": build}, workspaces=["apps/*"])
    return {"package.json": root, "apps/web/package.json": package(member), **more}


def make_sveltekit_package(adapter, version="^2.5.0"):
    libraries = {"@sveltejs/kit": version, f"@sveltejs/adapter-{adapter}": "1", "vite": "1"}
    return package({"build": "vite build"}, devDependencies=libraries)


WORKSPACE = make_workspace_project(
    "turbo build",
    {"build": "vite build"},
    **{"apps/web/index.html": "", "apps/api/package.json": package({"start": "node main.js"})},
)
PAGES = {"a/index.html": "", "a/a.js": "", "b/index.html": "", "README.md": "", ".gitignore": ""}


@pytest.mark.parametrize(
    ("files", "warning"),
    [
        (
            {"package.json": package({"build": "tsc"}), "public/index.html": "", "src/a.ts": LISTENER},
            "server (src/a.ts)",
        ),
        ({"package.json": package({}, ["express"]), "public/index.html": ""}, "found a server (express)"),
        ({"docs/index.html": "", "backend/go.mod": "", "frontend/package.json": ""}, "projects in backend, frontend"),
        ({"docs/index.html": "", "docs/requirements.txt": ""}, ""),
        (
            make_entrypoint_project('["sh", "/boot.sh"]', "exec httpd"),
            "commands for worker are only arguments of ENTRYPOINT",
        ),
        (make_entrypoint_project("/boot.sh", 'exec "$@"'), "only arguments of ENTRYPOINT"),
        (make_entrypoint_project('["node", "a.js"]'), "only arguments of ENTRYPOINT"),
        (make_entrypoint_project('["tini", "--", "/boot.sh"]', 'exec "$@"'), ""),
        (make_entrypoint_project('["/sbin/tini", "--"]'), ""),
        ({**make_entrypoint_project('["/boot.sh"]'), "Procfile": "web: a"}, ""),
        ({**SERVER, "Procfile": "worker: node jobs.js"}, "add `web: node server.js`"),
        ({"main.py": FASTAPI, "Procfile": "worker: python jobs.py"}, "add `web: uvicorn main:app"),
        ({**SERVER, "Procfile": "worker: npm start"}, ""),
        ({**DJANGO, "site1/settings.py": "DEBUG = True # ours", "Procfile": "release: a"}, "DEBUG is True"),
        ({**DJANGO, "site1/settings.py": "DEBUG = True\nif live:\n  DEBUG = False", "Procfile": "release: a"}, ""),
        (
            make_workspace_project("turbo build && cp -r apps/web/out dist", {"start": "a"}),
            "found a workspace (apps/web)",
        ),
        (make_workspace_project("turbo build", {"build": "vite build --outDir ../../dist"}), ""),
        ({"package.json": package({"start": "a", "prepare": "husky && echo 'a;b'"})}, "the build skips it"),
    ],
)
def test_an_uncertain_guess_gets_a_warning(make, files, warning):
    found = [each for each in generate(make(files)).warnings if not re.search("lock file|does not list", each)]
    assert (warning in " ".join(found), len(found)) == (True, bool(warning)), found


LOCKED = {"main.py": "", "pyproject.toml": PROJECT}
PNPM = {**SERVER, "pnpm-lock.yaml": "lockfileVersion: '9.0'"}
STREAMLIT = "import streamlit as st\n"


@pytest.mark.parametrize(
    ("files", "text", "is_there"),
    [
        ({"package.json": package({"build": "vite build --outDir out"}, ["vite"])}, "in out dist ", True),
        ({"package.json": package({"build": "a; vite build --outDir=./dist/b"}, ["vite"])}, "in dist dist/b ", True),
        ({"app.py": STREAMLIT}, "streamlit run app.py --server.address 0.0.0.0 --server.port $PORT", True),
        ({"requirements.txt": "streamlit", "1 é.py": STREAMLIT, "pages/a.py": STREAMLIT}, "streamlit run '1 ", True),
        ({"main.py": "import streamlit.web.cli", "app.py": STREAMLIT}, "python main.py", True),
        ({"main.py": "", "tools/report.py": STREAMLIT}, "python main.py", True),
        ({"package.json": package({"start": "npm run go", "go": "bun a.ts"})}, "--force bun@", True),
        ({"package.json": package({"start": "node a", "test": "bun test"})}, "bun@", False),
        ({"package.json": package({"start": "a", "postinstall": "husky && gen --all"})}, '"(gen --all) ||', True),
        (PNPM, "dangerouslyAllowAllBuilds", True),
        ({**PNPM, "pnpm-workspace.yaml": "onlyBuiltDependencies: []"}, "dangerouslyAllowAllBuilds", False),
        ({**LOCKED, "uv.lock": 'name = "fastapi"\nname = "gunicorn"'}, "--frozen", True),
        ({**LOCKED, "uv.lock": 'name = "fastapi"'}, "--frozen", False),
    ],
)
def test_the_generated_dockerfile_matches_the_project(make, files, text, is_there):
    assert (text in generate(make(files)).recipe.dockerfile) == is_there


@pytest.mark.parametrize(
    ("pins", "more", "image"),
    [
        ("psycopg2-binary==2.9.9", {}, "python:3.12-slim"),
        ("psycopg2_binary==2.9.9\nNumPy==1.24.3 \\", {}, "python:3.11-slim"),
        ("psycopg2-binary==2.9.10", {}, "python:3.13-slim"),
        ("psycopg2-binary==2.9.9", {".python-version": "3.13"}, "python:3.13-slim"),
    ],
)
def test_the_default_python_has_wheels_for_the_pinned_libraries(make, pins, more, image):
    assert list_base_images(
        generate(make({"main.py": "", "requirements.txt": pins, **more})).recipe.dockerfile, {}
    ) == [image]


LISTENS_ON_4000 = [
    "app.listen(4000)",
    "const port = 4000; app.listen(port, done)",
    "const WEB: number = 4000; app.listen(WEB)",
    "app.listen({ host: '0.0.0.0', port: 4000 })",
    "const port = 4000; Bun.serve({ port })",
    "const config = { port: 4000 }; app.listen(config.port)",
]


def test_a_client_port_is_not_mistaken_for_the_server_port(make):
    def find(source):
        return generate(make({**SERVER, "server.js": source})).port

    for server, client in product(LISTENS_ON_4000, ("", "connect({ port: 5432 });", "const redis = { port: 6379 };")):
        assert (find(f"{client}\n{server}"), find(f"{server}\n{client}")) == (4000, 4000), (server, client)
    assert find("connect({ port: 7777 }); app.listen(4000)") == 4000
    assert find("const port = 4000; metrics.listen(9100); app.listen(port)") == 4000
    # This server works on any port, and its domain leads to the one that version 0.7.0 chose.
    assert find("const { PORT } = process.env; connect({ port: 5432 }); app.listen(PORT)") == 5432


@pytest.mark.parametrize(
    ("files", "expected"),
    [
        (WORKSPACE, r"found a workspace \(apps/api\).*`start` script"),
        ({**WORKSPACE, "apps/web/package.json": package({"start": "a"})}, r"workspace \(apps/api, apps/web\)"),
        ({"package.json": make_sveltekit_package("cloudflare")}, "found SvelteKit: add"),
        ({"package.json": make_sveltekit_package("auto", "99")}, "found SvelteKit: add"),
        ({"a/index.html": "", "b/a.css": ""}, "deploy one of the folders a"),
        ({**PAGES, "b/c/keys.json": ""}, "deploy one of the folders a, b"),
        (make_workspace_project("pnpm -r build", {"build": "vite build"}), "found a workspace"),
        ({**SERVER, "Gemfile": "", "Procfile": "web: A=1 ruby app.rb"}, r"\(Ruby\).*help other-languages"),
        ({"build.sbt": ""}, r"\(Scala\).*help other-languages"),
        ({"main.py": "", ".python-version": "2.7"}, "expected Python 3.8 or later, got '2.7'.*add a Dockerfile"),
    ],
)
def test_a_build_that_cannot_work_is_refused(make, files, expected):
    with pytest.raises(DetectionError, match=expected):
        generate(make(files))


def read_warnings(folder, monkeypatch, **choice):
    monkeypatch.chdir(folder)
    events = []
    project, _ = read_project(
        "shop", [], [], [], report=events.append, environment={}, application=BuildWithoutComposeOptions(**choice)
    )
    return list(project.document["services"]), " ".join(str(each) for each in events if isinstance(each, DeployWarning))


@pytest.mark.parametrize(
    ("service", "is_unused"),
    [
        ("image: a", True),
        ("image: a, volumes: ['./db:/docker-entrypoint-initdb.d:ro', './conf:/conf:ro']", True),
        ("build: ./conf", True),
        ("build: .", False),
        ("image: a, volumes: ['./db:/app:ro']", False),
        ("image: a, volumes: ['./server.js:/a.js:ro']", False),
    ],
)
def test_a_compose_file_that_leaves_out_the_application_gets_a_warning(make, monkeypatch, service, is_unused):
    files = {"compose.yaml": f"services: {{db: {{{service}}}}}", "server.js": "", "db/a.js": "", "conf/Dockerfile": ""}
    folder = make({**SERVER, **files})
    services, warnings = read_warnings(folder, monkeypatch, flags="--type dockerfile")
    is_named = re.search("package.json.*`hivemind stack deploy shop --type dockerfile`", warnings) is not None
    assert (services, is_named) == (["db"], is_unused)
    assert read_warnings(folder, monkeypatch, is_chosen=True)[0] == ["web"]


def test_a_deploy_lists_the_variables_that_it_takes_from_the_env_file(make, monkeypatch):
    _, warnings = read_warnings(make({**SERVER, ".env": "ENVIRONMENT=development\nDEBUG=s3cret"}), monkeypatch)
    assert ("takes DEBUG, ENVIRONMENT from .env" in warnings, "s3cret" in warnings) == (True, False)


def test_the_files_that_the_detector_reads_are_not_stored_with_the_stack(make, monkeypatch):
    _, source = load(make({"index.html": PAGE, ".env": "A=1", **PUBLIC, **PRIVATE}), monkeypatch)
    assert (source["files"], source["variables"]) == ({}, "A=1")


@pytest.mark.parametrize(
    ("files", "build", "method", "expected"),
    [
        (WORKSPACE, {"start_command": "node apps/api/main.js"}, "node", "exec node apps/api/main.js"),
        (WORKSPACE, {"output_folder": "apps/web/dist/"}, "static", 'for site in apps/web/dist ""'),
        (SERVER, {"build_method": "static", "build_command": "bunx a"}, "static", "--force bun@"),
        ({**SERVER, "Dockerfile": "FROM a"}, {"build_method": "node"}, "node", "exec node server.js"),
        ({**SERVER, "requirements.txt": "", "main.py": ""}, {"build_method": "node"}, "node", "FROM node"),
        ({"requirements.txt": "", "a.py": ""}, {"start_command": "python a.py"}, "python", "exec python a.py"),
        (
            {"requirements.txt": "mkdocs"},
            {"build_command": "mkdocs build", "output_folder": "site"},
            "static",
            "python",
        ),
        ({"main.py": ""}, {"install_command": "uv pip install a", "build_command": "b"}, "python", "install uv=="),
        (
            {"hugo.toml": ""},
            {"build_method": "static", "build_command": "hugo", "system_packages": ("hugo",)},
            "static",
            "recommends hugo",
        ),
        (
            {"a/package.json": "{}"},
            {"build_method": "node", "start_command": "node a"},
            "node",
            "COPY --chown=1000:1000 . .",
        ),
        ({"out/a/index.html": "", "go.mod": ""}, {"output_folder": "out/a"}, "static", "out/a /srv/site"),
        ({"out/a/index.html": "", "go.mod": ""}, {"output_folder": "out"}, "static", " out /srv/site"),
        ({"home.html": "", "a.pdf": ""}, {"build_method": "static"}, "static", ". /srv/site"),
    ],
)
def test_build_settings_override_detected_values(make, files, build, method, expected):
    folder = make(files)
    recipe = generate(folder, **build).recipe
    assert (recipe.method, expected in recipe.dockerfile) == (method, True), recipe.dockerfile
    assert all(name == "." or any(folder.glob(name)) for name in list_context_sources(recipe.dockerfile))


@pytest.mark.parametrize(
    ("files", "build", "expected"),
    [
        (WORKSPACE, {}, "workspace.*--start-command.*--output-folder"),
        (VITE, {"build_method": "node"}, "nothing to start: .*--start-command"),
        (SERVER, {"build_method": "dockerfile"}, "build_method: the project has no Dockerfile"),
        ({"index.html": ""}, {"output_folder": "out"}, "output_folder: found no index.html in out"),
        ({"index.html": ""}, {"start_command": "a"}, "start_command: .*--build-method"),
    ],
)
def test_settings_that_do_not_fit_the_project_are_refused(make, files, build, expected):
    with pytest.raises(DetectionError, match=expected):
        generate(make(files), **build)


@pytest.mark.parametrize(
    "build",
    [
        {"start_command": " "},
        {"start_command": "a", "output_folder": "dist"},
        {"build_command": "a\0"},
        {"build_command": "a" * 4001},
        {"install_command": "echo $(HIVEMIND_SECRET_KEY)"},
        *({"output_folder": text} for text in ("", "/etc", "a/../..", "a b", "$(a)", "a\n", "-a", "*")),
        *({"system_packages": (text,)} for text in ("-y", "a;b", "git\n", "git-")),
        *({"secrets": (text,)} for text in ("NODE_ENV", "A,uid=0", "A\n")),
    ],
)
def test_invalid_settings_name_their_field(build):
    assert [field for field, _ in StackBuild(**build).problems()] == [next(iter(build))]


@pytest.mark.parametrize("secrets", [(), ("TOKEN",)])
@pytest.mark.parametrize("files", [SERVER, {"main.py": ""}])
def test_a_command_cannot_inject_dockerfile_instructions(make, files, secrets):
    text = 'cat <<EOF "$A" \\\nEOF\nUSER root\n# é\x85 \\'

    def list_steps(command):
        commands = dict.fromkeys(("install_command", "build_command", "start_command"), command)
        return list(list_instructions(generate(make(files), secrets=secrets, **commands).recipe.dockerfile))

    steps = list_steps(text)
    assert [key for key, _ in steps] == [key for key, _ in list_steps("a; b")]
    scripts = [json.loads(rest[rest.index('["sh"') :])[2] for _, rest in steps if '["sh"' in rest]
    assert [script.endswith(text) for script in scripts] == [True] * 3


def test_a_dockerfile_takes_the_start_command_and_the_secrets_that_it_mounts(make):
    folder = make({"Dockerfile": "FROM a\nRUN --mount=type=secret,id=A a\nCMD b"})
    generated = generate(folder, start_command="serve --port 81", build_command="make", secrets=("A", "B"))
    assert (generated.port, generated.recipe.secrets, "exec serve" in generated.compose) == (81, ("A",), True)
    assert re.search("ignores the settings build_command.*does not use the build secret B", str(generated.warnings))


def test_an_ignored_output_folder_removes_no_worker(make):
    folder = make({"Dockerfile": "FROM a\nCMD b", "Procfile": "worker: c"})
    assert generate(folder, output_folder="dist").services == ["web", "worker"]


def test_a_setting_publishes_server_code(make):
    for more in ({}, VITE):
        generated = generate(make({"index.html": "", "public/a.php": "", **more}), publish_server_code=True)
        assert "php" not in generated.recipe.dockerfile + str(generated.warnings)


@pytest.mark.parametrize(
    ("files", "install", "needs_sources"),
    [
        (SERVER, None, False),
        (SERVER, "npm install --legacy-peer-deps", False),
        ({**SERVER, "api/package.json": "{}"}, "npm install --prefix api", True),
        (SERVER, "npm install && ./setup.sh", True),
        ({"main.py": "", "requirements.txt": "a"}, None, False),
        ({"main.py": "", "requirements.txt": "a"}, "pip install --pre -r requirements.txt", False),
        ({"main.py": "", "requirements.txt": "a"}, "pip install .", True),
    ],
)
def test_each_dockerfile_step_declares_only_the_variables_that_it_receives(make, files, install, needs_sources):
    variables = {name: f"$(HIVEMIND_SECRET_{name})" for name in ("TOKEN", "OTHER")}
    variables |= {"VITE_URL": "a", "NODE_ENV": "test", "HIVEMIND_DB__DATABASE_URL": "b"}
    generated = generate(make(files), variables, install_command=install, build_command="make", secrets=("TOKEN",))
    before, install_step, build_step = generated.recipe.dockerfile.split("RUN --mount=type=secret,id=TOKEN,uid=1000")
    assert ("." in list_context_sources(before), "reinstalls" in str(generated.warnings)) == (needs_sources,) * 2
    declared = [re.findall("^ARG (.*)", text, re.MULTILINE) for text in (before, install_step, build_step)]
    assert declared == [["HIVEMIND_BUILD_SECRETS"], ["VITE_URL", "HIVEMIND_BUILD_SECRETS"], []]
    assert generated.withheld == ["DATABASE_URL", "OTHER"]


def test_only_the_client_url_variable_of_a_database_is_listed_as_withheld_from_the_build(make):
    variables = map_database_variables({"postgres": ("postgres", "DATABASE_URL")})
    # As in a deploy, the other variables include the stack's.
    generated = generate_project(BoundedProjectFolder(make(SERVER)), BaseImages(), variables, variables)
    assert generated.withheld == ["DATABASE_URL"]


@pytest.mark.parametrize(
    ("files", "warning", "is_expected"),
    [
        (
            {"main.py": FASTAPI, "requirements.txt": "fastapi\njinja2>=3\nuvicorn==0.30.0"},
            "fastapi, jinja2: no version",
            True,
        ),
        ({"main.py": FASTAPI, "requirements.txt": "fastapi>=0.100,<1\nuvicorn[standard]~=0.30"}, "no version", False),
        ({"package.json": package({"start": "node_modules/.bin/gulp watch"}), "index.html": ""}, "development", True),
        ({"package.json": package({"start": "gulp build && node a.js"}), "a.js": ""}, "development", False),
        ({**VITE, "vite.config.js": "export default {base: 'https://ann.test/todo/'}"}, "vite build --base /", True),
        ({**VITE, "vite.config.js": "export default {base: './'}"}, "`base`", False),
        (PAGES, "/ responds with 403, and its pages are at /a/, /b/;", True),
        ({**PAGES, "index.html": ""}, "403", False),
    ],
)
def test_settings_unsuitable_for_production_cause_a_warning(make, files, warning, is_expected):
    assert (warning in " ".join(generate(make(files)).warnings)) == is_expected


@pytest.mark.parametrize(
    ("name", "value", "is_risky"),
    [("ENVIRONMENT", "development", True), ("DJANGO_DEBUG", "True", True), ("DEBUG", "0", False), ("A", "dev", False)],
)
def test_a_development_mode_in_the_env_file_is_reported(name, value, is_risky):
    (warning,) = warn_about_env_file({name: value}, [name])
    assert (f"by {name} it runs in development mode" in warning) == is_risky


def test_env_file_variables_that_the_build_lacks_are_reported(make):
    of_file = {"TITLE": "a", "VITE_URL": "b", "SAVED": "c"}
    generated = generate_project(BoundedProjectFolder(make(VITE)), BaseImages(), {"SAVED": "d"}, of_file)
    assert "the build does not get TITLE from .env" in " ".join(generated.warnings)


def test_the_only_server_of_a_workspace_starts_in_its_folder(make):
    more = {"apps/ui/package.json": package({"build": "vite build"}, ["vite"])}
    more["apps/web/node_modules/.bin/serve"] = '#!/bin/sh\necho "${PWD##*/}" "$@"'
    folder = make(make_workspace_project("turbo build", {"start": "serve --port 3001"}, **more))
    (folder / "apps/web/node_modules/.bin/serve").chmod(0o755)
    recipe = generate(folder).recipe
    command = json.loads(dict(list_instructions(recipe.dockerfile))["CMD"])
    assert (recipe.method, recipe.port) == ("node", 3001)
    assert subprocess.check_output(command, cwd=folder, text=True) == "web --port 3001\n"


@pytest.mark.parametrize("adapter", ["auto", "vercel", "netlify", "node"])
def test_sveltekit_gets_the_node_adapter_before_the_sources(make, adapter):
    generated = generate(make({"package.json": make_sveltekit_package(adapter)}))
    dependency_layer = generated.recipe.dockerfile.partition(" . .")[0]
    is_linked = f"/@sveltejs/adapter-node node_modules/@sveltejs/adapter-{adapter}\n" in dependency_layer
    is_named = "uses @sveltejs/adapter-node instead" in str(generated.warnings)
    assert (generated.recipe.start_command, is_linked, is_named) == ("node build", *[adapter != "node"] * 2)


@pytest.mark.parametrize(
    ("builder", "base", "homepage", "lock", "command"),
    [
        ("vite", "https://ann.github.io/todo/", "", "yarn.lock", "yarn run build --base /"),
        ("vite", "/todo/", "https://ann.github.io/todo", "package-lock.json", "npm run build -- --base /"),
        ("react-scripts", "", "https://ann.github.io/todo", "yarn.lock", "PUBLIC_URL=/ yarn run build"),
        ("vite", "https://cdn.test/todo/", "https://ann.github.io/todo", "yarn.lock", "yarn run build"),
        ("vite", "/todo/", "", "yarn.lock", "yarn run build"),
    ],
)
def test_only_a_github_pages_base_path_is_overridden(make, builder, base, homepage, lock, command):
    manifest = package({"build": f"{builder} build"}, [builder], homepage=homepage)
    generated = generate(make({"package.json": manifest, "vite.config.js": f"base: '{base}'", lock: ""}))
    assert (generated.recipe.build_command, len(generated.warnings)) == (command, 1)


@pytest.mark.parametrize("web", ["gunicorn a", "python manage.py collectstatic --no-input && gunicorn a"])
def test_the_shown_start_command_collects_static_files_once_as_the_image_does(make, web):
    recipe = generate(make({**DJANGO, "site1/settings.py": "STATIC_ROOT = 'a'", "Procfile": f"web: {web}"})).recipe
    script = json.loads(dict(list_instructions(recipe.dockerfile))["CMD"])[-1]
    assert (recipe.start_command, script.count("collectstatic")) == (script.replace("exec ", ""), 1)


@pytest.mark.parametrize(
    ("command", "is_expected"),
    [("python manage.py runserver 0.0.0.0:8000", True), ("[npm, run, dev]", True), ("npm run deviations", False)],
)
def test_a_development_server_in_a_compose_file_gets_a_warning(make, monkeypatch, command, is_expected):
    folder = make({"compose.yaml": f"services:\n  app:\n    build: .\n    command: {command}", "Dockerfile": "FROM a"})
    warnings = read_warnings(folder, monkeypatch, flags="--type dockerfile")[1]
    assert ("service app runs a development server" in warnings) == is_expected


@pytest.mark.parametrize("selected", ["compose.yaml", "compose.yaml:compose.prod.yml"])
def test_an_unused_compose_file_for_production_gets_a_warning(make, monkeypatch, selected):
    files = dict.fromkeys(("compose.yaml", "compose.prod.yml"), "services: {app: {image: a}}")
    warnings = read_warnings(make({**files, ".env": f"COMPOSE_FILE={selected}"}), monkeypatch, flags="--prune")[1]
    assert ("`--file compose.prod.yml`" in warnings) == ("prod" not in selected)
