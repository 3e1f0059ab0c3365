package compose

import (
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"missingos/scheduler/jobspec"
)

// A database is a rig whose Compose file is in top/opt/shop. It has files in ./data and in top/opt/srv/data.
type database struct {
	*rig
	top     string
	trust   bool
	started *App
}

func newDatabase(t *testing.T) *database {
	d := &database{rig: newRig(t, ""), top: realPath(t.TempDir())}
	d.dir = d.top + "/opt/shop"
	for _, dir := range []string{d.dir, d.top + "/opt/srv"} {
		for _, name := range []string{"rows", "log", "version"} {
			write(t, dir+"/data/pg/"+name, "seed")
		}
	}
	return d
}

// shell runs a script in the project's directory, which is afterwards where the script has gone.
func (d *database) shell(script string) {
	d.Helper()
	cmd := exec.Command("sh", "-ec", script+"\npwd")
	cmd.Dir = d.dir
	out, err := cmd.CombinedOutput()
	if err != nil {
		d.Fatalf("%s: %s", script, out)
	}
	d.dir = strings.TrimSpace(string(out))
}

// start runs `up` for the services, or for the mounts of a service db. Its images declare the volume /declared.
func (d *database) start(services string) (app *App, said string, err error) {
	d.Helper()
	if !strings.Contains(services, "{") {
		services = "db: {image: a, volumes: [" + services + "]}"
	}
	text := "services: {" + strings.ReplaceAll(services, "TOP", d.top) + "}\nvolumes: {one: {}}"
	app = mustTranslate(d.T, d.dir, text)
	app.TrustFiles = d.trust
	if err := d.store.Read(); err != nil {
		d.Fatal(err)
	}
	changes, err := d.store.Prepare(app, app.Services)
	if err != nil {
		return app, err.Error(), err
	}
	for _, s := range app.Services {
		changes.Warnings = append(changes.Warnings, s.UseImage("a", map[string]struct{}{"/declared": {}})...)
	}
	if err := changes.Apply(func(int, int) error { return nil }); err != nil {
		return app, err.Error(), err
	}
	d.started = app
	return app, strings.Join(changes.Warnings, "\n"), nil
}

// mustStart returns where the first service's path is in the store.
func (d *database) mustStart(services, path string) (stored, said string) {
	d.Helper()
	app, said, err := d.start(services)
	if err != nil {
		d.Fatal(err)
	}
	for _, v := range specOf(d.T, app.Services[0]).Volumes {
		if jobspec.Within(path, v.Target) {
			stored = d.store.dirOf(v.Source) + strings.TrimPrefix(path, v.Target)
		}
	}
	return stored, said
}

// run starts a service that changes one file and removes another.
func (d *database) run(services, path string) {
	d.Helper()
	dir, _ := d.mustStart(services, path)
	write(d, dir+"/rows", "live")
	write(d, dir+"/version", "seed")
	if err := errors.Join(os.RemoveAll(dir+"/log"), os.Chmod(dir, 0o700)); err != nil {
		d.Fatal(err)
	}
}

func (d *database) wantLive(services, path string) {
	d.Helper()
	for range 2 {
		dir, _ := d.mustStart(services, path)
		rows, _ := os.ReadFile(dir + "/rows")
		version, _ := os.ReadFile(dir + "/version")
		info, err := os.Stat(dir)
		if string(rows)+string(version) != "liveseed" || exists(dir+"/log") ||
			err != nil || info.Mode().Perm() != 0o700 {
			d.Fatalf("%s has the rows %q and the version %q, a log, or another mode", dir, rows, version)
		}
	}
}

// saveAs013 leaves what release 0.13 would have stored.
func (d *database) saveAs013(running bool) {
	s := d.store
	if running {
		write(d, s.mount+"/jobs/shop-db/spec.yaml", string(specOf(d.T, d.started.Services[0]).YAML()))
	}
	for name, f := range s.Files {
		s.Files[name] = file{Mode: f.Mode, Content: f.Content}
	}
	var state map[string]json.RawMessage
	text, _ := json.Marshal(s.State)
	if err := json.Unmarshal(text, &state); err != nil {
		d.Fatal(err)
	}
	maps.DeleteFunc(state, func(key string, _ json.RawMessage) bool {
		return !slices.Contains(strings.Fields("services volumes secrets files written salt"), key)
	})
	text, _ = json.Marshal(state)
	write(d, s.stateFile(), string(text))
}

