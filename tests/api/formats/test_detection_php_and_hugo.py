"""Tests the detection of PHP and Hugo projects, of runtime versions, and of applications that a deploy omits."""

import itertools
import json

import pytest

from api.formats.detection import runtime_versions
from api.formats.detection.compose_generation import adapt_env_file, generate_project
from api.formats.detection.development_setup_warnings import find_undeployed_application, warn_of_development_servers
from api.formats.detection.formats import detect_format
from api.formats.detection.languages import FURTHER_MANIFESTS, OTHER_LANGUAGES, list_server_manifests
from api.formats.detection.project_folder import BoundedProjectFolder, DetectionError
from consensus.model.build_settings import BaseImages
from consensus.model.stack_build_settings import DeployedBuild, StackBuild
from hivemind.deploying.build_context import read_build_context
from hivemind.deploying.errors import ImageNotBuilt
from hivemind.deploying.private_files import list_private_files_in_image
from runtime.builds.dockerfile_parser import explain_forbidden_dockerfile, list_base_images
from tests.api.formats.test_detection import SAVED_AS, SERVER, generate, load, package


def make_composer_project(require=None, **more):
    return {"composer.json": json.dumps({"require": require or {}, **more}, indent=1), "public/index.php": ""}


VITE = {"package.json": package({"build": "vite build"}, ["vite"])}
LARAVEL = {**make_composer_project({"laravel/framework": "^12"}), "artisan": "", "database/migrations/a.php": ""}
SYMFONY = {**make_composer_project({"symfony/framework-bundle": "7.*"}), "bin/console": ""}
HUGO = {"hugo.toml": ""}
SERVER_MANIFESTS = [
    name if name[0] != "." else f"shop{name}" for name, _ in list_server_manifests(OTHER_LANGUAGES | FURTHER_MANIFESTS)
]


@pytest.mark.parametrize("encoding", SAVED_AS)
@pytest.mark.parametrize(
    ("files", "summary", "root"),
    [
        ({"index.php": ""}, "PHP 8.4", "."),
        ({"index.html": "", "contact.php": ""}, "PHP 8.4", "."),
        ({"index.php": "", "public/index.php": ""}, "PHP 8.4", "public"),
        ({"index.php": "<?php echo 1;", "public/index.php": "<?php\n// Silence is golden.\n"}, "PHP 8.4", "."),
        ({"htdocs/index.php": ""}, "PHP 8.4", "htdocs"),
        (
            {**make_composer_project(), "a/index.php": "", "Procfile": "web: heroku-php-nginx -C n.conf a/"},
            "PHP 8.4",
            "a",
        ),
        ({**LARAVEL, **VITE}, "Laravel on PHP 8.4, with assets built by Node 24 with npm", "public"),
        ({**SYMFONY, "package.json": package({"lint": "x"})}, "Symfony on PHP 8.4", "public"),
        ({**HUGO, "go.mod": ""}, "static site, built by Hugo 0.161.0", "public"),
        ({**HUGO, **VITE, "netlify.toml": 'HUGO_VERSION = "0.170"'}, "static site, built by Hugo 0.170.0", "public"),
        ({**HUGO, ".tool-versions": "hugo extended_0.100.1"}, "static site, built by Hugo 0.136.5", "public"),
        ({"config.yaml": "baseURL: /\npublishDir: docs", "content/a.markdown": ""}, "Hugo 0.161.0", "docs or public"),
        ({"config/_default/hugo.yaml": ""}, "Hugo 0.161.0", "public"),
    ],
)
def test_a_project_is_detected_and_its_compose_file_loads(make, monkeypatch, encoding, files, summary, root):
    folder = make(files, SAVED_AS[encoding])
    recipe = generate(folder).recipe
    assert (recipe.summary.endswith(summary), recipe.output_folder) == (True, root), recipe.summary
    assert (explain_forbidden_dockerfile(recipe.dockerfile, {}) or "") == ""
    assert load(folder, monkeypatch)[0].document["services"]["web"]["build"]["dockerfile_inline"] == recipe.dockerfile


@pytest.mark.parametrize(
    ("files", "method", "hint"),
    [
        ({"public/index.html": "", "public/index.php": ""}, "static", "--build-method php"),
        ({**LARAVEL, **SERVER}, "node", "--build-method php"),
        ({**HUGO, **SERVER}, "node", "--build-method hugo"),
        ({"config.toml": "baseURL = '/'", "content/a.markdown": "", "public/index.html": ""}, "static", ""),
        ({**LARAVEL, "Dockerfile": "FROM a\nEXPOSE 80"}, "dockerfile", ""),
    ],
)
def test_a_project_that_another_build_method_accepts_keeps_that_method(make, files, method, hint):
    generated = generate(folder := make(files))
    assert (generated.recipe.method, hint in " ".join(generated.warnings)) == (method, True)
    if hint:
        assert generate(folder, build_method=hint.split()[1]).recipe.method == hint.split()[1]


