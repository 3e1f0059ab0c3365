package frontend_test

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"testing"
	"time"

	"missingos/srv/auth/authclient"
	"missingos/srv/dc"
	"missingos/srv/dc/account"
	"missingos/srv/internal/frontend"
	"missingos/srv/tree"
	"missingos/tests/cluster"
)

const ctlPath = "protocols/kafka/ctl"

// A world is a real cluster. Its frontends are the test's own, beside those of the daemons.
type world struct {
	*cluster.Cluster
	t *testing.T

	mu      sync.Mutex
	members []tree.Member
	audited []dc.AuditEvent
}

func newWorld(t *testing.T, nodes int, opts ...cluster.Option) *world {
	t.Parallel()
	w := &world{Cluster: cluster.Start(t, nodes, opts...), t: t}
	for i := range nodes {
		w.list(i+1, false)
	}
	return w
}

// list adds a node to the directory of the test's frontends.
func (w *world) list(i int, worker bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	n := w.Node(i)
	w.members = append(w.members, tree.Member{ID: n.ID(), Address: n.Address(), Worker: worker})
}

func (w *world) Members() []tree.Member {
	w.mu.Lock()
	defer w.mu.Unlock()
	return append([]tree.Member{}, w.members...)
}

func (w *world) Member(id dc.NodeID) (tree.Member, bool) { return w.Members()[id-1], true }
func (w *world) Named(string) (tree.Member, bool)        { return tree.Member{}, false }

func (w *world) env(i int) *tree.Env {
	n := w.Node(i)
	return &tree.Env{
		Node: n.ID(), Name: fmt.Sprint("node", i), Address: n.Address(), Dir: w.t.TempDir(), Directory: w,
		Client: n.Client(), Auth: n.Auth(), Log: slog.New(slog.DiscardHandler),
		Fanout: &tree.Fanout{Self: n.ID(), OnNode: n.Client().OnNode},
		Audit: func(e dc.AuditEvent) {
			w.mu.Lock()
			defer w.mu.Unlock()
			w.audited = append(w.audited, e)
		},
	}
}

func (w *world) frontend(i int) *frontend.Frontend { return frontend.New("kafka", w.env(i)) }

// tell runs a command of the ctl file for a principal of node 1.
func (w *world) tell(by dc.Principal, command string) error {
	ctx := dc.WithPrincipal(w.t.Context(), by)
	return authclient.New(w.Client(1)).Change(ctx, account.Change{Path: ctlPath, Text: []byte(command)})
}

func keyCommand(user, password string) string {
	return fmt.Sprintf("key %s %x", user, account.PasswordHash(password))
}

// key gives a user a new password.
func (w *world) key(user string) string {
	password := rand.Text()
	w.WriteAuth(ctlPath, keyCommand(user, password))
	return password
}

func (w *world) login(f *frontend.Frontend, user, password string) *frontend.Caller {
	w.t.Helper()
	c, err := f.Password(w.t.Context(), user, password)
	if err != nil {
		w.t.Fatalf("log in as %s: %v", user, err)
	}
	return c
}

// as gives a context with the caller's principal.
func (w *world) as(c *frontend.Caller) context.Context {
	w.t.Helper()
	var p dc.Principal
	w.eventually("the caller has a principal", func() (err error) {
		p, err = c.Principal(w.t.Context())
		return err
	})
	return dc.WithPrincipal(w.t.Context(), p)
}

// ends waits until a caller fails with an error of a kind.
func (w *world) ends(what string, c *frontend.Caller, kind dc.Kind) {
	w.t.Helper()
	w.eventually(what, func() error {
		if _, err := c.Principal(w.t.Context()); !errors.Is(err, kind) {
			return fmt.Errorf("got %v, want %v", err, kind)
		}
		return nil
	})
}

func (w *world) eventually(what string, check func() error) {
	w.t.Helper()
	for deadline := time.Now().Add(time.Minute); ; time.Sleep(50 * time.Millisecond) {
		if err := check(); err == nil {
			return
		} else if time.Now().After(deadline) {
			w.t.Fatalf("%s: %v", what, err)
		}
	}
}

// expect checks that err is nil if something is allowed, and otherwise a refusal.
func (w *world) expect(what string, allowed bool, err error) {
	w.t.Helper()
	refused := errors.Is(err, dc.Denied) || errors.Is(err, dc.NotOwner)
	if allowed && err != nil || !allowed && !refused {
		w.t.Errorf("%s: got %v, want allowed=%t", what, err, allowed)
	}
}
