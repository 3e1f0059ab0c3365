package caller

import (
	"context"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"
)

// fakeProc replaces /proc by files with these contents.
func fakeProc(t *testing.T, files map[string]string) {
	dir := t.TempDir()
	for name, content := range files {
		name = filepath.Join(dir, name)
		must(t, os.MkdirAll(filepath.Dir(name), 0o755))
		must(t, os.WriteFile(name, []byte(content), 0o644))
	}
	t.Cleanup(Fake(dir))
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func check[T comparable](t *testing.T, what string, got, want T) {
	t.Helper()
	if got != want {
		t.Errorf("%s: got %v, want %v", what, got, want)
	}
}

func TestAThreadThatCannotBeSeenIsUnknown(t *testing.T) {
	for _, thread := range []uint32{0, 1 << 23} { // of another pid namespace, and above all ids
		status := StatusOf(thread)
		_, open := OpenPath(thread, 1, func(string) bool { return true })
		for question, got := range map[string]Answer{
			"SingleThreaded":  status.SingleThreaded(),
			"NoNewPrivileges": status.NoNewPrivileges(),
			"Running":         Running(thread),
			"Exiting":         Exiting(thread),
			"Killed":          Killed(thread),
			"Stopping":        Stopping(thread),
			"DescendsFrom":    DescendsFrom(thread, 1),
			"HasOwnChildren":  HasOwnChildren(thread),
			"SendsToPipe":     SendsToPipe(thread),
			"HasDescriptor":   HasDescriptor(t.Context(), thread, func(Descriptor) bool { return true }),
			"OpenPath":        open,
			"MapsShared":      MapsShared(t.Context(), thread, 1, false, NoLimit),
		} {
			check(t, question, got, Unknown)
		}
		known := map[string]bool{"Visible": Visible(thread), "CallOf": CallOf(thread) != nil}
		_, _, known["Process"] = status.Process()
		_, _, known["FileIDs"] = status.FileIDs()
		_, known["InnerID"] = status.InnerID()
		_, known["Capabilities"] = status.Capabilities()
		_, known["Signals"] = status.Signals()
		_, known["Started"] = Started(thread)
		_, known["SleepsIn"] = SleepsIn(thread, thread)
		_, known["Program"] = Program(thread)
		_, known["DescriptorOf"] = DescriptorOf(thread, 1)
		_, known["Mounts"] = Mounts(thread)
		for question, got := range known {
			check(t, question+" is known", got, false)
		}
	}
}

func TestASearchThatTakesTooLongIsUnknown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		stuck := make(chan bool)
		defer close(stuck)
		check(t, "found", Search(time.Second, func(context.Context) bool { return true }), Yes)
		check(t, "not found", Search(time.Second, func(context.Context) bool { return false }), No)
		check(t, "blocked", Search(time.Second, func(context.Context) bool { return <-stuck }), Unknown)
		check(t, "stopped", Search(time.Second, func(ctx context.Context) bool {
			<-ctx.Done()
			return false
		}), Unknown)
	})
}
