package same

import (
	"strconv"
	"strings"
)

// The functions of this file do what the guides tell an operator to do, and no more.

func (c *cluster) awaitNodes() { c.sh(c.front, "await_nodes $1", strconv.Itoa(len(c.old))) }

// sealLog copies the last lines of machines that are about to go to /dc/data.
func (c *cluster) sealLog(machines ...*machine) {
	for _, m := range machines {
		c.sh(m, "log_in_root; echo seal >log/.dc/ctl")
	}
}

// restore makes an encrypted backup, and restores it onto the new machines with today's programs.
func (c *cluster) restore() {
	c.sealLog(c.old...)
	c.sh(c.front, `dcctl backup create --new --encrypt-to "$outside/recipient" "$outside/backup"`)
	c.stop(c.old...)
	c.front = c.new[0]
	c.create(c.front, today, "restore", "--from", c.outside("backup"), "--identity", c.outside("identity"))
	c.sh(c.front, "eventually test -e auth/ctl; log_in_all")
	c.join(today, c.new[1:]...)
	c.awaitNodes()
	c.sh(c.front, `echo resume >jobs/waiting/ctl # no node meets its constraint, which the next command would report
		dcctl job start --restored >&2
		eventually dcctl address resume >&2 # once the old leases have ended`)
}

// recover loses half of the members, and replaces them.
func (c *cluster) recover() {
	members := len(c.old) - 1
	lost := c.old[members/2 : members]
	c.sealLog(lost...)
	c.sh(c.front, `eventually dcctl data status >/dev/null # so that the survivors have every block and every write
		commits=$(dcctl status --json | jq -c '[.groups[] | {(.name): (.commit | tonumber)}] | add')
		eventually satisfies "[.groups[] | $commits[.name] as \$commit | .replicas[] |
			(.applied | tonumber) >= \$commit] | all" status`)
	c.stop(lost...)
	c.stop(c.front)
	var names []string
	for _, m := range lost {
		names = append(names, m.name)
	}
	_, err := c.run(c.front.net.Command(c.front.home+"/bin/dcd", "recover", "--dir", c.front.dir(),
		"--yes", "--lost", strings.Join(names, ",")))
	must(c.t, err)
	c.start(c.front)
	c.sh(c.front, `eventually test -e auth/ctl; log_in_all
		eventually sh -c 'dcctl data check --repair || test $? = 3' # pieces are missing until nodes join
		if grep -q volumes_held "$1"/recovery-*.json; then # the jobs group may have kept its majority
			eventually dcctl volume rm .recovery/0/hold
		fi
		dcctl cert rotate`, c.front.dir())
	c.join(today, c.new[members/2:members]...)
	c.awaitNodes()
}

// replace adds each new machine, and then decommissions its old one.
func (c *cluster) replace() {
	for i, old := range c.old {
		c.join(today, c.new[i])
		if old == c.front {
			c.front = c.new[i]
			c.sh(c.front, "eventually test -e auth/ctl; log_in_all")
		}
		if i == len(c.old)-1 { // the worker, for which a removal waits only a second
			c.sealLog(old)
		}
		c.sh(c.front, `eventually prints '^state up' cat "nodes/$2/status"
			for volume in $(dcctl volume ls --json | jq -r "select(.type == \"local\" and .node == \"$1\").volume"); do
				dcctl volume rm "$volume"
			done
			dcctl node decommission "$1"`, old.name, c.new[i].name)
		c.stop(old)
		c.note("replaced " + old.name)
	}
	c.awaitNodes()
}

// upgrade restarts each daemon with today's programs, and finalizes.
func (c *cluster) upgrade() {
	for _, m := range c.old {
		c.install(m, today)
	}
	c.sh(c.front, "dcctl node restart --rolling; eventually dcctl upgrade finalize")
}
