package model

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"strconv"
	"time"

	"github.com/anishathalye/porcupine"
	"golang.org/x/sys/unix"

	"missingos/tests/internal/daemons"
	"missingos/tests/linear"
)

// cells are three rows in each of two tables, one in each range. A row is a document with a number. The model has all
// as one object, so a linearizable history of it is strictly serializable.
type cells [6]int

const greatestNumber = 7

func tableOf(cell int) string { return []string{"left", "right"}[cell/3] }
func keyOf(cell int) string   { return []string{"c", "m", "w"}[cell%3] }
func document(n int) string   { return fmt.Sprintf(`{"n":%d}`, n) }

// numberIn returns -1, which no model accepts, for anything but a document.
func numberIn(text string) int {
	for n := 1; n <= greatestNumber; n++ {
		if text == document(n) {
			return n
		}
	}
	return -1
}

// A cellsCall puts the numbers of Put if the cells have those of If. Zeros stand for no condition and no change.
type cellsCall struct{ If, Put cells }

type cellsOutcome string

const (
	succeeded cellsOutcome = "succeeded"
	failed    cellsOutcome = "a condition does not hold"
	duplicate cellsOutcome = "refused by the unique index"
	unknown   cellsOutcome = "unknown"
)

func (c cellsCall) apply(s cells, unique bool) (cellsOutcome, cells) {
	next := s
	for i := range s {
		if c.If[i] != 0 && c.If[i] != s[i] {
			return failed, s
		} else if c.Put[i] != 0 {
			next[i] = c.Put[i]
		}
	}
	for i := range next {
		if unique && slices.Contains(next[i/3*3:i], next[i]) {
			return duplicate, s
		}
	}
	return succeeded, next
}

var firstCells = cells{1, 2, 3, 1, 2, 3}

func cellsModel(unique bool) porcupine.Model {
	return porcupine.Model{
		Partition: func(all []porcupine.Operation) [][]porcupine.Operation { return [][]porcupine.Operation{all} },
		Init:      func() any { return firstCells },
		Step: func(state, in, out any) (bool, any) {
			want, next := in.(cellsCall).apply(state.(cells), unique)
			return out == want || out == unknown, next
		},
		DescribeOperation: func(in, out any) string { return fmt.Sprintf("%+v: %v", in, out) },
		DescribeState:     func(state any) string { return fmt.Sprint("cells ", state) },
	}
}

// tables checks transactions and indexes. The table "left" also has accounts, whose sum is always 0.
type tables struct {
	*world
	history *linear.History
}

var accounts = []string{"d-account", "n-account", "x-account"}

func startTables(w *world) workload {
	x := tables{w, linear.NewHistory()}
	for _, table := range []string{"left", "right"} {
		if w.has(indexes) {
			w.prepareTable(table, "index n json:.n unique")
		} else {
			w.prepareTable(table)
		}
	}
	for cell, n := range firstCells {
		w.await("tables", func() error { return writeFile(x.path(w.mount(1), cell), os.O_CREATE, document(n)) })
	}
	steps := []func(*client) error{x.put, x.get}
	if w.has(transactions) {
		steps = append(steps, x.transact, x.transact, x.getAll, x.transfer, x.audit)
	}
	if w.has(indexes) {
		steps = append(steps, x.lookUp, x.lookUp)
		for _, table := range []string{"left", "right"} {
			w.await("tables", func() error { return checkIndex(w.mount(1) + "/kv/" + table) })
		}
	}
	for range 4 {
		w.spawn("tables", 150*time.Millisecond, func(c *client) error { return pick(c.random, steps...)(c) })
	}
	return workload{
		check: func() {
			for node := 1; node <= daemons.Nodes; node++ {
				x.checkMount(w.mount(node), func(began time.Time) span { return span{began, time.Now()} })
			}
		},
		checkRestored: func(mount string, backup span) { x.checkMount(mount, func(time.Time) span { return backup }) },
		checkHistory:  func() { x.history.Check(w.t, cellsModel(w.has(indexes)), 50) },
	}
}

func (x tables) path(mount string, cell int) string {
	return mount + "/kv/" + tableOf(cell) + "/" + keyOf(cell)
}

// record adds an operation to the history. A read is a call whose conditions are what it saw.
func (x tables) record(c *client, called int64, call cellsCall, outcome cellsOutcome, err error) error {
	if errors.Is(err, unix.EEXIST) {
		outcome, err = duplicate, nil
	}
	x.note("tables", "client %d: %+v: %s, %v", c.id, call, outcome, err)
	if err = unknownOutcome(err); err == nil {
		x.history.Add(c.id, called, x.history.Now(), call, outcome)
	} else if call.Put != (cells{}) && !errors.Is(err, unix.ENOTCONN) {
		x.history.Lost(c.id, called, call, unknown, err)
	}
	return err
}

func (x tables) put(c *client) (err error) {
	var call cellsCall
	cell, mount, called := c.random.IntN(len(cells{})), x.mount(c.node()), x.history.Now()
	if call.Put[cell] = 1 + c.random.IntN(greatestNumber); c.random.IntN(2) == 0 {
		err = writeFile(x.path(mount, cell), os.O_TRUNC, document(call.Put[cell]))
	} else {
		err = writeFile(mount+"/kv/"+tableOf(cell)+"/.dc/load", 0, keyOf(cell)+"\t"+document(call.Put[cell])+"\n")
	}
	return x.record(c, called, call, succeeded, err)
}

