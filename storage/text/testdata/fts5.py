"""Reads documents and queries as JSON, and prints the scores that SQLite's FTS5 gives to all hits of each query."""
import json
import sqlite3
import sys

request = json.load(sys.stdin.buffer)
db = sqlite3.connect(":memory:")
db.execute("create virtual table docs using fts5(body)")
db.executemany("insert into docs(rowid, body) values (?, ?)", enumerate(request["documents"]))
for query in request["queries"]:
    print(json.dumps(dict(db.execute("select rowid, -bm25(docs) from docs where docs match ?", [query]))))
