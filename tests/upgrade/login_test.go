package upgrade

import (
	"encoding/json"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"strings"
)

// userFunctions are for scripts that get the cluster's root directory, and the home of the node of the login.
const userFunctions = `
cd "$1"; node=$2
as_ada() { setpriv --reuid 61001 --regid 61001 --clear-groups "$@"; }
`

// sessionScript answers each line with the content of a file that it keeps open, and to which it has added the line.
// It takes the session's number, since all sessions share the user's workspace.
const sessionScript = `set -e; file=session-%d; exec 3>> $file
while read line; do echo $line >&3; sync $file; xargs < $file; done`

// A user has logged in under the release: with dcctl login on one node, and by SSH.
type user struct {
	*cluster
	node     *machine
	gateways []string
	sessions []*session
}

// A session is a run of ssh with sessionScript.
type session struct {
	input  io.Writer
	output string // the path of its output and its errors
	lines  []string
	ended  chan struct{}
}

func (c *cluster) logIn(m *machine) *user {
	u := &user{cluster: c, node: m}
	u.shell(`ssh-keygen -q -t ed25519 -N '' -f key; chown 61001 key
		ada=$node/dc/auth/users/ada; mkdir $ada; echo uid 61001 > $ada/ctl; cat key.pub > $ada/keys
		as_ada $node/dcctl --dir $node/dir --mount $node/dc login ada --key key`)
	var status struct{ Endpoints []string }
	out := c.output(oldVersion, "ssh", "start", "--port", "0", "--memory", "128M", "--json")
	must(c.t, json.Unmarshal([]byte(out), &status))
	u.gateways = status.Endpoints
	must(c.t, os.WriteFile(c.root+"/known_hosts", []byte("cluster "+c.output(oldVersion, "ssh", "hostkey")), 0o644))
	u.openSession()
	return u
}

// openSession logs in at the next gateway, which must have the host key that the release has made.
func (u *user) openSession() {
	host, port, err := net.SplitHostPort(u.gateways[len(u.sessions)%len(u.gateways)])
	must(u.t, err)
	ssh := exec.CommandContext(u.t.Context(), "ssh", "-F", "none", "-i", u.root+"/key", "-o", "IdentityAgent=none",
		"-o", "BatchMode=yes", "-o", "HostKeyAlias=cluster", "-o", "UserKnownHostsFile="+u.root+"/known_hosts",
		"-p", port, "ada@"+host, fmt.Sprintf(sessionScript, len(u.sessions)))
	s := &session{output: fmt.Sprint(u.root, "/session-", len(u.sessions)), ended: make(chan struct{})}
	output, err := os.Create(s.output)
	must(u.t, err)
	defer output.Close()
	ssh.Stdout, ssh.Stderr = output, output
	s.input, err = ssh.StdinPipe()
	must(u.t, err)
	must(u.t, ssh.Start())
	go func() {
		_ = ssh.Wait() // the end of the context kills it
		close(s.ended)
	}()
	u.t.Cleanup(func() { <-s.ended })
	u.sessions = append(u.sessions, s)
}

// goesOn has each SSH session answer another line.
func (u *user) goesOn() {
	u.t.Helper()
	for i, s := range u.sessions {
		line := fmt.Sprint("line-", len(s.lines))
		s.lines = append(s.lines, line)
		_, _ = fmt.Fprintln(s.input, line) // if ssh has ended, its output says why
		u.await(fmt.Sprint("SSH session ", i, " answers"), func() error {
			out, _ := os.ReadFile(s.output)
			select {
			case <-s.ended:
				u.t.Fatalf("SSH session %d has ended:\n%s", i, out)
			default:
			}
			if !strings.HasSuffix(string(out), strings.Join(s.lines, " ")+"\n") {
				return fmt.Errorf("it has printed %q", out)
			}
			return nil
		})
	}
}

// verify leaves the cluster in mode enforce. The user then gets in on the node of the login, and not on the first.
func (u *user) verify() {
	u.t.Helper()
	u.shell(`echo ada > $node/dc/auth/groups/admin; echo mode enforce > $node/dc/auth/ctl
		as_ada touch $node/dc/data/home/ada/allowed
		as_ada touch first/dc/data/home/ada/refused 2>&1 | grep 'Permission denied'`)
	u.goesOn()
}

// keepsItsRules starts the gateways again, which ends the sessions. The release's workspaces stay on. A cluster that
// has served SSH under 0.14 has no file of rules, and there only an administrator's flag brings workspaces.
func (u *user) keepsItsRules() {
	u.t.Helper()
	u.shell(`dcctl() { $node/dcctl --dir $node/dir --mount $node/dc "$@"; }
		start() {
			dcctl ssh stop; dcctl ssh start --port 0 --memory 128M "$@"
			read -r at _ < $node/dc/svc/ssh
		}
		ada() {
			timeout 100 ssh -nF none -i own-key -o IdentityAgent=none -o BatchMode=yes -o HostKeyAlias=cluster \
				-o UserKnownHostsFile=known_hosts -p ${at##*:} ada@${at%:*} "$@"
		}
		cp key own-key; dcctl login ada --key own-key; start
		ada 'setsid -f tail -f /dev/null > /dev/null 2>&1'; ada pgrep -x tail
		grep 'home on' $node/dc/jobs/.dc/ctl

		rm $node/dc/data/.dc-ssh/rules.json; echo home off > $node/dc/jobs/.dc/ctl; start
		ada 'setsid -f sleep 1000 > /dev/null 2>&1' 2>&1 | grep 'warning: 1 process'
		ada -W localhost:1 2>&1 | grep -e --forward
		test $(grep -c 'home on' $node/dc/jobs/.dc/ctl) = 0
		start --linger 1h; ada 'setsid -f sleep 1000 > /dev/null 2>&1'; ada pgrep -x sleep
		ada -W localhost:1 2>&1 | grep -e --forward
		dcctl ssh stop`)
}

func (u *user) shell(script string) {
	u.t.Helper()
	run(u.t, "", "bash", "-exc", userFunctions+script, "bash", u.root, u.node.home)
}
