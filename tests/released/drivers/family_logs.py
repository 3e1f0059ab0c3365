"""A busy appender of a log. The option names the program that rotates, empties or follows the log.

The second writer runs that program, and so does an appender that is alone. With tail and rotatelogs it appends too.
"""
import glob, re, tempfile
from protocol import *

tool = options[0]
LOGROTATE = "{log} {{\n rotate 100\n {mode}\n}}\n"


def line(who, n):
    return key(who, n) + b" is a line of the log\n"


def keys_of(text):
    """Returns the keys of the whole lines, each of which must be there once."""
    lines = text.split(b"\n")[:-1]
    for found in lines:
        expect(re.fullmatch(rb"[ab]\d{6} is a line of the log", found), f"the log has the line {found[:40]}")
    keys = {found[:7] for found in lines}
    expect(len(keys) == len(lines), f"{len(lines) - len(keys)} lines are there twice")
    return keys


def read(pattern):
    text = b""
    for name in glob.glob(pattern):
        with open(name, "rb") as file:
            content = file.read()
        text += content[: content.rfind(b"\n") + 1]
    return text


class Rotated(Driver):
    """The appender opens the log again when the rotator has put a new file in its place."""

    pause = 0.001 if tool in ("truncate", "copytruncate") else 0.01
    reads_often = False

    def __init__(self):
        self.tmp = tempfile.mkdtemp()
        if creates:
            self.log = open("log", "ab", buffering=0)
        with open(self.tmp + "/config", "w") as file:
            file.write(LOGROTATE.format(log=os.path.abspath("log"), mode=tool))

    def write(self, n):
        if role == "writer" or role == "alone" and n % 50 == 25:
            self.rotate()
        if creates:
            if tool in ("create", "savelog"):
                self.reopen()
            self.log.write(line(me, n))

    def reopen(self):
        try:
            if os.stat("log").st_ino != os.fstat(self.log.fileno()).st_ino:
                self.log = open(os.open("log", os.O_WRONLY | os.O_APPEND), "ab", buffering=0)
        except FileNotFoundError:  # logrotate would fail if we created it
            pass

    def rotate(self):
        if tool == "truncate":
            for _ in range(4):  # only some of the calls meet the appender at a bad moment
                run("truncate", "-s", "0", "log")
        elif tool == "savelog":
            run("savelog", "-q", "-l", "-t", "-c", "20", "log")
        else:
            run("logrotate", "-f", "-s", self.tmp + "/state", self.tmp + "/config")

    def verify(self, a, b):
        if tool in ("create", "savelog") or role == "reader":
            # Other nodes see the lines of an open file only when they have been published.
            return eventually(lambda: expect_keys(keys_of(read("log*")), a, 0))
        keys = keys_of(read("log*"))
        if role == "check":  # emptying a log loses lines, but not those that follow it
            expect(key("a", a) in keys, "the last line is missing")

    def close(self):
        if creates:
            self.log.close()


class Followed(Driver):
    """Both writers append to one log, which the first program and the reader follow with tail -F."""

    pause = 0.01
    reads_often = False

    def __init__(self):
        if role not in ("reader", "check"):
            self.log = open("log", "ab", buffering=0)
        self.tail, self.output = None, "log"
        if role not in ("writer", "check"):
            descriptor, self.output = tempfile.mkstemp()
            self.tail = subprocess.Popen(["tail", "-F", "-s", "0.05", "-n", "+1", "log"], stdout=descriptor)

    def write(self, n):
        self.log.write(line(me, n))

    def verify(self, a, b):
        eventually(lambda: expect_keys(keys_of(read(self.output)), a, b))

    def close(self):
        if self.tail:
            self.tail.terminate()
            self.tail.wait()


class Piped(Driver):
    """Each writer has an Apache rotatelogs of its own. They append to the same file, which changes each second."""

    pause = 0.01
    reads_often = False

    def __init__(self):
        self.child = None
        if role not in ("reader", "check"):
            self.child = subprocess.Popen(["rotatelogs", os.path.abspath("log"), "1"], stdin=subprocess.PIPE, bufsize=0)

    def write(self, n):
        self.child.stdin.write(line(me, n))
        time.sleep(0.001)  # or it would get all lines with one read

    def verify(self, a, b):
        eventually(lambda: expect_keys(keys_of(read("log*")), a, b))

    def close(self):
        if self.child:
            self.child.stdin.close()
            self.child.wait()


serve({"tail": Followed, "rotatelogs": Piped}.get(tool, Rotated))
