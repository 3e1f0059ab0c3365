"""Samba's tdb, which locks bytes of a mapped file. Options: transactions; mutexes, which are then in the file."""
import tdb
from protocol import *

MUTEX_LOCKING = 4096


class Tdb(Driver):
    def __init__(self):
        flags = MUTEX_LOCKING | tdb.INCOMPATIBLE_HASH if "mutexes" in options else tdb.DEFAULT
        self.db = tdb.Tdb("a.tdb", tdb_flags=flags, flags=os.O_RDWR | os.O_CREAT)

    def write(self, n):
        if "transactions" not in options:
            return self.db.store(key(me, n), value(key(me, n)))
        self.db.transaction_start()
        self.db.store(key(me, n), value(key(me, n)))
        self.db.store(b"total", b"%d" % (int(self.db.get(b"total") or 0) + 1))
        self.db.transaction_commit()

    def verify(self, a, b):
        self.db.read_lock_all()
        records = {k: self.db.get(k) for k in self.db.keys()}
        self.db.read_unlock_all()
        expect_records(records, a, b)

    def close(self):
        self.db.close()


serve(Tdb)