var wayOut = regexp.MustCompile(`written to (\S+)\. To keep that, .* make it (\S+)\. `)

func TestDataSurvivesEdits(t *testing.T) {
	const (
		data, srv = "./data:/db", "TOP/opt/srv/data:/db"
		elsewhere = "mkdir -p ../stacks/shop; cd ../stacks/shop"
		renamed   = "pg: {image: a, volumes: [%s]}"
	)
	// The less is known of the earlier mounts, the more is refused.
	states := []string{"current", "of 0.13", "of 0.13 and down"}
	const refused, refusedFor013, refusedIfDown, kept = 0, 1, 2, 3
	for name, c := range map[string]struct {
		before, script, after, path string
		outcome                     int
	}{
		"nothing":            {data, "", data, "/db/pg", kept},
		"file moved":         {srv, elsewhere, srv, "/db/pg", refusedIfDown},
		"file moved down":    {data, "mkdir d; cd d", "../data:/db", "/db/pg", refusedIfDown},
		"its name reused":    {data, "mkdir d; cd d", "../data:/db, ./data:/z", "/db/pg", refusedIfDown},
		"project moved":      {data, "cd ..; mv shop ..; cd ../shop", data, "/db/pg", kept},
		"checkout without":   {data, elsewhere, data, "/db/pg", kept},
		"checkout, empty":    {data, elsewhere + "; mkdir -p data; mkdir -m 775 data/pg", data, "/db/pg", kept},
		"checkout, a copy":   {data, elsewhere + "; cp -r ../../shop/data .; chmod -R g+w .", data, "/db/pg", kept},
		"made absolute":      {data, "", "TOP/opt/shop/data:/db", "/db/pg", kept},
		"through a link":     {data, "ln -s data link", "./link:/db", "/db/pg", kept},
		"file behind a link": {srv, "ln -s opt/shop ../../l; cd ../../l", srv, "/db/pg", refusedIfDown},
		"narrowed":           {data, "", "./data/pg:/db", "/db", kept},
		"narrowed to a file": {data, "", "./data/pg:/db, ./data/pg/log:/log", "/db", kept},
		"widened":            {data, "", ".:/all", "/all/data/pg", kept},
		"moved and widened":  {srv, elsewhere, "TOP/opt/srv:/all", "/all/data/pg", refusedFor013},
		"widened to parent":  {data, "", "..:/all", "/all/shop/data/pg", refused},
		"read-only":          {data, "rm data/pg/version", data + ":ro", "/db/pg", kept},
		"other target":       {data, "", "./data:/new", "/new/pg", kept},
		"service renamed":    {srv, elsewhere, fmt.Sprintf(renamed, srv), "/db/pg", refusedFor013},
		"scaled":             {data, "", "db: {image: a, scale: 2, volumes: [" + data + "]}", "/db/pg", kept},
		"data renamed":       {data, "mv data new", "./new:/db", "/db/pg", refused},
		"data moved down":    {data, "mv data 17; mkdir data; mv 17 data", "./data/17:/db", "/db/pg", refused},
		"all renamed":        {data, "mv data new", fmt.Sprintf(renamed, "./new:/new"), "/new/pg", refused},
		"never here":         {"./none:/db", "", "./other:/db", "/db/pg", refused},
		"made a volume":      {data, "", "one:/db", "/db/pg", refused},
		"anonymous, named":   {"/db", "", "one:/db", "/db/pg", refused},
		"anonymous, renamed": {"/db", "", fmt.Sprintf(renamed, "/db"), "/db/pg", refused},
		"anonymous, scaled":  {"/db", "", "db: {image: a, scale: 2, volumes: [/db]}", "/db/pg", kept},
	} {
		for lost, state := range states {
			t.Run(fmt.Sprint(name, " ", state), func(t *testing.T) {
				d := newDatabase(t)
				d.run(c.before, "/db/pg")
				if lost > 0 {
					d.saveAs013(lost == 1)
				}
				d.shell(c.script)
				_, said, err := d.start(c.after)
				if want := lost >= c.outcome; (err != nil) != want {
					t.Fatalf("got %v after %q", err, said)
				} else if want {
					d.follow(said)
				}
				d.wantLive(c.after, c.path)
			})
		}
	}
}

