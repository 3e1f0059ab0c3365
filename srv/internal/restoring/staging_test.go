package restoring

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"missingos/srv/client"
	"missingos/srv/dc"
)

// A name without a table behind it is that of one which is being dropped, or is leaving the trash.
func TestCheckFreeWaitsForANameThatIsComingOrGoing(t *testing.T) {
	const always = time.Hour
	for _, c := range []struct {
		name              string
		namedFor, shownIn time.Duration
		want              error
	}{
		{"dropped", time.Second, always, nil},
		{"leaving the trash", always, time.Second, dc.Exists},
		{"stuck", always, always, dc.Busy},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				began := time.Now()
				notFoundIf := func(missing bool) error {
					if missing {
						return dc.NotFound
					}
					return nil
				}
				k := kind{
					name: "table",
					find: func(context.Context, string) (client.Descriptor, error) {
						return client.Descriptor{}, notFoundIf(time.Since(began) > c.namedFor)
					},
					safeguards: func(context.Context, client.Descriptor) (client.Safeguards, error) {
						return client.Safeguards{}, notFoundIf(time.Since(began) < c.shownIn)
					},
					drop: func(context.Context, client.Descriptor, bool) error {
						t.Error("somebody else's table is dropped")
						return nil
					},
				}
				if err := checkFree(t.Context(), k, "orders"); !errors.Is(err, c.want) {
					t.Errorf("got %v, want %v", err, c.want)
				}
			})
		})
	}
}
