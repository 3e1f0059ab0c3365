"""Berkeley DB, whose locks and cache are in mapped regions. The reader is db_dump. Options: transactions."""
from bsddb3 import db
from protocol import *

transactions = "transactions" in options


class Library(Driver):
    def __init__(self):
        self.env = db.DBEnv()
        self.env.set_lk_detect(db.DB_LOCK_DEFAULT)
        kind = db.DB_INIT_LOCK | db.DB_INIT_LOG | db.DB_INIT_TXN if transactions else db.DB_INIT_CDB
        self.env.open(".", db.DB_CREATE | db.DB_INIT_MPOOL | kind)
        self.table = db.DB(self.env)
        self.table.open("a.db", db.DB_BTREE, db.DB_CREATE | (db.DB_AUTO_COMMIT if transactions else 0))

    def write(self, n):
        past_deadlocks(lambda: self.table.put(key(me, n), value(key(me, n))))
        if not transactions:
            self.table.sync()

    def verify(self, a, b):
        expect_records(dict(past_deadlocks(self.table.items)), a, b)

    def close(self):
        self.table.close()
        self.env.close()


class Tools(Driver):
    def __init__(self):
        if role == "check":
            if transactions:
                run("db_recover", "-h", ".")
            run("db_verify", "-h", ".", "a.db")

    def verify(self, a, b):
        expect_records(parse_dump(past_deadlocks(lambda: run("db_dump", "-p", "-h", ".", "a.db"))), a, b)


def past_deadlocks(action):
    """The library ends a deadlock by failing one call, which its caller has to repeat."""
    while True:
        try:
            return action()
        except (db.DBLockDeadlockError, OSError) as error:
            if "DB_LOCK_DEADLOCK" not in str(error):
                raise


serve(Tools if role in ("reader", "check") else Library)
