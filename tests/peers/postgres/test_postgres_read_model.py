"""Model test that interleaves a capture's work with random database activity and replication lag.

Transactions stay open, commits wait for a missing standby, tables are migrated, and the capture is killed and reset.
Every transaction is a transfer, so the balances must sum to 0 at each checkpoint with no table read in progress.
"""

import itertools
import json
import random
from collections import Counter
from collections.abc import Iterator
from contextlib import suppress
from typing import Any

import psycopg
import pytest

from strandline.postgres import (
    _events as events,
    _pieces as pieces,
    _reads as reads,
    _replication as replication,
    _rowfile as rowfile,
    _session as session,
)
from support import soak
from support.captures import Case, Replay, without_nulls
from support.postgres import Database, Invisible

ROWS, TURNS = 60, 250
# Table `a` has a two-column key and TOASTed values. Table `b` is captured with a column subset, and its key changes
# type. Table `p` is partitioned.
TABLES = {"a": None, "b": ["id", "balance", "v"], "p": None}
SCHEMA = f"""
CREATE TABLE a (id int, region text DEFAULT 'x', balance int DEFAULT 0, v int, big text, PRIMARY KEY (region, id))
    WITH (fillfactor = 15);
CREATE TABLE b (id int PRIMARY KEY, balance int DEFAULT 0, v int, secret text DEFAULT 's') WITH (fillfactor = 10);
CREATE TABLE p (id int PRIMARY KEY, balance int DEFAULT 0, v int) {{partitions}};
{"".join(f"ALTER TABLE {it} REPLICA IDENTITY FULL;" for it in TABLES)}
ALTER TABLE a ALTER big SET STORAGE EXTERNAL;
INSERT INTO a (id, v, big)
    SELECT i, i, CASE i % 10 WHEN 0 THEN repeat('ab', 2000) END FROM generate_series(1, {ROWS}) i;
INSERT INTO b (id, v) SELECT i, i FROM generate_series(1, {ROWS}) i;
INSERT INTO p (id, v) SELECT i, i FROM generate_series(1, {ROWS}) i"""
PARTITIONS = """PARTITION BY HASH (id);
CREATE TABLE p0 PARTITION OF p FOR VALUES WITH (MODULUS 2, REMAINDER 0) WITH (fillfactor = 10);
CREATE TABLE p1 PARTITION OF p FOR VALUES WITH (MODULUS 2, REMAINDER 1) WITH (fillfactor = 10);
ALTER TABLE p0 REPLICA IDENTITY FULL;
ALTER TABLE p1 REPLICA IDENTITY FULL"""


class Killed(Exception):
    """Raised to simulate a crash at an arbitrary point in a run."""


class World:
    """The simulated application. Everything runs on one thread, so statements fail instead of waiting for a lock."""

    def __init__(self, db: Database, seed: int) -> None:
        self.db = db
        self.chance = random.Random(seed)
        self.ids = itertools.count(1000)
        self.connection = self._connect()
        self.turns = 0
        # A long-running transaction, and a commit that is not yet visible to other sessions.
        self.long = self._connect()
        self.invisible: Invisible | None = None
        # The keys of rows that were inserted and deleted within a single transaction.
        self.brief: list[int] = []
        self._lag = 0

    def _connect(self) -> psycopg.Connection[Any]:
        connection = self.db.connect(autocommit=True)
        connection.execute("SET lock_timeout = '1ms'")
        return connection

    def _transfer(self) -> str:
        statements = []
        for amount in (5, -5):
            table, key = self.chance.choice([*TABLES]), self.chance.randint(1, ROWS)
            columns = "region, id" if table == "a" else "id"
            add = f"ON CONFLICT ({columns}) DO UPDATE SET balance = {table}.balance + {amount}"
            statements.append(f"INSERT INTO {table} (id, balance) VALUES ('{key}', {amount}) {add}")
        row = f"id = '{self.chance.randint(1, ROWS)}'"
        others = [
            f"UPDATE {table} SET v = v WHERE {row}",
            f"UPDATE {table} SET id = '{next(self.ids)}' WHERE {row}",
            f"DELETE FROM {table} WHERE {row} AND balance = 0",
        ]
        return "; ".join([*statements, self.chance.choice(others)])

    def _migration(self) -> str:
        table, column = self.chance.choice([*TABLES]), self.chance.choice("xy")
        migrations = [
            f"ALTER TABLE {table} ADD {column} varchar(5) DEFAULT 'new'",
            f"ALTER TABLE {table} ADD {column} text",
            f"ALTER TABLE {table} DROP {column}",
            f"ALTER TABLE {table} RENAME x TO y",
            f"ALTER TABLE {table} ALTER v TYPE int USING v + 1",
            f"ALTER TABLE {table} ALTER v TYPE numeric(9, 1)",
            "ALTER TABLE a ALTER id TYPE bigint",
            "ALTER TABLE b ALTER id TYPE text",
            "ALTER TABLE b ALTER id TYPE int USING id::int",
            f"INSERT INTO a (id, balance) SELECT {next(self.ids)}, coalesce(sum(balance), 0) FROM b; TRUNCATE b",
        ]
        return f"{self.chance.choice(migrations)}; {self._transfer()}"

    def turn(self) -> None:
        """Perform one random action, unless no turns remain."""
        if self.turns == 0:
            return
        self.turns -= 1
        weights = {"nothing": 30, "transfer": 40, "brief": 8, "long": 8, "invisible": 6, "migrate": 5, "kill": 1}
        [action] = self.chance.choices([*weights], [*weights.values()])
        if action == "kill" or self.turns == 0:
            raise Killed
        with suppress(psycopg.Error):
            getattr(self, f"_do_{action}")()

    def _do_nothing(self) -> None:
        pass

    def _do_transfer(self) -> None:
        self.connection.execute(self._transfer())

    def _do_migrate(self) -> None:
        self.connection.execute(self._migration())

    def _do_brief(self) -> None:
        key = next(self.ids)
        self.connection.execute(f"INSERT INTO a (id) VALUES ({key}); DELETE FROM a WHERE id = {key}")
        self.brief.append(key)

    def _do_long(self) -> None:
        if self.long.info.transaction_status:
            self.long.execute(self.chance.choice(["COMMIT", "COMMIT", "ROLLBACK"]))
        elif self.chance.random() < 0.4:
            self.long.execute(f"BEGIN; {self._transfer()}")

    def _do_invisible(self) -> None:
        if self.invisible is not None:
            self.invisible.close()
            self.invisible = None
        elif self.chance.random() < 0.5:
            statements = self._migration() if self.chance.random() < 0.3 else self._transfer()
            self.invisible = Invisible(self.db, f"SET lock_timeout = '1ms'; {statements}")

    def lags(self) -> bool:
        """Return whether the replication stream should deliver nothing in this turn."""
        self._lag = self._lag - 1 if self._lag else self.chance.choice([0, 0, 0, 3, 12])
        return self._lag > 0 and self.turns > 0

    def rest(self) -> None:
        """Complete all open transactions."""
        self.long.commit()
        if self.invisible is not None:
            self._do_invisible()


