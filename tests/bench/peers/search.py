"""search.py TMP ROUNDS MOUNT...: times the ten best hits of queries in /dc/kv and in SQLite's FTS5.

A document is 20 lines of Go's sources. Both sides keep their connection or descriptor open, and the mounts take turns.
"""
import errno
import itertools
import json
import os
import pathlib
import sqlite3
import statistics
import subprocess
import sys
import time

DOCUMENTS = 100_000
QUERIES = ["deadlock", "mutex", "buffer", "error", "return", "context cancel", "socket OR pipe", "error NOT nil",
           '"fmt.Println"', '"if err != nil"', "pars*", "s*", "(read OR write) AND timeout"]
tmp, rounds, tables = sys.argv[1], int(sys.argv[2]), [pathlib.Path(mount, "kv/search") for mount in sys.argv[3:]]
db = sqlite3.connect(os.path.join(tmp, "fts5.db"))


def pieces():
    root = subprocess.check_output(["go", "env", "GOROOT"], text=True).strip()
    for path in sorted(filter(os.path.isfile, pathlib.Path(root, "src").rglob("*.go"))):
        lines = path.read_bytes().decode(errors="replace").split("\n")
        for start in range(0, len(lines), 20):
            yield "\n".join(lines[start:start + 20])[:100_000]


def ask_dc(fd, query):
    os.write(fd, f"index=body limit=10 {query}\n".encode())
    return [float(line.split(b"\t")[1]) for line in os.read(fd, 1 << 16).splitlines()]


def ask_fts5(query):
    sql = "select rowid, bm25(docs) as score from docs where docs match ? order by score limit 10"
    return [-score for _, score in db.execute(sql, [query])]


def build_dc(fd):
    (tables[0] / ".dc/ctl").write_text("index body text\n")
    while True:
        try:
            return ask_dc(fd, QUERIES[0])
        except OSError as e:
            if e.errno != errno.EBUSY:  # still building
                raise


def build_fts5():
    with db:
        db.execute("insert into docs(docs) values ('rebuild')")


def timed(call, *args):
    start = time.perf_counter()
    call(*args)
    return time.perf_counter() - start


def report(what, dc, fts5, note=""):
    print(f"{what:34} {dc * 1000:11.2f} ms {fts5 * 1000:11.2f} ms {dc / fts5:7.2f}x  {note}")


texts = list(itertools.islice(pieces(), DOCUMENTS))
tables[0].mkdir()
with open(tables[0] / ".dc/load", "w", buffering=1 << 20) as load:
    load.writelines(json.dumps({"key": f"{i:06}", "value": text}) + "\n" for i, text in enumerate(texts))
with db:
    db.execute("create table texts(body)")
    db.executemany("insert into texts(rowid, body) values (?, ?)", enumerate(texts))
    db.execute("create virtual table docs using fts5(body, content=texts)")
fds = [os.open(table / ".dc/search", os.O_RDWR) for table in tables]
print(f"{'':34} {'dcd':>14} {'FTS5':>14} {'ratio':>8}")
report("build", timed(build_dc, fds[0]), timed(build_fts5), f"{len(texts)} rows, {sum(map(len, texts)) / 1e6:.0f} MB")
time.sleep(4)  # for the last merges
medians = []
for query in QUERIES:
    error = max(abs(a / b - 1) for a, b in zip(ask_dc(fds[0], query), ask_fts5(query), strict=True))
    dc, fts5 = [], []
    for _ in range(rounds):
        dc += [timed(ask_dc, fd, query) for fd in fds * 3]
        fts5 += [timed(ask_fts5, query) for _ in range(5)]
    medians.append((statistics.median(dc), statistics.median(fts5)))
    hits, = db.execute("select count(*) from docs where docs match ?", [query]).fetchone()
    report(query, *medians[-1], f"{hits} hits; the best scores differ by {error:.3%}")
report("geometric mean", *map(statistics.geometric_mean, zip(*medians)))
for fd in fds:
    os.close(fd)
(tables[0] / ".dc/ctl").write_text("drop\n")
