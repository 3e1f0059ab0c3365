package data_test

import (
	"errors"
	"strconv"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"missingos/srv/data"
	"missingos/srv/data/datatest"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dcpb"
	"missingos/storage"
	"missingos/storage/command"
)

func TestTheNextLeaderFinishesTheRemovalOfATree(t *testing.T) {
	c := datatest.New(t, 3, datatest.Grace(100*time.Millisecond))
	d, ctx := c.Client(1), as(t, 1)
	top, _, err := d.Make(ctx, file.Make{Dir: file.Root, Name: "top", Mode: file.Dir | 0o755})
	var last file.Attr
	for i := 0; err == nil && i < 3*file.PruneNames; i++ {
		last, _, err = d.Make(ctx, file.Make{Dir: top.Ino, Name: strconv.Itoa(i), Mode: file.Regular | 0o644})
	}
	if err != nil {
		t.Fatal(err)
	}
	write(t, c, 1, last.Ino, 0, []byte("in a block"))
	if _, err := d.RemoveTree(ctx, file.Root, "top"); err != nil {
		t.Fatal(err)
	}
	c.Meta.Resign()
	c.Meta.Lead()
	wait(t, "nothing is left", func() bool {
		space, err := d.Space(ctx)
		return err == nil && space.Inodes == 1 && c.Store(2).Stats().Blocks == 0
	})
}

func TestTreesAreNotRemovedWhileANodeIsOld(t *testing.T) {
	s := data.New(data.Config{Trees: func() error { return dc.Errorf(dc.Unsupported, "", "", "") }})
	h := alone(t, s, s.Kind())
	if _, err := s.RemoveTree(t.Context(), &dcpb.DataUnlinkRequest{Header: h, Parent: uint64(file.Root), Name: []byte("x")}); !errors.Is(err, dc.Unsupported) {
		t.Errorf("got %v, want %v", err, dc.Unsupported)
	}
}

// slowPruner is a machine whose every prune takes a while and leaves all as it is. It tells when each began.
type slowPruner struct {
	storage.Machine
	takes time.Duration
	began chan time.Time
}

func (m slowPruner) Apply(tx storage.Tx, body []byte) ([]byte, error) {
	var c command.DataCommand
	if proto.Unmarshal(body, &c) != nil || c.GetPrune() == nil {
		return m.Machine.Apply(tx, body)
	}
	select {
	case m.began <- time.Now():
	default:
	}
	time.Sleep(m.takes)
	return nil, nil
}

func TestPruningLeavesHalfOfTheTimeToOthers(t *testing.T) {
	s := data.New(data.Config{})
	kind := s.Kind()
	m := slowPruner{kind.Machine(), 50 * time.Millisecond, make(chan time.Time, 4)}
	kind.Machine = func() storage.Machine { return m }
	h := alone(t, s, kind)
	top, err := s.Make(t.Context(), &dcpb.DataMakeRequest{Header: h, Parent: uint64(file.Root), Name: []byte("top"), Mode: file.Dir | 0o755})
	if err == nil {
		_, err = s.Make(t.Context(), &dcpb.DataMakeRequest{Header: h, Parent: top.Attr.Ino, Name: []byte("f"), Mode: file.Regular})
	}
	if err == nil {
		_, err = s.RemoveTree(t.Context(), &dcpb.DataUnlinkRequest{Header: h, Parent: uint64(file.Root), Name: []byte("top")})
	}
	if err != nil {
		t.Fatal(err)
	}
	wait(t, "it prunes", func() bool { return len(m.began) == cap(m.began) })
	last := <-m.began
	for range cap(m.began) - 1 {
		next := <-m.began
		if apart := next.Sub(last); apart < 2*m.takes {
			t.Errorf("commands of %v begin %v apart", m.takes, apart)
		}
		last = next
	}
}
