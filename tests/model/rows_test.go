package model

import (
	"errors"
	"fmt"
	"os"
	"path"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"missingos/tests/internal/daemons"
	"missingos/tests/internal/unpolled"
	"missingos/tests/linear"
)

// The tables whose ranges move, and where they are split.
var (
	movedTables = []string{"rows", "appends", "left", "right", "expiry"}
	splitKeys   = []string{"h", "r"}
)

// Few names, so that the clients meet.
var (
	registers = []string{"kv/rows/a", "lock/rows/a", "data/rows/a"}
	exclusive = []string{"kv/rows/x", "lock/rows/x", "data/rows/x"}
	// quiet rows change so seldom that nodes read them under leases.
	quiet = []string{"kv/rows/b", "kv/rows/m", "kv/rows/z/column", "lock/rows/b", "data/rows/b"}
)

const swapped, counter = "kv/rows/n", "kv/rows/s"

var leasedReads = regexp.MustCompile(`(?m)^dc_kv_leased_reads_total\S* [1-9]`)

// rows checks that single rows, lock files and files are linearizable.
type rows struct {
	*world
	history *linear.History
}

func startRows(w *world) workload {
	r := rows{w, linear.NewHistory()}
	w.prepare("lock/rows")
	w.prepare("data/rows")
	w.prepareTable("rows")
	w.prepare("kv/rows/z")
	existing := slices.Concat(registers, quiet, []string{swapped})
	for _, key := range existing {
		w.await("rows", func() error { return writeFile(w.mount(1)+"/"+key, os.O_CREATE|os.O_TRUNC, "0") })
		r.history.Add(0, 0, r.history.Now(), linear.RowCall{Verb: linear.Put, Key: key, Value: "0"},
			linear.RowAnswer{Done: true})
	}
	for range 3 {
		w.spawn("rows", 250*time.Millisecond, r.change)
	}
	// Each row has its own reader on each node, which goes on while that node is cut off and its other calls wait.
	for node := 1; node <= daemons.Nodes; node++ {
		for _, key := range quiet {
			w.spawn("rows", 250*time.Millisecond, func(c *client) error {
				_, err := r.do(c.id, node, linear.RowCall{Verb: linear.Get, Key: key})
				return err
			})
		}
	}
	w.spawn("rows", 700*time.Millisecond, func(c *client) error {
		put := linear.RowCall{Verb: linear.Put, Key: pick(c.random, quiet...), Value: c.unique()}
		_, err := r.do(c.id, c.healthyNode(), put)
		return err
	})
	for node := 1; node <= daemons.Nodes; node++ {
		r.awaitLeasedReads(node)
	}
	keys := slices.Concat(existing, exclusive, []string{counter})
	return workload{
		check:         func() { r.check(keys) },
		checkRestored: func(mount string, backup span) { w.addRestoredRows(r.history, keys, mount, backup) },
		checkHistory:  func() { r.history.Check(w.t, linear.Rows, 200) },
	}
}

// prepareTable makes a table, in several groups if the run has them.
func (w *world) prepareTable(name string, settings ...string) {
	if w.has(groups) {
		for _, key := range splitKeys {
			settings = append(settings, "split "+key)
		}
		settings = append(settings, "spread")
	}
	w.prepare("kv/" + name)
	for _, line := range settings {
		w.await(name, func() error {
			err := control(w.mount(1)+"/kv/"+name, line)
			if errors.Is(err, unix.EAGAIN) {
				return fmt.Errorf("%v: %w", err, errNotYet)
			}
			return err
		})
	}
}

// unique returns a number that no other step has.
func (c *client) unique() string { return fmt.Sprintf("%d%09d", 1+c.id, c.random.IntN(1e9)) }

// change reads just before and just after a change, mostly on another node, whose cache then has the old value.
func (r rows) change(c *client) error {
	change := pick(c.random,
		linear.RowCall{Verb: linear.Put, Key: pick(c.random, registers...), Value: c.unique()},
		linear.RowCall{Verb: linear.Put, Key: pick(c.random, registers...), Value: c.unique()},
		linear.RowCall{Verb: pick(c.random, linear.Create, linear.Delete), Key: pick(c.random, exclusive...)},
		linear.RowCall{Verb: linear.Swap, Key: swapped, Value: c.unique()},
		linear.RowCall{Verb: linear.Add, Key: counter},
	)
	reader, get := c.node(), linear.RowCall{Verb: linear.Get, Key: change.Key}
	before, err := r.do(c.id, reader, get)
	if change.Verb == linear.Swap {
		change.Old = before.Value
	}
	if err == nil {
		_, err = r.do(c.id, c.node(), change)
	}
	if err == nil {
		_, err = r.do(c.id, reader, get)
	}
	return err
}

