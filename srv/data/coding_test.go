package data_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	srvdata "missingos/srv/data"
	"missingos/srv/data/datatest"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dcpb"
	"missingos/storage/command"
	"missingos/storage/machine/data"
)

func TestABlockChangesItsCodeAndLeavesNothingBehind(t *testing.T) {
	withCodingRig(t, 7, func(r *codingRig) {
		for _, name := range []string{"4+2", "3+2", "off", "2+2"} {
			r.code(name)
			if err := r.Client(2).SyncBlocks(as(r.t, 2), r.ino, []file.Location{r.written}); err != nil {
				r.t.Fatalf("fsync with %s: %v", name, err)
			}
			for _, n := range r.Nodes() {
				if gone, err := r.Blocks(n).CollectOrphans(as(r.t, n), r.Client(n), 0); gone != 0 || err != nil {
					r.t.Fatalf("%s has collected %d records of %s: %v", n, gone, name, err)
				}
			}
		}
		r.write(noise(2, len(r.want)))
		r.settle("2+2")
	})
}

func TestACodedBlockIsReadWhileTwoNodesAreDownOrSilent(t *testing.T) {
	withCodingRig(t, 7, func(r *codingRig) {
		r.code("4+2")
		before, remote := r.entries(), r.remote()
		for i, a := range remote {
			for _, b := range remote[:i] {
				r.Cut(a.Node, true)
				r.Stall(b.Node, true)
				r.check()
				r.Cut(a.Node, false)
				r.Stall(b.Node, false)
				time.Sleep(6 * time.Second) // until they are no suspects
			}
		}
		if !slices.Equal(r.entries(), before) {
			r.t.Error("a piece was rebuilt for a node that was not dead")
		}
		for _, h := range remote[:3] {
			r.Cut(h.Node, true)
		}
		if _, err := read(r.t, r.Cluster, 1, r.ino); !errors.Is(err, dc.Unavailable) {
			r.t.Errorf("with three nodes down: %v", err)
		}
	})
}

func TestPiecesOfDeadNodesAndLostDisksAreRebuilt(t *testing.T) {
	withCodingRig(t, 8, func(r *codingRig) {
		r.code("4+2")
		dead := r.remote()
		r.kill(dead[0].Node)
		r.kill(dead[4].Node)
		r.settle("4+2", dead[0].Node, dead[4].Node)
		for _, h := range r.remote()[2:4] {
			err := r.Store(h.Node).Delete([]file.BlockID{h.Record(r.written.Block)})
			if err = errors.Join(err, r.Client(h.Node).ReportLoss(as(r.t, h.Node))); err != nil {
				r.t.Fatal(err)
			}
		}
		r.settle("4+2", dead[0].Node, dead[4].Node)
	})
}

func TestADamagedPieceIsNeverUsedToBuildAnother(t *testing.T) {
	withCodingRig(t, 7, func(r *codingRig) {
		r.code("4+2")
		h := r.remote()
		r.falsify(h[0])
		r.Cut(h[1].Node, true)
		r.kill(h[2].Node) // the four that answer include the damaged one
		time.Sleep(5 * time.Second)
		if !slices.Contains(r.entries(), h[2].Entry()) {
			r.t.Fatal("a piece was built from three good ones")
		}
		if _, err := read(r.t, r.Cluster, 1, r.ino); err == nil {
			r.t.Fatal("the block was read from three good pieces")
		}
		r.Cut(h[1].Node, false)
		r.settle("4+2", h[2].Node)
	})
}

// A conversion takes one call to the node that codes, and one to each new holder.
func TestAFailureAtAnyStepOfAConversionLosesAndLeaksNothing(t *testing.T) {
	var left atomic.Int32
	var fault atomic.Pointer[func()]
	between := datatest.Through(func(ctx context.Context, q any, deliver func(context.Context) error) error {
		err := deliver(ctx)
		if _, fetch := q.(*dcpb.BlockFetchRequest); fetch && left.Add(-1) == 0 {
			(*fault.Load())()
			return dc.Errorf(dc.Unavailable, "", "", "the answer is lost")
		}
		return err
	})
	withCodingRig(t, 6, func(r *codingRig) {
		fault.Store(new(func() {}))
		for step := range int32(4) {
			for _, name := range []string{"2+2", "off"} {
				left.Store(step + 1)
				if r.code(name); left.Load() > 0 {
					r.t.Fatalf("step %d was not reached", step)
				}
			}
		}
		// A leader that ends orders no deletion, so the nodes must find the pieces themselves.
		fault.Store(new(func() {
			go func() { r.Meta.Resign(); r.Meta.Lead() }()
			time.Sleep(time.Second)
		}))
		left.Store(3)
		r.set("3+2", 0)
		time.Sleep(5 * time.Second)
		r.set("off", 0)
		time.Sleep(file.KeepFetched + time.Second)
		for _, n := range r.Nodes() {
			if _, err := r.Blocks(n).CollectOrphans(as(r.t, n), r.Client(n), file.OrphanAge); err != nil {
				r.t.Fatal(err)
			}
		}
		r.settle("off")
	}, between)
}

