package handover

import (
	"bytes"
	"testing"

	"github.com/google/go-cmp/cmp"
	"golang.org/x/sys/unix"

	"missingos/srv/dc/chans"
)

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func TestAValueIsTakenOnce(t *testing.T) {
	left, _ := New()
	if err := Put(left, "a", []string{`\ufffd`, "\ufffd"}); err != nil {
		t.Fatal(err)
	}
	if err := Put(left, "b", "\\\xff"); err == nil {
		t.Error("a string that JSON would change was accepted")
	}
	s, _ := New()
	if err := s.Decode(must(left.Encode())); err != nil {
		t.Fatal(err)
	}
	if got, ok := Take[[]string](s, "a"); !ok || !cmp.Equal(got, []string{`\ufffd`, "\ufffd"}) {
		t.Errorf("got %q, %v", got, ok)
	}
	if _, ok := Take[[]string](s, "a"); ok {
		t.Error("it was taken twice")
	}
}

func TestSettlingWaitsForAllAndClosesWhatIsLeft(t *testing.T) {
	s, started := New()
	var pipe [2]int
	if err := unix.Pipe2(pipe[:], unix.O_CLOEXEC|unix.O_NONBLOCK); err != nil {
		t.Fatal(err)
	}
	defer unix.Close(pipe[0])
	s.PutDescriptor("unclaimed", pipe[1])
	done := s.Resuming()
	if started(); chans.Closed(s.Settled()) {
		t.Fatal("it is settled while something resumes")
	}
	if done(); !chans.Closed(s.Settled()) {
		t.Fatal("it is not settled")
	}
	if n, err := unix.Read(pipe[0], make([]byte, 1)); n != 0 || err != nil {
		t.Errorf("the descriptor is still open: %d, %v", n, err)
	}
	s.Resuming()() // a task that starts later
}

func TestATableOutlivesItsProcess(t *testing.T) {
	table := must(NewTable())
	reopen := func() {
		fd := must(unix.Dup(table.Descriptor()))
		_ = table.Close()
		table = must(OpenTable(fd))
	}
	defer func() { _ = table.Close() }()
	a, b := table.Section("a"), table.Section("b")
	a.Put(1, []byte("a longer first version"))
	a.Put(1, []byte("one"))
	a.Put(2, []byte("removed"))
	a.Put(3, []byte("replaced by one that does not fit"))
	b.Put(1, []byte("of b"))
	table.Section("unclaimed").Put(1, []byte("x"))
	a.Remove(2)
	a.Put(3, make([]byte, slotBytes))
	b.SetOwner("c")
	reopen()
	for owner, want := range map[string]map[uint64][]byte{"a": {1: []byte("one")}, "b": {}, "c": {1: []byte("of b")}} {
		if diff := cmp.Diff(table.Section(owner).All(), want); diff != "" {
			t.Errorf("%s: %s", owner, diff)
		}
	}
	table.DropUnclaimed()
	reopen()
	if got := table.Section("unclaimed").All(); len(got) > 0 || len(table.Section("a").All()) != 1 {
		t.Errorf("got %v of the unclaimed owner, or nothing of a claimed one", got)
	}
}

func FuzzParseSlot(f *testing.F) {
	f.Add(formatSlot("owner", 7, []byte("text")))
	f.Add(make([]byte, slotHeaderBytes))
	f.Fuzz(func(t *testing.T, slot []byte) {
		if owner, id, text, ok := parseSlot(slot); ok && !bytes.HasPrefix(slot, formatSlot(owner, id, text)) {
			t.Errorf("got %q, %d, %q", owner, id, text)
		}
	})
}
