package compat

import (
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"

	"missingos/tests/internal/evidence"
)

const (
	// clusterDir, in the directory of a release, has the recording of what one node cannot store.
	clusterDir = "cluster"

	clusterNodes    = 5
	clusterMajority = clusterNodes/2 + 1
)

// A bare majority opens first. That works only if every group has five replicas, and the stored parity decodes.
func TestWhatFiveNodesOfAReleaseStoredOpensWhole(t *testing.T) {
	t.Parallel()
	eachRecording(t, []string{"*/" + clusterDir + "/" + recordingFile}, func(t *testing.T, release string) {
		c := unpackCluster(t, release)
		offset := readRecording(t, release).clockOffset()
		today := func(m *machine) { m.launchToday("another boot", offset) }

		c[:clusterMajority].start(today)
		compare(t, release, "read", c[0].run(release, "read"))
		c[clusterMajority:].start(today)
		c[0].finalize()
		compare(t, release, "continue", c[clusterNodes-1].run(release, "continue"))
	})
}

// recordCluster is the part of TestRecord for five nodes.
func recordCluster(t *testing.T, release string) {
	c := newCluster(t)
	for i, m := range c {
		args := []string{"init"}
		if i > 0 {
			token := command(t, c[0].scratch+"/dcctl", "--dir", c[0].dir, "node", "token")
			args = []string{"join", "--token", strings.Fields(token[strings.Index(token, "dct1."):])[0]}
		}
		args = append(args, "--dir", m.dir, "--name", m.name, "--listen", m.listen, "--mount", m.mount)
		command(t, *recordDaemon, args...)
		m.startRelease()
	}
	c[0].run(release, "write")
	c.stop(syscall.SIGINT)
	c.start((*machine).launchRelease)
	c[0].run(release, "write-more")
	c.stop(syscall.SIGKILL)
	saveRecording(t, release)
	for _, m := range c {
		m.pack(filepath.Join(release, m.name+".tar.gz"))
	}

	c = unpackCluster(t, release)
	c[:clusterMajority].start((*machine).launchRelease)
	save(t, release, "read.out", c[0].run(release, "read"))
	c[clusterMajority:].start((*machine).launchRelease)
	save(t, release, "restored.out", c[0].recordBackup(release))
	save(t, release, "continue.out", c[clusterNodes-1].run(release, "continue"))
}

type cluster []*machine

// newCluster gives each machine a new address, and those of the others as peers.
func newCluster(t *testing.T) (c cluster) {
	for i := range clusterNodes {
		m := newMachine(t)
		m.name, m.listen = fmt.Sprint("n", i+1), freeAddress(t)
		for _, peer := range c {
			m.peers, peer.peers = append(m.peers, peer.listen), append(peer.peers, m.listen)
		}
		c = append(c, m)
	}
	t.Cleanup(func() { c.stop(syscall.SIGKILL) }) // stopped one by one, the last would wait for a majority
	evidence.Watch(t)
	return c
}

func unpackCluster(t *testing.T, release string) cluster {
	c := newCluster(t)
	for _, m := range c {
		command(t, "tar", "-xzf", filepath.Join(release, m.name+".tar.gz"), "-C", m.dir)
	}
	return c
}

func (c cluster) start(launch func(*machine)) {
	for _, m := range c {
		launch(m)
	}
	for _, m := range c {
		m.awaitTrees()
	}
}

// stop signals all daemons before it waits for one.
func (c cluster) stop(sig syscall.Signal) {
	for _, m := range c {
		if m.daemon != nil {
			_ = m.daemon.Process.Signal(sig) // it may have ended already
			defer m.awaitExit(sig)
		}
	}
}

var addresses atomic.Int32

// freeAddress is on a loopback address that nothing else uses, so its port stays free until a node listens there.
func freeAddress(t *testing.T) string {
	lis, err := net.Listen("tcp", fmt.Sprintf("127.41.%d.%d:0", os.Getpid()%250, addresses.Add(1)%250+1))
	must(t, err)
	defer lis.Close()
	return lis.Addr().String()
}