func TestCopiesStayUntilEveryPieceIsOnDisk(t *testing.T) {
	withCodingRig(t, 6, func(r *codingRig) {
		r.Say(6, srvdata.Member{Up: true, HasStore: true, Store: file.Store{Free: dc.GiB}})
		r.Cut(6, true)
		r.set("4+2", 0)
		time.Sleep(5 * time.Second)
		if !isOn(r.t, r.Cluster, r.written.Block, 3) {
			r.t.Fatalf("the block is on %v", r.entries())
		}
		r.Cut(6, false)
		r.settle("4+2")
	})
}

func TestPiecesRespectZonesAlsoInADrain(t *testing.T) {
	withCodingRig(t, 8, func(r *codingRig) {
		label := func(zones string) {
			for i, n := range r.Nodes() {
				r.Say(n, srvdata.Member{Up: true, Zone: zones[i : i+1]})
			}
		}
		label("aaaabbbb")
		err := r.configure(file.Settings{Coding: file.NewCoding(codeOf("4+2"), 0)})
		if !errors.Is(err, dc.Invalid) || !strings.Contains(err.Error(), "zones can take only 4") {
			r.t.Fatalf("with two zones: %v", err)
		}
		// The second labels make the first placement wrong.
		for _, zones := range []string{"aaaabbcc", "bbccaaaa"} {
			label(zones)
			r.code("4+2")
			wait(r.t, "two pieces in zone a of "+zones, func() bool {
				inA := func(e dc.NodeID) bool { return zones[file.HolderOf(e).Node-1] == 'a' }
				return len(slices.DeleteFunc(r.entries(), inA)) == 4
			})
		}
		for _, h := range r.remote() {
			if h.Node > 4 {
				r.Say(h.Node, srvdata.Member{Up: true, Zone: "a", Drain: true})
				r.settle("4+2", h.Node)
				break
			}
		}
		r.Say(2, srvdata.Member{Up: true, Zone: "b", Drain: true})
		r.awaitStatus("the drain is stuck", func(s *dcpb.DataCodeStatus) bool { return s.Stuck == 1 && s.Crowded == 0 })
	})
}

func TestAClusterThatHasShrunkSaysSoAndCanTakeASmallerCode(t *testing.T) {
	withCodingRig(t, 6, func(r *codingRig) {
		r.code("4+2")
		r.kill(6)
		r.awaitStatus("a piece is lacking", func(s *dcpb.DataCodeStatus) bool {
			return s.Short == 1 && slices.Equal(s.Spare, []uint64{0, 1, 0}) &&
				strings.Contains(s.Obstacle, "needs 6 nodes")
		})
		for unusable, lost := range map[uint64]bool{0: false, 5: true} {
			q := &dcpb.DataLastCopyRequest{Header: datatest.Header(datatest.Group, 1), Node: 2}
			q.Unusable = []uint64{unusable, 6}
			if out, err := r.Service.LastCopy(r.t.Context(), q); err != nil || !out.Done || lost != (out.Block != "") {
				r.t.Errorf("removing n2 without %v: %v, %v", q.Unusable, out, err)
			}
		}
		r.set("3+2", file.DefaultCodeAge)
		r.settle("3+2", 6)
	})
}

func TestADrainIsStuckWhileTheNewCodeDoesNotFitEither(t *testing.T) {
	withCodingRig(t, 6, func(r *codingRig) {
		r.code("4+2")
		r.Say(6, srvdata.Member{Up: true, Drain: true})
		r.Say(5, srvdata.Member{}) // down, but not for long enough to be given up
		stuck := func(s *dcpb.DataCodeStatus) bool { return s.Stuck == 1 }
		r.awaitStatus("the drain is stuck", stuck)
		r.set("3+2", 0)
		r.Say(5, srvdata.Member{Up: true, Drain: true})
		r.awaitStatus("the new code has no room", func(s *dcpb.DataCodeStatus) bool {
			return s.Code == "3+2" && s.WaitingBytes > 0 && strings.Contains(s.Obstacle, "needs 5 nodes")
		})
		r.awaitStatus("the drain is still stuck", stuck)
		r.Say(5, srvdata.Member{Up: true})
		r.settle("3+2", 6)
	})
}