def test_an_ambiguous_static_site_is_not_detected_as_php(make):
    folder = make({"index.html": "", "www/index.php": "", "Procfile": "web: ./serve"})
    with pytest.raises(DetectionError, match="Procfile declares a server"):
        generate(folder)


@pytest.mark.parametrize(("place", "config"), [("vendor", []), ("lib/vendor", {"vendor-dir": "lib/vendor"})])
def test_vendored_libraries_are_not_downloaded_first(make, place, config):
    folder = make(make_composer_project({"a/b": "*"}, config=config))
    assert "--no-autoloader" in generate(folder).recipe.dockerfile
    (folder / place / "composer").mkdir(parents=True)
    (folder / place / "composer/installed.json").write_text("{}")
    assert "--no-autoloader" not in generate(folder).recipe.dockerfile


def test_kubernetes_manifests_take_precedence_over_a_php_project(make):
    assert (
        detect_format(BoundedProjectFolder(make({**make_composer_project(), "app.yaml": "kind: Pod"}))) == "kubernetes"
    )


@pytest.mark.parametrize(
    "files", [{"config.toml": "base_url = '/'", "content/a.markdown": ""}, {"go.mod": "", "web/index.php": ""}]
)
def test_a_project_of_another_tool_is_not_taken_for_hugo_or_php(make, files):
    with pytest.raises(DetectionError):
        generate(make(files))


@pytest.mark.parametrize(
    ("wanted", "of_library", "version", "image"),
    [
        ("^8.2", ">=5.3.0", "8.4", "debian:trixie-slim"),
        ("^7.4|^8.0", "*", "8.4", "debian:trixie-slim"),
        ("^7.3 || ^8.0", ">= 7.1 <8.3", "8.2", "debian:bookworm-slim"),
        ("^8.1", "8.1 - 8.3", "8.3", "ubuntu:24.04"),
        ("~8.2.0", "^8", "8.2", "debian:bookworm-slim"),
        ("~8.2", "^5", "8.4", "debian:trixie-slim"),
        ("8.3.*", "*", "8.3", "ubuntu:24.04"),
        ("8.2.12", "*", "8.2", "debian:bookworm-slim"),
        (">= 8.4.1", "*", "8.4", "debian:trixie-slim"),
        ("^8.7", "*", "8.7", "ubuntu:rolling"),
    ],
)
def test_the_php_version_suits_the_project_and_its_libraries(make, wanted, of_library, version, image):
    lock = json.dumps({"packages": [{"name": "a/b", "require": {"php": of_library}}, {"name": "c/d", "require": []}]})
    folder = make({**make_composer_project({"php": wanted}), "composer.lock": lock})
    recipe = generate(folder, images=BaseImages(php_image="mirror.test/{distribution}")).recipe
    assert (recipe.summary, list_base_images(recipe.dockerfile, {})) == (f"PHP {version}", [f"mirror.test/{image}"])


def test_extensions_become_packages_and_other_text_never_reaches_the_dockerfile(make):
    lock = json.dumps({"packages": [{"require": {"ext-imagick": "*", "ext-pdo_mysql": "*", "ext-json": "*"}}]})
    text = generate(
        make({**make_composer_project({"ext-SOAP": "*", "ext-a;reboot": "*"}), "composer.lock": lock})
    ).recipe.dockerfile
    assert [name in text for name in ("php-soap", "php-imagick", "php-json", "pdo", "reboot")] == [1, 1, 0, 0, 0]


@pytest.mark.parametrize(
    ("files", "message"),
    [
        (make_composer_project({"php": "^5.6"}), "require.php: expected a range with one of 7.4"),
        ({**make_composer_project(), "Procfile": 'web: heroku-php-apache2 a"b'}, "Procfile: web: expected a folder"),
        ({"composer.json": "[", "index.php": ""}, "composer.json: "),
    ],
)
def test_bad_files_are_reported(make, files, message):
    with pytest.raises(DetectionError, match=message):
        generate(make(files))


