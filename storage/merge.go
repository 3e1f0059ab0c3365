package storage

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"runtime"
	"runtime/debug"
	"strings"
	"sync"

	"github.com/dgraph-io/badger/v4"
	"github.com/dgraph-io/badger/v4/pb"
	"github.com/dgraph-io/badger/v4/table"
	"github.com/dgraph-io/badger/v4/y"
	"google.golang.org/protobuf/runtime/protoiface"
)

// A merge is one step of a compaction: Badger reads some tables, writes new ones, records the change in the manifest
// and removes the old ones. It commits the change even if it could not create a new table, or could not read an old
// one to its end, and the rows are then lost. So every merge is checked before it is committed.
//
// Badger has no hook for that, but it encodes the change with package proto just before it touches the manifest, and
// abandons the merge if encoding fails. The message type's encoder is therefore wrapped. The tests in merge_test.go
// fail if an upgrade of Badger, protobuf or Go changes any of this.
func init() {
	methods := new(pb.ManifestChangeSet).ProtoReflect().ProtoMethods()
	marshal := methods.Marshal
	methods.Marshal = func(in protoiface.MarshalInput) (protoiface.MarshalOutput, error) {
		if err := checkMerge(in.Message.Interface().(*pb.ManifestChangeSet).Changes); err != nil {
			return protoiface.MarshalOutput{}, err
		}
		return marshal(in)
	}
	y.ErrChecksumMismatch = mismatch{}
}

// mismatch replaces the error that Badger formats, and then drops, when a merge reads a block with a wrong checksum.
type mismatch struct{}

func (mismatch) Error() string {
	if calledFrom(".(*levelsController).subcompact") {
		reportToMerge(func(m *merge) { m.badBlock = true })
	}
	return "checksum mismatch"
}

// calledFrom tells whether the name of a function on the stack contains part.
func calledFrom(part string) bool {
	var callers [64]uintptr
	frames := runtime.CallersFrames(callers[:runtime.Callers(0, callers[:])])
	for more := true; more; {
		var frame runtime.Frame
		if frame, more = frames.Next(); strings.Contains(frame.Function, part) {
			return true
		}
	}
	return false
}

// The beginnings of Badger's log messages about a merge.
const (
	builtMessage  = "[%d] LOG Compact. Added %d keys."   // a worker will create a table, unless it has no keys
	workedMessage = "Discard stats:"                     // a worker has finished
	failedMessage = "[Compactor: %d] LOG Compact FAILED" // from the goroutine that runs the merge
)

// A merge is what the workers of a running merge have reported.
type merge struct {
	owner     *badgerLog
	tables    int  // that it must create
	badBlock  bool // a block did not match its checksum
	abandoned bool // a worker has ended early
}

var errAbandoned = errors.New("the merge was abandoned for lack of space, so the old tables are kept")

// abandonMerge ends the calling worker, and has its merge refused. Badger has no other way to stop one. The worker's
// deferred calls tell the merge that it has ended. The memory of the one table that it was building is not given back.
func (l *badgerLog) abandonMerge() {
	reportToMerge(func(m *merge) { m.owner, m.abandoned = l, true })
	runtime.Goexit()
}

// merges has the running merges by the id of the goroutine that started their workers and will commit them. Nothing
// else connects the two: a change names neither its database nor its compactor.
var merges = struct {
	sync.Mutex
	running map[string]merge
}{running: map[string]merge{}}

// reportToMerge is called by a worker of a merge.
func reportToMerge(update func(*merge)) {
	_, parent := goroutineIDs()
	merges.Lock()
	defer merges.Unlock()
	m := merges.running[parent]
	update(&m)
	merges.running[parent] = m
}

// takeMerge returns and forgets the merge that this goroutine runs.
func takeMerge() merge {
	self, _ := goroutineIDs()
	merges.Lock()
	defer merges.Unlock()
	m := merges.running[self]
	delete(merges.running, self)
	return m
}

// goroutineIDs returns the ids of this goroutine and of the one that started it.
func goroutineIDs() (self, parent string) {
	stack := string(debug.Stack())
	self, _, _ = strings.Cut(strings.TrimPrefix(stack, "goroutine "), " ")
	_, creator, _ := strings.Cut(stack, "\ncreated by ")
	creator, _, _ = strings.Cut(creator, "\n")
	_, parent, _ = strings.Cut(creator, " in goroutine ")
	return self, parent
}

// Debugf logs nothing. It counts the tables that a merge must create, and waits for space for each.
func (l *badgerLog) Debugf(format string, args ...any) {
	switch {
	case strings.HasPrefix(format, builtMessage) && args[1] != uint64(0):
		reportToMerge(func(m *merge) { m.tables++ })
		l.awaitSpace()
	case strings.HasPrefix(format, workedMessage):
		reportToMerge(func(m *merge) { m.owner = l })
	}
}

// checkMerge returns an error if the changes to a manifest would lose rows.
func checkMerge(changes []*pb.ManifestChange) error {
	inputs := tablesOf(changes, pb.ManifestChange_DELETE)
	if len(inputs) == 0 {
		return nil // a memtable was written, or the manifest is being rewritten
	}
	m := takeMerge()
	if m.owner == nil {
		return nil // the database is not a shard's
	}
	if m.abandoned {
		return errAbandoned
	}
	created := len(changes) - len(inputs)
	if err := m.check(inputs, created); err != nil {
		m.owner.refused(err, created)
		return err
	}
	m.owner.refusals.Store(0)
	return nil
}

func (m merge) check(inputs []uint64, created int) error {
	// Not all damage makes Badger compare a checksum, so the inputs are read again. They are in the page cache.
	var content bytes.Buffer
	for _, id := range inputs {
		name := table.NewFilename(id, m.owner.path)
		if err := readInto(&content, name); err != nil {
			return err
		}
		if !tableIntact(content.Bytes()) {
			return corrupt(name, "the table does not match its checksums")
		}
	}
	if m.badBlock {
		return corrupt(m.owner.path, "a compaction read a damaged block, but the files are intact: "+
			"check this machine's memory and disk")
	}
	if created != m.tables {
		return fmt.Errorf("only %d of %d new tables could be created in %s, so the old ones are kept: "+
			"check the disk, its free inodes, and the limits on open files and memory mappings",
			created, m.tables, m.owner.path)
	}
	return nil
}

// generations maps each *generation that is in use to its *Shard.
var generations sync.Map

// condemn takes the database's replica out of service. If level 0 is full it stops the shard: an Apply may be waiting
// for this merge, and neither a rebuild nor Close can begin before it returns.
func (l *badgerLog) condemn(cause error, level0Full bool) {
	for key, value := range generations.Range {
		if g, s := key.(*generation), value.(*Shard); g.path == l.path {
			if g.condemn(cause); s.isCurrent(g) {
				_ = s.replaceOrFail(cause)
				if level0Full {
					s.fail(fmt.Errorf("writes wait for the compaction of a damaged table: %w", cause))
				}
			}
			return
		}
	}
	l.cfg.Fatal(cause) // it is being opened or restored, and writes would wait for this merge for ever
}

// stopIfManifestFailed is given the arguments of Badger's log messages. After a failed write to the manifest, Badger
// would go on with a list of tables that matches neither the file nor the directory, and append behind a torn record.
func (l *badgerLog) stopIfManifestFailed(args []any) {
	for _, arg := range args {
		err, _ := arg.(error)
		e, ok := errors.AsType[*fs.PathError](err)
		if ok && strings.HasPrefix(filepath.Base(e.Path), badger.ManifestFilename) {
			l.cfg.Fatal(&Fault{err})
		}
	}
}
