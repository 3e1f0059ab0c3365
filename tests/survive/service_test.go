package survive

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"missingos/tests/internal/daemons"
)

// A service is a program on the cluster, and what its clients know.
type service struct {
	*program
	c      *daemons.Cluster
	node   atomic.Int32 // where it has answered last
	faults int          // that its own node has met
	jobs   []string

	mu           sync.Mutex
	sent         []int        // by id-1, the rows of each commit
	acknowledged map[int]bool // and those that were seen in the database, which must stay too
}

func (s *service) start() {
	_, err := s.c.Sh(s.prepare)
	must(s.c.T, err)
	if !s.layout.stationary() {
		// Two nodes and a preference keep the services together, so that most faults hit all of them.
		const placement = "constraints=node!=n1 prefer=node==n3"
		s.submit(s.name, s.port, placement)
		if s.layout == twoOnDisk {
			s.submit(s.name+"-2", s.port+1, placement)
		}
		return
	}
	for _, node := range serverNodes {
		s.startOn(node)
	}
}

func (s *service) submit(job string, port int, placement string) {
	resources := "memory=512M"
	if s.layout != "" {
		resources = "memory=256M cpu=0.05"
	}
	spec := fmt.Sprintf("#!/bin/sh\n#dc name=%s type=service %s ports=db=%d grace=2m\n#dc %s %s\n%s\nexec %s",
		job, resources, port, placement, s.volumes, s.first, s.command)
	_, err := s.c.Sh(`echo "$1" | setpriv --reuid=$2 --regid=$(id -g $2) --clear-groups tee jobs/new`, spec, s.user)
	must(s.c.T, err)
	s.jobs = append(s.jobs, job)
}

// open connects to the server, wherever it runs.
func (s *service) open() (conn *session, err error) {
	if s.layout.stationary() {
		return s.connect(s.c, int(s.node.Load()))
	}
	for node := 1; node <= daemons.Nodes; node++ {
		if conn, err = s.connect(s.c, node); err == nil {
			s.node.Store(int32(node))
			break
		}
	}
	return conn, err
}

// with runs fn on a new connection.
func (s *service) with(fn func(*session) error) error {
	conn, err := s.open()
	if err != nil {
		return err
	}
	defer conn.close()
	return fn(conn)
}

