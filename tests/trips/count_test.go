package trips

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"

	"golang.org/x/sys/unix"
)

// An action uses the file at path as a user.
type action func(uid int, path string) error

func readFile(uid int, path string) error {
	return as(uid, func() error {
		value, err := os.ReadFile(path)
		if err == nil && len(value) == 0 {
			return errors.New("the file is empty")
		}
		return err
	})
}

func writeFile(uid int, path string) error {
	return as(uid, func() error { return os.WriteFile(path, []byte("value\n"), 0o666) })
}

func appendLine(uid int, path string) error {
	return as(uid, func() error {
		f, err := os.OpenFile(path, os.O_WRONLY|os.O_APPEND, 0)
		if err != nil {
			return err
		}
		_, err = f.WriteString("value\n")
		return errors.Join(err, f.Close())
	})
}

func flock(uid int, path string) error {
	return as(uid, func() error {
		f, err := os.Open(path)
		if err != nil {
			return err
		}
		return errors.Join(unix.Flock(int(f.Fd()), unix.LOCK_EX), unix.Flock(int(f.Fd()), unix.LOCK_UN), f.Close())
	})
}

// command runs the start of a shell command, which the path completes.
func command(start string) action {
	return func(uid int, path string) error { return shell(uid, "", start+" "+path) }
}

// onlyAbout tells whether the kernel has asked about nothing but one file.
func (c cost) onlyAbout(path string) bool {
	return !slices.ContainsFunc(c.requests, func(r string) bool { return !strings.HasSuffix(r, path) })
}

func TestTripsAndRequests(t *testing.T) {
	t.Parallel()
	w := start(t)
	check(t, shell(root, w.there, `cd $DC; umask 0
		mkdir -p kv/t lock/a/b topics/t topics/queue/groups/g
		for f in kv/t/row lock/a/b/file topics/t/log; do echo value > $f; done
		echo visibility 1h > topics/queue/groups/g/ctl
		seq 20000 > topics/queue/log`))
	for _, c := range []struct {
		name, path      string
		do              action
		trips, requests int
	}{
		{"ReadFile", "kv/t/row", readFile, 1, 8},
		{"cat", "kv/t/row", command("cat"), 1, 8},
		{"WriteFile", "kv/t/row", writeFile, 3, 7},
		{"echo", "kv/t/row", command("echo value >"), 3, 9},
		{"append", "kv/t/row", command("echo value >>"), 2, 8},

		{"ReadFile", "lock/a/b/file", readFile, 1, 8},
		{"cat", "lock/a/b/file", command("cat"), 1, 8},
		{"WriteFile", "lock/a/b/file", writeFile, 3, 7},
		{"echo", "lock/a/b/file", command("echo value >"), 3, 9},
		{"flock", "lock/a/b/file", flock, 3, 7},

		{"ReadFile", "topics/t/log", readFile, 1, 9},
		{"cat", "topics/t/log", command("cat"), 1, 9},
		{"WriteFile", "topics/t/log", writeFile, 1, 8},
		{"append", "topics/t/log", command("echo value >>"), 3, 9}, // stdio calls fstat before its first output
		{"O_APPEND", "topics/t/log", appendLine, 2, 8},
		{"head", "topics/queue/groups/g/next", command("head -n 1"), 1, 7},
	} {
		for _, uid := range []int{root, user} {
			t.Run(fmt.Sprintf("%s %s as %d", c.name, c.path, uid), func(t *testing.T) {
				limit := c.requests
				if uid != root {
					limit++ // for the file's access control list
				}
				got := w.await(t, func() error { return c.do(uid, w.here+"/"+c.path) }, func(got cost) bool {
					return len(got.trips) <= c.trips && len(got.requests) <= limit && got.onlyAbout(c.path)
				})
				if len(got.requests) == 0 || len(got.trips) == 0 && strings.HasPrefix(c.path, "topics/") {
					t.Errorf("the fixture does not count: %+v", got)
				}
				requests := strings.ReplaceAll(fmt.Sprint(got.requests), " /dc/"+c.path, "")
				t.Logf("trips %v, %d requests %s", got.trips, len(got.requests), requests)
			})
		}
	}
}
