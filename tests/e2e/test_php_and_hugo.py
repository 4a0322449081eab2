"""Tests the generated Dockerfiles for PHP and Hugo, by building them on a real engine and requesting their sites."""

import json
import os
import re
import shlex
import shutil
import subprocess
import tarfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from api.formats.detection.apache_https_module import PACKAGES as MODULE_PACKAGES
from api.formats.detection.php_project import Package, PhpProject, list_extension_packages
from hivemind.terminal.notes_and_exit_codes import ExitCode
from tests.applications.images import assemble
from tests.e2e.built_sites import load_image, open_built_site, request, run
from tests.support import postgres_images
from tests.support.apt_images import make_debian_image
from tests.support.cli import command_line
from tests.support.program_images import libraries
from tests.support.stack_site import Site, write_files
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.lab, pytest.mark.needs("root", "nginx", "debootstrap"), pytest.mark.timeout(900)]

HUGO = os.environ.get("HIVEMIND_TEST_HUGO", "")
needs_hugo = pytest.mark.skipif(not shutil.which(HUGO), reason="no Hugo; `scripts/test --full` installs it")
SERVER = ("ca-certificates", "libapache2-mod-php", "php-cli", "composer", "git", "unzip")
USUAL = (*SERVER, *list_extension_packages(PhpProject(Package(), [], "")))
OFFLINE = {"repositories": [{"packagist.org": False}]}
NOTES = """<?php
require __DIR__ . '/../vendor/autoload.php';
$url = parse_url($_SERVER['DATABASE_URL']);
$db = new PDO("pgsql:host={$url['host']};dbname=" . substr($url['path'], 1), $url['user'], $url['pass']);
$db->exec('CREATE TABLE IF NOT EXISTS notes (text text)');
if (isset($_FILES['file'])) {
    move_uploaded_file($_FILES['file']['tmp_name'], __DIR__ . '/uploads/' . $_POST['note']);
    $db->prepare('INSERT INTO notes VALUES (?)')->execute([$_POST['note']]);
}
echo json_encode([
    'release' => Notes\\Release::NAME . gmp_strval(1),
    'notes' => $db->query('SELECT text FROM notes')->fetchAll(PDO::FETCH_COLUMN),
    'words' => [getenv('WORD'), $_ENV['WORD'], $_SERVER['WORD'], $_SERVER['OTHER']],
    'is_secure' => isset($_SERVER['HTTPS']),
]);
"""
HIDDEN = (".env", ".htpasswd", ".hidden/page.html", "css/.page.html", "css/.hidden/page.html", ".well-known/.page.html")
PRIVATE = (*HIDDEN, "dump.sql", "dump.SQL.gz", "app.sqlite", "config.php.bak", "a.log")
HUGO_SITE = {
    "hugo.toml": 'baseURL = "https://someone.example/blog/"\ntheme = "plain"\nenableGitInfo = true\n',
    "content/post.markdown": "---\ntitle: A post\n---\n",
    "public/index.html": "an old local build",
}
THEME = {
    "layouts/index.html": "Home {{ range .Site.RegularPages }}{{ .Permalink }}{{ end }}",
    "layouts/_default/single.html": "{{ .Title }}",
    "layouts/404.html": "No such page",
    # As in PaperMod, this is invalid JSON if the site has no domain.
    "layouts/_default/taxonomy.html": '<script type="application/ld+json">{"a": 1 "b": 2}</script>',
}


@pytest.fixture(scope="module")
def site(tmp_path_factory) -> Iterator[Site]:
    with open_built_site(tmp_path_factory.mktemp("site")) as opened:
        yield opened


def use_php_image(site: Site, *installed: str) -> None:
    """Choose a base image that has the packages `installed`, which saves each build a minute."""
    name = f"debian:php-{len(installed)}"
    load_image(site, make_debian_image(name, installed=installed, offered=[*USUAL, *MODULE_PACKAGES, "php-gmp"]))
    site.ask("PUT", "/config/builds.php_image", {"value": name})


