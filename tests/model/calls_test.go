package model

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"missingos/tests/internal/daemons"
	"missingos/tests/internal/unpolled"
	"missingos/tests/linear"
)

// errNotYet marks a state that should pass.
var errNotYet = errors.New("still so at the deadline")

// errRefused marks a change that a fault has prevented. It must have had no effect.
var errRefused = errors.New("refused because of a fault")

// transient tells whether a fault can explain an error.
func transient(err error) bool {
	explained := []error{errNotYet, errRefused, unix.EIO, unix.ENOTCONN, unix.ECONNABORTED, unix.ESTALE, unix.ENOSPC}
	return slices.ContainsFunc(explained, func(e error) bool { return errors.Is(err, e) })
}

// mounts are those of the nodes, which change when daemons restart.
type mounts struct {
	dir   string
	nodes int

	mu     sync.Mutex
	latest [codingNodes + 1]struct {
		id   uint64
		path string
	}
}

// mount returns a path of a node's latest mount. It goes through a descriptor, so that calls fail with ENOTCONN while
// the node has none, instead of using the directory below it.
func (m *mounts) mount(node int) string {
	m.mu.Lock()
	defer m.mu.Unlock()
	latest := &m.latest[node]
	for ; ; time.Sleep(10 * time.Millisecond) {
		var st unix.Statx_t
		fd, _ := unix.Open(daemons.Mount(m.dir, node), unix.O_PATH|unix.O_CLOEXEC, 0)
		err := unix.Statx(fd, "", unix.AT_EMPTY_PATH|unix.AT_STATX_DONT_SYNC, unix.STATX_MNT_ID, &st)
		if err == nil && st.Attributes&unix.STATX_ATTR_MOUNT_ROOT != 0 && st.Mnt_id != latest.id {
			latest.id, latest.path = st.Mnt_id, fmt.Sprint("/proc/self/fd/", fd)
		} else {
			_ = unix.Close(fd)
		}
		if latest.path != "" {
			return latest.path
		}
	}
}

// recentErrors returns the causes of the last errors on each node.
func (m *mounts) recentErrors() string {
	var b strings.Builder
	for node := 1; node <= m.nodes; node++ {
		text, _ := readFile(m.mount(node) + "/.dc/errors")
		lines := strings.SplitAfter(text, "\n")
		fmt.Fprintf(&b, "the last errors on n%d:\n%s", node, strings.Join(lines[:min(len(lines), 6)], ""))
	}
	return b.String()
}

func readFile(path string) (string, error) {
	text, err := unpolled.ReadFile(path)
	return string(text), err
}

var valueReads atomic.Int64

// readValue reads every other value as BusyBox's cat does: with sendfile(2), and with read(2) after an error.
func readValue(path string) (text string, err error) {
	if valueReads.Add(1)%2 == 0 {
		return readFile(path)
	}
	fd, err := unix.MemfdCreate("copy", unix.MFD_CLOEXEC)
	if err != nil {
		return "", err
	}
	out := os.NewFile(uintptr(fd), "copy")
	defer out.Close()
	err = withFile(path, os.O_RDONLY, func(f *os.File) (err error) {
		for n := 1; n > 0; {
			n, err = unix.Sendfile(fd, int(f.Fd()), nil, 1<<20)
		}
		all := io.Reader(io.NewSectionReader(out, 0, 1<<30))
		if err != nil {
			all = io.MultiReader(all, f)
		}
		content, err := io.ReadAll(all)
		text = string(content)
		return err
	})
	return text, err
}

// withFile opens a file, uses it and closes it. It returns the first error.
func withFile(path string, flags int, use func(*os.File) error) error {
	f, err := unpolled.OpenFile(path, flags, 0o666)
	if err != nil {
		return err
	}
	if err := use(f); err != nil {
		_ = f.Close()
		return err
	}
	return f.Close()
}

func writeFile(path string, flags int, text string) error {
	return withFile(path, os.O_WRONLY|flags, func(f *os.File) error {
		_, err := f.WriteString(text)
		return err
	})
}

func createFile(path string, flags int) error {
	return withFile(path, os.O_WRONLY|os.O_CREATE|flags, func(*os.File) error { return nil })
}

func control(dir, line string) error { return writeFile(dir+"/.dc/ctl", 0, line+"\n") }

// call writes a request to a clone file, and reads the answer.
func call(path, request string) (answer []byte, err error) {
	err = withFile(path, os.O_RDWR, func(f *os.File) error {
		if _, err := f.WriteString(request + "\n"); err != nil {
			return err
		}
		answer, err = io.ReadAll(f)
		return err
	})
	return answer, err
}

// A txn is a request to a table's txn file.
type txn struct {
	Fence string    `json:"fence,omitempty"`
	If    []txnItem `json:"if,omitempty"`
	Do    []txnItem `json:"do"`
	Else  []txnItem `json:"else,omitempty"`
}

type txnItem struct {
	Table  string `json:"table,omitempty"`
	Key    string `json:"key,omitempty"`
	Get    string `json:"get,omitempty"`
	Put    string `json:"put,omitempty"`
	Append string `json:"append,omitempty"`
	Add    string `json:"add,omitempty"`
	Value  string `json:"value,omitempty"`
	By     int    `json:"by,omitempty"`
}

type txnAnswer struct {
	Succeeded bool
	Values    map[string]string
	Results   []txnItem
}

func (x txn) run(table string) (a txnAnswer, err error) {
	text, err := json.Marshal(x)
	if err == nil {
		text, err = call(table+"/.dc/txn", string(text))
	}
	if err == nil {
		err = json.Unmarshal(text, &a)
	}
	return a, err
}

// scan returns the values that a scan of a table finds, by their keys.
func scan(table, request string) (map[string]string, error) {
	text, err := call(table+"/.dc/scan", request+" format=tsv")
	rows := map[string]string{}
	for line := range strings.Lines(string(text)) {
		key, value, _ := strings.Cut(strings.TrimSuffix(line, "\n"), "\t")
		rows[key] = value
	}
	return rows, err
}

type span struct{ From, To time.Time }

// in converts a span to the times of a history, erring outwards.
func (s span) in(h *linear.History) (from, to int64) {
	from = h.Now()
	now := time.Now()
	return from - int64(now.Sub(s.From)), h.Now() - int64(now.Sub(s.To))
}
