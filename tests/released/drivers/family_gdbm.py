"""GNU dbm, which maps its file and locks it for as long as it is open. So each step opens it."""
import dbm.gnu, errno
from protocol import *


def opened(mode):
    while True:
        try:
            return dbm.gnu.open("a.gdbm", mode)
        except dbm.gnu.error as error:
            if error.errno != errno.EAGAIN:
                raise
        time.sleep(0.007)


class Gdbm(Driver):
    def write(self, n):
        with opened("c") as db:
            db[key(me, n)] = value(key(me, n))
            db[b"total"] = b"%d" % (int(db.get(b"total", 0)) + 1)

    def verify(self, a, b):
        with opened("r") as db:
            expect_records({k: db[k] for k in db.keys()}, a, b)


serve(Gdbm)
