package data_test

import (
	"bytes"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	srvdata "missingos/srv/data"
	"missingos/srv/data/datatest"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dcpb"
)

// A codingRig is a cluster in virtual time with one file of one block, whose length is a multiple of nothing.
type codingRig struct {
	*datatest.Cluster
	t       *testing.T
	ino     file.Ino
	written file.Location
	want    []byte
}

var codedContent = noise(67, file.MinCodedBytes+70_001)

func withCodingRig(t *testing.T, nodes int, test func(*codingRig), opts ...datatest.Option) {
	synctest.Test(t, func(t *testing.T) {
		r := &codingRig{Cluster: datatest.New(t, nodes, append(opts, datatest.Care(-1))...), t: t}
		r.ino = create(t, r.Cluster, "f").Ino
		r.write(codedContent)
		test(r)
	})
}

func (r *codingRig) write(content []byte) {
	r.want, r.written = content, write(r.t, r.Cluster, 1, r.ino, 0, content)
}

func codeOf(name string) file.Code {
	code, _ := file.ParseCode(name) // 0 for off
	return code
}

func (r *codingRig) configure(s file.Settings) error {
	return r.Client(1).Configure(as(r.t, 1), file.Root, s)
}

func (r *codingRig) set(name string, after time.Duration) {
	r.t.Helper()
	coding := file.NewCoding(codeOf(name), after)
	if name == "off" {
		coding = file.CodingOff
	}
	if err := r.configure(file.Settings{Coding: coding}); err != nil {
		r.t.Fatal(err)
	}
}

func (r *codingRig) code(name string) {
	r.t.Helper()
	r.set(name, 0)
	r.settle(name)
}

func (r *codingRig) entries() []dc.NodeID { return holders(r.t, r.Cluster, r.written.Block) }

// remote lists the holders in the order of their pieces, without node 1, which has the metadata.
func (r *codingRig) remote() (all []file.Holder) {
	for _, e := range r.entries() {
		if h := file.HolderOf(e); h.Node != 1 {
			all = append(all, h)
		}
	}
	slices.SortFunc(all, func(a, b file.Holder) int { return a.Index - b.Index })
	return all
}

// settle waits until the block has all its pieces or copies intact, on nodes that are not absent, and those store
// nothing else.
func (r *codingRig) settle(name string, absent ...dc.NodeID) {
	r.t.Helper()
	code := codeOf(name)
	wait(r.t, "the block has the form "+name, func() bool {
		time.Sleep(200 * time.Millisecond)
		entries, stored := r.entries(), 0
		for _, n := range r.Nodes() {
			if !slices.Contains(absent, n) {
				stored += len(r.Store(n).Blocks())
			}
		}
		wrong := func(e dc.NodeID) bool {
			h := file.HolderOf(e)
			if h.Code != code || slices.Contains(absent, h.Node) {
				return true
			}
			each, err := r.Client(1).VerifyBlocks(as(r.t, 1), h.Node, []file.BlockID{h.Record(r.written.Block)})
			return err != nil || each[0] != nil
		}
		return stored == len(entries) && stored == max(code.Pieces(), file.Replicas) &&
			file.Spare(entries) == max(code.Parity(), 2) && !slices.ContainsFunc(entries, wrong)
	})
	r.check()
}

// check reads the whole block, and parts that span pieces and its end, as one who still knows the first copies.
func (r *codingRig) check() {
	r.t.Helper()
	for _, part := range [][2]int{{0, len(r.want)}, {70_000, 700_001}, {len(r.want) - 5, 100}, {len(r.want), 1}} {
		got := make([]byte, part[1])
		n, err := r.Client(1).ReadBlock(as(r.t, 1), r.ino, r.written.Block, r.written.Nodes, int64(part[0]), got)
		if want := r.want[part[0]:min(part[0]+part[1], len(r.want))]; err != nil || !bytes.Equal(got[:n], want) {
			r.t.Fatalf("reading %d bytes at %d gave %d, or wrong ones: %v", part[1], part[0], n, err)
		}
	}
}

func (r *codingRig) kill(n dc.NodeID) {
	r.Cut(n, true)
	r.Say(n, srvdata.Member{Dead: true})
}

// awaitStatus waits for something in the status of any code.
func (r *codingRig) awaitStatus(what string, is func(*dcpb.DataCodeStatus) bool) {
	r.t.Helper()
	wait(r.t, what, func() bool {
		care, err := r.Client(1).Care(as(r.t, 1))
		return err == nil && slices.ContainsFunc(care.Codes, is)
	})
}

// falsify changes a byte of a piece, and gives it checksums that the store accepts.
func (r *codingRig) falsify(h file.Holder) {
	id, piece := h.Record(r.written.Block), make([]byte, dc.MaxBlockBytes)
	n, err := r.Store(h.Node).Read(id, 0, piece)
	if piece[n/2] ^= 1; err != nil || r.Store(h.Node).Replace(id, 0, piece[:n]) != nil {
		r.t.Fatal("cannot change the piece", err)
	}
}