def test_a_php_application_keeps_its_rows_and_uploads_through_a_push_and_a_rollback(site):
    use_php_image(site, *USUAL)
    load_image(site, postgres_images.make_archive(18))
    run(site, "database", "add", "postgres", "-n", "notes", "--image", postgres_images.name_image(18))
    run(site, "env", "set", "-n", "notes", "WORD=of the stack")
    composer = {"require": {"php": "^8.2", "ext-gmp": "*"}, "autoload": {"psr-4": {"Notes\\": "src"}}, **OFFLINE}
    release = "<?php namespace Notes; class Release { const NAME = '%s'; }"
    files = {
        "composer.json": json.dumps(composer),
        ".env": "WORD=of the file\nOTHER=s3cret\n",
        "src/Release.php": release % "one",
        "public/index.php": NOTES,
        "public/uploads/.gitkeep": "",
        ".htaccess": "RewriteEngine On\nRewriteRule (.*) public/$1",
        **{f"public/{name}": "s3cret" for name in (*PRIVATE, "composer.json")},
    }
    site.follow("notes")
    assert "detected: PHP 8.4" in site.deploy("notes", {f"notes/{name}": text for name, text in files.items()})["log"]
    run(site, "set", "web", "-n", "notes", "-v", "uploads:/app/public/uploads")

    def add_note(text):
        return request(site, "notes", "/notes/new.sql", data={"note": text}, files={"file": bytes(3 << 20)}).json()

    first = add_note("first")
    assert (first["words"], first["is_secure"]) == (["of the stack"] * 3 + ["s3cret"], False)
    assert request(site, "notes", headers={"X-Forwarded-Proto": "https"}).json()["is_secure"]
    statuses = {name: request(site, "notes", f"/{name}").status_code for name in (*PRIVATE, "composer.json", "%2eenv")}
    assert set(statuses.values()) == {404}, statuses
    for route in ("/index.php/.NET", "/notes/.NET", "/notes/a%2Fb", "/css%2F.page.html"):
        assert request(site, "notes", route).json()["notes"] == ["first"], route

    log = site.deploy("notes", {"notes/src/Release.php": release % "two"})["log"]
    assert re.search(r"RUN composer install.*--no-scripts.* CACHED", log), log
    assert add_note("second")["release"] == "two1"
    run(site, "stack", "rollback", "notes")
    shown = request(site, "notes").json()
    assert (shown["release"], shown["notes"]) == ("one1", ["first", "second"])
    assert [len(request(site, "notes", f"/uploads/{name}").content) for name in shown["notes"]] == [3 << 20] * 2