def interleave(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    """Run a `World` turn before each unit of the capture's work, and shrink those units."""
    messages, advance = replication.Stream.messages, reads.Read.advance

    def lagging(stream: replication.Stream, wait: float) -> Iterator[bytes]:
        world.turn()
        return iter(()) if world.lags() else messages(stream, wait)

    def advancing(read: reads.Read) -> bool:
        if read.awaited is None and not read.waits_for:
            world.turn()
        return advance(read)

    monkeypatch.setattr(replication.Stream, "messages", lagging)
    monkeypatch.setattr(reads.Read, "advance", advancing)
    for module, sizes in [
        (session, {"MICRO_BATCH_SECONDS": 0.02}),
        (reads, {"RETRY": 0, "SLOW": 0.1, "_LOADED_ROWS": 200}),
        (pieces, {"FIRST_PAGES": 1, "MOST_PAGES": 2}),
        (rowfile, {"MICRO_BATCH_ROWS": 100}),
        (events, {"BATCH_BYTES": 20_000}),
    ]:
        for name, size in sizes.items():
            monkeypatch.setattr(module, name, size)


@pytest.mark.soak
@pytest.mark.parametrize("seed", range(soak.TIMES if soak.TIMES == 1 else 4 * soak.TIMES))
def test_events_reproduce_tables_and_checkpoints_are_consistent(
    case: Case, seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    case.db(SCHEMA.format(partitions=PARTITIONS if case.db.version >= 15 else ""))
    world, capture = World(case.db, seed), case.capture(TABLES)
    interleave(world, monkeypatch)
    replays = {table: Replay(case.cluster.topic(f"{case.name}.public.{table}")) for table in TABLES}
    states, seen = case.cluster.topic(f"{case.name}-state"), 0
    with world.connection, world.long, case.db.connect() as unrelated:
        for beginning in ("empty topics", "a reset", "its state"):
            if beginning == "a reset":
                unrelated.commit()
                capture.reset()
                world.connection.execute(world._transfer())
            elif beginning == "its state":
                unrelated.execute("SELECT pg_current_xact_id()")
            world.turns, world.brief = TURNS, []
            while world.turns:
                with pytest.raises(Killed):
                    capture.run()
            world.rest()
            capture.run(until="latest")
            created: Counter[int] = Counter()
            records = states.scan().to_pyarrow()["value"].to_pylist()
            for state in map(json.loads, records[seen:]):
                tables = state.get("tables", {})
                if tables and not any(saved["reading"] for saved in tables.values()):
                    for table, replay in replays.items():
                        added = replay.advance(tables[f"public.{table}"]["ends"].get("0", 0))
                        created.update(event["after"]["id"] for event in added if event["op"] == "c")
                    assert (
                        sum(row["balance"] for table_replay in replays.values() for row in table_replay.rows.values())
                        == 0
                    ), state
            seen = len(records)
            for table, replay in replays.items():
                assert replay.advance() == []
                query = f"SELECT to_json(t)::text FROM (SELECT {', '.join(TABLES[table] or '*')} FROM {table}) t"
                rows = [without_nulls(json.loads(text, parse_float=str)) for (text,) in case.db(query)]
                for found in (replay.rows, replay.copy):
                    assert sorted(map(without_nulls, found.values()), key=id_of) == sorted(rows, key=id_of)
            # After a reset, changes are buffered and merged, so short-lived rows may emit no event.
            assert beginning == "a reset" or [key for key in world.brief if created[key] != 1] == []


def id_of(row: Any) -> int:
    return int(row["id"])
