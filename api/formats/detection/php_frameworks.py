"""What Laravel and Symfony need in their images, and from the user."""

import re
from collections.abc import Iterator

from msgspec import Struct

from api.formats.detection.php_project import PhpProject
from api.formats.detection.procfile import RELEASE
from api.formats.detection.project_folder import BoundedProjectFolder
from api.formats.detection.recipe import DetectionInputs

_STORAGE = "storage/app/public storage/framework/cache/data storage/framework/sessions storage/logs bootstrap/cache"
_SYMFONY_ASSET_STEPS = {
    "symfonycasts/tailwind-bundle": "tailwind:build --minify",
    "symfonycasts/sass-bundle": "sass:build",
    "symfony/asset-mapper": "asset-map:compile",
}
_LARAVEL_DEVELOPMENT = {
    "APP_ENV": (re.compile(rb"""^(?:export )?APP_ENV *= *["']?(?:local|dev)""", re.MULTILINE), "production"),
    "APP_DEBUG": (
        re.compile(rb"""^(?:export )?APP_DEBUG *= *["']?(?:true|1)""", re.MULTILINE | re.IGNORECASE),
        "false",
    ),
}


class FrameworkSteps(Struct, frozen=True, kw_only=True):
    """A framework's parts of the Dockerfile.

    Attributes:
        environment: the image's variables, which those of the stack override.
        before, after: the commands around Composer's scripts.
    """

    environment: str = ""
    before: str = ""
    after: str = ""


def plan_framework_steps(project: PhpProject) -> FrameworkSteps:
    if project.framework == "Laravel":
        # A developer's folder has caches with their settings, and links to their machine. Compiled views must not be
        # in a volume on storage, where they would outlive a rollback.
        return FrameworkSteps(
            environment="APP_ENV=production LOG_CHANNEL=stderr VIEW_COMPILED_PATH=/app/bootstrap/cache",
            before=f"mkdir -p {_STORAGE} && rm -f bootstrap/cache/*.php public/hot && (rm -f public/storage || true)",
            after="[ -e public/storage ] || ln -s ../storage/app/public public/storage",
        )
    if project.framework == "Symfony":
        steps = (f"php bin/console {step}" for library, step in _SYMFONY_ASSET_STEPS.items() if project.uses(library))
        return FrameworkSteps(
            environment="APP_ENV=prod APP_DEBUG=0", before="rm -rf var/cache && touch .env", after=" && ".join(steps)
        )
    # These libraries fail without the file, whose variables come from the environment instead.
    return FrameworkSteps(before="touch .env" * any(map(project.uses, ("vlucas/phpdotenv", "symfony/dotenv"))))


def override_development_mode(env_file: bytes) -> bytes:
    """Return a Laravel project's ``.env`` with production mode in place of development mode."""
    lines = [f"\n{name}={value}" for name, (mode, value) in _LARAVEL_DEVELOPMENT.items() if mode.search(env_file)]
    return env_file + "".join(lines).encode()


def list_missing_setup(folder: BoundedProjectFolder, project: PhpProject, inputs: DetectionInputs) -> Iterator[str]:
    """Yield a warning with a command for each thing that the framework needs, and the stack lacks."""
    stack, framework = f" -n {inputs.stack}" * bool(inputs.stack), project.framework
    if not framework:
        return
    if framework == "Laravel":
        key, value, problem = "APP_KEY", "base64:$(openssl rand -base64 32)", "its pages fail without APP_KEY"
        migration, has_database = "php artisan migrate --force", True
        has_migrations = folder.has("database/migrations")
    else:
        key, value, problem = "APP_SECRET", "$(openssl rand -hex 16)", "APP_SECRET is empty, or committed in .env"
        migration = "php bin/console doctrine:migrations:migrate --no-interaction --allow-no-migration"
        has_database = project.uses("doctrine/doctrine-bundle")
        has_migrations = project.uses("doctrine/doctrine-migrations-bundle")
    if key not in inputs.variables:
        yield f'{framework}: {problem}; run `hivemind env set{stack} --secret "{key}={value}"`'
    if has_database and {"DATABASE_URL", "DB_URL", "DB_HOST"}.isdisjoint(inputs.variables):
        yield (
            f"{framework}: no database is set, and each deploy would delete an SQLite file; run"
            f" `hivemind database add postgres{stack}`, or `mariadb`"
        )
    if has_migrations and RELEASE not in inputs.processes:
        yield f"{framework}: nothing migrates the database; run `echo '{RELEASE}: {migration}' >> Procfile`, and deploy"
    if framework == "Laravel" and not any(path.startswith("/app/storage") for path in inputs.deployed.volume_paths):
        command = inputs.format_suggested_command("-v storage:/app/storage")
        yield f"{framework}: each deploy deletes the uploads in storage; after this one, run {command}"