def test_no_change_deletes_what_a_php_site_has_written_until_the_user_decides(site, tmp_path, monkeypatch):
    use_php_image(site, *USUAL)
    page = """<?php $all = ['config.php', 'version.php', 'conf/users.php', 'pages/home.txt', 'scratch/a.txt'];
foreach (isset($_GET['install']) ? $all : [] as $name) { @mkdir(dirname($name)); file_put_contents($name, 'x'); }
echo implode(' ', array_filter($all, fn ($name) => trim(@file_get_contents($name)) === 'x'));"""
    write_files(tmp_path / "wiki", {"index.php": page, "version.php": "", "conf/defaults.txt": ""})
    monkeypatch.chdir(tmp_path / "wiki")
    run(site, "stack", "deploy")
    run(site, "env", "set", "A=1", "-n", "wiki")
    written = request(site, "wiki", "/?install").text
    assert len(written.split()) == 5

    def list_advice(*words):
        refused = command_line(site.cluster, 1)(*words)
        assert (refused.exit_code, request(site, "wiki").text) == (ExitCode.CONFLICT, written), refused.output
        return [shlex.split(each) for each in re.findall("`hivemind (.*?)`", " ".join(refused.output.split()))]

    *_, discard = list_advice("env", "set", "A=2", "-n", "wiki")
    assert set(discard[5::2]) == {"/app/config.php", "/app/version.php", "/app/conf", "/app/pages", "/app/scratch"}
    assert list_advice("stack", "rollback", "wiki")[-1] == discard
    run(site, "set", "web", "-n", "wiki", "--discard-path", "/app/scratch/")
    write_files(tmp_path / "wiki", {"new.html": "new"})
    *commands, unmount, _ = list_advice("stack", "deploy")
    for command in commands:
        run(site, *command)
    kept = written.removesuffix(" scratch/a.txt")
    assert request(site, "wiki").text == kept
    (tmp_path / "wiki/config-php").unlink()
    run(site, "stack", "deploy")
    run(site, *unmount)
    assert (request(site, "wiki").text, request(site, "wiki", "/new.html").text) == (kept, "new")
    assert site.ask("GET", "/stacks/wiki/variables")["build"]["discard_paths"] in (["/app/scratch"], ["/app/scratch/"])
    run(site, "stack", "rollback", "wiki", "--to", "2")
    assert request(site, "wiki").text == kept.replace("version.php ", "")

    write = ("sh", "-c", "echo 1 > /app/orders.csv")
    assert site.cluster.cli(1, "exec", "-n", "wiki", "web", "--", *write).returncode == 0
    written = request(site, "wiki").text
    assert list_advice("secret", "update", "config-php", "index.php", "-n", "wiki")[-1][-1] == "/app/orders.csv"
    (tmp_path / "backups").mkdir()
    (tmp_path / "passphrase").write_text("correct horse")
    run(site, "backup", "init", str(tmp_path / "backups"), "--passphrase-file", str(tmp_path / "passphrase"))
    run(site, "backup", "set", "wiki", "--no-images")
    lacking = command_line(site.cluster, 1)("backup", "run", "wiki")
    assert (lacking.exit_code, "no backup of /app/orders.csv" in lacking.output) == (1, True), lacking.output
    assert list_advice("backup", "restore", "wiki", "--yes")[-1][-1] == "/app/orders.csv"

    # No command has made a kept copy so far. A restart is not refused, and the alert's commands return the files.
    assert site.ask("GET", "/kept-copies")["kept_copies"] == []
    run(site, "set", "web", "-n", "wiki", "--discard-path", "/app/scratch")
    shell = ("exec", "-n", "wiki", "web", "--", "sh", "-c")
    write_all = "cd /app; mkdir -p scratch cache; echo 1 | tee orders.csv a.log ~/.store scratch/b cache/c /tmp/d"
    assert site.cluster.cli(1, *shell, write_all).returncode == 0
    read = (*shell, "stat -c '%n %U %a' / /app /app/orders.csv; cat /app/orders.csv")
    before = site.cluster.cli(1, *read).stdout
    # As after a reboot, the files of its secrets are gone.
    site.cluster.node(1).host.exec("sh", "-c", "rm -r /run/hivemind/*/*web.1.*")
    run(site, "restart", "web", "-n", "wiki")

    def list_commands():
        alerts = json.loads(site.cluster.cli(1, "alert", "ls", "-o", "json").stdout)
        messages = " ".join(each["message"] for each in alerts if each["kind"] == "copy-kept")
        return re.findall("`hivemind ((?:volume kept|cp) .*?)`", messages)

    wait_until(list_commands, 30.0)
    assert site.cluster.cli(1, *read).stdout != before
    download, upload, delete = map(shlex.split, list_commands())
    run(site, *download)
    with tarfile.open(upload[-1]) as archive:
        saved = {each.name.removeprefix("./") for each in archive if each.isfile()}
    assert saved == {"app/orders.csv", "app/a.log", "home/app/.store"}
    assert command_line(site.cluster, 1)(*upload[:-2], stdin=Path(upload[-1]).read_bytes()).exit_code == 0
    assert site.cluster.cli(1, *read).stdout == before
    run(site, *delete)
    assert list_commands() == []

    for command in re.findall("`hivemind (.*?)`", " ".join(lacking.output.split()))[:-1]:
        if command.startswith("exec "):
            assert site.cluster.cli(1, *shlex.split(command)).returncode == 0
        else:
            run(site, *shlex.split(command))
    append = "echo 2 >> /app/site-data/orders.csv && cat /app/site-data/orders.csv"
    assert site.cluster.cli(1, "exec", "-n", "wiki", "web", "--", "sh", "-c", append).stdout.split() == ["1", "2"]
    assert "/app/orders.csv" not in run(site, "backup", "run", "wiki")


