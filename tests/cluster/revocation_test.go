package cluster

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"missingos/srv/dc"
)

func TestANodeThatIsCutOffStopsHonoringItsLogins(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := Start(t, 3)
		c.AddUser("ada", 1001)
		c.Enforce()
		ada := c.Login(3, 1001, "ada")
		await := func(what string, want error) {
			eventually(t, what, func(context.Context) error {
				if err := c.Node(3).Auth().Authorize(ada, dc.VerbRead, "kv"); !errors.Is(err, want) {
					return fmt.Errorf("got %v", err)
				}
				return nil
			})
		}
		time.Sleep(dc.LoginLease) // from here on only heartbeats can have renewed the lease
		await("the login to hold", nil)
		c.Isolate(3)
		await("the lease to end", dc.Unavailable)
		c.Heal()
		await("the login to hold again", nil)
		c.WriteAuth("users/ada/ctl", "disable")
		await("the login to end", dc.Denied)
	})
}
