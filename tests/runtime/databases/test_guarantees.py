"""Tests the durability guarantees of `hivemind help postgres` under various settings, on real servers.

With each setting and layout, the guarantee holds, or it is withdrawn with an alert that names the cause. Commits go on
in both cases. One version runs a sample in CI, and the soak runs all cases with the oldest and the newest version.
"""

import shutil
import signal
import tempfile
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path

import pytest
import trio
from msgspec.structs import replace

from consensus.model.alert import AlertKind, Severity
from runtime.databases import commit_alerts, supervisor, sync_replication
from tests.runtime.databases.watched_server import DATA, make_template, open_watched_server
from tests.support.postgres_images import find_bin, why_missing

pytestmark = pytest.mark.needs("root", "unshare", "nsenter", "setpriv")
soak = pytest.mark.soak
AT_RISK = AlertKind.DATABASE_AT_RISK


def _make_version(major, *marks):
    return pytest.param(
        major, marks=[*marks, pytest.mark.skipif(bool(why_missing(major)), reason=why_missing(major) or "")]
    )


@pytest.fixture(scope="module", params=[_make_version(14, soak), _make_version(15, soak), _make_version(18)])
def version(request):
    with tempfile.TemporaryDirectory() as folder:
        programs = find_bin(request.param).resolve()
        yield programs, make_template(programs, Path(folder))


@pytest.fixture
def opened(version, tmp_path, monkeypatch):
    for module, name, value in [
        (commit_alerts, "UNCONFIRMED_S", 0.0),
        (commit_alerts, "BLOCKED_S", 6.5),
        (sync_replication, "_TICK_S", 0.2),
        (sync_replication, "_FIRST_PAUSE_S", 0.5),
        (supervisor, "_TICK_S", 0.1),
    ]:
        monkeypatch.setattr(module, name, value)
    yield lambda: open_watched_server(*version, tmp_path)
    for name in ("volume", "other"):
        shutil.rmtree(tmp_path / name)


@pytest.fixture
def synchronous(opened):
    @asynccontextmanager
    async def start(*, without_copy="continue"):
        async with opened() as server:
            state = server.site.state
            app = state.apps["db"]
            apps = state.apps.set("db", replace(app, spec=replace(app.spec, without_copy=without_copy)))
            server.site.fsm.state = replace(state, apps=apps)
            server.start()
            await server.wait_synchronous()
            yield server

    return start


async def apply_setting(server, place, name, value):
    if place == "command line":
        server.arguments = ["-c", f"{name}={value}"]
    elif place == "ALTER SYSTEM":
        await server.ask(f"ALTER SYSTEM SET {name} = '{value}'")
    elif place == "include":
        (server.other / "more.conf").write_text(f"{name.upper()} '{value}'\n")
        server.append("postgresql.conf", "include_dir '/other'")
    else:
        server.append(place, f"{name} = '{value}'")


PLACES = ("command line", "postgresql.conf", "include", "ALTER SYSTEM")
UNSAFE = [
    ("synchronous_commit", "off"),
    ("synchronous_commit", "local"),
    ("synchronous_commit", "remote_apply"),
    ("fsync", "off"),
    ("full_page_writes", "off"),
    ("max_wal_senders", "0"),
    ("listen_addresses", "localhost"),
    ("recovery_target_time", "2020-01-01 00:00:00+00"),
    ("recovery_target", "immediate"),
    ("recovery_target_timeline", "1"),
    ("recovery_min_apply_delay", "1h"),
]
IN_CI = {("command line", "max_wal_senders"), ("ALTER SYSTEM", "fsync"), ("include", "recovery_target")}


@pytest.mark.parametrize(
    ("place", "name", "value"),
    [
        pytest.param(place, name, value, marks=[] if (place, name) in IN_CI else [soak])
        for place in PLACES
        for name, value in UNSAFE
    ],
)
async def test_an_unsafe_setting_voids_the_guarantee(synchronous, place, name, value):
    async with synchronous() as server:
        await apply_setting(server, place, name, value)
        if place != "command line":
            # Before any reload or restart.
            await server.check_withdrawn(f"{name} is")
        await server.restart()
        await server.check_withdrawn(f"{name} is")


