package model

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"math"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"missingos/tests/internal/daemons"
	"missingos/tests/linear"
)

const (
	lockName = "locks/counter"
	lockFile = "lock/" + lockName
	dataFile = "data/locks/counter"
)

// fencedLogs get the tokens of the lock's holders, and now and then an old one, which they must refuse.
var fencedLogs = []string{"/kv/rows/fenced", "/topics/fenced/log", "/data/locks/fenced"}

// lockers check that a lock has one holder at a time, and that a former holder changes nothing. Each holder increments
// the number in the locked file.
type lockers struct {
	*world
	holders *linear.History
	// What was acknowledged, guarded by the world's mutex.
	greatest map[string]int
	counted  map[increment]bool
	tokens   map[string]uint64 // the last that each fenced log has acknowledged
}

type increment struct {
	file string
	to   int
}

func startLocks(w *world) workload {
	l := lockers{w, linear.NewHistory(), map[string]int{}, map[increment]bool{}, map[string]uint64{}}
	for _, dir := range []string{"lock/locks", "data/locks", "topics/fenced"} {
		w.prepare(dir)
	}
	for _, file := range []string{"/" + lockFile, "/" + dataFile, fencedLogs[0], fencedLogs[2]} {
		w.await("locks", func() error { return createFile(w.mount(1)+file, 0) })
	}
	for node := 1; node <= daemons.Nodes; node++ {
		var lastToken uint64
		w.spawn("locks", 500*time.Millisecond, func(c *client) error { return l.holdLock(c, node, &lastToken) })
		w.spawn("locks", 500*time.Millisecond, func(c *client) error {
			return withFile(w.mount(node)+"/"+dataFile, os.O_RDWR, func(f *os.File) error {
				if err := flock(f, unix.LOCK_EX); err != nil {
					return err
				}
				return l.increment(c, dataFile, f)
			})
		})
	}
	return workload{
		check: func() {
			if len(l.tokens) != len(fencedLogs) {
				w.fail("locks", fmt.Errorf("only these logs have accepted a token: %v", l.tokens))
			}
			w.await("locks", func() error { return checkFencedLogs(w.mount(1), l.tokens) })
		},
		checkRestored: func(mount string, _ span) {
			w.await("locks", func() error { return checkFencedLogs(mount, nil) })
		},
		checkHistory: func() { l.holders.Check(w.t, linear.Locks, 20) },
	}
}

func flock(f *os.File, how int) error {
	for {
		if err := unix.Flock(int(f.Fd()), how); err != unix.EINTR {
			return os.NewSyscallError("flock", err)
		}
	}
}

func (l lockers) holdLock(c *client, node int, lastToken *uint64) error {
	mount := l.mount(node)
	return withFile(mount+"/"+lockFile, os.O_RDWR, func(f *os.File) error {
		called := l.holders.Now()
		if err := flock(f, unix.LOCK_EX); err != nil {
			return err
		}
		acquired, holder := l.holders.Now(), 1+c.random.IntN(math.MaxInt32)
		token, err := tokenOf(f)
		l.note("locks", "n%d holds the lock with token %d, %v", node, token, err)
		acquire := linear.LockCall{Lock: lockName, Acquire: true, Holder: holder, Fence: token}
		l.holders.Add(c.id, called, acquired, acquire, nil)
		if err == nil {
			err = l.increment(c, lockFile, f)
		}
		log := pick(c.random, fencedLogs...)
		if err == nil {
			err = l.writeFenced(mount, log, token)
		}
		if err == nil && *lastToken != 0 && c.random.IntN(10) == 0 {
			_ = l.writeFenced(mount, log, *lastToken) // the log shows whether it was refused
		}
		*lastToken = cmp.Or(token, *lastToken)

		release, releasing := linear.LockCall{Lock: lockName, Holder: holder}, l.holders.Now()
		if lost := flock(f, unix.LOCK_UN); lost != nil { // at any time since it was acquired, or later
			l.holders.Lost(c.id, acquired, release, nil, lost)
			return cmp.Or(err, lost)
		}
		l.holders.Add(c.id, releasing, l.holders.Now(), release, nil)
		return err
	})
}

// tokenOf returns the token of the present holder. That is the caller if its descriptor still works afterwards.
func tokenOf(f *os.File) (uint64, error) {
	text := make([]byte, 32)
	n, err := unix.Fgetxattr(int(f.Fd()), "user.dc.fence", text)
	if _, lost := unix.Pread(int(f.Fd()), make([]byte, 1), 0); lost != nil || err != nil {
		return 0, fmt.Errorf("read the token: %w", cmp.Or(lost, err))
	}
	return strconv.ParseUint(string(text[:n]), 10, 64)
}

// increment reads and writes a locked file. Each acknowledged number must be greater than those before it.
func (l lockers) increment(c *client, key string, f *os.File) error {
	l.mu.Lock()
	least := l.greatest[key]
	l.mu.Unlock()
	text, err := io.ReadAll(f)
	if err != nil {
		return err
	}
	n, _ := strconv.Atoi(string(text))
	if _, err = f.WriteAt([]byte(strconv.Itoa(n+1)), 0); err == nil {
		err = f.Sync()
	}
	if l.note("locks", "client %d sets %s to %d: %v", c.id, key, n+1, err); err != nil {
		return err
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if n < least || l.counted[increment{key, n + 1}] {
		return fmt.Errorf("a holder of %s has read %q and incremented it, although another had done so", key, text)
	}
	l.greatest[key], l.counted[increment{key, n + 1}] = max(l.greatest[key], n+1), true
	return nil
}

func (l lockers) writeFenced(mount, log string, token uint64) error {
	err := withFile(mount+log, os.O_WRONLY|os.O_APPEND, func(f *os.File) error {
		fence := fmt.Appendf(nil, "%d@%s", token, lockName)
		if err := unix.Fsetxattr(int(f.Fd()), "user.dc.fence", fence, 0); err != nil {
			return os.NewSyscallError("set the token", err)
		}
		_, err := fmt.Fprintln(f, token)
		return err
	})
	if l.note("locks", "token %d to %s: %v", token, log, err); err == nil {
		l.mu.Lock()
		defer l.mu.Unlock()
		l.tokens[log] = max(l.tokens[log], token)
	}
	return err
}

func checkFencedLogs(mount string, acknowledged map[string]uint64) error {
	for _, log := range fencedLogs {
		text, err := readFile(mount + log)
		if err != nil {
			return err
		}
		tokens := []uint64{0}
		for _, word := range strings.Fields(text) {
			token, err := strconv.ParseUint(word, 10, 64)
			if last := tokens[len(tokens)-1]; err != nil || token < last {
				return errors.Join(err, fmt.Errorf("%s has accepted token %s after %d", log, word, last))
			}
			tokens = append(tokens, token)
		}
		if token, ok := acknowledged[log]; ok && !slices.Contains(tokens, token) {
			return fmt.Errorf("%s has lost token %d", log, token)
		}
	}
	return nil
}
