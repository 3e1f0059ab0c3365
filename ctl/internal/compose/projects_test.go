package compose

import (
	"fmt"
	"strings"
	"testing"
)

const freshCheckout = "cp -r . ../fresh; cd ../fresh; find . -exec touch -d tomorrow {} +; "

func TestANewProjectIsRefusedOnlyWithTheFilesOfAnother(t *testing.T) {
	for script, refused := range map[string]bool{
		"":                          true,
		"cd ..; mv old new; cd new": true,
		"cd ..; cp -a old new; rm -r old; cd new":                  true,
		freshCheckout + "cd ..; rm -r old; mv fresh shop; cd shop": false,
		"cd ..; mkdir shop; rm -r old; cd shop":                    false,
	} {
		d := newDatabase(t)
		d.shell("cd ..; mv shop old; cd old")
		d.run("./data:/db", "/db/pg")
		d.shell(fmt.Sprintf("mv %[1]s %[1]s-old; mkdir %[1]s; %s", d.store.dir, script))
		if _, said, err := d.start("./data:/db"); (err != nil) != refused || !strings.Contains(said, "-p shop-old") {
			t.Errorf("%q: got %v after %q", script, err, said)
		}
	}
}

func TestWhoNamesAProject(t *testing.T) {
	for _, c := range []struct {
		flag, name, env string
		byCaller        bool
	}{
		{"", "shop", "", false},
		{"a", "shop", "", true},
		{"", "shop", "COMPOSE_PROJECT_NAME=a", true},
		{"", "shop-${STAGE}", "", true},
	} {
		dir := t.TempDir()
		write(t, dir+"/compose.yaml", "name: "+c.name)
		write(t, dir+"/.env", c.env)
		if got := (Source{Name: c.flag, Dir: dir}).NamesProject(); got != c.byCaller {
			t.Errorf("%+v: got %v", c, got)
		}
	}
}

func TestAFreshCheckoutUpdatesFilesThatServicesOnlyRead(t *testing.T) {
	for _, from013 := range []bool{false, true} {
		d := newDatabase(t)
		dir, _ := d.mustStart("./data:/app", "/app")
		write(t, dir+"/pg/cache", "live")
		write(t, dir+"/state/2", "live")
		if from013 {
			d.saveAs013(true)
		}
		d.shell(freshCheckout + "mkdir data/lib; printf x | tee data/lib/new > data/pg/version; " +
			"touch -d tomorrow data/*/*")
		d.mustStart("./data:/app", "")
		d.want("data/pg/version", "x", "data/lib/new", "x", "data/pg/cache", "live")
		d.shell("mv ../fresh ../next; cd ../next; mkdir data/state; touch -d tomorrow data/state/1")
		d.wantRefusal("./data:/app", "may be outdated")
	}
}
