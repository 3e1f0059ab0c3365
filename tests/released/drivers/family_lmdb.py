"""LMDB through Python. Options: writemap; tools, with which the newcomer is mdb_dump or mdb_load; version=X.Y.Z."""
import ctypes, lmdb
from protocol import *


def library_version():
    """lmdb.version() is that of the headers, not of the preloaded library."""
    version = ctypes.CDLL(None).mdb_version
    version.restype = ctypes.c_char_p
    return version(None, None, None).decode().split()[1].rstrip(":")


class Library(Driver):
    def __init__(self):
        expect_version(library_version)
        self.env = lmdb.open(".", map_size=64 << 20, writemap="writemap" in options, readonly=role == "reader")
        if creates:
            self.put(key("c", 0))
        # Writers must not reuse the pages of this snapshot. Alone, it would only make the file grow.
        self.snapshot = self.env.begin() if role in ("first", "reader") else None
        self.before = self.snapshot and dict(self.snapshot.cursor())

    def put(self, k):
        with self.env.begin(write=True) as txn:
            txn.put(k, value(k))
            if "tools" not in options:
                txn.put(b"total", b"%d" % (int(txn.get(b"total", b"0")) + 1))

    def write(self, n):
        self.put(key(me, n))

    def verify(self, a, b):
        expect(not self.snapshot or dict(self.snapshot.cursor()) == self.before, "a snapshot has changed")
        with self.env.begin() as txn:
            expect_records(dict(txn.cursor()), a, b)

    def close(self):
        self.env.close()


class Tools(Driver):
    def write(self, n):
        header = b"VERSION=3\nformat=print\ntype=btree\nmapsize=%d\nHEADER=END\n" % (64 << 20)
        run("mdb_load", ".", input=header + b" %s\n %s\nDATA=END\n" % (key(me, n), value(key(me, n))))

    def verify(self, a, b):
        expect_records(parse_dump(run("mdb_dump", "-p", ".")), a, b)


serve(Tools if "tools" in options and role != "first" else Library)
