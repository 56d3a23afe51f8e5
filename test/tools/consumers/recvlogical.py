"""python3 recvlogical.py URL DIRECTORY: see doc.go.

It is one run of a batch loader: pg_recvlogical reads from the stored position up to pg_current_wal_lsn(). If a run
that has succeeded lacks a row that was there before, the loader prints a line that is no row.
"""
import json
import pathlib
import struct
import subprocess
import sys

url, stored = sys.argv[1], pathlib.Path(sys.argv[2], "position")
recvlogical = ["pg_recvlogical", "--dbname", url, "--slot", "recvlogical"]


def read(pipe, layout):
    """Raises struct.error at the end of the output."""
    return struct.unpack("!" + layout, pipe.read(struct.calcsize("!" + layout)))


def skip_string(pipe):
    while read(pipe, "B") != (0,):
        pass


def messages(pipe):
    """Yields the line of each inserted row, and the end of each commit. pg_recvlogical puts a newline after a message."""
    while kind := pipe.read(1):
        if kind == b"B":
            read(pipe, "QQI")
        elif kind == b"R":
            read(pipe, "I"), skip_string(pipe), skip_string(pipe)
            for _ in range(read(pipe, "cH")[1]):
                read(pipe, "B"), skip_string(pipe), read(pipe, "II")
        elif kind == b"I":
            values = [read(pipe, "%ds" % read(pipe, "cI")[1])[0].decode() for _ in range(read(pipe, "IcH")[2])]
            yield " ".join(values[:2]), None
        else:
            assert kind == b"C", kind
            yield None, "%X/%X" % read(pipe, "BQIIQ")[2:4]
        read(pipe, "c")


if not stored.exists():
    subprocess.run(recvlogical + ["--create-slot", "--plugin", "pgoutput"], check=True)
    stored.write_text(json.dumps({"lsn": "0/0", "rows": 0, "interrupted": False}))
    print("ready")
state = json.loads(stored.read_text())
ask = ["psql", "-XAt", url, "-c", "SELECT count(*) FROM appended", "-c", "SELECT pg_current_wal_lsn()"]
written, end = subprocess.run(ask, check=True, stdout=subprocess.PIPE, text=True).stdout.split()
run = subprocess.Popen(recvlogical + ["--start", "--no-loop", "--file", "-", "--startpos", state["lsn"], "--endpos", end,
                                      "-o", "proto_version=1", "-o", "publication_names=shop"], stdout=subprocess.PIPE)
try:
    rows = []
    for row, commit in messages(run.stdout):
        if row == "63 30000" and not state["interrupted"]:
            state["interrupted"] = True
            print("interrupted")
            sys.exit()
        elif row:
            rows.append(row)
        else:
            print("\n".join(rows))
            state.update(lsn=commit, rows=state["rows"] + len(rows))
            rows = []
    if run.wait() == 0 and state["rows"] < int(written):
        print(f"only {state['rows']} of {written} rows up to {end}")
finally:
    run.kill()
    stored.write_text(json.dumps(state))
