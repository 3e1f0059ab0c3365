package waits

import (
	"cmp"
	"context"
	"path"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"missingos/fs"
	"missingos/srv/proc/host"
)

// releasers returns the processes that can release a lock, the most likely first, and the thread if that is known. It
// returns none if it cannot tell. Naming too many can only hide a deadlock, while naming too few would invent one.
func (c *sampler) releasers(ctx context.Context, h fs.Hold) (pids []int, thread uint32) {
	isFile := func(f host.OpenFile) bool {
		// The small inode numbers of /dc/data are also in use on other file systems.
		return (f.Inode == h.Inode || f.Inode == 0) && (h.ID.Ino == 0 || strings.Contains(f.Target, "/data/"))
	}
	// An opener with fewer descriptors than handles has left one to a child, and it may be the one with the lock.
	keeps := func(s *host.Sample) bool {
		n := countFiles(s, isFile)
		return n >= h.Opens || n > 0 && !hasThread(s, h.Opener)
	}
	if s := c.sample(ctx, int(h.PID)); s != nil && keeps(s) {
		if hasThread(s, h.Locker) && !isGo(s) {
			thread = h.Locker
		}
		return []int{s.PID}, thread
	}
	// After `flock 9` the locker has ended. It was run by the opener, or by a shell that has inherited the descriptor.
	opener := c.sample(ctx, int(h.Opener))
	if opener == nil || !keeps(opener) {
		pids = c.having(ctx, c.sandboxOf(h), isFile)
		if i := slices.Index(pids, int(h.Opener)); i >= 0 { // its children are more likely
			pids = append(slices.Delete(pids, i, i+1), int(h.Opener))
		}
		return pids, 0
	}
	pids = []int{opener.PID}
	for _, pid := range c.having(ctx, c.relatives(ctx, opener), isFile) {
		if s := c.sample(ctx, pid); s != opener && (isShell(s) || s.Files == nil) {
			pids = append(pids, pid)
		}
	}
	return pids, 0
}

// sandboxOf returns the processes of the task through whose connection a lock is held; none for the node's own mount.
func (c *sampler) sandboxOf(h fs.Hold) []int {
	for p, pids := range c.pids {
		job, a := p.Task().Job, p.Task().Attempt
		if h.Task != nil && job == h.Task.Job && a.Task == h.Task.Number && a.Number == h.Task.Attempt {
			return pids
		}
	}
	return nil
}

// relatives returns the processes that may have inherited descriptors from s: its task, or else its descendants.
func (c *sampler) relatives(ctx context.Context, s *host.Sample) []int {
	if t := c.taskOf[s.PID]; t != nil {
		return c.pids[t]
	}
	pids, seen := []int{s.PID}, map[int]bool{}
	for i := 0; i < len(pids); i++ {
		if parent := c.sample(ctx, pids[i]); parent != nil && !seen[parent.PID] {
			seen[parent.PID], pids = true, append(pids, parent.Children...)
		}
	}
	return pids
}

// oldestFirst sorts the processes of a task, also if pids have wrapped around once since its shim started.
func oldestFirst(pids []int, shim int) []int {
	return slices.SortedFunc(slices.Values(pids), func(a, b int) int { return cmp.Compare(uint(a-shim), uint(b-shim)) })
}

func hasThread(s *host.Sample, id uint32) bool {
	return slices.ContainsFunc(s.Threads, func(t host.Thread) bool { return t.ID == int(id) })
}

// isGo recognizes the Go runtime by signals that hardly any other program with threads catches together. The executable
// cannot be read instead, because it may be in the daemon's own mount.
func isGo(s *host.Sample) bool {
	const signals = 1<<(unix.SIGURG-1) | 1<<(unix.SIGPROF-1) | 1<<(unix.SIGSTKFLT-1)
	return s.Caught&signals == signals && len(s.Threads) > 1
}

func isShell(s *host.Sample) bool {
	name := path.Base(strings.TrimSuffix(s.Program, " (deleted)"))
	return strings.HasSuffix(name, "sh") || name == "busybox"
}

// inBackground recognizes a command that a script has started with &: POSIX has it ignore SIGINT and SIGQUIT.
func inBackground(s *host.Sample) bool {
	const signals = 1<<(unix.SIGINT-1) | 1<<(unix.SIGQUIT-1)
	return s.Ignored&signals == signals
}