@soak
@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("synchronous_commit", "remote_write"),
        ("wal_level", "logical"),
        ("max_wal_senders", "1"),
        ("max_replication_slots", "1"),
        ("max_slot_wal_keep_size", "16MB"),
        ("wal_compression", "on"),
        ("wal_recycle", "off"),
        ("wal_sync_method", "open_datasync"),
        ("commit_delay", "1000"),
        ("archive_mode", "on"),
        ("hot_standby", "on"),
        ("password_encryption", "md5"),
        ("unix_socket_directories", "/other,/tmp"),
        ("unix_socket_directories", ""),
        ("unix_socket_permissions", "0700"),
        ("statement_timeout", "5s"),
        ("idle_session_timeout", "2s"),
        ("default_transaction_isolation", "serializable"),
        ("update_process_title", "off"),
        ("standard_conforming_strings", "off"),
    ],
)
@pytest.mark.parametrize("place", ["command line", "postgresql.conf"])
async def test_other_settings_keep_the_guarantee(synchronous, place, name, value):
    async with synchronous() as server:
        await apply_setting(server, place, name, value)
        await server.restart()
        await server.check_guarantee()


@soak
@pytest.mark.parametrize("place", PLACES[1:])
@pytest.mark.parametrize(("name", "value"), [("wal_level", "minimal"), ("max_replication_slots", "0")])
async def test_hiveminds_replication_slots_do_not_prevent_a_server_start(synchronous, place, name, value):
    async with synchronous() as server:
        await server.ask("SELECT pg_create_physical_replication_slot('hivemind_archive_0', true)")
        await apply_setting(server, place, name, value)
        await server.check_withdrawn(f"{name} is")
        await server.wait_for(lambda: not list((server.volume / "pg_replslot").iterdir()))
        server.arguments = ["--max-wal-senders=0"]
        await server.restart()
        await server.check_withdrawn(f"{name} is")


@pytest.mark.parametrize(
    ("owner", "value", "cause"),
    [
        ("ROLE app", "off", "off for role app"),
        pytest.param("DATABASE postgres", "local", "local for all roles in database postgres", marks=soak),
        pytest.param("ROLE app IN DATABASE postgres", "false", "false for role app in database postgres", marks=soak),
        pytest.param("ROLE ALL", "'REMOTE_APPLY'", "REMOTE_APPLY for all roles", marks=soak),
    ],
)
async def test_a_setting_of_a_role_or_database_applies_until_its_sessions_end(synchronous, owner, value, cause):
    async with synchronous() as server, server.hold_session("app"):
        await server.wait_observed()
        await server.ask(f"ALTER {owner} SET synchronous_commit = {value}")
        await server.check_withdrawn(f"synchronous_commit is {cause}")
        async with server.hold_session("app"):
            await server.ask(f"ALTER {owner} RESET synchronous_commit")
            await server.check_withdrawn("must still reconnect")
        await server.check_guarantee()


@soak
@pytest.mark.parametrize("place", ["command line", "postgresql.conf"])
async def test_a_setting_of_the_superuser_does_not_hide_that_of_the_server(synchronous, place):
    async with synchronous() as server:
        await server.ask("ALTER ROLE postgres SET synchronous_commit = on")
        await apply_setting(server, place, "synchronous_commit", "off")
        await server.restart()
        await server.check_withdrawn("synchronous_commit is 'off'")


@soak
async def test_a_session_that_waits_for_a_replay_is_released(synchronous):
    async with synchronous() as server:
        await server.commit("SET synchronous_commit = remote_apply")
        await server.wait_alert("remote_apply", AT_RISK)
        await server.check_guarantee()


@soak
async def test_an_empty_standby_list_on_the_command_line_is_handled(synchronous):
    async with synchronous() as server:
        server.arguments = ["-c", "synchronous_standby_names="]
        await server.restart()
        await server.check_withdrawn("synchronous_standby_names is '' on the command line")


