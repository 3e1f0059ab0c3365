package compose

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// A rig has a project's directory, and a plain directory in place of the mount.
type rig struct {
	*testing.T
	dir, text string
	store     *Store
}

func newRig(t *testing.T, text string) *rig {
	mount := t.TempDir()
	store, err := OpenStore(mount, os.Geteuid(), "shop")
	if err = errors.Join(err, os.Mkdir(mount+"/data", 0o755), os.MkdirAll(mount+"/auth/secrets", 0o755)); err != nil {
		t.Fatal(err)
	}
	lock, err := store.LockFile()
	if err != nil {
		t.Fatal(err)
	}
	lock.Close()
	return &rig{t, t.TempDir(), text, store}
}

// up returns the digest of the first service's inputs.
func (r *rig) up() (string, error) {
	app := mustTranslate(r.T, r.dir, r.text)
	if err := r.store.Read(); err != nil {
		return "", err
	}
	changes, err := r.store.Prepare(app, app.Services)
	if err == nil {
		err = changes.Apply(func(int, int) error { return nil })
	}
	return specOf(r.T, app.Services[0]).Env[inputsVariable], err
}

func (r *rig) mustUp() string {
	r.Helper()
	inputs, err := r.up()
	if err != nil {
		r.Fatal(err)
	}
	return inputs
}

func (r *rig) copyOf(name string) string { return filepath.Join(r.store.dir, "files", name) }

// want compares pairs of names and contents with the copies. An empty content is a missing file.
func (r *rig) want(pairs ...string) {
	r.Helper()
	for i := 0; i < len(pairs); i += 2 {
		if got, _ := os.ReadFile(r.copyOf(pairs[i])); string(got) != pairs[i+1] {
			r.Errorf("%s has %q, want %q", pairs[i], got, pairs[i+1])
		}
	}
}

func TestReadOnlyCopiesFollowTheirSource(t *testing.T) {
	r := newRig(t, `services: {a: {image: a, volumes: ["./conf:/conf:ro"]}}`)
	write(t, r.dir+"/conf/a", "1")
	write(t, r.dir+"/conf/d/b", "1")
	if err := errors.Join(os.Symlink("a", r.dir+"/conf/link"), os.Chmod(r.dir+"/conf/a", 0o750)); err != nil {
		t.Fatal(err)
	}
	first := r.mustUp()
	r.want("conf/a", "1", "conf/d/b", "1", "conf/link", "1")
	before, _ := os.Stat(r.copyOf("conf/a"))
	if again := r.mustUp(); again != first {
		t.Error("the digest has changed without the files")
	}
	if after, _ := os.Stat(r.copyOf("conf/a")); !os.SameFile(before, after) || after.Mode() != 0o750 {
		t.Errorf("the file was copied again, or has the mode %v", after.Mode())
	}
	if err := os.RemoveAll(r.dir + "/conf/d"); err != nil {
		t.Fatal(err)
	}
	write(t, r.dir+"/conf/a", "2")
	write(t, r.dir+"/conf/d", "now a file")
	if r.mustUp() == first {
		t.Error("the digest has not changed with the files")
	}
	r.want("conf/link", "2", "conf/d", "now a file")
}

func TestWhatAServiceHasWrittenIsNeverReplaced(t *testing.T) {
	r := newRig(t, `services: {a: {image: a, volumes: ["./data:/data"]}}`)
	for _, name := range []string{"rows", "version", "conf"} {
		write(t, r.dir+"/data/"+name, "seed")
	}
	r.mustUp()
	write(t, r.copyOf("data/rows"), "live")
	write(t, r.dir+"/data/conf", "edited")
	if err := os.Remove(r.dir + "/data/version"); err != nil {
		t.Fatal(err)
	}
	r.mustUp()
	r.want("data/rows", "live", "data/version", "seed", "data/conf", "edited")

	write(t, r.dir+"/data/rows", "from a laptop")
	write(t, r.dir+"/data/conf", "edited again")
	if _, err := r.up(); err == nil || !strings.Contains(err.Error(), "data/rows has changed, and so has its copy") {
		t.Errorf("a conflict gives %v", err)
	}
	if err := os.RemoveAll(r.dir + "/data"); err != nil {
		t.Fatal(err)
	}
	r.mustUp()
	r.want("data/rows", "live", "data/version", "seed", "data/conf", "edited")
}