// commit makes one, and records it if it is acknowledged.
func (s *service) commit(conn *session, r *rand.Rand, rows, bytes int) error {
	s.mu.Lock()
	s.sent = append(s.sent, rows)
	id := len(s.sent)
	s.mu.Unlock()
	if err := conn.do(s.program.commit(commit{id, rows, bytes, r.IntN(10), r.IntN(10)})); err != nil {
		return err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.acknowledged[id] = true
	return nil
}

// A workload is what the clients do around one fault.
type workload struct {
	name        string
	clients     int
	rows, bytes int           // of a commit, at most
	pause       time.Duration // between commits
	checkpoints bool
	// idle has one commit come just before the fault. Its session then stays open and silent, as in a pool, so that the
	// server uses no old descriptor before the next checkpoint.
	idle bool
}

var workloads = []workload{
	{name: "a large commit, then idle", clients: 1, rows: 12000, bytes: 100, idle: true},
	{name: "small commits", clients: 3, rows: 1, bytes: 100, pause: 40 * time.Millisecond},
	{name: "checkpoints", clients: 2, rows: 60, bytes: 1000, pause: 300 * time.Millisecond, checkpoints: true},
	{name: "wide rows", clients: 1, rows: 2, bytes: 20000, pause: 100 * time.Millisecond},
}

// work is one client, until ctx ends. It calls begun after its first acknowledged commit.
func (s *service) work(ctx context.Context, w workload, r *rand.Rand, begun func()) {
	rest := func(d time.Duration) bool {
		select {
		case <-ctx.Done():
		case <-time.After(d):
		}
		return ctx.Err() == nil
	}
	for wait := time.Duration(0); rest(wait); wait = 300 * time.Millisecond {
		_ = s.with(func(conn *session) error { // errors are what faults cause
			defer context.AfterFunc(ctx, conn.close)()
			if err := s.writeBack(conn, r); err != nil {
				return err
			}
			for {
				rows, bytes := w.rows-r.IntN(w.rows/2+1), w.bytes-r.IntN(w.bytes/2+1)
				if err := s.commit(conn, r, rows, bytes); err != nil {
					return err
				}
				if begun(); w.idle {
					<-ctx.Done()
				}
				if !rest(w.pause) {
					return nil
				}
				if w.checkpoints && r.IntN(10) == 0 {
					if err := conn.do(s.checkpoint); err != nil {
						return err
					}
				}
			}
		})
	}
}

// writeBack has the mapped pages written back, as the kernel does every 30 s. After the next commit the file then has
// a content that is valid and out of date.
func (s *service) writeBack(conn *session, r *rand.Rand) error {
	if s.layout == "" {
		return nil
	}
	if err := s.commit(conn, r, 1, 10); err != nil {
		return err
	}
	return conn.do("write back")
}

var isDump = regexp.MustCompile(`^-?[0-9]`) // and not an error message

// verify waits until the service takes a commit again, and compares its content with what was acknowledged.
func (s *service) verify(r *rand.Rand) {
	var dump string
	var wanted map[int]bool
	s.c.Await(s.name+" to come back", func() error {
		return s.with(func(conn *session) (err error) {
			s.mu.Lock()
			wanted = maps.Clone(s.acknowledged)
			s.mu.Unlock()
			if err := conn.do(s.checkpoint); err != nil {
				return err
			}
			if dump, err = conn.ask(s.dump); err != nil || !isDump.MatchString(dump) {
				return errors.Join(fmt.Errorf("the content is %.200q", dump), err)
			}
			if s.compare(dump, wanted) != nil {
				return nil
			}
			return s.commit(conn, r, 1, 10)
		})
	})
	if err := s.compare(dump, wanted); err != nil {
		s.c.T.Errorf("%s: %v", s.name, err)
	}
}

func (s *service) compare(dump string, wanted map[int]bool) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	words := strings.Fields(dump)
	if len(words) < 2 || words[0] != "0" {
		return fmt.Errorf("the accounts do not balance: %.100q", dump)
	}
	found, total := map[int]bool{}, 0
	for _, word := range words[2:] {
		var id, rows int
		if _, err := fmt.Sscanf(word, "%d:%d", &id, &rows); err != nil || id < 1 || id > len(s.sent) {
			return fmt.Errorf("it has the commit %q, which was never sent", word)
		}
		if found[id] || rows != s.sent[id-1] {
			return fmt.Errorf("commit %d had %d rows, and has %d (seen before: %v)", id, s.sent[id-1], rows, found[id])
		}
		found[id], s.acknowledged[id], total = true, true, total+rows
	}
	for id := range wanted {
		if !found[id] {
			return fmt.Errorf("the acknowledged commit %d is lost", id)
		}
	}
	if words[1] != strconv.Itoa(total) {
		return fmt.Errorf("it has %d rows, and its total says %s", total, words[1])
	}
	return nil
}

// finish stops the service, and runs the program's checkers before and after that.
func (s *service) finish() {
	if s.checkLive != nil {
		must(s.c.T, s.checkLive(s.c, int(s.node.Load())))
	}
	_, err := s.c.Sh(`for job; do echo stop > jobs/$job/ctl; cat jobs/$job/wait; done; `+s.check, s.jobs...)
	must(s.c.T, err)
}

// history is the end of the job's events and of its log.
func (s *service) history() string {
	out, _ := s.c.Sh(
		`for job; do timeout 2 cat jobs/$job/events | tail -n 20; timeout 5 tail -n 30 jobs/$job/log; done`, s.jobs...)
	return out
}
