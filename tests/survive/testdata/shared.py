"""Serves a database with one process for each connection: shared.py sqlite|lmdb FILE PORT.

Each line is a request, and is answered by one line. After an error the process closes the database and exits.
With "check" for the port, it checks the database instead.
"""
import faulthandler
import os
import resource
import select
import socketserver
import sqlite3
import subprocess
import sys
import tempfile
import threading

import lmdb

engine, path, port = sys.argv[1:]


class SQLite:
    mapped = path + "-shm"

    def __init__(self):
        self.db = sqlite3.connect(path, timeout=5, isolation_level=None)
        self.answer("pragma journal_mode=wal; pragma synchronous=extra")

    def answer(self, script):
        for statement in script.rstrip(";").split(";"):
            rows = self.db.execute(statement).fetchall()
        return " ".join(str(value) for row in rows for value in row)

    def check(self):
        verdict = self.answer("pragma integrity_check")
        assert verdict == "ok", verdict


class LMDB:
    mapped = path + "-lock"

    def __init__(self):
        self.db = lmdb.open(path, subdir=False, map_size=1 << 30)

    def answer(self, line):
        verb, *numbers = line.split()
        return getattr(self, verb)(*map(int, numbers)) or "ok"

    def commit(self, number, rows, size, source, target):
        with self.db.begin(write=True) as txn:
            for key, change in (b"total", rows), (b"account %d" % source, -number), (b"account %d" % target, number):
                txn.put(key, b"%d" % (int(txn.get(key, b"0")) + change))
            for row in range(rows):
                txn.put(b"entry %08d %d" % (number, row), b"x" * size)

    def checkpoint(self):
        self.db.reader_check()
        self.db.sync(True)

    def dump(self):
        balance, commits = 0, {}
        with self.db.begin() as txn:
            for key, value in txn.cursor():
                if key.startswith(b"account"):
                    balance += int(value)
                elif key.startswith(b"entry") and not value.strip(b"x"):
                    number = int(key.split()[1])
                    commits[number] = commits.get(number, 0) + 1
            total = int(txn.get(b"total", b"0"))
        return f"{balance} {total} " + " ".join(f"{number}:{rows}" for number, rows in commits.items())

    def check(self):
        with self.db.begin() as txn:
            keys = list(txn.cursor().iternext(values=False))
        assert keys == sorted(set(keys)) and len(keys) == self.db.stat()["entries"]
        with tempfile.TemporaryFile() as copy:  # this fails unless the used and the free pages add up
            self.db.copyfd(copy.fileno(), compact=True)


Database = {"sqlite": SQLite, "lmdb": LMDB}[engine]


def exit_after_hangup(connection):
    """Ends a process that is stuck when its client has gone. Nothing wakes a waiter for a mutex whose page is lost."""
    hangup = select.poll()
    hangup.register(connection, select.POLLRDHUP)
    hangup.poll()
    faulthandler.dump_traceback_later(3, exit=True)


class Session(socketserver.StreamRequestHandler):
    def handle(self):
        self.server.socket.close()
        threading.Thread(target=exit_after_hangup, args=[self.connection], daemon=True).start()
        database = None
        try:
            for line in self.rfile:
                database = database or Database()
                if line == b"write back\n":  # in another process, since closing the file would release its locks
                    subprocess.run(["sync", database.mapped], check=True)
                    self.wfile.write(b"ok\n")
                else:
                    self.wfile.write(database.answer(line.decode().strip()).encode() + b"\n")
        except (sqlite3.Error, lmdb.Error, subprocess.CalledProcessError) as error:
            self.wfile.write(f"error: {error}\n".encode())
        except ConnectionError:
            pass
        finally:
            if database:
                database.db.close()


if port == "check":
    Database().check()
else:
    os.chdir("/")
    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))  # a fault can cause SIGBUS
    socketserver.ForkingTCPServer.allow_reuse_address = True
    socketserver.ForkingTCPServer(("", int(port)), Session).serve_forever()
