"""NumPy's memmap. The option is readers, slots or counter."""
import fcntl, numpy
from protocol import *

STEPS = 8192


def mapped(mode):
    return numpy.memmap("array", dtype="int64", mode=mode, shape=(STEPS, 2))


class Slots(Driver):
    """Each writer stores to a column of its own, so they share every page and no byte."""

    def __init__(self):
        self.array = mapped("w+" if creates else "r+" if role == "writer" else "r")

    def write(self, n):
        self.array[n, int(me == "b")] = n
        self.array.flush()

    def verify(self, a, b):
        array = mapped("r")
        for column, last in enumerate((a, b)):
            lost = numpy.flatnonzero(array[: last + 1, column] != numpy.arange(last + 1))
            expect(len(lost) == 0, f"{len(lost)} of {last} flushed stores to column {column} are missing")

    def close(self):
        del self.array


class Readers(Slots):
    """The first program only reads its column, which was complete before it was mapped."""

    def __init__(self):
        if creates:
            with open("array", "wb") as file:
                file.write((numpy.arange(STEPS, dtype="int64")[:, None] * [1, 0]).tobytes())
        self.array = mapped("r+" if role == "writer" else "r")

    def write(self, n):
        if role == "writer":
            return super().write(n)
        for array in self.array, mapped("r"):
            expect((array[:, 0] == numpy.arange(STEPS)).all(), "bytes have changed that nobody writes")


class Counter(Slots):
    """Under flock and without msync, a step increments a common counter and one of its writer."""

    def __init__(self):
        super().__init__()
        self.lock = open("array", "r+b" if role in ("alone", "first", "writer") else "rb")

    def write(self, n):
        fcntl.flock(self.lock, fcntl.LOCK_EX)
        self.array[0, 0] += 1
        self.array[1, int(me == "b")] += 1
        fcntl.flock(self.lock, fcntl.LOCK_UN)

    def verify(self, a, b):
        fcntl.flock(self.lock, fcntl.LOCK_SH)
        (total, _), (of_a, of_b) = self.array[:2].tolist()
        fcntl.flock(self.lock, fcntl.LOCK_UN)
        expect(of_a >= a and of_b >= b and total == of_a + of_b, f"{of_a} + {of_b} = {total} after {a} + {b} steps")


serve({"readers": Readers, "slots": Slots, "counter": Counter}[options[0]])
