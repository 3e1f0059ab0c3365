package compose

import (
	"fmt"
	"strings"
	"testing"
)

func (d *database) wantRefusal(services, want string) string {
	d.Helper()
	_, said, err := d.start(services)
	if err == nil || !strings.Contains(said, want) {
		d.Fatalf("%s: got %v after %q, want a refusal with %q", services, err, said, want)
	}
	return said
}

func TestDataFollowsAnEditAndItsReversal(t *testing.T) {
	const data = "./data:/db"
	for _, c := range []struct{ before, script, after, undo string }{
		{data, "mv data/pg pg", data + ", ./pg:/db/pg", "mv pg data/pg"},
		{data, "", data + ", one:/db/pg", ""},
		{data, "", data + ", /db/pg", ""},
		{"one:/db", "", "one:/db, ./none:/db/pg", ""},
		{data, "", "one:/db", ""},
		{data, "", "/dc/data/elsewhere:/db", ""},
	} {
		t.Run(c.after, func(t *testing.T) {
			d := newDatabase(t)
			d.run(c.before, "/db/pg")
			d.shell(c.script)
			d.follow(d.wantRefusal(c.after, "would lack"))
			d.wantLive(c.after, "/db/pg")
			d.shell(c.undo)
			d.follow(d.wantRefusal(c.before, "would lack"))
			d.wantLive(c.before, "/db/pg")
		})
	}
}

func TestOnlyAMountThatHidesWritesIsRefused(t *testing.T) {
	d := newDatabase(t)
	d.run("./data:/db", "/db/pg")
	d.wantRefusal("db: {image: a, volumes: [./data:/db], tmpfs: [/db/pg]}", "would hide")
	d.shell("echo x > conf")
	write(t, d.copyOf("data/conf"), "") // the mount point that an earlier task has left
	for _, inner := range []string{"./data/pg:/db/pg", "one:/db/new", "./conf:/db/conf", "./conf:/db/pg/rows:ro"} {
		d.wantLive("./data:/db, "+inner, "/db/pg")
		d.wantLive("./data:/db", "/db/pg")
	}
}

func TestOneOfTwoServicesDoesNotLeaveTheirData(t *testing.T) {
	const both = "a: {image: a, volumes: [./%s:/db]}, b: {image: a, volumes: [./%s:/db]}"
	for _, trust := range []bool{false, true} {
		d := newDatabase(t)
		d.run(fmt.Sprintf(both, "data", "data"), "/db/pg")
		d.shell("mv data new")
		d.wantRefusal(fmt.Sprintf(both, "new", "data"), "is still mounted")
		if d.trust = trust; trust {
			d.mustStart(fmt.Sprintf(both, "new", "data"), "")
			d.want("new/pg/rows", "seed", "data/pg/rows", "live")
		} else {
			d.follow(d.wantRefusal(fmt.Sprintf(both, "new", "new"), "would lack"))
			d.wantLive(fmt.Sprintf(both, "new", "new"), "/db/pg")
		}
	}
}
