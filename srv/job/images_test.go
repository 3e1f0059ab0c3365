package job_test

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"testing"

	"missingos/srv/dc"
	"missingos/srv/dc/work"
	"missingos/srv/job"
	"missingos/storage"
	machine "missingos/storage/machine/job"
)

// withEmptyStores lets specs name references. Each is pulled, by a task that never ends.
func withEmptyStores(cfg *job.Config) {
	cfg.Files.OwnDir = func(context.Context, string, uint32, uint32, uint32) error { return nil }
	cfg.Files.FS = func(context.Context) fs.FS { return storeFS{} }
}

type storeFS struct{}

func (storeFS) Open(name string) (fs.File, error) {
	return nil, dc.Errorf(dc.NotFound, "open", name, "the store is empty")
}

func TestAnUpdateThatWaitsForItsImageHoldsItsRoutes(t *testing.T) {
	simulate(t, 1, func(c *cluster) {
		const routed = "type: service, command: [date], ports: {http: 80}, ingress: {host: shop.example}}"
		c.run(login(1000), "shop type=service")
		_, err := c.jobs.Submit(c.as(login(1000)), "shop", []byte("{image: registry.invalid/shop, "+routed))
		want(c.t, "the update", err, "")
		if j := c.job("shop"); j.Pull == 0 || j.Version != 1 {
			c.t.Fatalf("the update does not wait: %v", j)
		}
		check := func(uid uint32) error {
			_, err := c.jobs.Plan(c.as(login(uid)), []byte("{name: other, "+routed))
			return err
		}
		want(c.t, "another user", check(2000), "belongs to user 1000")
		if err := check(1000); !errors.Is(err, dc.Exists) {
			c.t.Errorf("another job with the route: got %v", err)
		}
		want(c.t, "a later update", c.try(login(1000), "shop type=service"), "")
		want(c.t, "another user after that", check(2000), "")
	})
}

func TestOnlyTheImagesOfRelease012ActAsTheirUser(t *testing.T) {
	simulate(t, 1, func(c *cluster) {
		i := 0
		for directives, byRoot := range map[string]bool{
			"image=/dc/data/i": true, "image=/dc/data/i user=70": true, "user=70 expand=false": true,
			"image=/dc/data/i expand=false": false, "image=/dc/data/i user=70 expand=false": false,
			"image=registry.invalid/i": false, "image=registry.invalid/i user=70": false,
		} {
			i++
			name := fmt.Sprint("j", i)
			want(c.t, directives, c.try(admin, name+" "+directives), "")
			if v := c.version(name); v.ByRoot != byRoot {
				c.t.Errorf("%s: ByRoot is %t", directives, v.ByRoot)
			}
		}
	})
}

func (c *cluster) version(name string) (v *work.Version) {
	id := c.job(name).Id
	err := c.rep.Local(func(rd storage.Reader) error { v = machine.Newest(rd, id); return nil })
	if err != nil {
		c.t.Fatal(err)
	}
	return v
}
