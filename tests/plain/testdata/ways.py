"""Python's ways. See ../doc.go for the protocol."""
import pathlib
import selectors
import shutil
import sys
import time


def move(way, source, out):
    if way == "stream":
        return shutil.copyfileobj(source, out)
    if way == "pieces":  # as under python3 -u
        first, rest = source.read().split(" ", 1)
        for piece in first, " ", rest:
            print(piece, end="", file=out, flush=True)
        return
    if way == "lines":
        return out.writelines(source)
    print("open", file=out, flush=True)
    if way == "selectors":
        with selectors.DefaultSelector() as selector:
            selector.register(source, selectors.EVENT_READ)
            for timeout in 600, 0.2, 600:
                print(source.readline() if selector.select(timeout) else "idle\n", end="", file=out, flush=True)
        return
    while True:
        for line in source:
            print(line, end="", file=out, flush=True)
            if line == "end\n":
                return
        if way != "reread":
            return
        time.sleep(0.02)


def perform(way, src, dst, request):
    if way in ("whole", "write"):
        return pathlib.Path(dst).write_text(pathlib.Path(src).read_text())
    if way == "copy":
        return shutil.copyfile(src, dst)
    with open(src, "r+" if request else "r") as source, open(dst, "w") as out:
        if request:
            print(request, file=source, flush=True)
        move(way, source, out)


for call in sys.stdin:
    try:
        perform(*call[len("python-"):-1].split("\t"))
        print("ok", flush=True)
    except OSError as error:
        print(repr(error), flush=True)
