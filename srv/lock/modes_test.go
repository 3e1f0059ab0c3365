package lock_test

import (
	"errors"
	"testing"
	"testing/synctest"

	"missingos/srv/client"
	"missingos/srv/dc"
)

func TestAWorkersChangesObeyModes(t *testing.T) {
	for _, early := range []bool{true, false} {
		synctest.Test(t, func(t *testing.T) {
			c := newCluster(t)
			c.oldNode.Store(early)
			c.knownOld.Store(early)
			n, root := c.node(1), dc.WithPrincipal(t.Context(), dc.System(1))
			via := &dc.Delegation{Worker: true, Login: 1}
			user := dc.WithPrincipal(t.Context(), dc.Principal{UID: 9, GID: 9, Node: 1, Via: via})
			errOf := func(_ client.LockFile, err error) error { return err }
			if err := errors.Join(
				errOf(n.Mkdir(root, "d", 0o777)),
				errOf(n.Create(user, "d/f", true, 0o444)),
				errOf(n.Put(user, "d/f", client.LockPut{Value: []byte("x")})),
				n.SetAttr(root, "d", new(uint32(0o700)), nil, nil, nil),
			); err != nil {
				t.Fatal(err)
			}
			_, acquired := n.Acquire(user, "d/f", true, false)
			for i, err := range []error{
				acquired,
				errOf(n.Put(client.WithReplacement(user, client.NewReplacement()), "d/f", client.LockPut{})),
				errOf(n.Mkdir(user, "d/sub", 0o777)),
				n.Remove(user, "d/f", false),
				n.Rename(user, "d/f", "g", false),
				n.SetAttr(user, "d/f", new(uint32(0o600)), nil, nil, nil),
			} {
				if !errors.Is(err, dc.Denied) {
					t.Errorf("checked early: %t; change %d gives %v, want it denied", early, i, err)
				}
			}
		})
	}
}
