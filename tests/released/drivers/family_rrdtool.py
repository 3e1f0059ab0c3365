"""RRDtool, which maps and locks its file for each call. A step adds a sample for the second after the last one."""
import contextlib, fcntl, rrdtool
from protocol import *

START, SAMPLES, SECOND_WRITER = 1_000_000_000, 4000, 1_000_000


@contextlib.contextmanager
def turn():
    """The library does not wait for its own lock, and 1.7.2 frees memory twice when it misses it."""
    with open("turn", "a") as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        yield


class Rrd(Driver):
    def __init__(self):
        if creates:
            rrdtool.create("a.rrd", "-b", str(START), "-s", "1", "DS:v:GAUGE:10:U:U", f"RRA:LAST:0.5:1:{SAMPLES}")

    def write(self, n):
        with turn():
            rrdtool.update("a.rrd", f"{rrdtool.last('a.rrd') + 1}:{n + SECOND_WRITER * (me == 'b')}")

    def verify(self, a, b):
        with turn():
            rows = rrdtool.fetch("a.rrd", "LAST", "-s", str(START), "-e", str(rrdtool.last("a.rrd")))[2]
        samples = [divmod(round(v), SECOND_WRITER) for v, in rows if v is not None]
        expect_keys({key("b" if second else "a", n) for second, n in samples}, a, b)


serve(Rrd)