@soak
@pytest.mark.parametrize("place", PLACES)
async def test_the_users_own_standby_is_waited_for_with_a_critical_alert(synchronous, place):
    async with synchronous() as server, trio.open_nursery() as clients:
        await apply_setting(server, place, "synchronous_standby_names", "theirs")
        if place == "command line":
            await server.restart()
        await server.wait_alert("synchronous_standby_names is 'theirs'")
        clients.start_soon(server.commit)
        assert (await server.wait_alert("are blocked")).severity is Severity.CRITICAL
        assert await server.ask("SHOW synchronous_standby_names") == ["theirs"]
        assert not server.site.confirmer
        clients.cancel_scope.cancel()


@soak
@pytest.mark.parametrize("statement", ["RESET ALL", "SET synchronous_standby_names = ''", "SET work_mem = '5MB'"])
async def test_the_protection_returns_after_alter_system(synchronous, statement):
    async with synchronous() as server:
        await server.ask(f"ALTER SYSTEM {statement}", "SELECT pg_reload_conf()")
        await server.wait_for(lambda: "include_if_exists" in (server.volume / "postgresql.auto.conf").read_text())
        await server.restart()
        await server.check_guarantee()


@soak
@pytest.mark.parametrize("line", ["no_such_setting = 1", "work_mem = = 1", "include 'missing.conf'"])
async def test_commits_continue_although_a_broken_file_prevents_every_reload(synchronous, line):
    async with synchronous() as server:
        before = (server.volume / "postgresql.conf").read_text()
        server.append("postgresql.conf", line)
        await server.wait_alert("cannot reload its settings", AT_RISK)
        await server.check_guarantee()
        server.receiver.send_signal(signal.SIGSTOP)
        await server.commit()
        assert not server.site.confirmer
        await server.wait_alert("postgresql.conf, line")
        (server.volume / "postgresql.conf").write_text(before)
        await server.check_guarantee()
        await server.wait_for(lambda: not server.find_alert(AT_RISK))


@soak
@pytest.mark.parametrize(
    ("statements", "cause"),
    [
        (["CREATE TABLESPACE fast LOCATION '/other'"], "tablespace fast"),
        (["COPY (SELECT) TO PROGRAM 'touch standby.signal'"], "standby.signal"),
    ],
)
async def test_runtime_changes_of_the_data_directory_are_detected(synchronous, statements, cause):
    async with synchronous() as server:
        await server.ask(*statements)
        await server.check_withdrawn(cause)


@soak
async def test_a_server_in_standby_mode_has_no_synchronous_standby(synchronous):
    async with synchronous() as server:
        await server.stop()
        server.append("standby.signal", "")
        server.start()
        await server.wait_alert("it is a standby")
        assert not server.site.confirmer
        await server.ask("SELECT pg_promote()")
        await server.check_guarantee()


@soak
async def test_a_lack_of_slots_is_reported(opened):
    async with opened() as server:
        server.arguments = ["-c", "max_replication_slots=1"]
        server.start()
        await server.stop_daemon()
        await server.ask("SELECT pg_create_physical_replication_slot('theirs')")
        server.start_daemon()
        await server.check_withdrawn("all replication slots are in use")


# -- logins


def write_hba(server, *lines):
    (server.volume / "pg_hba.conf").write_text("\n".join([*lines, "host all all all trust", ""]))


async def rotate_password(server):
    write_hba(server, "local all all scram-sha-256", "host replication all all scram-sha-256")
    await server.ask("ALTER ROLE postgres PASSWORD 'rotated'", "SELECT pg_reload_conf()")


async def require_peer(server):
    write_hba(server, "local all all peer")
    await server.reload()


async def forbid_login(server):
    await server.ask("ALTER ROLE postgres NOLOGIN")


async def name_plain_role(server):
    server.env["POSTGRES_USER"] = "app"
    await trio.lowlevel.checkpoint()


async def switch_role(server):
    await server.ask("ALTER ROLE postgres SET role = app")


async def close_template(server):
    await server.ask("ALTER DATABASE template1 ALLOW_CONNECTIONS false")


