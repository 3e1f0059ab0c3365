package linear

import (
	"fmt"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"
	"time"

	"google.golang.org/protobuf/encoding/protojson"

	"missingos/srv/dcpb"
	"missingos/tests/internal/evidence"
	"missingos/tests/need"
)

// A lab is a site whose machines also have a hosts file each, and no name server.
type lab struct{ *site }

func newLab(t *testing.T) lab {
	l := lab{newSite(t)}
	for node := 1; node <= 3; node++ {
		l.nets[node].Sh("mkdir -p %s", l.path(node, "dc"))
	}
	l.name(1, 2, 3)
	return l
}

// name gives host1, host2 and host3 the addresses of these numbers. Each machine has its own name as Debian does.
func (l lab) name(numbers ...int) {
	for node := 1; node <= 3; node++ {
		hosts := "127.0.0.1 localhost\n"
		for i, number := range numbers {
			ip := address(number)
			if i+1 == node {
				ip = "127.0.1.1"
			}
			hosts += fmt.Sprintf("%s host%d\n", ip, i+1)
		}
		if err := os.WriteFile(l.path(node, "hosts"), []byte(hosts), 0o644); err != nil {
			l.t.Fatal(err)
		}
	}
}

func (l lab) dcd(node int, args string) *exec.Cmd {
	script := fmt.Sprintf("hostname host%d; mount --bind %s /etc/hosts; mount --bind /dev/null /etc/resolv.conf; "+
		"exec %s/dcd %s --dir %s", node, l.path(node, "hosts"), l.dir, args, l.path(node, "state"))
	return l.nets[node].Command("unshare", "--mount", "--uts", "sh", "-ec", script)
}

// says runs a command of dcd that must end with this status and print these texts.
func (l lab) says(node int, args string, exit int, texts ...string) {
	l.t.Helper()
	cmd := l.dcd(node, args)
	out, _ := cmd.CombinedOutput()
	for _, text := range texts {
		if cmd.ProcessState.ExitCode() != exit || !strings.Contains(string(out), text) {
			l.t.Fatalf("dcd %s: %v, %s\nwant status %d and %q", args, cmd.ProcessState, out, exit, text)
		}
	}
}

func (l lab) run(node int, args string) (stop func()) {
	log, err := os.OpenFile(l.path(node, "log"), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o644)
	if err != nil {
		l.t.Fatal(err)
	}
	defer log.Close()
	daemon := l.dcd(node, "run --mount "+l.path(node, "dc")+" "+args)
	daemon.Stderr = log
	if err := daemon.Start(); err != nil {
		l.t.Fatal(err)
	}
	l.daemons[node] = daemon.Process
	stop = func() {
		_ = daemon.Process.Signal(syscall.SIGINT)
		defer time.AfterFunc(time.Minute, func() { _ = daemon.Process.Kill() }).Stop()
		_ = daemon.Wait()
	}
	l.t.Cleanup(stop)
	evidence.Watch(l.t)
	return stop
}

// taskAddress is the address that a task on a node is told to listen on.
func (l lab) taskAddress(node int) string {
	mount := fmt.Sprintf("/proc/%d/root%s", l.daemons[node].Pid, l.path(node, "dc"))
	spec := fmt.Sprintf("name: where\ncpu: 0.1\nconstraints: [node == host%d]\ncommand: [printenv, DC_ADDRESS]\n", node)
	if err := os.WriteFile(mount+"/jobs/new", []byte(spec), 0); err != nil {
		l.t.Fatal(err)
	}
	var out string
	await(l.t, "the output of the task", func() bool {
		out, _ = l.dcctl(node, "--mount", mount, "job", "logs", "where")
		return out != ""
	})
	return strings.TrimSpace(strings.TrimPrefix(out, "0|"))
}

// renumber replaces a machine's address. Packets for the old one are lost.
func (l lab) renumber(node int, prefix string) {
	l.nets[node].Sh("ip address flush dev eth0 scope global; ip address add %s dev eth0", prefix)
}

// awaitAddresses waits until the nodes are up at these addresses, and no link between them fails.
func (l lab) awaitAddresses(want ...string) {
	l.t.Helper()
	await(l.t, fmt.Sprint("the addresses ", want), func() bool {
		out, exit := l.dcctl(3, "status", "--json")
		st := &dcpb.AdminStatusReply{}
		if exit != 0 || protojson.Unmarshal([]byte(out), st) != nil || len(st.Nodes) != len(want) {
			return false
		}
		for i, n := range st.Nodes {
			if n.State != "up" || n.Address != want[i] {
				return false
			}
		}
		return l.leaders(1) != nil && l.leaders(2) != nil
	})
}

func TestAddressesBetweenMachines(t *testing.T) {
	need.Program(t, "unshare", "hostname")
	if !inOwnNetwork(t) {
		return
	}
	l := newLab(t)
	var stop [4]func()
	l.says(1, "init", 0, "(host1) at 10.77.0.1:7770")
	stop[1] = l.run(1, "")
	var token string
	await(t, "a join token", func() bool {
		out, exit := l.dcctl(1, "node", "token", "--uses", "2")
		token = strings.TrimSpace(out)
		return exit == 0
	})
	join := "join --token " + token
	l.says(2, join+" --listen 127.0.1.1:7770", 1, "loopback", "still valid")
	l.says(2, join+" --advertise host1:7770", 1, "loopback", "still valid") // as the leader resolves it
	l.says(2, join+" --listen host2:7770", 1, "listened at 127.0.1.1:7770", "--advertise host2:7770")
	l.says(2, join+" --advertise nowhere:7770", 1, "cannot reach this node at nowhere:7770", "lookup")
	l.says(2, join+" --advertise 10.77.0.99:7770", 1, "cannot reach this node at 10.77.0.99:7770", "firewall")
	l.says(2, join+" --advertise host2:7770", 0, "host2:7770")
	l.nets[3].Sh("ip link add name other up type bridge; ip address add 10.1.0.3/24 dev other")
	l.says(3, join, 0, "10.77.0.3:7770")
	l.nets[3].Sh("ip link delete other")
	stop[2], stop[3] = l.run(2, ""), l.run(3, "")
	l.awaitAddresses("10.77.0.1:7770", "host2:7770", "10.77.0.3:7770")
	if got := l.taskAddress(2); got != "10.77.0.2" {
		t.Errorf("a task on host2, which is 127.0.1.1 there, gets the address %q", got)
	}

	// The name of node 2 follows it while all daemons run. The cluster then has a majority only with it.
	l.renumber(2, "10.77.0.12/24")
	l.name(1, 12, 3)
	stop[1]()
	await(t, "a leader without node 1", func() bool {
		leaders := l.leaders(3)
		return leaders != nil && leaders["meta"] != 1 && l.leaders(2) != nil
	})

	// All move to a network that has only IPv6.
	stop[2]()
	stop[3]()
	for node := 1; node <= 3; node++ {
		l.renumber(node, fmt.Sprintf("fd77::%d/64 nodad", node))
	}
	l.run(3, "--peer '[fd77::1]:7770'")
	l.run(2, "--peer '[fd77::1]:7770' --advertise auto")
	await(t, "node 3 to say that it finds nobody", func() bool {
		log, _ := os.ReadFile(l.path(3, "log"))
		return strings.Contains(string(log), "[fd77::1]:7770 (dial tcp")
	})
	l.run(1, "")
	l.awaitAddresses("[fd77::1]:7770", "[fd77::2]:7770", "[fd77::3]:7770")
}
