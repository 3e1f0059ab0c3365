package model

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path"
	"runtime"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"missingos/tests/internal/daemons"
)

// stranger is the uid and gid of a user whose rights are withdrawn. A rule for all users would turn write-back off.
const stranger = 4242

// rights lets a user read a new file in every way on every node, withdraws that right by a mode or by a rule of the
// policy, and checks that it stays withdrawn.
type rights struct {
	*world
	files     int
	spreading string // has a new rule, which a node learns when it is in touch; no step succeeds before all have
	withdrawn []string
}

func startRights(w *world) workload {
	r := &rights{world: w}
	for _, tree := range []string{"kv", "lock", "data"} {
		w.prepare(tree + "/rights")
	}
	w.spawn("rights", time.Second, r.withdraw)
	w.await("rights", func() error {
		w.mu.Lock()
		defer w.mu.Unlock()
		if len(r.withdrawn) == 0 && !w.t.Failed() {
			return fmt.Errorf("no right is withdrawn: %w", errNotYet)
		}
		return nil
	})
	for node := 1; node <= daemons.Nodes; node++ {
		w.spawn("rights", 500*time.Millisecond, func(c *client) error {
			w.mu.Lock()
			files := r.withdrawn
			w.mu.Unlock()
			if len(files) == 0 {
				return nil
			}
			return r.checkRefused(w.mount(node), pick(c.random, files...))
		})
	}
	return workload{checkRestored: func(mount string, _ span) { // the first was withdrawn before any fault
		w.await("rights", func() error { return r.checkRefused(mount, r.withdrawn[0]) })
	}}
}

func (r *rights) withdraw(c *client) error {
	if r.spreading != "" {
		if err := r.confirm(r.spreading); err != nil {
			return fmt.Errorf("%v: %w", err, errNotYet)
		}
		r.spreading = ""
	}
	r.files++
	file := fmt.Sprintf("/%s/rights/%d", pick(c.random, "kv", "lock", "data"), r.files)
	err := writeFile(r.mount(c.node())+file, os.O_CREATE|os.O_EXCL, "secret")
	for node := 1; node <= daemons.Nodes; node++ {
		for _, way := range r.waysTo(r.mount(node), file) {
			if err == nil {
				err = asStranger(way)
			}
		}
	}
	if err != nil {
		return err
	}
	if r.has(policy) && c.random.IntN(3) > 0 {
		rule := fmt.Sprintf("deny user:%d read /dc%s\n", stranger, file)
		err = writeFile(r.mount(c.node())+"/auth/policy", os.O_APPEND, rule)
		if r.note("rights", "a rule denies %s: %v", file, err); err == nil {
			r.spreading = file
		}
		return err
	}
	err = os.Chmod(r.mount(c.node())+file, 0o600)
	if r.note("rights", "chmod 600 %s: %v", file, err); err != nil {
		return err
	}
	return r.confirm(file)
}

// confirm wants all nodes to refuse a file, now and from then on.
func (r *rights) confirm(file string) error {
	for node := 1; node <= daemons.Nodes; node++ {
		if err := r.checkRefused(r.mount(node), file); err != nil {
			return err
		}
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.withdrawn = append(r.withdrawn, file)
	return nil
}

// waysTo returns the ways to read a file.
func (r *rights) waysTo(mount, file string) map[string]func() error {
	dir, name := mount+path.Dir(file), path.Base(file)
	ways := map[string]func() error{"read": func() error { _, err := readFile(mount + file); return err }}
	switch {
	case strings.HasPrefix(file, "/kv/"):
		ways["scan"] = func() error { _, err := scan(dir, "key="+name); return err }
		ways["transaction"] = func() error {
			_, err := txn{Do: []txnItem{{Table: "rights", Get: name}}}.run(mount + "/kv/rows")
			return err
		}
	case strings.HasPrefix(file, "/data/") && r.has(clones):
		ways["clone"] = func() error { return control(dir, fmt.Sprint("clone ", name, " ", time.Now().UnixNano())) }
	}
	return ways
}

func (r *rights) checkRefused(mount, file string) error {
	for name, way := range r.waysTo(mount, file) {
		if err := asStranger(way); err == nil {
			return fmt.Errorf("a %s of %s%s succeeds after the right was withdrawn", name, mount, file)
		} else if !errors.Is(err, fs.ErrPermission) {
			return err
		}
	}
	return nil
}

// asStranger changes the ids of the calling thread alone.
func asStranger(do func() error) error {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	_, _ = unix.Setfsgid(stranger), unix.Setfsuid(stranger)
	defer func() { _, _ = unix.Setfsuid(0), unix.Setfsgid(0) }()
	return do()
}
