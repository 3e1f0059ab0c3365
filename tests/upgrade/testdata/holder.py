"""holder.py ROOT NAME holds open files, locks and mappings in the mount ROOT, and never opens them again.

Whenever another node raises the number in data/NAME/round, it uses all of them, and then stores that number in
data/NAME/done. Any error ends it.
"""
import fcntl
import mmap
import os
import sqlite3
import sys
import time

root, name = sys.argv[1:]
os.chdir(f"{root}/data/{name}")
os.mkdir("started")  # a second start fails


def create(path, flags=0):
    return os.open(path, os.O_RDWR | os.O_CREAT | flags)


def same(got, want):
    assert got == want, (got, want)


journal, done, unlinked = create("journal", os.O_APPEND), create("done"), create("unlinked")
os.unlink("unlinked")
lock, row, ranges = create(f"{root}/lock/{name}"), create(f"{root}/kv/{name}/row"), create("ranges")
for fd in journal, lock, row:
    fcntl.flock(fd, fcntl.LOCK_EX)
fcntl.lockf(ranges, fcntl.LOCK_EX, 10, 5)
token = os.getxattr(lock, "user.dc.fence")
mapped = create("mapped")
os.ftruncate(mapped, 2)
pages = mmap.mmap(mapped, 2)
directory = os.open(".", os.O_RDONLY)
producer = os.open(f"{root}/topics/{name}/log", os.O_WRONLY | os.O_APPEND)
consumer = os.open(f"{root}/topics/{name}/groups/g/next", os.O_RDONLY)
db = sqlite3.connect("db", isolation_level=None)
db.executescript("pragma journal_mode = wal; create table rounds (n); begin")

# A large file that is opened again for reading stays in the page cache, from which the daemon must then drop it.
for _ in range(3):
    with open("round") as f:
        f.read()
rounds = os.open("round", os.O_RDONLY)

n = 0
while True:
    # These are left unfinished for the next restart.
    n += 1
    digit = b"%d" % n
    os.write(journal, digit)
    os.write(unlinked, digit)
    pages[0:1] = digit
    db.execute("insert into rounds values (?)", (n,))
    while os.pread(rounds, 1, 0) != digit:
        time.sleep(0.1)

    os.fsync(journal)
    pages[1:2] = digit
    pages.flush()
    db.execute("commit")
    db.execute("begin")
    same(db.execute("select count(*) from rounds").fetchone(), (n,))
    same(os.pread(unlinked, 10, 0), b"123456789"[:n])
    os.pread(lock, 1, 0)
    same(os.getxattr(lock, "user.dc.fence"), token)
    same("journal" in os.listdir(directory), True)
    os.write(producer, digit + b"\n")
    os.fsync(producer)
    same(os.read(consumer, 100), digit + b"\n")
    os.pwrite(done, digit, 0)
    os.fsync(done)
