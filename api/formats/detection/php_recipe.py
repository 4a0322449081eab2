"""Generates the Dockerfile for a PHP project, which Apache serves as a non-root user.

PHP, its extensions and Composer are the packages of a distribution that has the project's PHP version, so they need
no compiling, and a rebuild gets security fixes.
"""

import posixpath
import re
import shlex
from collections.abc import Iterator

from msgspec.structs import replace

from api.formats.detection import php_hidden_files, php_server, runtime_versions
from api.formats.detection.apache_https_module import make_module_stage
from api.formats.detection.dockerfile_instructions import (
    declare_arguments,
    make_apt_install_step,
    make_run_instructions,
)
from api.formats.detection.nodejs_install import PackageJson, plan_dependency_install
from api.formats.detection.php_frameworks import list_missing_setup, plan_framework_steps
from api.formats.detection.php_project import (
    PhpProject,
    choose_php_version,
    find_document_root,
    find_folder_with_start_page,
    list_extension_packages,
    read_php_project,
)
from api.formats.detection.procfile import WEB
from api.formats.detection.project_folder import BoundedProjectFolder, DetectionError
from api.formats.detection.recipe import (
    COPY_ALL,
    KEEPS_ENV_FILE,
    OWNER,
    BuildRecipe,
    DetectionInputs,
    assemble_dockerfile,
    find_port_in_command,
    is_safe_copy_path,
    make_copy_instructions,
    make_non_root_user_steps,
    make_shell_argv,
)
from consensus.model.database_data_paths import is_within
from consensus.model.stack_build_settings import StackBuild

_PORT = 8080
_INSTALL = "composer install --no-dev --no-interaction --no-progress"
_HEROKU_SERVER = re.compile(r"\S*heroku-php-(?:apache2|nginx)\b(?: +-\w +\S+)*(?: +(\S+))?")
_PASSWORD_RULE = re.compile(r"^\s*AuthType\s", re.MULTILINE | re.IGNORECASE)
_ACCESS_RULE = re.compile(
    r"^[ \t]*(Require|Deny|AuthType|Redirect(Match)?\s+40|RewriteRule.*[\[,](F|R=40)|(php_value\s+)?auto_prepend_file)",
    re.MULTILINE | re.IGNORECASE,
)
_ACCESS_RULE_DEPTH = 8
_WRITTEN_FOLDERS = ("data", "uploads", "wp-content/uploads", "storage", "writable")
_COPY_APPLICATION = f"COPY --from=application --chown={OWNER} /app /app"


def make_php_recipe(folder: BoundedProjectFolder, inputs: DetectionInputs) -> BuildRecipe:
    """Return the build recipe for a PHP project. Raises DetectionError and OSError."""
    project, start = read_php_project(folder), inputs.processes.get(WEB, "")
    heroku = _HEROKU_SERVER.match(start)
    start = "" if heroku else start
    root = _choose_document_root(folder, inputs, heroku and heroku[1], is_needed=not start)
    if root != "." and _PASSWORD_RULE.search(folder.read_for_search(".htaccess")):
        raise DetectionError(f".htaccess: its password would not protect the site; move that rule to {root}/.htaccess")
    _refuse_ignored_access_rules(folder, root)
    hidden = php_hidden_files.map_hidden_files(folder, inputs.deployed.volume_paths)
    php_hidden_files.refuse_hidden_prepended_scripts(folder, hidden)
    version = choose_php_version(project, inputs.deployed.runtimes)
    install, application = _make_application_stage(folder, project, inputs)
    assets = _make_asset_stage(folder, inputs)
    command = inputs.build.build_command or ""
    if assets is None:
        last, summary = make_run_instructions(command, inputs, is_trusted=False), f"PHP {version}"
    else:
        copy = _COPY_APPLICATION.replace("application", "assets")
        last = ["", assets.dockerfile, "", "FROM server", *make_non_root_user_steps(), copy]
        summary, command = f"PHP {version}, with assets built by {assets.summary}", assets.build_command or ""
    summary = f"{project.framework} on {summary}" if project.framework else summary
    lines = [
        *[KEEPS_ENV_FILE] * (project.framework == "Symfony"),
        *_make_server_stage(folder, project, inputs, version, root),
        "",
        *application,
        *last,
    ]
    port, start = find_port_in_command(start) or _PORT, start or php_server.START_COMMAND
    return BuildRecipe(
        method="php",
        summary=summary,
        dockerfile=assemble_dockerfile(summary, lines, port, make_shell_argv(start)),
        port=port,
        arguments=tuple(sorted(inputs.arguments)),
        secrets=inputs.secrets,
        warnings=(
            *(assets.warnings if assets else ()),
            *_list_warnings(folder, project, root, inputs),
            *php_hidden_files.warn_of_hidden_code(hidden),
            *list_missing_setup(folder, project, inputs),
        ),
        install_command=install,
        build_command=command,
        start_command=start,
        output_folder=root,
        framework=project.framework,
        file_digests=php_hidden_files.compute_file_digests(folder, hidden),
    )