func TestBlocksWaitForTheirAgeAndForBackups(t *testing.T) {
	withCodingRig(t, 4, func(r *codingRig) {
		var backup atomic.Bool
		for _, n := range r.Nodes() {
			r.Blocks(n).SetRetain(func(file.BlockID) bool { return backup.Load() })
		}
		r.set("2+2", 10*time.Second)
		r.settle("2+2") // the file's time is long ago
		r.write(r.want)
		time.Sleep(9 * time.Second)
		r.awaitStatus("it is young", func(s *dcpb.DataCodeStatus) bool { return s.YoungBytes > 0 })
		backup.Store(true)
		r.awaitStatus("it waits", func(s *dcpb.DataCodeStatus) bool { return strings.Contains(s.Obstacle, "backup") })
		backup.Store(false)
		r.settle("2+2")
	})
}

func TestSomeBlocksKeepTheirCopies(t *testing.T) {
	type status = dcpb.DataCodeStatus
	for name, c := range map[string]struct {
		cause   func(*codingRig) error
		counted func(*status) uint64
	}{
		"small": {func(r *codingRig) error {
			r.write(r.want[:file.MinCodedBytes-1])
			return nil
		}, (*status).GetSmallBytes},
		"replicas": {
			func(r *codingRig) error { return r.configure(file.Settings{Replicas: 4}) }, (*status).GetReplicasBytes,
		},
		"compressed": {func(r *codingRig) error {
			var text []byte
			for _, b := range r.want[:len(r.want)/16] {
				text = fmt.Appendln(text, bytes.Repeat([]byte{b % 8}, 8+int(b%8)))
			}
			r.write(text)
			return nil
		}, (*status).GetCompressedBytes},
		"shared": {(*codingRig).cloneWithoutCode, (*status).GetSharedBytes},
	} {
		t.Run(name, func(t *testing.T) {
			withCodingRig(t, 6, func(r *codingRig) {
				r.code("4+2")
				if err := c.cause(r); err != nil {
					r.t.Fatal(err)
				}
				r.awaitStatus("it is counted", func(s *status) bool { return c.counted(s) == uint64(len(r.want)) })
				if r.check(); file.Coded(r.entries()) {
					r.t.Error("the block is coded")
				}
			}, datatest.Compressed())
		})
	}
}

func (r *codingRig) cloneWithoutCode() error {
	d, ctx := r.Client(1), as(r.t, 1)
	dir, _, _ := d.Make(ctx, file.Make{Dir: file.Root, Name: "hot", Mode: file.Dir | 0o755})
	off := d.Configure(ctx, dir.Ino, file.Settings{Coding: file.CodingOff})
	clone, _, _ := d.Make(ctx, file.Make{Dir: dir.Ino, Name: "clone", Mode: file.Regular | 0o644})
	op := &command.DataClone{From: uint64(r.ino), To: uint64(clone.Ino), Len: int64(len(r.want))}
	r.propose(&command.DataCommand{Op: &command.DataCommand_Clone{Clone: op}})
	return off
}

func TestACloneDoesNotMakeItsOriginalLessSafe(t *testing.T) {
	withCodingRig(t, 9, func(r *codingRig) {
		r.code("6+3")
		if err := r.cloneWithoutCode(); err != nil {
			r.t.Fatal(err)
		}
		time.Sleep(3 * time.Second)
		r.settle("6+3")
	})
}

func TestAReaderHearsOnceThatItsExtentsAreOutdated(t *testing.T) {
	withCodingRig(t, 4, func(r *codingRig) {
		r.code("2+2")
		outdated := func(entries []dc.NodeID) bool {
			return r.Client(1).Outdated(file.Extent{Block: r.written.Block, Nodes: entries})
		}
		got := []bool{outdated(r.entries()), outdated(r.written.Nodes), outdated(r.written.Nodes)}
		if !slices.Equal(got, []bool{false, true, false}) {
			r.t.Errorf("for the pieces, the copies, and the copies again: %v", got)
		}
	})
}

func (r *codingRig) propose(c *command.DataCommand) {
	c.Version, c.Caller = data.Version, &command.DataCaller{}
	if _, err := r.Meta.Propose(r.t.Context(), r.Meta.NewID(), command.Append(nil, c)); err != nil {
		r.t.Fatal(err)
	}
}

