"""Serves a SQLite database over TCP: sqlite.py FILE JOURNAL_MODE PORT.

Each line is a script of statements, and is answered by one line with the values of its last statement.
"""
import socketserver
import sqlite3
import sys

path, mode, port = sys.argv[1:]


class Session(socketserver.StreamRequestHandler):
    def handle(self):
        db = sqlite3.connect(path, timeout=60, isolation_level=None)
        try:
            db.execute("pragma journal_mode=" + mode)
            db.execute("pragma synchronous=extra")
            for line in self.rfile:
                for statement in line.decode().strip().rstrip(";").split(";"):
                    rows = db.execute(statement).fetchall()
                self.wfile.write(" ".join(str(value) for row in rows for value in row).encode() + b"\n")
        except sqlite3.Error as error:
            self.wfile.write(f"error: {error}\n".encode())
        finally:
            db.close()


socketserver.ThreadingTCPServer.allow_reuse_address = True
socketserver.ThreadingTCPServer.daemon_threads = True
socketserver.ThreadingTCPServer(("", int(port)), Session).serve_forever()
