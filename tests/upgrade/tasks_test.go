package upgrade

import (
	"os"
	"strings"
	"syscall"
	"testing"

	"missingos/srv/node"
)

// taskFunctions are for scripts that run in a node's mount. A service loses a child to its memory limit on SIGUSR1.
const taskFunctions = `
trap 'echo "line $LINENO: $BASH_COMMAND"; cat .dc/errors jobs/*/tasks/0/status' ERR
eventually() { for _ in {1..600}; do "$@" && return; sleep 0.1; done; false; }
hog='bash -c "x=x; for i in {1..28}; do x=\$x\$x; done; echo" | wc -l'
serve() {
	printf '#!/bin/bash\n#dc name=%s type=service memory=32M %s\nhog() { %s; }; trap hog USR1\n%s\n' \
		$1 "$2" "$hog" 'echo up; while :; do sleep 0.1; done' > jobs/new
	eventually grep -qs up jobs/$1/log; eventually grep -q '^running 1' jobs/$1/status
}
starve() { echo signal USR1 > jobs/$1/ctl; eventually grep -q 'ran out of memory' jobs/$1/tasks/0/status; }
stop() { grep -qx 'attempt 1' jobs/$1/tasks/0/status; echo stop > jobs/$1/ctl; test "$(< jobs/$1/wait)" = stopped; }
xargs() { echo a | $DCCTL xargs --memory 32M -- "$1; :" > /dev/null 2>&1 && echo 0 || echo $?; }
`

func TestTasksOfOneVersionEndUnderTheOther(t *testing.T) {
	c := withoutNodes(t)
	m := c.newMachine("only", oldVersion)
	_, err := node.InitFormat012(m.dir(), m.address, m.name, m.mount()) // finalizing then changes how tasks end
	must(t, err)
	c.startNew(m)
	script := func(text string) {
		t.Helper()
		c.await("mounted", func() error { _, err := os.ReadDir(m.mount() + "/jobs"); return err })
		dcctl := "DCCTL='" + c.root + "/" + newVersion + "/dcctl --dir " + m.dir() + "'; cd " + m.mount()
		run(t, "", "bash", "-Eec", dcctl+taskFunctions+text)
	}
	restart := func(version string) {
		c.install(version, m)
		c.stop(syscall.SIGTERM, m)
		c.start(m)
		c.awaitHealth()
	}
	script(`serve old; serve late; test $(xargs true) = 0`)
	restart(newVersion)
	if log, _ := os.ReadFile(m.log()); !strings.Contains(string(log), "limits=true") {
		t.Skip("memory cannot be limited here")
	}
	script(`starve old; test $(sed -n '/^oom/p' jobs/old/status | wc -l) = 0; stop old
		serve young; starve young
		test $(xargs true) = 0; test $(xargs "$hog") = 125
		$DCCTL each --memory 32M -- "$hog" 2>&1 | grep -q 'ran out of memory'
		printf 'command: [a]\noom: fail\n' | $DCCTL job run - 2>&1 | grep -q 'not finalized'`)
	restart(oldVersion)
	script(`stop young`)
	restart(newVersion)
	c.output(newVersion, "upgrade", "finalize")
	script(`starve late; stop late; grep -qx 'oom true' jobs/late/tasks/0/status
		serve strict oom=fail; echo signal USR1 > jobs/strict/ctl
		eventually grep -qx 'attempt 2' jobs/strict/tasks/0/status`)
}
