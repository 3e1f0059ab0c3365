package upgrade

import (
	_ "embed"
	"fmt"
	"os"
	"os/exec"
	"strconv"
	"strings"
)

//go:embed testdata/holder.py
var holderProgram string

// A holder is a run of testdata/holder.py on the second node. The test looks at it through the first.
type holder struct {
	*cluster
	name   string
	stderr string // the path of its error output
	round  int    // at most 9
}

func (c *cluster) newHolder(name string) *holder {
	h := &holder{cluster: c, name: name}
	h.shell(`mkdir -p {data,kv}/$name topics/$name/groups/g; echo visibility 1h > topics/$name/groups/g/ctl
		echo value > kv/$name/row; seq 0 200000 > data/$name/round`)
	must(c.t, os.WriteFile(h.path("holder.py"), []byte(holderProgram), 0o644))
	return h
}

// holdOnHost starts a holder that uses the node's mount, which the keeper holds.
func (c *cluster) holdOnHost(name string) *holder {
	h := c.newHolder(name)
	h.stderr = c.root + "/" + name + ".stderr"
	stderr, err := os.Create(h.stderr)
	must(c.t, err)
	defer stderr.Close()
	cmd := exec.CommandContext(c.t.Context(), "/usr/bin/python3", "-c", holderProgram, c.nodes[1].mount(), name)
	cmd.Stderr = stderr
	must(c.t, cmd.Start())
	c.t.Cleanup(func() { _ = cmd.Wait() }) // the end of the context has killed it
	return h
}

// holdInTask starts a holder with a mount of its own, which its shim holds.
func (c *cluster) holdInTask(name string) *holder {
	h := c.newHolder(name)
	h.stderr = c.nodes[0].mount() + "/jobs/" + name + "/tasks/0/stderr"
	h.shell(`echo "{name: $name, cpu: 0.1, constraints: [node == second],
		command: [/usr/bin/python3, /dc/data/$name/holder.py, /dc, $name]}" | cat > jobs/new`)
	return h
}

// goesOn has the holder use all that it holds, and checks its writes and its locks.
func (h *holder) goesOn() {
	h.t.Helper()
	h.round++
	digit := strconv.Itoa(h.round)
	h.shell("printf " + digit + " 1<> data/$name/round")
	h.await(h.name+" has done round "+digit, func() error {
		if text, _ := os.ReadFile(h.stderr); strings.Contains(string(text), "Error") {
			why, _ := os.ReadFile(h.nodes[1].mount() + "/.dc/errors")
			h.t.Fatalf("%s has failed in round %d:\n%s\n%s", h.name, h.round, text, why)
		}
		if done, err := os.ReadFile(h.path("done")); string(done) != digit {
			return fmt.Errorf("it has done %q (%v)", done, err)
		}
		return nil
	})
	h.shell(fmt.Sprintf(`n=%d
		test $(head -c $n data/$name/journal) = $(seq -s '' $n)
		[[ $(< data/$name/mapped) = [$n$((n + 1))]$n ]]
		for file in data/$name/journal lock/$name kv/$name/row; do flock -n -E 0 $file false; done
		/usr/bin/python3 -c 'import os; os.lockf(0, os.F_TLOCK, 6)' <> data/$name/ranges 2>&1 | grep BlockingIOError`,
		h.round))
}

func (h *holder) path(file string) string { return h.nodes[0].mount() + "/data/" + h.name + "/" + file }

func (h *holder) shell(script string) {
	h.t.Helper()
	run(h.t, "", "bash", "-exc", `cd "$1"; name=$2; `+script, "bash", h.nodes[0].mount(), h.name)
}
