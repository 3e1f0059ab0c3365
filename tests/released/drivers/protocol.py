"""What all drivers share: their arguments, the commands of program.go, and the records that they store."""
import os, resource, select, subprocess, sys, time

# The role is alone, first, reader, writer or check. The directory is relative to the tree data or kv of the mount.
role, mount, directory, *options = sys.argv[1:]
creates = role in ("alone", "first")
me = "b" if role == "writer" else "a"


class Wrong(Exception):
    """The program got a wrong result, and no error."""


def expect(condition, text):
    if not condition:
        raise Wrong(text)


def expect_version(loaded):
    """A library that cannot be preloaded is only a warning of the loader."""
    for option in options:
        if option.startswith("version="):
            assert f"version={loaded()}.".startswith(option + "."), f"the library has the version {loaded()}"


def eventually(check, seconds=float(os.environ["SILENCE_SECONDS"]) / 2):
    """Calls check until it is right, for programs that notice a change late on a local filesystem too."""
    deadline = time.monotonic() + seconds
    while True:
        last = time.monotonic() > deadline  # a call that began in time and was slow proves nothing
        try:
            return check()
        except Wrong:
            if last:
                raise
        time.sleep(0.1)


def run(*command, **more):
    done = subprocess.run(command, capture_output=True, **more)
    if done.returncode != 0:
        raise OSError(f"{command[0]}: status {done.returncode}: {done.stderr.decode(errors='replace').strip()}")
    return done.stdout


def key(who, n):
    return b"%s%06d" % (who.encode(), n)


def value(k):
    return k * 30


def expect_records(records, a, b):
    """Checks a dictionary against the acknowledged steps of both writers, and against its counter if it has one."""
    total = records.pop(b"total", None)
    for k, v in records.items():
        expect(v == value(k), f"{k[:20]} has the value {v and v[:20]}")
    expect_keys(records, a, b)
    expect(total is None or int(total) == len(records), f"the counter is {total} beside {len(records)} records")


def expect_keys(keys, a, b):
    missing = [k for who, last in (("a", a), ("b", b)) for n in range(1, last + 1) if (k := key(who, n)) not in keys]
    expect(not missing, f"{len(missing)} of {a + b} acknowledged writes are missing, such as {missing[:1]}")


def parse_dump(text):
    """Reads the output of db_dump -p or mdb_dump -p."""
    lines = [line[1:] for line in text.splitlines() if line.startswith(b" ")]
    return dict(zip(lines[::2], lines[1::2]))


class Driver:
    """The constructor opens the data. write(n) is one step. verify(a, b) must find that many steps of each writer."""

    tree = "data"
    pause = 0.05  # between two steps beside another program
    reads_often = True  # the first program also verifies between its steps

    def close(self):
        pass


def say(line):
    os.write(1, line.encode() + b"\n")


def done():
    children = resource.getrusage(resource.RUSAGE_CHILDREN)
    say(f"@done {int((time.process_time() + children.ru_utime + children.ru_stime) * 1e9)}")


def serve(driver):
    try:
        path = os.path.join(mount, driver.tree, directory)
        if creates:
            os.mkdir(path)
        os.chdir(path)
        obey(driver())
    except Wrong as wrong:
        say(f"@wrong {wrong}")
        os._exit(1)
    except Exception as error:
        say(f"{type(error).__name__}: {error}")
        sys.exit(1)


def obey(program):
    n = 0

    def step():
        nonlocal n
        n += 1
        program.write(n)
        say("@ack")

    done()
    while True:
        command, *numbers = os.read(0, 100).decode().split()
        numbers = [int(number) for number in numbers]
        if command == "work":
            for _ in range(numbers[0]):
                step()
        elif command == "verify":
            program.verify(*numbers)
        elif command == "close":
            program.close()
            return done()
        done()
        verified = time.monotonic()
        while command == "run" and not select.select([0], [], [], program.pause)[0]:
            step()
            if program.reads_often and time.monotonic() > verified + 0.3:
                program.verify(n, 0)
                verified = time.monotonic()
