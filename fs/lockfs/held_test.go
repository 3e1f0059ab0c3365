package lockfs_test

import (
	"testing"

	"missingos/tests/need"
)

func TestADescriptorThatIsHeldOpenServesTheNewValueAfterAStat(t *testing.T) {
	need.Program(t, "python3")
	m := members(t, 2)
	m[0].expect(t, `echo first >conf; python3 -S - conf `+m[1].dir+`/lock/conf <<'END'
import os, subprocess, sys, time
fd, (out, into) = os.open('conf', os.O_RDONLY), os.pipe()
os.fstat(fd); time.sleep(1.1)  # a later stat is not taken for the one before a first read
for writer in sys.argv[1:]:
    for value in b'limit=5', b'limit=1000000', b'l', b'm':
        subprocess.run(['sh', '-c', 'cat >"$0"', writer], input=value, check=True)
        got = os.read(out, os.sendfile(into, fd, 0, os.stat('conf').st_size))
        assert got == value, (got, value)
END`, "")
}
