package compose

import (
	"os"
	"strings"
	"testing"
)

func TestAVolumeKeepsItsKind(t *testing.T) {
	const plain, key = "{}", "{x-dc: {disk: 1G}}"
	on, off := new(true), new(false)
	type step struct {
		file   string // is in the volume's directory before the step; "." for none, and "" without a directory
		volume string
		flag   *bool
		mib    int64
		says   string
	}
	for name, steps := range map[string][]step{
		"a directory": {
			{"", plain, nil, 0, ""},
			{".", plain, on, 0, "stays a directory"},
			{"row", plain, nil, 0, ""},
			{"row", key, nil, 0, "dcctl volume import"},
			{"disk.img", plain, nil, 0, ""},
		},
		"the key is removed": {
			{"", key, nil, 1024, ""},
			{".", plain, nil, 1024, ""},
			{"disk.img", plain, off, 1024, ""},
			{"disk.img", "{x-dc: {disk: 2G}}", nil, 2048, ""},
			{"row", plain, nil, 0, ""},
		},
		"the flag is remembered": {
			{"", plain, on, defaultDiskMiB, ""}, {"", plain, nil, defaultDiskMiB, ""}, {"", plain, off, 0, ""},
		},
	} {
		r := newRig(t, "")
		for i, s := range steps {
			app := mustTranslate(t, r.dir, "services: {a: {image: a, volumes: [db:/v]}}\nvolumes: {db: "+s.volume+"}")
			app.Disks = s.flag
			r.replaceVolume(app.Volumes[0], s.file)
			said, refused := r.upApp(app)
			if !strings.Contains(said, s.says) || s.says == "" && said != "" {
				t.Errorf("%s, step %d: said %q, want %q", name, i, said, s.says)
			}
			if v := specOf(t, app.Services[0]).Volumes[0]; !refused && (v.DiskMiB != s.mib || !v.Exclusive) {
				t.Errorf("%s, step %d: got %+v, want %d MiB", name, i, v, s.mib)
			}
		}
	}
}

func (r *rig) replaceVolume(v Volume, file string) {
	dir := r.store.Local(v.Source)
	err := os.RemoveAll(dir)
	if file == "." {
		err = os.Mkdir(dir, 0o755)
	} else if file != "" {
		write(r, dir+"/"+file, "x")
	}
	if err != nil {
		r.Fatal(err)
	}
}

func (r *rig) upApp(app *App) (said string, refused bool) {
	if err := r.store.Read(); err != nil {
		r.Fatal(err)
	}
	changes, err := r.store.Prepare(app, app.Services)
	if err != nil {
		return err.Error(), true
	}
	if err := changes.Apply(func(int, int) error { return nil }); err != nil {
		r.Fatal(err)
	}
	return strings.Join(changes.Warnings, "\n"), false
}

func TestWhatCannotBeADisk(t *testing.T) {
	for service, why := range map[string]string{
		"volumes: [{type: volume, source: db, target: /v, volume: {subpath: a}}]": "subpath",
		"volumes: [db:/v], deploy: {mode: global}":                                "several nodes",
	} {
		r := newRig(t, "services: {a: {image: a, "+service+"}}\n")
		_, err := translate(t, r.dir, r.text+"volumes: {db: {x-dc: {disk: 1G}}}")
		if err == nil || !strings.Contains(err.Error(), why) {
			t.Errorf("with the key: got %v, want %q", err, why)
		}
		app := mustTranslate(t, r.dir, r.text+"volumes: {db: {}}")
		app.Disks = new(true)
		said, refused := r.upApp(app)
		if refused || !strings.Contains(said, why) || specOf(t, app.Services[0]).HasDisk() {
			t.Errorf("with the flag: got %q, want a directory and a warning with %q", said, why)
		}
	}
	for _, keys := range []string{"disk: 1M", "disk: much", "disk: true", "disk: ''"} {
		_, err := translate(t, t.TempDir(),
			"services: {a: {image: a, volumes: [db:/v]}}\nvolumes: {db: {x-dc: {"+keys+"}}}")
		if err == nil || !strings.Contains(err.Error(), "volumes.db.x-dc") {
			t.Errorf("%s: got %v", keys, err)
		}
	}
}
