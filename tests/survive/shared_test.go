package survive

import (
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"sync/atomic"
	"syscall"
	"testing"

	"missingos/tests/internal/daemons"
)

// A layout says where the processes run that share a database through a mapped file. Other programs have none.
type layout string

const (
	oneTask   layout = "task"
	twoTasks  layout = "tasks"
	onHost    layout = "host"
	twoOnDisk layout = "disk" // two jobs, which their disk keeps together
)

// stationary tells that the program has servers on each of serverNodes. Its clients use the node of the next fault.
func (l layout) stationary() bool { return l == twoTasks || l == onHost }

var serverNodes = []int{2, 3}

// sharedPrograms returns SQLite with a WAL, and LMDB, in each layout.
func sharedPrograms(t *testing.T) (all []*program) {
	for _, l := range []layout{oneTask, twoTasks, onHost} {
		port := 7100 + 10*len(all)
		all = append(all, share(t, sqlite(t, "wal", port), "sqlite", l), share(t, lmdb(port+10), "lmdb", l))
	}
	return all
}

func lmdb(port int) *program {
	return &program{
		port: port, user: "nobody", connect: dial(port), schema: "checkpoint", checkpoint: "checkpoint", dump: "dump",
		commit: func(c commit) string { return fmt.Sprint("commit ", c.id, c.rows, c.bytes, c.from, c.to) },
	}
}

// share has testdata/shared.py serve p.
func share(t *testing.T, p *program, engine string, l layout) *program {
	server, err := filepath.Abs("testdata/shared.py")
	must(t, err)
	p.name, p.layout = engine+"-"+string(l), l
	p.prepare = fmt.Sprintf("install -d -o nobody data/%s; install %q data/%[1]s/server.py", p.name, server)
	p.command = fmt.Sprintf("/usr/bin/python3 /dc/data/%s/server.py %s /dc/data/%[1]s/db $PORT_DB", p.name, engine)
	p.check = fmt.Sprintf("/usr/bin/python3 %q %s data/%s/db check", server, engine, p.name)
	switch l {
	case twoTasks, twoOnDisk:
		var turn atomic.Int32
		p.connect = func(c *daemons.Cluster, node int) (*session, error) {
			return dial(p.port+int(turn.Add(1)%2))(c, node)
		}
	case onHost:
		p.hostCommand = []string{"/usr/bin/python3", server, engine}
	}
	return p
}

// startOn starts the servers of a stationary program on one node.
func (s *service) startOn(node int) {
	s.node.Store(int32(node))
	if s.layout == twoTasks {
		for i := range 2 {
			s.submit(fmt.Sprintf("%s-n%d-%d", s.name, node, i), s.port+i, fmt.Sprint("constraints=node==n", node))
		}
		return
	}
	db := filepath.Join(daemons.Mount(s.c.Dir, node), "data", s.name, "db")
	server := s.c.Nets[node].Command(append(s.hostCommand, db, strconv.Itoa(s.port))...)
	server.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	log, err := os.Create(filepath.Join(s.c.Dir, fmt.Sprintf("%s-n%d.log", s.name, node)))
	must(s.c.T, err)
	defer log.Close()
	server.Stderr = log
	must(s.c.T, server.Start())
	s.c.T.Cleanup(func() {
		_ = syscall.Kill(-server.Process.Pid, syscall.SIGKILL)
		_ = server.Wait()
	})
}

// shared adapts a workload to such a program, which needs several clients and no large commits.
func (w workload) shared() workload {
	w.clients, w.rows, w.bytes, w.pause = 2, min(w.rows, 10), min(w.bytes, 5000), 3*w.pause
	return w
}