def test_laravel_advice_lists_only_what_the_stack_lacks(make):
    def list_advice(files, *arguments, **options):
        generated = generate_project(BoundedProjectFolder(make(files)), BaseImages(), *arguments, **options)
        return [each for each in generated.warnings if each.startswith("Laravel: ")]

    assert len(list_advice(LARAVEL, {}, {"APP_KEY": ""})) == 4
    variables = {"APP_KEY": "a", "HIVEMIND_DB__DATABASE_URL": "b"}
    deployed = DeployedBuild(volume_paths=["/app/storage/app"])
    assert list_advice({**LARAVEL, "Procfile": "release: migrate"}, variables, deployed=deployed) == []


def test_a_volume_on_a_folder_with_code_gets_a_warning(make):
    def hides(path):
        deployed = DeployedBuild(volume_paths=[path])
        return "hides the project's files" in str(generate_project(folder, BaseImages(), deployed=deployed).warnings)

    folder = BoundedProjectFolder(make(dict.fromkeys(["index.php", "site/theme/a.css", "site/uploads/index.php"], "")))
    assert (hides("/app/site"), hides("/app/site/uploads"), hides("/app")) == (True, False, True)


def test_a_prepended_script_that_a_mount_would_lose_is_refused(make):
    folder = BoundedProjectFolder(make({"index.php": "", "files/.user.ini": "auto_prepend_file = login.php"}))
    generate_project(folder, BaseImages(), deployed=DeployedBuild(volume_paths=["/app/other"]))
    with pytest.raises(DetectionError, match=r"move it to files/\.htaccess"):
        generate_project(folder, BaseImages(), deployed=DeployedBuild(volume_paths=["/app/files"]))


@pytest.mark.parametrize(("ignored", "is_named"), [("/data/", True), ("data/*.log", False)])
def test_an_ignored_data_folder_gets_a_warning(make, ignored, is_named):
    folder = BoundedProjectFolder(make({"index.php": "", "data/a.txt": "", ".dockerignore": ignored}))
    assert (".dockerignore excludes data" in str(generate_project(folder, BaseImages()).warnings)) == is_named


@pytest.mark.parametrize(
    ("files", "expected", "in_image"),
    [
        (LARAVEL, {"APP_ENV": "production", "APP_DEBUG": "false", "A": "1"}, []),
        (SYMFONY, {}, [".env"]),
        (make_composer_project(), {"APP_ENV": "dev", "APP_DEBUG": "true", "A": "1"}, []),
    ],
)
def test_an_env_file_never_puts_a_framework_into_development_mode(make, monkeypatch, files, expected, in_image):
    folder = make({**files, ".env": "APP_ENV=dev\nAPP_DEBUG=true\nA=1", ".env.local": "", "public/.env": ""})
    web = load(folder, monkeypatch)[0].document["services"]["web"]
    context = read_build_context(folder, inline=web["build"]["dockerfile_inline"])
    assert web["environment"] == expected | {"PORT": "8080"}
    assert ([name for name, _ in context.list_files() if ".env" in name], list_private_files_in_image(context)) == (
        in_image,
        [],
    )


PYTHON = {"main.py": ""}


@pytest.mark.parametrize(
    ("files", "deployed", "expected", "is_outdated"),
    [
        ({**SERVER, ".nvmrc": "lts/*"}, "", "Node 26", False),
        ({**SERVER, ".nvmrc": "latest"}, "Node 24 with npm", "Node 24", False),
        (SERVER, "Node 20.11.1 with npm", "Node 20", True),
        ({**SERVER, ".nvmrc": ">=22"}, "Node 20 with npm", "Node 24", False),
        ({**SERVER, ".nvmrc": "22"}, "Node 24 with npm", "Node 22", False),
        ({**SERVER, ".nvmrc": ">=28"}, "", "Node 28", False),
        ({**SERVER, ".nvmrc": "12"}, "", "Node 12", True),
        ({**PYTHON, ".python-version": ">=3.15"}, "", "Python 3.15", False),
        ({**PYTHON, ".python-version": ">=3.17"}, "", "Python 3.17", False),
        ({**PYTHON, ".python-version": "3.10"}, "", "Python 3.10", True),
        (PYTHON, "Flask on Python 3.12 with pip", "Python 3.12", False),
        (make_composer_project({"php": "^8.1"}), "Laravel on PHP 8.2", "PHP 8.2", True),
        (HUGO, "static site, built by Hugo 0.140.2", "Hugo 0.140.2", False),
    ],
)
def test_a_stack_keeps_its_runtime_version_and_is_warned_of_its_end_of_life(
    make, files, deployed, expected, is_outdated
):
    facts = DeployedBuild(runtimes=runtime_versions.read_versions(deployed))
    generated = generate_project(BoundedProjectFolder(make(files)), BaseImages(), deployed=facts)
    assert runtime_versions.read_versions(generated.compose.partition("\n")[0]) == dict([expected.split()])
    assert ("end of life" in " ".join(generated.warnings)) == is_outdated


