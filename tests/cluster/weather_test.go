package cluster

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"missingos/srv/client"
	"missingos/srv/data"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dcpb"
	"missingos/srv/node"
)

const (
	pageBytes = 4096
	dbPages   = 512
)

// stamped gives n bytes that begin with a number and follow from it.
func stamped(number uint64, n int) []byte {
	b := make([]byte, n)
	_, _ = rand.NewChaCha8([32]byte{byte(number), byte(number >> 8), byte(number >> 16)}).Read(b)
	binary.BigEndian.PutUint64(b, number)
	return b
}

func lengthOf(number uint64) int { return []int{100, 20_000, 300_000, 5 << 20}[number*7%31%4] }

// A fileWriter overwrites pages of one file and replaces another, through one node, and knows what each may hold: the last number that was acknowledged, or a later one.
type fileWriter struct {
	dir          string
	last         uint64
	pages        [dbPages]uint64
	replaced     uint64
	done, failed atomic.Int64
}

func (w *fileWriter) run(ctx context.Context) {
	for ; ctx.Err() == nil; time.Sleep(20 * time.Millisecond) {
		step := w.overwrite
		if w.last++; w.last%4 == 0 {
			step = w.replace
		}
		if step() == nil {
			w.done.Add(1)
		} else {
			w.failed.Add(1)
		}
	}
}

func (w *fileWriter) overwrite() error {
	f, err := os.OpenFile(w.dir+"/db", os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	pages := rand.Perm(dbPages)[:40]
	for _, p := range pages {
		_, failed := f.WriteAt(stamped(w.last, pageBytes), int64(p)*pageBytes)
		err = errors.Join(err, failed)
	}
	if err := errors.Join(err, f.Sync(), f.Close()); err != nil {
		return err
	}
	for _, p := range pages {
		w.pages[p] = w.last
	}
	return nil
}

func (w *fileWriter) replace() error {
	temp := fmt.Sprint(w.dir, "/temp", w.last)
	err := os.WriteFile(temp, stamped(w.last, lengthOf(w.last)), 0o644)
	if err == nil {
		err = os.Rename(temp, w.dir+"/current")
	}
	if err == nil {
		w.replaced = w.last
	}
	return err
}

func (w *fileWriter) check(t *testing.T, dir string) {
	t.Helper()
	holds := func(what string, got []byte, least uint64, length func(uint64) int) {
		n := binary.BigEndian.Uint64(append(bytes.Clone(got), make([]byte, 8)...))
		if n < least || n > w.last || !bytes.Equal(got, stamped(n, length(n))) {
			t.Fatalf("%s: %s has %d bytes that say they are write %d; write %d was acknowledged", dir, what, len(got), n, least)
		}
	}
	db, err := os.ReadFile(dir + "/db")
	current, err2 := os.ReadFile(dir + "/current")
	if err := errors.Join(err, err2); err != nil || len(db) != dbPages*pageBytes {
		t.Fatalf("%s: %d bytes, %v", dir, len(db), err)
	}
	for p, least := range w.pages {
		holds(fmt.Sprint("page ", p), db[p*pageBytes:][:pageBytes], least, func(uint64) int { return pageBytes })
	}
	holds("current", current, w.replaced, lengthOf)
}

func until(t *testing.T, what string, ok func() bool) {
	t.Helper()
	for deadline := time.Now().Add(patience); !ok(); time.Sleep(20 * time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatalf("waited %v in vain until %s", patience, what)
		}
	}
}