@pytest.mark.parametrize(
    ("lock_out", "cause"),
    [
        (rotate_password, "password authentication failed"),
        pytest.param(require_peer, "Peer authentication failed", marks=soak),
        pytest.param(forbid_login, "not permitted to log in", marks=soak),
        pytest.param(name_plain_role, "not a superuser", marks=soak),
        pytest.param(switch_role, "not a superuser", marks=soak),
        pytest.param(close_template, "not currently accepting connections", marks=soak),
    ],
)
async def test_lost_database_access_is_reported_and_blocks_no_commit(synchronous, monkeypatch, lock_out, cause):
    monkeypatch.setattr(supervisor, "LOGIN_TEST_S", 0.5)
    monkeypatch.setattr(supervisor, "_LOGIN_AGAIN_S", 0.1)
    async with synchronous() as server:
        await lock_out(server)
        await server.wait_alert(cause, AT_RISK)
        assert server.site.confirmer
        await server.restart()
        await server.check_withdrawn(cause)
        await server.wait_for(lambda: not server.find_alert(AT_RISK))


@soak
async def test_a_setting_that_alter_system_has_copied_is_cleared_too(synchronous):
    async with synchronous() as server:
        await server.stop_daemon()
        await server.ask("ALTER SYSTEM SET work_mem = '5MB'")
        await require_peer(server)
        await server.kill_receiver()
        server.start_daemon()
        await server.check_withdrawn("Peer authentication failed")
        write_hba(server, "local all all trust")
        await server.reload()
        await server.check_guarantee()
        assert await server.ask("SHOW work_mem") == ["5MB"]


@soak
async def test_clients_that_take_all_connections_are_not_blocked(synchronous):
    async with synchronous() as server:
        server.arguments = ["-c", "max_connections=4", "-c", "superuser_reserved_connections=0"]
        await server.restart()
        await server.wait_synchronous()
        await server.stop_daemon()
        await server.ask(
            "SELECT pg_terminate_backend(pid, 9000) FROM pg_stat_activity WHERE application_name = 'hivemind'"
        )
        async with AsyncExitStack() as sessions:
            for _ in range(4):
                await sessions.enter_async_context(server.hold_session("postgres"))
            server.start_daemon()
            await server.wait_alert("too many clients")
            assert not server.site.confirmer
            await server.wait_for(lambda: (server.volume / "hivemind.conf").read_text().startswith("#"))
        await server.check_guarantee()


@soak
async def test_a_server_without_addresses_is_released_before_access_is_lost(synchronous):
    async with synchronous() as server:
        server.arguments = ["-c", "listen_addresses="]
        await server.restart()
        await server.commit()
        assert not server.site.confirmer


@soak
async def test_a_rejected_receiver_is_reported(synchronous):
    async with synchronous() as server:
        write_hba(server, "local all all trust", "host replication all all reject")
        await server.restart()
        await server.check_withdrawn("pg_hba.conf rejects replication connection")


@soak
@pytest.mark.parametrize("change", ["DROP ROLE %s", "ALTER ROLE %s NOLOGIN VALID UNTIL '2000-01-01'"])
async def test_the_receivers_role_is_repaired(synchronous, change):
    async with synchronous() as server:
        await server.ask(change % "hivemind_wal")
        await server.restart()
        await server.check_guarantee()


@soak
async def test_variables_and_settings_that_move_the_server_do_not_mislead_the_login(opened):
    async with opened() as server:
        server.env |= {"PGDATA": "/other", "PGHOSTADDR": "127.0.0.2", "PGSERVICE": "none", "PGPORT": "1"}
        (server.other / "postgresql.conf").write_text(f"include '{DATA}/postgresql.conf'\ndata_directory = '{DATA}'\n")
        server.arguments = [
            "-p",
            str(server.port),
            f"--hba_file={DATA}/pg_hba.conf",
            f"--ident_file={DATA}/pg_ident.conf",
        ]
        server.start()
        await server.check_guarantee()


@soak
async def test_a_statement_that_waits_for_a_blocked_commit_does_not_block_it_forever(synchronous):
    async with synchronous() as server:
        await server.stop_daemon()
        await server.kill_receiver()
        async with trio.open_nursery() as clients:
            clients.start_soon(server.ask, "ALTER ROLE hivemind_wal CONNECTION LIMIT 5")
            while not await server.ask("SELECT pid FROM pg_stat_activity WHERE wait_event = 'SyncRep'"):
                await trio.lowlevel.checkpoint()
            server.start_daemon()
        await server.check_guarantee()