@pytest.mark.parametrize("name", [*SERVER_MANIFESTS, "requirements.txt", "manage.py"])
def test_a_compose_file_that_omits_an_application_is_noticed_in_every_language(make, name):
    folder = BoundedProjectFolder(make({name: "{}" * name.endswith(".json")}))
    assert name in find_undeployed_application(folder, {"services": {"db": {}}})
    assert find_undeployed_application(folder, {"services": {"web": {"build": {"context": "."}}}}) == ""


@pytest.mark.parametrize(("name", "build"), [*itertools.product([*SERVER_MANIFESTS, "Procfile"], [False, True])])
def test_a_folder_that_declares_a_server_is_not_detected_as_a_static_site(make, name, build):
    page = {"index.html": "", "package.json": package({"build": "tailwindcss"})} if build else {"index.html": ""}
    try:
        method = generate(make({**page, name: "web: ./run" if name == "Procfile" else "{}"})).recipe.method
    except DetectionError:
        method = "refused"
    assert method == ("php" if name == "shop.php" else "node" if name == "Procfile" and build else "refused")


def test_an_explicit_static_site_omits_the_declared_server(make):
    files = {"index.html": "", "config.ru": "", "run.lua": "", "Procfile": "web: luajit ./run.lua index.html"}
    with pytest.raises(DetectionError, match=r"Procfile declares a server.*--build-method static"):
        generate(folder := make({**files, "api/build.sbt": ""}))
    assert '"/srv/site/api", "/srv/site/Procfile", "/srv/site/config.ru", "/srv/site/run.lua"]' in (
        generate(folder, build_method="static").recipe.dockerfile
    )
    assert generate(make({"public/index.html": "", "config.ru": ""})).recipe.output_folder == "public"


@pytest.mark.parametrize(
    ("dockerfile", "ignored", "expected"),
    [
        ("FROM a\nCOPY . .", "", [".env", ".git"]),
        ('FROM a AS b\nADD --chown=1 ["./", "/app"]\nFROM b', ".git", [".env"]),
        ("FROM a AS b\nWORKDIR /src\nCOPY * .\nFROM c\nCOPY --from=b /src/ /app", ".env", [".git"]),
        ("FROM a\nWORKDIR /src\nCOPY . .\nFROM c\nCOPY --from=0 /src/dist /app", "", []),
        ("FROM a\nCOPY src /app", "", []),
        ("FROM a\nCOPY . .", ".*", []),
    ],
)
def test_private_files_are_found_in_the_last_stage(make, dockerfile, ignored, expected):
    folder = make({"Dockerfile": dockerfile, ".dockerignore": ignored, ".env": "", ".git/config": ""})
    assert list_private_files_in_image(read_build_context(folder)) == expected


def test_a_framework_that_adds_a_server_to_vite_is_not_a_static_site(make):
    files = {"package.json": package({"build": "vite build"}, ["vite", "@tanstack/react-start", "nitro"])}
    assert generate(make(files)).recipe.start_command == "node .output/server/index.mjs"
    with pytest.raises(DetectionError, match="adds a server to Vite"):
        generate(make({"package.json": package({"build": "vite build"}, ["vite", "@tanstack/react-start"])}))


@pytest.mark.parametrize(
    ("fields", "tool"),
    [
        ({"engines": {"pnpm": "9.x"}}, "pnpm@9.15.9"),
        ({"engines": {"pnpm": ">=8"}}, "pnpm@10."),
        ({"engines": {"pnpm": ">=11"}}, "pnpm@11\n"),
        ({"volta": {"pnpm": "9.1.2"}}, "pnpm@9.1.2"),
        ({"devEngines": {"packageManager": {"name": "pnpm", "version": "^11.1"}}}, "pnpm@11\n"),
    ],
)
def test_the_version_of_pnpm_comes_from_any_field_that_names_it(make, fields, tool):
    files = {"package.json": package({"start": "node ."}, **fields), "pnpm-lock.yaml": "lockfileVersion: '9.0'"}
    assert tool in generate(make(files)).recipe.dockerfile