def test_an_access_rule_that_a_mount_hides_is_refused_until_it_is_in_effect(site, tmp_path, monkeypatch):
    use_php_image(site, *USUAL)
    write_files(tmp_path / "club", {"index.php": "", ".htaccess": "# none", "files/a.txt": "", "b.txt": ""})
    monkeypatch.chdir(tmp_path / "club")
    run(site, "stack", "deploy")
    run(site, "secret", "create", "rules", ".htaccess", "--keep-newline", "-n", "club")
    run(site, "set", "web", "-n", "club", "-v", "files:/app/files", "--secret", "rules:/app/.htaccess")
    deny = "Require all denied\n"
    rules = {".htaccess": f"<Files b.txt>\n{deny}</Files>\n", "files/.htaccess": deny, "files/new/.htaccess": deny}
    write_files(tmp_path / "club", rules)

    def list_statuses():
        return [request(site, "club", path).status_code for path in ("/", "/b.txt", "/files/a.txt")]

    refused = command_line(site.cluster, 1)("stack", "deploy")
    assert (refused.exit_code, list_statuses()) == (ExitCode.CONFLICT, [200, 200, 200]), refused.output
    for command in re.findall("`hivemind (.*?)`", " ".join(refused.output.partition("a volume or secret")[2].split())):
        if command.startswith("exec "):
            assert site.cluster.cli(1, *shlex.split(command)).returncode == 0
        else:
            run(site, *shlex.split(command))
    run(site, "stack", "deploy")
    assert list_statuses() == [200, 403, 403]


def test_rules_that_a_running_site_writes_see_the_protocol_of_its_visitor(site, tmp_path, monkeypatch):
    use_php_image(site, *USUAL)
    page = """<?php if ($_POST) file_put_contents('.htaccess', $_POST['rules']);
echo $_SERVER['HTTPS'] ?? 'off', " $_SERVER[REQUEST_SCHEME] $_SERVER[SERVER_PORT]";"""
    write_files(tmp_path / "forced", {"index.php": page, "admin/index.html": ""})
    monkeypatch.chdir(tmp_path / "forced")
    run(site, "stack", "deploy")
    plain, secure = {"Host": "forced.test"}, {"Host": "forced.test", "X-Forwarded-Proto": "https"}
    assert request(site, "forced", headers=plain).text == "off http 80"
    assert request(site, "forced", "/admin", headers=secure).headers["Location"] == "https://forced.test/admin/"
    target = "https://forced.test/"
    conditions = ("%{HTTPS} off", "%{SERVER_PORT} !^443$", "%{REQUEST_SCHEME} =http", "%{ENV:HTTPS} !=on")
    rewrites = [f"RewriteEngine On\nRewriteCond {each}\nRewriteRule ^ {target} [R=301,L]" for each in conditions]
    for rules in (*rewrites, f"<If \"%{{HTTPS}} != 'on'\">\nRedirect 301 / {target}\n</If>"):
        assert request(site, "forced", data={"rules": rules}, headers=secure).status_code == 200
        assert request(site, "forced", headers=secure).text == "on https 443", rules
        assert request(site, "forced", headers=plain).status_code == 301, rules


