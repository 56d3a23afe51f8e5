# idle.py URL: see idle_test.go.
import asyncio
import contextlib
import sys

import asyncpg
import psycopg
import psycopg2

url = sys.argv[1]
INSERT = "INSERT INTO idled VALUES (%s)"

def pipeline(c):
    with c.pipeline():
        c.execute(INSERT, ("pipeline",))

def copy(c):
    with c.cursor().copy("COPY idled FROM STDIN") as rows:
        rows.write_row(("copy",))

def refused(way):
    def run(c):
        with contextlib.suppress(psycopg.Error):
            way(c)
    return run

def bad_copy(c):
    with c.cursor().copy("COPY idled FROM STDIN") as rows:
        rows.write_row(("too", "many"))

sessions = {}
for name, way in {
    "execute": lambda c: c.execute(INSERT, ("execute",)),
    "prepare": lambda c: c.execute(INSERT, ("prepare",), prepare=True),
    "executemany": lambda c: c.cursor().executemany(INSERT, [("a",), ("b",)]),
    "pipeline": pipeline,
    "copy": copy,
    "failed copy": refused(bad_copy),
    "failed parse": refused(lambda c: c.execute("SELEC %s", (1,))),
    "failed executemany": refused(lambda c: c.cursor().executemany("SELECT 1/%s", [(0,), (1,)])),
}.items():
    sessions["psycopg " + name] = c = psycopg.connect(url, autocommit=True)
    way(c)
sessions["psycopg2"] = c = psycopg2.connect(url)
c.autocommit = True
c.cursor().executemany(INSERT, [("a",), ("b",)])

async def main():
    waiting = {}
    for name, way in {
        "fetch": lambda c: c.fetch("SELECT $1::int", 1),
        "prepare": lambda c: c.prepare("SELECT 1"),
        "executemany": lambda c: c.executemany("INSERT INTO idled VALUES ($1)", [("a",), ("b",)]),
        "copy": lambda c: c.copy_records_to_table("idled", records=[("copy",)]),
    }.items():
        for cache in 0, 100:
            waiting[f"asyncpg {name}, cache of {cache}"] = c = await asyncpg.connect(url, statement_cache_size=cache)
            await way(c)
    print("idle", flush=True)
    sys.stdin.readline()
    for name, c in sessions.items():
        print(name, file=sys.stderr)
        c.cursor().execute(INSERT, (name,))
    for name, c in waiting.items():
        print(name, file=sys.stderr)
        await c.execute("INSERT INTO idled VALUES ($1)", name)

asyncio.run(main())
