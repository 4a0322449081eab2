"""Tests detection of user data in a container's writable layer."""

from posixpath import dirname

import pytest

from runtime.volumes.layers.data_detection import MAX_FINDINGS, find_application_data, find_layer_data

IMAGE = {"/app", "/app/db", "/app/data", "/app/static", "/app/public", "/app/storage", "/home", "/home/app", "/var"}
IMAGE |= {"/tmp", "/var/lib", "/srv", "/app/committed.sqlite3", "/app/public/logo.png"}


def list_findings(*files, scan=find_layer_data):
    changes = {}
    for path in files:
        while path != "/":
            changes[path], path = path not in IMAGE, dirname(path)
    return [(each.kind, each.path, each.folder) for each in scan(changes)]


def test_all_files_of_a_php_site_count_as_data_once_it_has_written_a_script():
    files = ["/app/public/uploads/a.png", "/app/public/pages/about/index.txt", "/app/data/meta/a", "/app/cache/a.php"]
    assert list_findings(*files, scan=find_application_data) == list_findings(*files)
    found = list_findings(*files, "/app/db/local.php", scan=find_application_data)
    assert [(path, folder) for _, path, folder in found] == [
        ("/app/public/uploads", "/app/public/uploads"),
        ("/app/data", "/app/data"),
        ("/app/public/pages", "/app/public/pages"),
        ("/app/db/local.php", ""),
    ]


@pytest.mark.parametrize(("name", "is_folder"), [("uploads", True), ("last.upload", False), ("counter", False)])
def test_an_installers_empty_upload_folder_gets_a_volume(name, is_folder):
    path = f"/app/public/{name}"
    found = list_findings(path, "/app/config.php", scan=find_application_data)
    assert [folder for _, each, folder in found if each == path] == [path * is_folder]


def test_installed_plugins_share_a_volume_and_the_files_of_the_project_are_marked():
    changes = dict.fromkeys(["/app", "/app/wp-content", "/app/wp-content/plugins", "/app/index.php"], False)
    added = ["wp-content/plugins/a", "wp-content/plugins/a/a.php", "wp-content/upgrade", ".htaccess", "wp-config.php"]
    found = find_application_data(changes | {f"/app/{path}": True for path in added})
    assert {each.path: each.is_project_file for each in found} == {
        "/app/wp-content/plugins": False,
        "/app/.htaccess": True,
        "/app/index.php": True,
        "/app/wp-config.php": False,
    }


@pytest.mark.parametrize(
    ("name", "is_data"), [("subscribers.csv", True), (".env", True), (".bash_history", False), ("a.log", False)]
)
def test_a_generated_php_site_needs_no_written_script_to_have_data(name, is_data):
    changes = {"/app": False, f"/app/{name}": True}
    assert (bool(find_application_data(changes, is_php_site=True)), find_application_data(changes)) == (is_data, [])


def test_folders_that_are_named_after_hashes_share_one_volume():
    added = ["3", "3/37", "3/37/A.png", "9", "9/9c", "9/9c/B.png", "archive", "archive/C.png", "lockdir"]
    changes = {"/app": False, "/app/images": False} | {f"/app/images/{name}": True for name in added}
    assert [each.folder for each in find_application_data(changes, is_php_site=True)] == ["/app/images"]


def test_every_file_of_a_php_site_belongs_to_a_finding():
    files = ["/app/uploads/a.png", "/app/uploads2/a.php", *(f"/app/page{number}.php" for number in range(50))]
    found = [path for _, path, _ in list_findings(*files, scan=find_application_data)]
    assert (found[:2], found[-1], len(found)) == (["/app/uploads", "/app/uploads2"], "/app", 22)


@pytest.mark.parametrize(
    ("files", "path", "folder"),
    [
        (["/app/db.sqlite3", "/app/db.sqlite3-wal", "/app/db.sqlite3-shm"], "/app/db.sqlite3", ""),
        (["/app/committed.sqlite3"], "/app/committed.sqlite3", ""),
        (["/app/db/production.sqlite3"], "/app/db/production.sqlite3", ""),
        (["/app/notes", "/app/notes-wal"], "/app/notes", ""),
        (["/app/db.json"], "/app/db.json", ""),
        (["/app/dump.rdb"], "/app/dump.rdb", ""),
        (["/notes.db"], "/notes.db", ""),
        (["/app/data/app.db"], "/app/data/app.db", "/app/data"),
        (["/app/instance/site.db"], "/app/instance/site.db", "/app/instance"),
        (["/app/.tmp/data.db"], "/app/.tmp/data.db", "/app/.tmp"),
        (["/app/storage/production.sqlite3"], "/app/storage/production.sqlite3", "/app/storage"),
        (["/srv/pg/PG_VERSION", "/srv/pg/base/1/2"], "/srv/pg", "/srv/pg"),
    ],
)
def test_a_database_gets_a_volume_only_on_a_folder_without_code(files, path, folder):
    assert list_findings(*files) == [("database", path, folder)]


@pytest.mark.parametrize(
    ("file", "folder"),
    [
        ("/app/uploads/5f3a", "/app/uploads"),
        ("/app/static/uploads/2027/a.png", "/app/static/uploads"),
        ("/app/public/user-uploads/a", "/app/public/user-uploads"),
        ("/app/public/assets/uploads/a.png", "/app/public/assets/uploads"),
        ("/app/media/avatars/a.png", "/app/media"),
        ("/app/storage/app/public/a", "/app/storage"),
        ("/app/receipts/2027/a.pdf", "/app/receipts"),
    ],
)
def test_an_upload_folder_is_found(file, folder):
    assert list_findings(file) == [("uploads", folder, folder)]


@pytest.mark.parametrize(
    "files",
    [
        ["/app/uploads"],
        ["/app/uploads/.gitkeep", "/app/uploads/tmp", "/app/storage/logs"],
        ["/app/public/assets/logo-5f3a.png", "/app/public/packs/media/a.png"],
        ["/app/public/logo.png"],
        ["/tmp/uploads/a", "/tmp/a.db", "/app/tmp/uploads/a", "/var/cache/man/index.db", "/var/lib/nginx/a.db"],
        ["/app/cache.sqlite3", "/app/http_cache.sqlite", "/home/app/.cache/pip/a.db", "/app/.mypy_cache/3/a.db"],
        ["/app/logs/a.db", "/app/uploads.log", "/app/storage/logs/laravel.log", "/app/storage/framework/views/a.php"],
        ["/app/celerybeat-schedule.db", "/app/celerybeat-schedule", "/app/celerybeat-schedule-wal"],
        ["/app/__pycache__/uploads.pyc", "/app/uploads/__pycache__/a.pyc", "/app/.next/cache/images/a.webp"],
        ["/app/staticfiles/editor/upload/icon.png", "/app/staticfiles/media/a.png"],
        ["/app/www/admin/css/base.css", "/app/www/admin/img/a.png", "/app/www/media/logo.png"],
        ["/app/static/admin/css/base.css", "/app/static/media/logo.png", "/app/static/img/logo.png"],
        ["/app/www/editor/upload/plugin.js", "/app/www/editor/upload/icon.png"],
        ["/app/uploads/a\nb", "/app/\x1b.db"],
    ],
)
def test_generated_and_temporary_files_are_not_data(files):
    assert list_findings(*files) == []


def test_the_findings_are_limited():
    assert (
        len(list_findings(*(f"/app/{n}.db" for n in range(300)), *(f"/app/{n}/uploads/a" for n in range(300))))
        == MAX_FINDINGS
    )