@pytest.mark.soak
def test_a_plain_php_site_has_its_rewrites_and_serves_no_file_of_its_project(site, tmp_path, monkeypatch):
    use_php_image(site)
    private = (*PRIVATE, ".git/config", "config.yaml", "Procfile", "vendor/library/test.php", "deploy.sh")
    private += (
        "error_log",
        "a.log.1",
        "config.php.txt",
        "id_rsa",
        "data/users.json",
        "backup.zip",
        "files/a.py",
        "files/a.php_old",
    )
    rules = "RewriteEngine On\nRewriteRule ^about$ index.php?page=about\nRewriteRule ^leak$ dump.sql\nHeader set A b"
    rules += "\n<FilesMatch \\.php$>\n  SetHandler application/x-lsphp81\n</FilesMatch>"
    page = "<?php echo $_GET['page'] ?? 'home', class_exists('mysqli'), class_exists('Redis'), session_start();"
    files = {"index.php": page, ".htaccess": rules, "vendor/bootstrap/a.css": "css", ".well-known/a": "known"}
    files |= {"OLD.PHP": "<? echo 'short';", "downloads/a.zip": "zip"}
    files |= {"php.ini": "upload_max_filesize = 20M", "fail.php": "<?php new DateTime('s3cret');"}
    files |= {
        "secure/.htaccess": "RewriteEngine On\nRewriteCond %{HTTPS} off\nRewriteRule ^ https://%{HTTP_HOST}/ [R=301]",
        "secure/a.html": "secure",
        "old/.htaccess": "<IfModule lsapi_module>\r\nAddHandler application/x-httpd-lsphp .html\r\n</IfModule>",
        "old/a.html": "<?php echo 'run';",
        "closed/.user.ini": 'auto_prepend_file = "/app/closed/login.php" ; first\r\n',
        "closed/login.php": "<?php exit('log in');",
        "closed/a.php": "s3cret",
    }
    write_files(tmp_path / "plain", dict.fromkeys(private, "# s3cret") | files)
    monkeypatch.chdir(tmp_path / "plain")
    run(site, "stack", "deploy")
    paths = ("/", "/about", "/vendor/bootstrap/a.css", "/.well-known/a", "/OLD.PHP", "/downloads/a.zip")
    assert [request(site, "plain", path).text for path in paths] == [
        "home111",
        "about111",
        "css",
        "known",
        "short",
        "zip",
    ]
    assert [request(site, "plain", path).text for path in ("/old/a.html", "/closed/a.php")] == ["run", "log in"]
    assert request(site, "plain", "/secure/a.html").status_code == 301
    assert request(site, "plain", "/secure/a.html", headers={"X-Forwarded-Proto": "https"}).text == "secure"
    failure = request(site, "plain", "/fail.php")
    assert (failure.status_code, failure.text) == (500, "")
    statuses = {name: request(site, "plain", f"/{name}").status_code for name in (*private, "leak", "missing")}
    assert set(statuses.values()) == {404}, statuses


def follow_advice(site: Site, output: str, framework: str) -> int:
    """Run the commands of a framework's warnings as a shell would, and return their number."""
    commands = re.findall(rf"{framework}: [^`]*`([^`]*)`", " ".join(output.split()))
    for command in commands:
        if not command.startswith("hivemind"):
            subprocess.run(command, shell=True, check=True)
            continue
        words = subprocess.check_output(f"printf '%s\\n' {command}", shell=True, text=True).splitlines()
        run(site, *words[1:])
    return len(commands)