// follow takes the advice of a refusal.
func (d *database) follow(said string) {
	d.Helper()
	m := wayOut.FindStringSubmatch(said)
	if m == nil {
		d.Fatalf("no way out in %q", said)
	}
	err := errors.Join(os.Rename(m[1], m[1]+".old"), os.MkdirAll(filepath.Dir(m[2]), 0o755),
		os.Rename(m[1]+".old", m[2]))
	if err != nil {
		d.Fatal(err)
	}
}

func TestADeclaredVolumeHidesNoEarlierData(t *testing.T) {
	for before, after := range map[string]string{"one:/declared": "", "./data:/declared": "", "": "pg: {image: a}"} {
		d := newDatabase(t)
		d.run(before, "/declared/pg")
		_, said, _ := d.start(after)
		d.follow(said)
		d.wantLive(after, "/declared/pg")
	}
}

func TestStartingWithoutEarlierData(t *testing.T) {
	d := newDatabase(t)
	d.run("./data:/db", "/db/pg")
	d.shell("mv data new; mv " + d.copyOf("data") + " " + d.copyOf("old"))
	d.mustStart("./new:/db", "/db")
	d.want("new/pg/rows", "seed", "new/pg/log", "seed", "old/pg/rows", "live")
}

func TestDataThatNoServiceMountsIsReportedOnceAndFoundAgain(t *testing.T) {
	const web = "web: {image: a}"
	for _, mount := range []string{"TOP/opt/srv/data:/db", "one:/db", "/db"} {
		for between, reports := range map[string]int{
			web: 1, "": 1, "db: {image: a, profiles: [off]}, " + web: 0,
			"db: {image: a, scale: 0, volumes: [" + mount + "]}": 0,
		} {
			d := newDatabase(t)
			d.run(mount, "/db/pg")
			_, first := d.mustStart(between, "")
			d.shell("mkdir -p a/b; cd a/b")
			if _, second := d.mustStart(between, ""); strings.Count(first+second, "stay there") != reports {
				t.Errorf("%s, then %s: said %q and %q", mount, between, first, second)
			}
			d.wantLive(mount, "/db/pg")
		}
	}
}

func TestOutdatedFilesDoNotJoinLiveData(t *testing.T) {
	const checkout = "cp -r . ../other; cd ../other; "
	for script, name := range map[string]string{
		checkout + "printf x > data/pg/version":                           "version",
		checkout + "printf x > data/pg/log":                               "log",
		checkout + "printf x > data/pg/extra":                             "extra",
		"printf x > data/pg/version; touch -d 2001-01-01 data/pg/version": "version",
	} {
		d := newDatabase(t)
		d.run("./data:/db", "/db/pg")
		d.shell(script)
		if _, said, err := d.start("./data:/db"); err == nil || !strings.Contains(said, "may be outdated") {
			t.Errorf("%s: got %q", script, said)
		}
		d.trust = true
		d.mustStart("./data:/db", "")
		d.want("data/pg/rows", "live", "data/pg/"+name, "x")

		d = newDatabase(t) // where no service has written, the files are configuration
		d.mustStart("./data:/db", "")
		d.shell(script)
		d.mustStart("./data:/db", "")
		d.want("data/pg/"+name, "x")
	}
	d := newDatabase(t)
	d.run("./none:/db", "/db/pg")
	d.shell(checkout + "mkdir -p none/pg; printf x > none/pg/log")
	if _, said, _ := d.start("./none:/db"); !strings.Contains(said, "may be outdated") {
		t.Errorf("data that began in the cluster: got %q", said)
	}
	d.saveAs013(true)
	d.shell("touch -d 2001-01-01 none/pg/log")
	if _, said, _ := d.start("./none:/db"); !strings.Contains(said, "may be outdated") {
		t.Errorf("a project of release 0.13: got %q", said)
	}
}