// Every node writes and holds blocks, and the leader compacts, so a fault meets all of that in whatever phase it is. With DC_LONG there are sixty faults.
func TestFilesAreWholeAndNoBlockLeaksWhateverFails(t *testing.T) {
	if testing.Short() {
		t.Skip("takes more than 15 seconds")
	}
	t.Parallel()
	const nodes = 4
	option, root := mounted(t)
	c := Start(t, nodes, option, Configure(func(cfg *node.Config) { cfg.RepairRate, cfg.ReserveBytes = -1, dc.MiB }))
	ctx, stop := context.WithCancel(t.Context())
	var writing sync.WaitGroup
	defer writing.Wait()
	defer stop()
	writers := map[int]*fileWriter{}
	for i := 1; i <= nodes; i++ {
		w := &fileWriter{dir: filepath.Join(root(i), fmt.Sprint(i))}
		if err := errors.Join(os.Mkdir(w.dir, 0o755), os.WriteFile(w.dir+"/db", bytes.Repeat(stamped(0, pageBytes), dbPages), 0o644), w.replace()); err != nil {
			t.Fatal(err)
		}
		writers[i] = w
		writing.Go(func() { w.run(ctx) })
	}
	goOn := func(but int) {
		for i, w := range writers {
			from := w.done.Load()
			until(t, fmt.Sprint("node ", i, " writes"), func() bool { return i == but || w.done.Load() > from+1 })
		}
	}
	faults := 2
	if os.Getenv("DC_LONG") != "" {
		faults = 60
	}
	for n := range faults {
		goOn(0)
		victim := c.leaderOf(t, "data/0")
		if n%2 == 1 {
			victim = (victim+rand.IntN(nodes-1))%nodes + 1
		}
		failed := writers[victim].failed.Load()
		[]func(int){c.Kill, c.Isolate, c.Stall, c.Kill, c.Kill}[n%5](victim)
		goOn(victim)
		t.Logf("fault %d, of node %d: the others write", n, victim)
		until(t, "a call on the node that is cut off has ended", func() bool { return writers[victim].failed.Load() > failed })
		if c.Heal(); n%5 != 1 && n%5 != 2 {
			c.Restart(victim)
		}
		c.WaitWhole()
	}
	goOn(0)
	stop()
	writing.Wait()
	leader := c.leaderOf(t, "data/0") // it may be compacting, which the next one does not go on with
	c.Stop(leader)
	c.Restart(leader)
	c.WaitWhole()
	c.waitCare("three copies of all", whole)
	c.waitTidy()
	for i, w := range writers {
		w.check(t, filepath.Join(root(i%nodes+1), fmt.Sprint(i)))
	}
}

// waitTidy checks metadata and blocks, has all nodes collect, and sees that they then store nothing but blocks of files. Nobody may be writing.
func (c *Cluster) waitTidy() {
	c.t.Helper()
	files, ctx := client.NewData(c.Client(1), client.DataConfig{}), c.t.Context()
	defer files.Close()
	for _, part := range data.CheckParts() {
		for q := (&dcpb.DataCheckRequest{Part: part, Read: true}); ; {
			r, err := files.Check(ctx, 0, q)
			if err != nil || len(r.Findings) > 0 {
				c.t.Fatalf("the check of %s: %v, %v", part, r.GetFindings(), err)
			}
			if q.From = r.Next; len(r.Next) == 0 {
				break
			}
		}
	}
	for i := 1; i <= c.Len(); i++ {
		for deadline := time.Now().Add(patience); ; time.Sleep(100 * time.Millisecond) { // copies may still be on their way
			_, failed := c.Node(i).CollectNow(ctx)
			leaked, err := leakedOn(ctx, files, dc.NodeID(i))
			if err = errors.Join(failed, err); err == nil && leaked == 0 {
				break
			}
			if time.Now().After(deadline) {
				c.t.Fatalf("node %d has %d blocks of no file, %v", i, leaked, err)
			}
		}
	}
}

func leakedOn(ctx context.Context, files *client.Data, n dc.NodeID) (leaked int, _ error) {
	for after := (file.BlockID{}); ; {
		page, err := files.ListBlocks(ctx, n, after, 512)
		if err != nil || len(page) == 0 {
			return leaked, err
		}
		var ids []file.BlockID
		for _, b := range page {
			ids, after = append(ids, b.Block), b.Block
		}
		places, err := files.Locate(ctx, ids)
		if err != nil {
			return 0, err
		}
		for _, nodes := range places {
			if len(nodes) == 0 {
				leaked++
			}
		}
	}
}