@soak
async def test_in_wait_mode_lost_access_keeps_the_receiver_and_then_blocks_with_a_critical_alert(synchronous):
    async with synchronous(without_copy="wait") as server, trio.open_nursery() as clients:
        await require_peer(server)
        await server.stop_daemon()
        server.start_daemon()
        assert (await server.wait_alert("Peer authentication failed")).severity is Severity.WARNING
        assert not server.site.confirmer
        assert server.site.row.stream is not None
        await server.commit()
        await server.kill_receiver()
        clients.start_soon(server.commit)
        assert (await server.wait_alert("are blocked")).severity is Severity.CRITICAL
        assert clients.child_tasks
        write_hba(server, "local all all trust")
        await server.reload()


@soak
async def test_a_server_that_shuts_down_keeps_its_successor(synchronous):
    async with synchronous() as server:
        await server.stop_server()
        await server.wait_for(lambda: "no session" in server.watch.status.problem)
        await trio.sleep(1)  # Ten steps of the fallback.
        assert server.site.confirmer


@soak
async def test_without_the_engine_synchronous_mode_lasts_until_a_commit_is_blocked(synchronous):
    async with synchronous() as server:
        server.has_engine = False
        await server.ask("SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE application_name = 'hivemind'")
        await server.wait_for(lambda: "engine is down" in server.watch.status.problem)
        await server.commit()
        assert server.site.confirmer
        await server.kill_receiver()
        await server.check_withdrawn("engine is down")


# -- layouts


def move_out(server, path, how):
    """Let the server find a part of its data directory in /other, or in memory."""
    own, moved = server.volume / path, server.other / "moved"
    if how == "tmpfs":
        server.mounts.append(f"-t tmpfs -o uid=65534 none $ROOT{DATA}/{path}")
        return
    own.rename(moved)
    if how == "link":
        own.symlink_to("/other/moved")
    else:
        own.mkdir() if moved.is_dir() else own.touch()
        server.mounts.append(f"--bind {moved} $ROOT{DATA}/{path}")


@pytest.mark.parametrize(
    ("path", "how"),
    [
        ("pg_wal", "mount"),
        *(
            pytest.param(path, how, marks=soak)
            for path in (
                "base",
                "base/1",
                "base/1/1259",
                "global",
                "global/pg_control",
                "pg_xact",
                "pg_multixact/members",
            )
            for how in ("mount", "link")
            if (path, how) != ("base/1/1259", "mount")
        ),
        pytest.param("pg_wal", "link", marks=soak),
        pytest.param("postgresql.auto.conf", "mount", marks=soak),
        pytest.param("pg_twophase", "tmpfs", marks=soak),
    ],
)
async def test_data_outside_the_volume_voids_the_guarantee(synchronous, path, how):
    async with synchronous() as server:
        await server.stop()
        move_out(server, path, how)
        server.start()
        await server.check_withdrawn(f"{path} in its data directory is a {'symbolic' if how == 'link' else 'separate'}")
        assert not await server.ask("SELECT slot_name FROM pg_replication_slots")


@soak
async def test_a_mount_over_the_whole_data_directory_is_detected(synchronous):
    """The engine makes one for the VOLUME of an image."""
    async with synchronous() as server:
        await server.stop()
        await trio.run_process(["cp", "-a", server.volume, server.other / "data"])
        server.mounts.append(f"--bind {server.other}/data $ROOT{DATA}")
        server.start()
        await server.check_withdrawn("its data directory is not in the volume")


@soak
@pytest.mark.parametrize(
    ("path", "how"), [("pg_stat_tmp", "tmpfs"), ("base/pgsql_tmp", "tmpfs"), ("log", "tmpfs"), ("pg_hba.conf", "mount")]
)
async def test_mounts_that_recovery_does_not_need_keep_the_guarantee(opened, path, how):
    async with opened() as server:
        move_out(server, path, how)
        server.start()
        await server.check_guarantee()


async def test_the_guarantee_returns_after_a_restart_of_the_engine(synchronous):
    """The task's run continues, so the same supervisor gets a server with new processes."""
    async with synchronous() as server:
        await server.stop_server()
        await server.wait_for(lambda: server.watch.status.commits != "confirmed")
        server.start_server()
        await server.check_guarantee()
