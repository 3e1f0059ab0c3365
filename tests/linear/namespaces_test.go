package linear

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"google.golang.org/protobuf/encoding/protojson"

	"missingos/srv/dcpb"
	"missingos/tests/internal/binaries"
	"missingos/tests/internal/evidence"
	"missingos/tests/internal/localcluster"
	"missingos/tests/internal/netns"
	"missingos/tests/need"
)

// A site is three daemons, each in a network namespace of its own, joined by a bridge in a fourth.
type site struct {
	t       *testing.T
	dir     string
	nets    []netns.Namespace // by node; the bridge is in the first
	daemons [4]*os.Process
}

func address(node int) string { return netns.Address(node) }

func (s *site) path(node int, names ...string) string {
	return filepath.Join(s.dir, fmt.Sprint("n", node), filepath.Join(names...))
}

func startSite(t *testing.T) *site {
	s := newSite(t)
	for node := 1; node <= 3; node++ {
		s.startNode(node)
	}
	return s
}

// inOwnNetwork is [localcluster.InOwnProcess] for a test that makes a site.
func inOwnNetwork(t *testing.T) bool {
	if os.Geteuid() != 0 {
		t.Skip("network namespaces need root")
	}
	need.Program(t, "ip", "nsenter")
	return localcluster.InOwnProcess(t, dirVariable, 0)
}

// newSite makes the binaries and the network.
func newSite(t *testing.T) *site {
	dir, err := os.MkdirTemp("", "dc-gray-")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if t.Failed() {
			t.Log("the cluster's files are left in", dir)
		} else if err := os.RemoveAll(dir); err != nil {
			t.Error(err)
		}
	})
	if err := binaries.Install(dir, binaries.Real); err != nil {
		t.Fatal(err)
	}
	evidence.Watch(t, dir)
	return &site{t: t, dir: dir, nets: netns.Bridge(t, 3)}
}

func (s *site) startNode(node int) {
	create := "init"
	if node > 1 {
		await(s.t, "a join token", func() bool {
			token, exit := s.dcctl(1, "node", "token")
			create = "join --token " + strings.TrimSpace(token)
			return exit == 0
		})
	}
	s.nets[node].Sh("mkdir -p %[1]s; %s/dcd %s --dir %s --listen %s:7770 --name n%d --mount %[1]s",
		s.path(node, "dc"), s.dir, create, s.path(node, "state"), address(node), node)
	log, err := os.Create(s.path(node, "log"))
	if err != nil {
		s.t.Fatal(err)
	}
	defer log.Close()
	daemon := s.nets[node].Command(s.dir+"/dcd", "run", "--dir", s.path(node, "state"))
	daemon.Stderr = log
	if err := daemon.Start(); err != nil {
		s.t.Fatal(err)
	}
	s.daemons[node] = daemon.Process
	s.t.Cleanup(func() {
		_ = daemon.Process.Signal(syscall.SIGINT)
		defer time.AfterFunc(time.Minute, func() { _ = daemon.Process.Kill() }).Stop()
		_ = daemon.Wait()
		_ = syscall.Unmount(s.path(node, "dc"), syscall.MNT_DETACH) // if it was killed
	})
	evidence.Watch(s.t)
	await(s.t, "the mount", func() bool { _, err := os.Stat(s.path(node, "dc", ".dc")); return err == nil })
}

func (s *site) dcctl(node int, args ...string) (output string, exit int) {
	cmd := exec.Command(s.dir+"/dcctl", append([]string{"--dir", s.path(node, "state")}, args...)...)
	out, err := cmd.Output()
	if _, exited := errors.AsType[*exec.ExitError](err); err != nil && !exited {
		s.t.Fatal(err)
	}
	return string(out), cmd.ProcessState.ExitCode()
}

// leaders gives the leader of each group as node sees it; nil unless all have one and three voters.
func (s *site) leaders(node int) map[string]int {
	out, _ := s.dcctl(node, "status", "--json")
	st := &dcpb.AdminStatusReply{}
	if protojson.Unmarshal([]byte(out), st) != nil || st.Stale {
		return nil
	}
	leaders := map[string]int{}
	for _, g := range st.Groups {
		if g.Leader == 0 || g.Change != "" || len(g.Replicas) != 3 {
			return nil
		}
		leaders[g.Name] = int(g.Leader)
	}
	return leaders
}
