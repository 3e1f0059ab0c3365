"""SQLite. Options: wal; mmap; descriptors, to hold 3,000 of them and to connect for each step; version=X.Y."""
import contextlib
from protocol import *

sys.setdlopenflags(os.RTLD_LAZY)  # an old library lacks functions that Python names and we do not call
import sqlite3


class SQLite(Driver):
    def __init__(self):
        expect_version(lambda: sqlite3.sqlite_version)
        if "descriptors" in options and creates:
            resource.setrlimit(resource.RLIMIT_NOFILE, (4096, 4096))
            self.held = [os.open("/dev/null", os.O_RDONLY) for _ in range(3000)]
        self.db = None
        if creates:
            with self.transaction("") as db:
                db.execute("create table records (k blob primary key, v blob)")
                db.execute("insert into records values (?, 0)", (b"total",))

    @contextlib.contextmanager
    def transaction(self, kind):
        if not self.db:
            new = not os.path.exists("db")
            self.db = sqlite3.connect("db", timeout=3600, isolation_level=None)
            if new and "wal" in options:
                assert self.db.execute("pragma journal_mode=wal").fetchone() == ("wal",)
            if "mmap" in options:
                self.db.execute("pragma mmap_size=67108864")
        self.db.execute("begin " + kind)
        yield self.db
        self.db.execute("commit")
        if "descriptors" in options:
            self.close()

    def write(self, n):
        with self.transaction("immediate") as db:
            db.execute("insert into records values (?, ?)", (key(me, n), value(key(me, n))))
            db.execute("update records set v = v + 1 where k = ?", (b"total",))

    def verify(self, a, b):
        with self.transaction("") as db:
            records = dict(db.execute("select k, v from records"))
            problems = db.execute("pragma integrity_check").fetchall()
        expect(problems == [("ok",)], f"integrity_check: {problems[:1]}")
        expect_records(records, a, b)

    def close(self):
        if self.db:
            self.db.close()
        self.db = None


serve(SQLite)
