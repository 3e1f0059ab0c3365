package upgrade

import (
	"bufio"
	"io"
	"os/exec"
	"strings"
	"syscall"
	"testing"
)

// crashScript opens files in a mount, and waits for a line. Only the descriptor that had a lock must fail afterwards.
const crashScript = `
cd "$1"; mkdir {data,topics}/$2; cd data/$2
printf 'a\nb\n' > read
exec 3< read 4>> written 5>> locked 6>> ../../topics/$2/log
read line <&3; echo a >&4; sync written; flock 5
echo opened; read
read line <&3; test $line = b
echo b >&4; sync written; test "$(xargs < written)" = 'a b'
echo message >&6; exec 6>&-; grep -qx message ../../topics/$2/log
! echo lost >&5`

// A service manager starts the installed program after a crash, so the keeper's records and the marks cross versions.
func TestOpenFilesSurviveACrashIntoTheOtherVersion(t *testing.T) {
	c := withoutNodes(t)
	m := c.add("only", oldVersion, "init")
	for _, version := range []string{newVersion, oldVersion} {
		var trace strings.Builder
		script := exec.CommandContext(t.Context(), "bash", "-exc", crashScript, "bash", m.mount(), "to-"+version)
		script.Stderr = &trace
		in, err := script.StdinPipe()
		must(t, err)
		out, err := script.StdoutPipe()
		must(t, err)
		must(t, script.Start())
		if bufio.NewScanner(out).Scan() {
			c.install(version, m)
			c.stop(syscall.SIGKILL, m)
			c.start(m)
			c.awaitHealth(version)
			_, err = io.WriteString(in, "\n")
			must(t, err)
		}
		if err := script.Wait(); err != nil {
			t.Fatalf("a crash into %s: %v\n%s", version, err, &trace)
		}
	}
}