@pytest.mark.soak
@pytest.mark.needs("node", "npm")
@pytest.mark.parametrize("framework", ["Laravel", "Symfony"])
def test_a_framework_works_once_the_advice_of_its_deploy_is_followed(site, tmp_path, monkeypatch, framework):
    """Debian's packages of the frameworks stand in for Packagist's."""
    packages = {
        "Laravel": ["php-laravel-framework"],
        "Symfony": ["php-symfony-framework-bundle", "php-symfony-dotenv", "php-symfony-console"],
    }
    use_php_image(site, *USUAL, *packages[framework])
    load_image(site, postgres_images.make_archive(18))
    site.ask("PUT", "/config/databases.postgres_image", {"value": postgres_images.name_image(18)})
    node, npm = (Path(shutil.which(name)).resolve() for name in ("node", "npm"))
    (tmp_path / "npm").symlink_to("../lib/node_modules/npm/bin/npm-cli.js")
    sources = {"usr/local/bin/node": node, "usr/local/bin/npm": tmp_path / "npm"}
    load_image(site, assemble("node:assets", sources | {"usr/local/lib/node_modules/npm": npm.parents[1]}))
    site.ask("PUT", "/config/builds.node_image", {"value": "node:assets"})
    stack = framework.lower()
    folder = shutil.copytree(Path(__file__).with_name("php_projects") / stack, tmp_path / stack)
    (folder / "env").rename(folder / ".env")
    monkeypatch.chdir(folder)

    assert follow_advice(site, run(site, "stack", "deploy"), framework) == (4 if framework == "Laravel" else 1)
    assert f"{framework}: " not in run(site, "stack", "deploy")
    response = request(site, stack, "/state", headers={"X-Forwarded-Proto": "https"})
    assert response.status_code == 200, run(site, "stack", "logs", stack)
    expected = {"is_debug": False, "has_own_key": True, "scheme": "https", "of_file": "default"}
    assert response.json() == expected | ({"driver": "pgsql", "notes": 0} if framework == "Laravel" else {})
    assert request(site, stack, "/built.txt").text == "built with PHP"
    assert request(site, stack, "/.env").status_code == 404


@needs_hugo
def test_a_hugo_site_deploys_and_keeps_serving_when_its_theme_is_missing(site, tmp_path, monkeypatch):
    sources = {str(path)[1:]: path.resolve() for path in libraries([Path(HUGO)])} | {HUGO[1:]: Path(HUGO)}
    path = f"PATH={Path(HUGO).parent}:/usr/bin:/bin:/busybox"
    load_image(site, assemble("hugo:local", sources, Env=[path], User="1000"))
    site.ask("PUT", "/config/builds.hugo_image", {"value": "hugo:local"})
    write_files(tmp_path / "blog", HUGO_SITE)
    write_files(tmp_path / "blog/themes/plain", THEME)
    monkeypatch.chdir(tmp_path / "blog")
    output = " ".join(run(site, "stack", "deploy").split())
    assert (request(site, "blog").text, request(site, "blog", "/post/").text) == ("Home /post/", "A post")
    missing, moved = request(site, "blog", "/missing"), request(site, "blog", "/post")
    assert (missing.status_code, missing.text, moved.headers["Location"]) == (404, "No such page", "/post/")

    run(site, *shlex.split(re.search("`hivemind (env set [^`]*)`", output)[1].replace("DOMAIN", "blog.test")))
    run(site, "stack", "deploy")
    shutil.rmtree(tmp_path / "blog/themes/plain/layouts")
    failed = command_line(site.cluster, 1)("stack", "deploy")
    assert (failed.exit_code, "has left no index.html" in failed.output) == (1, True), failed.output
    assert request(site, "blog").text == "Home https://blog.test/post/"


@needs_hugo
@pytest.mark.soak
def test_hugo_finds_a_module_and_a_theme_in_a_submodule(site):
    files = {
        str(path)[1:]: path.resolve() for path in libraries([Path(HUGO)]) if path.is_relative_to(Path(HUGO).parents[1])
    }
    image = make_debian_image("hugo:go", installed=["golang-go", "git"], files=files | {"usr/bin/hugo": Path(HUGO)})
    load_image(site, image)
    site.ask("PUT", "/config/builds.hugo_image", {"value": "hugo:go"})
    site.git.add_submodule("docs/themes/plain", site.git.url, site.git.push("A theme", THEME))
    module = {
        "hugo.toml": 'theme = ["example.test/posts", "plain"]',
        "go.mod": "module example.test/site\ngo 1.20\nrequire example.test/posts v0.0.0\n"
        "replace example.test/posts => ./posts",
        "posts/go.mod": "module example.test/posts\ngo 1.20",
        "posts/content/shared.markdown": "---\ntitle: Shared\n---\n",
    }
    site.follow("docs")
    site.deploy("docs", {f"docs/{name}": text for name, text in module.items()})
    assert (request(site, "docs").text, request(site, "docs", "/shared/").text) == ("Home /shared/", "Shared")