def _refuse_ignored_access_rules(folder: BoundedProjectFolder, root: str) -> None:
    """Raise DetectionError if ``.dockerignore`` would publish a folder without the file that protects it.

    Below the document root `root`, excluding the whole folder does not help: the site or a volume may create it again.
    """
    ignored = folder.read_dockerignore_rules()
    for path in folder.walk(_ACCESS_RULE_DEPTH) if folder.has(".dockerignore") else ():
        parent, name = posixpath.split(path)
        if name not in (".htaccess", ".user.ini") or not ignored.ignores(path):
            continue
        if parent and ignored.ignores(parent) and not (root == "." or is_within(parent, f"/{root}")):
            continue
        if _ACCESS_RULE.search(folder.read_for_search(path)):
            raise DetectionError(
                f".dockerignore: it excludes {path}, whose rules protect files of the site; end it with the line"
                f" `!**/{name}`, or delete that file"
            )


def _choose_document_root(
    folder: BoundedProjectFolder, inputs: DetectionInputs, of_procfile: str | None, *, is_needed: bool
) -> str:
    if (chosen := inputs.build.output_folder or of_procfile) is None:
        root = find_document_root(folder)
        if not root and inputs.build.build_method == "php":
            root = find_folder_with_start_page(folder)
        if not root and is_needed:
            command = inputs.format_suggested_command("--build-method php --output-folder DIR")
            raise DetectionError(
                f"found no index.php in the project or in public/; name the site's folder with {command}"
            )
        return root or "."
    root = posixpath.normpath(chosen)
    if not (is_safe_copy_path(root) and folder.exists_inside_folder(root)):
        place = "output_folder" if inputs.build.output_folder else "Procfile: web"
        raise DetectionError(f"{place}: expected a folder of the project, got {chosen[:80]!r}")
    return root


def _make_server_stage(
    folder: BoundedProjectFolder, project: PhpProject, inputs: DetectionInputs, version: str, root: str
) -> list[str]:
    series = runtime_versions.find_series("PHP", version)
    distribution = runtime_versions.NEWEST_DISTRIBUTION if series is None else series.distribution
    tools = ("composer", "git", "unzip") if folder.has("composer.json") else ()
    packages = ("ca-certificates", "libapache2-mod-php", "php-cli", *list_extension_packages(project), *tools)
    # Apache's own rewrites take precedence. A plain site expects a 404 for a missing page.
    has_routes = root != "." or folder.find_first_existing("composer.json", "wp-includes")
    has_front_controller = bool(has_routes) and folder.has(f"{root}/index.php") and not _has_rewrites(folder, root)
    environment = plan_framework_steps(project).environment
    image = inputs.images.php_image.replace("{distribution}", distribution)
    return [
        *make_module_stage(image),
        "",
        f"FROM {image} AS server",
        *make_apt_install_step([*packages, *inputs.build.system_packages]),
        *php_server.make_server_steps(
            root, has_front_controller=has_front_controller, is_laravel=project.framework == "Laravel"
        ),
        *[f"ENV {environment}"] * bool(environment),
    ]


def _has_rewrites(folder: BoundedProjectFolder, root: str) -> bool:
    return re.search(r"^\s*RewriteRule", folder.read_for_search(f"{root}/.htaccess"), re.MULTILINE) is not None


