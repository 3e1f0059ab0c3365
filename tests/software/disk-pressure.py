"""The two loads of disk-pressure: "write" uses the disk at /v, and "hog" takes the machine's memory."""
import itertools
import mmap
import os
import shutil
import sys
import time
import zlib

MIB = 1 << 20
FILES, FILE_BYTES = 32, 16 * MIB
LEFT_BYTES, PIECE_BYTES = 400 * MIB, 16 * MIB


def checksum(name):
    with open(name, "rb") as f:
        return [zlib.crc32(piece) for piece in iter(lambda: f.read(MIB), b"")]


def fill(out):
    sums = []
    for _ in range(FILE_BYTES // MIB):
        piece = os.urandom(MIB)
        out.write(piece)
        sums.append(zlib.crc32(piece))
    return sums


def write():
    """Each step checks and replaces a large file, in turn through a mapping, and 200 small ones. Nothing is synced."""
    print("started", file=sys.stderr, flush=True)
    os.chdir("/v")
    sums = {}
    for step in itertools.count(1):
        name = str(step % FILES)
        if name in sums:
            assert checksum(name + "/large") == sums[name], name + " has changed"
        shutil.rmtree(name, ignore_errors=True)
        os.mkdir(name)
        with open(name + "/large", "w+b") as f:
            f.truncate(FILE_BYTES)
            with mmap.mmap(f.fileno(), 0) as mapped:
                sums[name] = fill(mapped if step % 2 else f)
        for small in range(200):
            with open(f"{name}/{small}", "w") as f:
                f.write(name)
        print(step, flush=True)


def available():
    with open("/proc/meminfo") as f:
        return next(int(line.split()[1]) << 10 for line in f if line.startswith("MemAvailable"))


def hog():
    """Gives memory back only when the kernel would soon have to kill a process."""
    with open("/proc/self/oom_score_adj", "w") as f:
        f.write("1000")
    held = []
    while True:
        left = available()
        if left > LEFT_BYTES:
            held.append(mmap.mmap(-1, PIECE_BYTES, mmap.MAP_PRIVATE | mmap.MAP_POPULATE))
        elif left < LEFT_BYTES * 3 // 4 and held:
            held.pop().close()
        else:
            time.sleep(0.02)


{"write": write, "hog": hog}[sys.argv[1]]()