// A slot that arrives after a split adds its list of a shared block to the row.
func TestAMergedRowIsReducedToOneStripe(t *testing.T) {
	withCodingRig(t, 6, func(r *codingRig) {
		r.code("4+2")
		for _, name := range []string{"off", "4+2", "2+2"} {
			brought := []dc.NodeID{1, 2, 3}
			if code := codeOf(name); code != 0 {
				brought = nil
				for i := range code.Pieces() {
					h := file.Holder{Node: dc.NodeID(6 - i), Code: code, Index: i, BlockBytes: len(r.want)}
					brought = append(brought, h.Entry())
				}
			}
			own := r.entries()
			f := file.Fetch{Block: r.written.Block, Bytes: len(r.want), From: own, Deliver: brought}
			if each, err := r.Client(1).FetchBlocks(as(r.t, 1), 1, []file.Fetch{f}); err != nil || each[0] != nil {
				r.t.Fatal(each, err)
			}
			merged := slices.Compact(slices.Sorted(slices.Values(slices.Concat(own, brought))))
			move := &command.DataMove{
				Block: f.Block.Bytes(), Was: dc.ConvertIDs[uint64](own), Now: dc.ConvertIDs[uint64](merged),
			}
			op := &command.DataRelocate{Moves: []*command.DataMove{move}, UntilMs: r.Meta.Clock() + 1000}
			r.propose(&command.DataCommand{Op: &command.DataCommand_Relocate{Relocate: op}})
			r.awaitStatus("a scan", func(*dcpb.DataCodeStatus) bool { return len(r.entries()) == 6 })
			r.settle("4+2")
		}
	})
}

func TestAWorkerCannotShiftItsReadWithAFalseLength(t *testing.T) {
	withCodingRig(t, 4, func(r *codingRig) {
		r.code("2+2")
		const off = 900_000
		for _, length := range []int{len(r.want), len(r.want) - 100_000, dc.MaxBlockBytes} {
			q := &dcpb.BlockReadRequest{Block: r.written.Block.Bytes(), Off: off, Len: 10}
			for _, e := range r.entries() {
				h := file.HolderOf(e)
				h.BlockBytes = length
				q.Pieces = append(q.Pieces, uint64(h.Entry()))
			}
			out, err := r.Blocks(1).Read(r.t.Context(), q)
			honest := length == len(r.want)
			if honest != (err == nil) || honest && !bytes.Equal(out.Data, r.want[off:off+10]) {
				r.t.Errorf("with a length of %d: %v, %v", length, out, err)
			}
		}
	})
}

// After dc.Unavailable, the worker would avoid a member that is healthy.
func TestAMemberThatCannotDecodeTellsAWorkerToTryAgain(t *testing.T) {
	withCodingRig(t, 4, func(r *codingRig) {
		r.code("2+2")
		q := &dcpb.BlockReadRequest{
			Block: r.written.Block.Bytes(), Off: 100_000, Len: 900_000, Pieces: dc.ConvertIDs[uint64](r.entries()),
		}
		for _, h := range r.remote() {
			r.Cut(h.Node, true)
		}
		if _, err := r.Blocks(1).Read(r.t.Context(), q); dc.KindOf(err) != dc.Again {
			r.t.Errorf("with one piece of four: %v", err)
		}
	})
}

func TestTwoGroupsThatShareABlockConvertItIndependently(t *testing.T) {
	unspread(t, func(x tree) {
		x.run("mkdir d", "create d/a", "create b")
		l := write(x.t, x.c, 4, x.ino("d/a"), 0, codedContent)
		_, _, err := x.d.Clone(x.ctx(), file.Clone{From: x.ino("d/a"), To: x.ino("b"), Len: int64(l.Bytes)})
		x.must(err)
		wantEntries := func(want int) {
			wait(x.t, fmt.Sprint(want, " entries"), func() bool { return len(holders(x.t, x.c, l.Block)) == want })
			time.Sleep(2 * time.Second)
			x.collect()
			readsAs(x.t, x.c, x.ino("d/a"), codedContent)
			readsAs(x.t, x.c, x.ino("b"), codedContent)
		}
		x.must(x.d.Configure(x.ctx(), file.Root, file.Settings{Coding: file.NewCoding(codeOf("2+2"), 0)}))
		wantEntries(4)
		slot := x.splitOff(0, 2, 1)
		wantEntries(4 + 4)
		x.must(x.d.Configure(x.ctx(), x.ino("d"), file.Settings{Coding: file.CodingOff}))
		wantEntries(4 + 3)
		x.must(x.d.Move(x.ctx(), slot, 0))
		wantEntries(3)
	}, datatest.Care(-1))
}

func TestACodeIsRefusedUntilTheUpgradeIsFinalized(t *testing.T) {
	var formats dc.Formats
	withCodingRig(t, 4, func(r *codingRig) {
		s := file.Settings{Coding: file.NewCoding(codeOf("2+2"), 0)}
		q := &dcpb.DataConfigureRequest{
			Header: datatest.Header(datatest.Group, 1), Ino: uint64(file.Root), Settings: dcpb.NewDataSettings(s),
		}
		_, direct := r.Service.Configure(r.t.Context(), q)
		if err := r.configure(s); !errors.Is(err, dc.Unsupported) || !errors.Is(direct, dc.Unsupported) {
			r.t.Errorf("the client says %v, and the leader %v", err, direct)
		}
	}, datatest.Formats(formats.With(dc.Format014, func() error { return dc.Unsupported })))
}