def _make_application_stage(
    folder: BoundedProjectFolder, project: PhpProject, inputs: DetectionInputs
) -> tuple[str, list[str]]:
    """Return the install command, and the stage that has the sources and their libraries."""
    own, steps = inputs.build.install_command, plan_framework_steps(project)
    command = f"{_INSTALL} --optimize-autoloader" * folder.has("composer.json") if own is None else own.strip()
    lines = ["FROM server AS application", *make_non_root_user_steps()]
    if own is None and command and not _needs_sources(folder, project):
        lines += make_copy_instructions(filter(folder.has, ("composer.json", "composer.lock", "auth.json")))
        lines += make_run_instructions(f"{_INSTALL} --no-scripts --no-autoloader", inputs)
    lines += [
        COPY_ALL,
        php_server.ADAPT_HOST_SETTINGS,
        *declare_arguments(inputs),
        *[f"RUN {steps.before}"] * bool(steps.before),
    ]
    lines += make_run_instructions(command, inputs, is_trusted=own is None)
    return command, [*lines, *make_run_instructions(steps.after, inputs)]


def _needs_sources(folder: BoundedProjectFolder, project: PhpProject) -> bool:
    """Return whether Composer reads other files than its own: included libraries, local packages or patches."""
    config = project.root.config if isinstance(project.root.config, dict) else {}
    installed = f"{config.get('vendor-dir', 'vendor')}/composer/installed.json"
    if is_safe_copy_path(installed) and folder.has(installed):
        return True
    repositories = project.root.repositories or ()
    listed = repositories.values() if isinstance(repositories, dict) else repositories
    has_local = isinstance(repositories, dict | list) and any(
        isinstance(each, dict) and each.get("type") in ("path", "artifact") for each in listed
    )
    return has_local or any(key in project.root.extra for key in ("patches", "patches-file", "merge-plugin"))


def _make_asset_stage(folder: BoundedProjectFolder, inputs: DetectionInputs) -> BuildRecipe | None:
    """Return the stage that runs the Node build, if there is one. It has PHP, which Vite's plugins for Laravel call."""
    package, own = folder.read_json("package.json", PackageJson), inputs.build.build_command
    script = next(filter(package.get_script, ("heroku-postbuild", "build", "production", "prod")), "")
    if not folder.has("package.json") or not (script if own is None else own.strip()):
        return None
    installation = plan_dependency_install(folder, package, replace(inputs, build=StackBuild(build_command=own)), [])
    command = f"{installation.manager} run {script}" if own is None else own
    lines = [
        f"FROM {installation.image} AS node",
        "FROM server AS assets",
        # Node 25 and later link to it.
        *make_apt_install_step(["libatomic1"] * (runtime_versions.parse_version(installation.version) >= (25,))),
        "COPY --from=node /usr/local /usr/local",
        *(_COPY_APPLICATION if line == COPY_ALL else line for line in installation.lines),
        "ENV NODE_ENV=production",
        *declare_arguments(inputs),
        *installation.hooks,
        *make_run_instructions(command, inputs, is_trusted=own is None),
        "RUN rm -rf node_modules",
    ]
    return BuildRecipe(
        method="node",
        summary=f"Node {installation.version} with {installation.manager}",
        dockerfile="\n".join(lines),
        port=_PORT,
        warnings=tuple(installation.warnings),
        build_command=command,
    )


def _list_warnings(
    folder: BoundedProjectFolder, project: PhpProject, root: str, inputs: DetectionInputs
) -> Iterator[str]:
    written = folder.find_first_existing(*_WRITTEN_FOLDERS, f"{root}/uploads")
    if not (project.framework or inputs.deployed.volume_paths):
        advice = "after an installation, `hivemind stack info` names them, with the commands to keep them"
        if written:
            command = inputs.format_suggested_command(shlex.join(["-v", f"data:/app/{written}"]))
            advice += f". To keep a folder such as {written}, run {command} after this deploy"
        yield f"files that the site writes, including an installer's settings, need a volume to last; {advice}"
    ignored = folder.read_dockerignore_rules()
    for name in (name for name in _WRITTEN_FOLDERS if folder.has(name) and ignored.ignores(name)):
        if not (project.framework or any(is_within(path, f"/app/{name}") for path in inputs.deployed.volume_paths)):
            yield f".dockerignore excludes {name}, so the site starts without that folder, which its installer may need"
    if any("/" in name for name in project.root.requirements) and not folder.has("composer.lock"):
        yield "there is no composer.lock, so builds may get other library versions"