func TestALinkThatATaskHasMadeLeadsNoCopyAstray(t *testing.T) {
	r, outside := newRig(t, `services: {a: {image: a, volumes: ["./data:/data"]}}`), t.TempDir()
	write(t, r.dir+"/data/d/a", "1")
	r.mustUp()
	if err := errors.Join(os.RemoveAll(r.copyOf("data/d")), os.Symlink(outside, r.copyOf("data/d"))); err != nil {
		t.Fatal(err)
	}
	write(t, r.dir+"/data/d/b", "1")
	_, err := r.up()
	if left, _ := os.ReadDir(outside); err == nil || len(left) > 0 {
		t.Errorf("got %v, and %d files outside of the project", err, len(left))
	}
}

func TestAChangedSecretChangesTheSpec(t *testing.T) {
	r := newRig(t, "services: {a: {image: a, secrets: [key]}}\nsecrets: {key: {file: ./key}}")
	if _, err := r.up(); err == nil || !strings.Contains(err.Error(), "services.a.secrets: shop_key") {
		t.Errorf("a missing file gives %v", err)
	}
	write(t, r.dir+"/key", "one")
	first := r.mustUp()
	if r.mustUp() != first {
		t.Error("the digest has changed without the secret")
	}
	write(t, r.dir+"/key", "two")
	if r.mustUp() == first {
		t.Error("the digest has not changed with the secret")
	}
	if got, _ := os.ReadFile(r.store.SecretFile("shop_key")); string(got) != "two" {
		t.Errorf("the secret is %q", got)
	}
}

func TestAReaderRemovesNothingThatAnotherServiceHasWrittenTo(t *testing.T) {
	r := newRig(t, `services: {db: {image: a, volumes: ["./data:/data"]}}`)
	write(t, r.dir+"/data/version", "seed")
	r.mustUp()
	if err := os.Remove(r.dir + "/data/version"); err != nil {
		t.Fatal(err)
	}
	r.text = `services: {backup: {image: a, volumes: [".:/all:ro"]}}`
	r.mustUp()
	r.want("data/version", "seed")
}

func TestAWriteDuringUpIsNotReplaced(t *testing.T) {
	r := newRig(t, `services: {a: {image: a, volumes: ["./data:/data"]}}`)
	write(t, r.dir+"/data/rows", "seed")
	write(t, r.dir+"/data/open", "seed")
	r.mustUp()
	before, _ := os.Stat(r.copyOf("data/open"))
	write(t, r.dir+"/data/rows", "edited")
	if err := os.Chmod(r.dir+"/data/open", 0o600); err != nil {
		t.Fatal(err)
	}
	app := mustTranslate(t, r.dir, r.text)
	changes, err := r.store.Prepare(app, app.Services)
	if err != nil {
		t.Fatal(err)
	}
	write(t, r.copyOf("data/rows"), "live")
	if err := changes.Apply(func(int, int) error { return nil }); err == nil {
		t.Error("the conflict was not reported")
	}
	r.want("data/rows", "live")
	if after, _ := os.Stat(r.copyOf("data/open")); !os.SameFile(before, after) || after.Mode() != 0o600 {
		t.Errorf("a new mode has replaced the file, or it has the mode %v", after.Mode())
	}
}

func TestWhatHasBecomeExternalIsNotForDownToRemove(t *testing.T) {
	const service = "services: {a: {image: a, secrets: [key], volumes: ['db:/db']}}\n"
	r := newRig(t, service+"secrets: {key: {file: ./key}}\nvolumes: {db: {}}")
	write(t, r.dir+"/key", "one")
	r.mustUp()
	write(t, r.store.Local(r.store.Volumes[0])+"/rows", "live")
	r.text = service + "secrets: {key: {external: true, name: shop_key}}\n" +
		"volumes: {db: {external: true, name: shop_db}}"
	if r.mustUp(); len(r.store.Volumes)+len(r.store.Secrets) > 0 {
		t.Errorf("the project still has %q and %q", r.store.Volumes, r.store.Secrets)
	}
}
