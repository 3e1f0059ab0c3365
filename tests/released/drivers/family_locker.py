"""A large process that locks a small file. Options: threads, mappings or descriptors; mapped, to map that file too."""
import contextlib, fcntl, mmap, struct, threading
from protocol import *

COUNTERS = struct.Struct("3q")  # of both writers together, and of each


@contextlib.contextmanager
def locked(kind):
    with open("state", "r+b", buffering=0) as file:
        fcntl.lockf(file, kind, 64)
        yield file
        fcntl.lockf(file, fcntl.LOCK_UN, 64)


class Locker(Driver):
    def __init__(self):
        if creates:
            with open("state", "wb") as file:
                file.write(bytes(64))
            self.grow()
        self.mapping = None
        if "mapped" in options:
            with open("state", "r+b") as file:
                self.mapping = mmap.mmap(file.fileno(), 64)

    def grow(self):
        if "threads" in options:
            threading.stack_size(64 << 10)
            for _ in range(1500):
                threading.Thread(target=time.sleep, args=(3600,), daemon=True).start()
        if "mappings" in options:
            self.mappings = [mmap.mmap(-1, 4096) for _ in range(5000)]
        if "descriptors" in options:
            resource.setrlimit(resource.RLIMIT_NOFILE, (4096, 4096))
            self.descriptors = [os.open("/dev/null", os.O_RDONLY) for _ in range(3000)]

    def read(self, file):
        return COUNTERS.unpack_from(self.mapping or file.read())

    def write(self, n):
        with locked(fcntl.LOCK_EX) as file:
            total, a, b = self.read(file)
            counters = COUNTERS.pack(total + 1, a + (me == "a"), b + (me == "b"))
            if self.mapping:
                self.mapping[: COUNTERS.size] = counters
            else:
                os.pwrite(file.fileno(), counters, 0)

    def verify(self, a, b):
        with locked(fcntl.LOCK_SH) as file:
            total, of_a, of_b = self.read(file)
        expect(of_a >= a and of_b >= b and total == of_a + of_b, f"{of_a} + {of_b} = {total} after {a} + {b} steps")


serve(Locker)
