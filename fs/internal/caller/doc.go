// Package caller tells what /proc shows of the processes that use the mount. No other package in fs reads /proc/PID.
//
// FUSE names a caller by its thread id, which is 0 for a thread of another pid namespace. Any answer can be "unknown",
// also because the thread has ended or may not be inspected. That is [Unknown] for a question of yes or no, and
// otherwise a false result named known, or the zero value where the function says so. The code that asks decides what
// to do then. This package remembers no answers and has no locks.
//
// A caller holds locks of the kernel while it waits for the daemon, so a read of /proc can deadlock:
//
//   - status and comm take none of those locks.
//   - stat and the links in fd wait for an execve(2), which may wait for a flush. So do syscall and stack before
//     Linux 5.7.
//   - maps, cmdline and environ wait for a lock that a page fault may hold.
//   - The fdinfo of an epoll instance waits for its POLL, and stat(2) of fd/N sends a request to the file's mount.
//
// Such a read cannot be cancelled. [Search] and the readers of maps leave it behind in a goroutine after a timeout
// (timeouts.go). The other functions wait for as long as the thread holds the lock.
package caller