def test_a_migration_in_the_build_script_gets_a_hint_to_use_the_procfile_release_command(make):
    files = {"package.json": package({"build": "tsx lib/db/migrate && next build"}, ["next"])}
    assert "release: COMMAND" in " ".join(generate(make(files)).warnings)
    assert "release: COMMAND" not in " ".join(generate(make({**files, "Procfile": "release: a"})).warnings)


def test_a_debugger_or_a_published_mail_catcher_indicates_a_development_setup():
    mail = {"image": "mailhog/mailhog"}
    services = {"app": {"volumes": [{"source": "/a/xdebug.ini"}]}, "mail": mail | {"ports": [{}]}, "inner": mail}
    assert [each.split()[1] for each in warn_of_development_servers({"services": services})] == ["app", "mail"]


def test_advice_is_not_appended_to_the_output_of_a_failed_step():
    assert str(ImageNotBuilt("web", "a step failed\n  at main", "advice")).splitlines()[1:] == ["  at main", "advice"]


def test_a_saved_dockerfile_keeps_laravel_in_production_mode(make):
    folder = BoundedProjectFolder(make(LARAVEL))
    (folder.path / "Dockerfile").write_text(generate_project(folder, BaseImages()).recipe.dockerfile)
    data = adapt_env_file(BoundedProjectFolder(folder.path), StackBuild(), b"APP_DEBUG=true", is_encrypted=False)
    assert data.endswith(b"APP_DEBUG=false")


@pytest.mark.parametrize(
    ("files", "method", "step"),
    [
        ({"public_html/index.html": "", "public_html/forms/a.php": ""}, "php", '"/app/public_html"'),
        ({"index.php": "", "composer.json": '{"require": {"vlucas/phpdotenv": "^5"}}'}, None, "RUN touch .env"),
        ({"hugo.toml": "publishDir = 'docs'"}, "hugo", "RUN rm -rf docs public"),
    ],
    ids=["pages with a script", "dotenv", "publishDir"],
)
def test_the_dockerfile_matches_the_layout_of_a_site(make, files, method, step):
    folder, settings = BoundedProjectFolder(make(files)), StackBuild(build_method=method)
    assert step in generate_project(folder, BaseImages(), settings=settings).recipe.dockerfile


def test_a_password_above_the_document_root_is_refused(make):
    with pytest.raises(DetectionError, match=r"move that rule to public/\.htaccess"):
        generate(make({"public/index.php": "", ".htaccess": "AuthType Basic\nRequire valid-user"}))


@pytest.mark.parametrize(
    ("name", "rule"),
    [(".htaccess", "Require all denied"), (".htaccess", "RewriteRule ^ - [L,F]"), (".user.ini", "auto_prepend_file=a")],
)
@pytest.mark.parametrize("patterns", ["**/.*", "/private/", "private/*"])
def test_a_dockerignore_cannot_publish_a_folder_without_its_access_rules(make, name, rule, patterns):
    files = {"index.php": "", f"private/{name}": rule}
    with pytest.raises(DetectionError, match=f"excludes private/{name}") as refusal:
        generate(make({**files, ".dockerignore": patterns}))
    advised = str(refusal.value).split("`")[1]
    recipe = generate(folder := make({**files, ".dockerignore": f"{patterns}\n{advised}"})).recipe
    assert not read_build_context(folder, inline=recipe.dockerfile).ignored.ignores(f"private/{name}")


def test_a_folder_that_is_not_served_may_be_excluded_with_its_access_rules(make):
    files = {"public/index.php": "", "private/.htaccess": "Require all denied", ".dockerignore": "**/private"}
    assert generate(make(files)).recipe.method == "php"
    with pytest.raises(DetectionError, match="excludes public/private/"):
        generate(make({**files, "public/private/.htaccess": "Require all denied"}))


def test_composer_gets_its_files_despite_a_dockerignore(make):
    recipe = generate(folder := make({**make_composer_project(), ".dockerignore": "composer.*"})).recipe
    assert not read_build_context(folder, inline=recipe.dockerfile).ignored.ignores("composer.json")


def test_a_hugo_site_is_not_advised_to_build_as_php(make):
    [warning] = (each for each in generate(make({**HUGO, "static/a.php": ""})).warnings if "a.php" in each)
    assert "--build-method" not in warning


@pytest.mark.parametrize("path", ["", "uploads", "/app/../etc", "/app/.", "/a\nb"])
def test_a_discard_path_must_be_absolute(path):
    assert [field for field, _ in StackBuild(discard_paths=("/app", path)).problems()] == ["discard_paths"]