// do runs and records one operation.
func (r rows) do(client, node int, c linear.RowCall) (linear.RowAnswer, error) {
	called := r.history.Now()
	answer, sent, err := rowCall(r.mount(node), c)
	r.note("rows", "client %d on n%d: %+v: %+v, %v", client, node, c, answer, err)
	switch {
	case err == nil:
		r.history.Add(client, called, r.history.Now(), c, answer)
	case sent && !errors.Is(err, unix.ENOTCONN): // the kernel gives ECONNABORTED for a request that it has queued
		r.history.Lost(client, called, c, linear.RowAnswer{Unknown: true}, err)
	}
	return answer, err
}

// rowCall runs an operation on the file that has the key as its path. If it fails, sent tells whether it may have had
// an effect.
func rowCall(mount string, c linear.RowCall) (answer linear.RowAnswer, sent bool, err error) {
	file, name := mount+"/"+c.Key, path.Base(c.Key)
	refusal := unix.ENOENT
	switch c.Verb {
	case linear.Get:
		answer.Value, err = readValue(file)
	case linear.Put:
		return putRow(file, c)
	case linear.Create:
		var f *os.File
		if f, err = unpolled.OpenFile(file, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o666); err == nil {
			_ = f.Close()
		}
		refusal = unix.EEXIST
	case linear.Delete:
		err = unix.Unlink(file)
	case linear.Swap:
		x := txn{If: []txnItem{{Key: name, Value: c.Old}}, Do: []txnItem{{Put: name, Value: c.Value}}}
		a, err := x.run(path.Dir(file))
		return linear.RowAnswer{Done: a.Succeeded}, true, unknownOutcome(err)
	case linear.Add:
		a, err := txn{Do: []txnItem{{Add: name, By: 1}}}.run(path.Dir(file))
		return linear.RowAnswer{Done: true, Value: a.Values[name]}, true, unknownOutcome(err)
	}
	if answer.Done = err == nil; errors.Is(err, refusal) {
		err = nil
	}
	return answer, c.Verb != linear.Get, err
}

// unknownOutcome hides ENOTCONN unless the open got it. An operation of several calls can get it after its effect.
func unknownOutcome(err error) error {
	if e, ok := errors.AsType[*os.PathError](err); errors.Is(err, unix.ENOTCONN) && !(ok && e.Op == "open") {
		return fmt.Errorf("%v: %w", err, unix.ECONNABORTED)
	}
	return err
}

// putRow replaces a value with `>` or by a rename. In /dc/data only the rename is atomic.
func putRow(file string, c linear.RowCall) (answer linear.RowAnswer, sent bool, err error) {
	answer.Done = true
	number, _ := strconv.Atoi(c.Value)
	if number%2 == 0 && !strings.HasPrefix(c.Key, "data/") {
		return answer, true, unknownOutcome(writeFile(file, os.O_TRUNC, c.Value))
	}
	temporary := path.Dir(file) + "/new" + c.Value
	if err := writeFile(temporary, os.O_CREATE|os.O_EXCL, c.Value); err != nil {
		return answer, false, err
	}
	return answer, true, unix.Rename(temporary, file)
}

func (r rows) awaitLeasedReads(node int) {
	r.await("rows", func() error {
		metrics, err := readFile(fmt.Sprint(r.mount(node), "/metrics/nodes/n", node))
		if err == nil && !leasedReads.MatchString(metrics) {
			return fmt.Errorf("n%d has read no row under a lease: %w", node, errNotYet)
		}
		return err
	})
}

func (r rows) check(keys []string) {
	for node := 1; node <= daemons.Nodes; node++ {
		for _, key := range keys {
			r.await("rows", func() error {
				_, err := r.do(0, node, linear.RowCall{Verb: linear.Get, Key: key})
				return err
			})
		}
	}
}

// addRestoredRows adds the restored values to a history, as reads during the backup.
func (w *world) addRestoredRows(h *linear.History, keys []string, mount string, backup span) {
	for _, key := range keys {
		w.await(key, func() error {
			get := linear.RowCall{Verb: linear.Get, Key: key}
			answer, _, err := rowCall(mount, get)
			if err == nil {
				called, returned := backup.in(h)
				h.Add(0, called, returned, get, answer)
			}
			return err
		})
	}
}
