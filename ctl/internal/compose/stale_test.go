package compose

import (
	"os"
	"strings"
	"testing"
)

func TestOutdatedFilesWithNewTimesDoNotJoinLiveData(t *testing.T) {
	const later = "touch -d tomorrow "
	for name, c := range map[string]struct{ script, want string }{
		"an earlier version": {"printf seed > data/pg/version; " + later + "data/pg/version", "seed"},
		"a restored backup":  {"printf old > data/pg/version; " + later + "data/pg/*", "old"},
	} {
		t.Run(name, func(t *testing.T) {
			d := newDatabase(t)
			d.run("./data:/db", "/db/pg")
			d.shell("printf edited > data/pg/version")
			d.mustStart("./data:/db", "")
			d.shell(c.script)
			if _, said, err := d.start("./data:/db"); err == nil || !strings.Contains(said, "may be outdated") {
				t.Errorf("got %q", said)
			}
			d.want("data/pg/version", "edited")
			d.trust = true
			d.mustStart("./data:/db", "")
			d.want("data/pg/rows", "live", "data/pg/version", c.want)

			d = newDatabase(t) // code beside a cache can be reverted, or checked out again
			d.mustStart("./data:/db", "")
			write(t, d.copyOf("data/pg/cache"), "live")
			for _, script := range []string{"printf edited > data/pg/version", c.script} {
				d.shell(script)
				if _, said := d.mustStart("./data:/db", ""); said != "" {
					t.Errorf("got %q", said)
				}
			}
			d.want("data/pg/version", c.want)
		})
	}
}

func TestAFileThatIsReplacedAmongLiveDataIsKept(t *testing.T) {
	d := newDatabase(t)
	d.run("./data:/db", "/db/pg")
	kept, last := d.store.dir+"/replaced/files/data/pg/version", "seed"
	for _, next := range []string{"one", "two"} {
		d.shell("printf " + next + " > data/pg/version")
		_, said := d.mustStart("./data:/db", "")
		if got, _ := os.ReadFile(kept); string(got) != last || !strings.Contains(said, d.store.dir+"/replaced") {
			t.Errorf("it has kept %q, want %q; it said %q", got, last, said)
		}
		last = next
	}
}

func TestAFileThatBecomesALinkDuringUpIsNotFollowed(t *testing.T) {
	d := newDatabase(t)
	write(t, d.top+"/private/rows", "secret")
	app := mustTranslate(t, d.dir, "services: {db: {image: a, volumes: [./data:/db]}}")
	if err := d.store.Read(); err != nil {
		t.Fatal(err)
	}
	changes, err := d.store.Prepare(app, app.Services)
	if err != nil {
		t.Fatal(err)
	}
	d.shell("ln -sf " + d.top + "/private/rows data/pg/rows")
	if err := changes.Apply(func(int, int) error { return nil }); err == nil {
		t.Error("the link was not reported")
	}
	d.want("data/pg/rows", "")
}