func TestAnEmptyDirectoryOfAnotherCheckoutRemovesNothing(t *testing.T) {
	d := newDatabase(t)
	d.mustStart("./data:/db:ro", "")
	d.shell("mkdir -p ../other/data; cd ../other")
	d.mustStart("./data:/db:ro", "")
	d.want("data/pg/rows", "seed")
}

func TestARenamedDirectoryDoesNotStartOver(t *testing.T) {
	for _, from013 := range []bool{false, true} {
		d := newDatabase(t)
		d.shell("cd ..; mv shop old; cd old")
		d.run("./data:/db", "/db/pg")
		if from013 {
			d.saveAs013(false)
		}
		d.shell(fmt.Sprintf("cd ..; mv old shop; cd shop; mv %[1]s %[1]s-old; mkdir %[1]s", d.store.dir))
		if _, said, err := d.start("./data:/db"); err == nil || !strings.Contains(said, "add -p shop-old") {
			t.Errorf("got %q", said)
		}
		d.trust = true
		d.mustStart("./data:/db", "")
	}
}

func TestAKilledUpStartsNothingOnAPartOfTheFiles(t *testing.T) {
	for step := 1; step < 5; step++ {
		d := newDatabase(t)
		app := mustTranslate(t, d.dir, "services: {db: {image: a, volumes: [./data:/db]}}")
		if err := d.store.Read(); err != nil {
			t.Fatal(err)
		}
		changes, err := d.store.Prepare(app, app.Services)
		if err != nil {
			t.Fatal(err)
		}
		var state []byte
		_ = changes.Apply(func(done, _ int) (err error) {
			if state, err = os.ReadFile(d.store.stateFile()); done == step {
				return errors.New("killed")
			}
			return err
		})
		write(t, d.store.stateFile(), string(state))
		d.shell("mkdir ../other; cd ../other")
		if _, said, _ := d.start("./data:/db"); !strings.Contains(said, "was interrupted") {
			t.Errorf("step %d: got %q", step, said)
		}
		d.shell("cd ../shop")
		d.mustStart("./data:/db", "")
		d.shell("cd ../other")
		d.mustStart("./data:/db", "")
		d.want("data/pg/rows", "seed", "data/pg/log", "seed", "data/pg/version", "seed")
	}
}

func TestWhatUpSays(t *testing.T) {
	two := func(a, b string) string {
		return "a: {image: a, volumes: [" + a + "]}, b: {image: a, volumes: [" + b + "]}"
	}
	for services, want := range map[string]string{
		two("one:/v", "one:/v"):                      "volumes.one: a, b write to it",
		two("./data:/v", "./data/pg:/v"):             "shop/data: a, b write to it",
		two("one:/v", "one:/v:ro"):                   "",
		two("./data:/v", "..:/all:ro"):               "/all/shop/data does not show what a writes",
		"a: {image: a, scale: 2, volumes: [one:/v]}": "the tasks of a write to it",

		two("{type: bind, source: ./none, target: /v, bind: {create_host_path: false}}", ""): "no such file",
		two("{type: bind, source: ./none, target: /v, bind: {selinux: z}}", ""):              "",
	} {
		if _, said, _ := newDatabase(t).start(services); !strings.Contains(said, want) || want == "" && said != "" {
			t.Errorf("%s: got %q, want %q", services, said, want)
		}
	}
	d := newDatabase(t)
	d.mustStart("", "")
	d.saveAs013(true)
	for _, want := range []string{firstUpAsInDocker, ""} {
		if _, said := d.mustStart("", ""); said != want {
			t.Errorf("got %q, want %q", said, want)
		}
	}
}

func TestDownDeletesOnlyTheVolumesOfTheFile(t *testing.T) {
	d := newDatabase(t)
	d.run("one:/db", "/db")
	d.run("one:/db", "/declared")
	app := mustTranslate(t, d.dir, "services: {web: {image: a}}")
	for orphans, want := range map[bool]int{false: 0, true: 1} {
		if deleted, kept := d.store.Deletable(app.project, orphans); len(deleted) != want || len(kept) != 2-want {
			t.Errorf("with orphans %v it deletes %q and keeps %q", orphans, deleted, kept)
		}
	}
	if deleted, _ := d.store.Deletable(nil, false); len(deleted) != 2 {
		t.Errorf("without a file it deletes %q", deleted)
	}
}