func (x tables) get(c *client) error {
	var call cellsCall
	cell, called := c.random.IntN(len(cells{})), x.history.Now()
	text, err := readFile(x.path(x.mount(c.node()), cell))
	call.If[cell] = numberIn(text)
	return x.record(c, called, call, succeeded, err)
}

func readCells(mount string) (seen cells, err error) {
	var request txn
	for cell := range seen {
		request.Do = append(request.Do, txnItem{Table: tableOf(cell), Get: keyOf(cell)})
	}
	answer, err := request.run(mount + "/kv/left")
	if err == nil && len(answer.Results) != len(seen) {
		return seen, fmt.Errorf("six gets have the results %v", answer.Results)
	}
	for cell, result := range answer.Results {
		seen[cell] = numberIn(result.Value)
	}
	return seen, err
}

func (x tables) getAll(c *client) error {
	called := x.history.Now()
	seen, err := readCells(x.mount(c.node()))
	return x.record(c, called, cellsCall{If: seen}, succeeded, err)
}

// transact exchanges the numbers of two cells, if one of those or a third is still as it was read.
func (x tables) transact(c *client) error {
	seen, err := readCells(x.mount(c.node()))
	if err != nil {
		return err
	}
	var call cellsCall
	var request txn
	order := c.random.Perm(len(seen))
	for i, cell := range order[:2] {
		call.Put[cell] = seen[order[1-i]]
		put := txnItem{Table: tableOf(cell), Put: keyOf(cell), Value: document(call.Put[cell])}
		request.Do = append(request.Do, put)
	}
	cell := pick(c.random, order[:3]...)
	call.If[cell] = seen[cell]
	request.If = []txnItem{{Table: tableOf(cell), Key: keyOf(cell), Value: document(seen[cell])}}
	called := x.history.Now()
	answer, err := request.run(x.mount(c.node()) + "/kv/" + tableOf(cell))
	return x.record(c, called, call, map[bool]cellsOutcome{true: succeeded, false: failed}[answer.Succeeded], err)
}

// lookUp counts as a read of each row, since groups answer at different moments.
func (x tables) lookUp(c *client) error {
	first, n, called := 3*c.random.IntN(2), 1+c.random.IntN(greatestNumber), x.history.Now()
	found, err := scan(x.mount(c.node())+"/kv/"+tableOf(first), fmt.Sprint("index=n value=", n))
	for cell := first; cell < first+3 && err == nil; cell++ {
		var call cellsCall
		call.If[cell] = n
		switch text, there := found[keyOf(cell)]; {
		case !there:
			err = x.record(c, called, call, failed, nil)
		case text == document(n):
			err = x.record(c, called, call, succeeded, nil)
		default:
			err = fmt.Errorf("the index finds %v for %d", found, n)
		}
	}
	return err
}

func (x tables) transfer(c *client) error {
	order, amount := c.random.Perm(len(accounts)), 1+c.random.IntN(100)
	request := txn{Do: []txnItem{{Add: accounts[order[0]], By: amount}, {Add: accounts[order[1]], By: -amount}}}
	_, err := request.run(x.mount(c.node()) + "/kv/left")
	x.note("tables", "client %d: %+v: %v", c.id, request.Do, err)
	return err
}

func (x tables) audit(c *client) error { return checkAccounts(x.mount(c.node())) }

func checkAccounts(mount string) error {
	found, err := scan(mount+"/kv/left", "")
	sum := 0
	for _, key := range accounts {
		n, _ := strconv.Atoi(found[key])
		sum += n
	}
	if err == nil && sum != 0 {
		return fmt.Errorf("a scan shows half of a transaction: %v", found)
	}
	return err
}

// checkIndex compares the index of a table that nobody changes with its rows.
func checkIndex(table string) error {
	indexed, err := scan(table, "index=n")
	if errors.Is(err, unix.EBUSY) {
		return fmt.Errorf("%v: %w", err, errNotYet)
	} else if err != nil {
		return err
	}
	all, err := scan(table, "")
	for cell := range 3 {
		if key := keyOf(cell); err == nil && (indexed[key] != all[key] || len(indexed) != 3) {
			return fmt.Errorf("the index of %s has %v, and the table has %v", table, indexed, all)
		}
	}
	return err
}

// checkMount checks tables that nobody changes. Their cells count as a read at the time that when returns.
func (x tables) checkMount(mount string, when func(began time.Time) span) {
	x.await("tables", func() error {
		began := time.Now()
		seen, err := readCells(mount)
		if at := when(began); err == nil {
			called, returned := at.in(x.history)
			x.history.Add(0, called, returned, cellsCall{If: seen}, succeeded)
		}
		return err
	})
	x.await("tables", func() error { return checkAccounts(mount) })
	if x.has(indexes) {
		x.await("tables", func() error { return checkIndex(mount + "/kv/left") })
		x.await("tables", func() error { return checkIndex(mount + "/kv/right") })
	}
}
