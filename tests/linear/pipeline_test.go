package linear

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"sync"
	"testing"
	"time"

	"missingos/tests/internal/localcluster"
	"missingos/tests/internal/unpolled"
)

// A pipelinedTable sends the operations of several clients through one txn descriptor.
type pipelinedTable struct {
	path string

	mu      sync.Mutex
	waiting []*pipelinedCall

	turn sync.Mutex // held by the client that sends what is waiting
	file *os.File
}

type pipelinedCall struct {
	request string
	err     error
	answer  struct {
		txnAnswer
		Error   string
		Results []struct {
			Value  string
			Absent bool
		}
	}
}

// txnFormats take the key, the value and the old value.
var txnFormats = map[Verb]string{
	Get:    `{"do":[{"get":%[1]q}]}`,
	Put:    `{"do":[{"put":%[1]q,"value":%[2]q}]}`,
	Create: `{"if":[{"key":%[1]q,"absent":true}],"do":[{"put":%[1]q,"value":%[2]q}]}`,
	Delete: `{"if":[{"key":%[1]q,"present":true}],"do":[{"delete":%[1]q}]}`,
	Swap:   `{"if":[{"key":%[1]q,"value":%[3]q}],"do":[{"put":%[1]q,"value":%[2]q}]}`,
	Add:    `{"do":[{"add":%[1]q},{"get":%[1]q}]}`,
}

func (t *pipelinedTable) Do(_ context.Context, c RowCall) (RowAnswer, error) {
	call := &pipelinedCall{request: fmt.Sprintf(txnFormats[c.Verb], c.Key, c.Value, c.Old), err: errNothing}
	t.mu.Lock()
	t.waiting = append(t.waiting, call)
	t.mu.Unlock()
	t.sendWaiting()
	if r := call.answer.Results; len(r) > 0 {
		return RowAnswer{Done: !r[0].Absent, Value: r[0].Value}, call.err
	}
	return RowAnswer{Done: call.answer.Succeeded}, call.err
}

func (t *pipelinedTable) sendWaiting() {
	t.turn.Lock()
	defer t.turn.Unlock()
	t.mu.Lock()
	calls := t.waiting
	t.waiting = nil
	t.mu.Unlock()
	if t.file == nil {
		t.file, _ = unpolled.OpenFile(t.path, os.O_RDWR, 0)
	}
	if t.file != nil && !t.exchange(calls) {
		t.file.Close()
		t.file = nil
	}
}

func (t *pipelinedTable) exchange(calls []*pipelinedCall) (ok bool) {
	for _, c := range calls {
		c.err = errUnknown
		if _, err := fmt.Fprintln(t.file, c.request); err != nil {
			return false
		}
	}
	answers := bufio.NewScanner(t.file)
	for _, c := range calls {
		if !answers.Scan() || json.Unmarshal(answers.Bytes(), &c.answer) != nil || c.answer.Error != "" {
			return false
		}
		c.err = nil
	}
	return true
}

// Nine clients share three descriptors, and three more use the same rows as files.
func TestHistoriesThroughPipelinedTransactions(t *testing.T) {
	if !localcluster.InOwnProcess(t, dirVariable, 0) {
		return
	}
	d := startDaemons(t)
	dir := func(n int) string { return filepath.Join(d.Mount(n+1), "kv", fmt.Sprint("pipelined", os.Getpid())) }
	if err := os.Mkdir(dir(0), 0o755); err != nil {
		t.Fatal(err)
	}
	var tables [len(d.up)]pipelinedTable
	for n := range tables {
		tables[n].path = filepath.Join(dir(n), ".dc/txn")
		defer func() { tables[n].file.Close() }()
	}
	load := Load{
		Clients: 12, Duration: 10 * time.Second, Pause: 5 * time.Millisecond, EmptyCreate: true,
		Locker: func(int) Locker { return nil },
		Table: func(n int) Table {
			switch node := n % len(d.up); {
			case !d.up[node].Load():
				return nil
			case n%12 >= 9:
				return fileTable{dir(node)}
			default:
				return &tables[node]
			}
		},
	}
	if long() {
		load.Duration = time.Minute
	}
	rows, _ := load.Run(t.Context(), d.trouble)
	rows.Check(t, Rows, minRowAnswers)
}
