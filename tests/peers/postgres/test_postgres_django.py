"""Run Django's migrations under concurrent writes: the events must reproduce the tables, with no redundant event."""

import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from strandline.postgres import _session as session
from support.captures import Case, Replay
from support.postgres import PASSWORD
from support.waiting import until

USERS = 300
# Migrates to each target read from stdin. It runs in a subprocess because Django's settings are global.
MIGRATOR = """
import sys, django
from django.conf import settings
from django.core.management import call_command
name, port, password = sys.argv[1:]
db = {"ENGINE": "django.db.backends.postgresql", "HOST": "127.0.0.1", "PORT": port, "NAME": name, "USER": "app"}
apps = ["django.contrib.contenttypes", "django.contrib.auth"]
db |= {"PASSWORD": password, "OPTIONS": {"options": "-c datestyle=ISO"}}
settings.configure(DATABASES={"default": db}, INSTALLED_APPS=apps)
django.setup()
for line in sys.stdin:
    call_command("migrate", *line.split(), verbosity=0)
    print("done", flush=True)
"""
FILL = f"""
INSERT INTO auth_user (password, last_login, is_superuser, username, first_name, last_name, email, is_staff, is_active,
    date_joined)
SELECT '', now(), false, 'u' || i, '', '', '', false, true, now() FROM generate_series(1, {USERS}) i;
INSERT INTO django_content_type (name, app_label, model) VALUES ('Order', 'shop', 'order');
ALTER TABLE auth_user REPLICA IDENTITY FULL;
ALTER TABLE django_content_type REPLICA IDENTITY FULL"""
TABLES = ["auth_user", "django_content_type"]


def log_in(case: Case, done: threading.Event) -> int:
    """Update users one at a time until `done` is set, and return the number of updates."""
    count = 0
    with case.db.connect(autocommit=True, prepare_threshold=None) as db:
        while not done.wait(0.02):
            db.execute(f"UPDATE auth_user SET last_login = now() WHERE id = {count % USERS + 1}")
            count += 1
    return count


def test_capture_follows_django_migrations_under_concurrent_writes(case: Case, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(session, "CHORES", 0.5)
    command = [sys.executable, "-c", MIGRATOR, case.name, str(case.db.server.port), PASSWORD]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as migrator:

        def migrate(target: str) -> None:
            assert migrator.stdin is not None
            assert migrator.stdout is not None
            print(target, file=migrator.stdin, flush=True)
            assert migrator.stdout.readline() == "done\n"

        migrate("auth 0001")
        case.db(FILL)
        case.capture(TABLES).run(until="latest")
        done = threading.Event()
        with case.capture(TABLES).start() as live, ThreadPoolExecutor() as threads:
            logins = threads.submit(log_in, case, done)
            try:
                for target in [*(f"auth {number:04}" for number in range(2, 13)), "contenttypes"]:
                    written = live.status().written
                    migrate(target)
                    until("the capture has gone on", lambda: live.status().written > written)  # noqa: B023
            finally:
                done.set()
    case.capture(TABLES).run(until="latest")
    users, types = (Replay(case.cluster.topic(f"{case.name}.public.{table}")) for table in TABLES)
    assert "".join(event["op"] for event in users.advance()) == "r" * USERS + "u" * logins.result()
    types.advance()
    assert sorted(types.rows.values(), key=lambda content_type: content_type["id"]) == [
        row for (row,) in case.db("SELECT to_json(t) FROM django_content_type t ORDER BY id")
    ]
