package service

import (
	"bytes"
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"missingos/scheduler/driver"
	"missingos/scheduler/driver/shim"
	"missingos/srv/dc/chans"
	"missingos/srv/dc/retry"
	"missingos/srv/logs"
	"missingos/srv/logs/store"
	"missingos/srv/logs/syslog"
)

const (
	// chunkBytes is read at once. It exceeds the longest line, so that every chunk has one.
	chunkBytes = logs.MaxLineBytes + 4096
	// chunksPerTurn is how much of one output is stored before the other tasks get their turn.
	chunksPerTurn = 8
	roundPause    = 20 * time.Millisecond
	// forgetEvery is after how many ended tasks the marks of removed directories are forgotten.
	forgetEvery = 1024

	markFormat = "%d %d %d" // the offsets in the streams
	markDone   = "done"
)

var streams = [...]string{shim.Streams[0], shim.Streams[1], shim.SyslogStream}

// Outputs are the files in which shims keep what tasks write; *driver.Driver has them.
type Outputs interface {
	Attempts() ([]string, error)
	Recorded(name string) (t *driver.Task, ended bool)
	ReadOutput(name, stream string, off int64, limit int) (data []byte, start, end int64, err error)
}

// A Collector copies the output of this node's tasks into the log. It stores its offsets in the same write as the
// lines, so a restart neither loses nor repeats any. Tasks never wait for it.
type Collector struct {
	s       *Service
	outputs Outputs
	woken   chan struct{}

	mu   sync.Mutex
	news map[string]news // by attempt

	// Of Run.
	tasks  map[string]*task // those that have not ended
	ended  int
	parser syslog.Parser
	batch  store.Batch
}

type news struct{ ended, silent bool }

type task struct {
	name    string
	origin  store.Origin // its Source is empty until there is output
	offsets [len(streams)]int64
}

// NewCollector must be called before a task starts or is taken over.
func (s *Service) NewCollector(outputs Outputs) *Collector {
	c := &Collector{s: s, outputs: outputs, woken: make(chan struct{}, 1)}
	c.news, c.tasks = map[string]news{}, map[string]*task{}
	if !s.store.Fresh() {
		return c
	}
	// The output of tasks that ended before there was a log would be stamped with the wrong time.
	b := store.Batch{Marks: map[string]string{}}
	names, _ := outputs.Attempts()
	for _, name := range names {
		if _, ended := outputs.Recorded(name); ended {
			b.Marks[name] = markDone
		}
	}
	if len(b.Marks) > 0 {
		s.offer(&b)
	}
	return c
}

// Extension tells the Collector what tasks do.
func (c *Collector) Extension() driver.Extension {
	return driver.Extension{
		Wrote: func(p *driver.Process) { c.tell(p.Task().Attempt.Name(), news{}) },
		Ended: func(p *driver.Process) { c.tell(p.Task().Attempt.Name(), news{ended: true, silent: p.Silent()}) },
	}
}

func (c *Collector) tell(name string, n news) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.news[name].ended {
		c.news[name] = n
	}
	chans.Wake(c.woken)
}

// Run first catches up with what was written without a daemon, and then waits for news.
func (c *Collector) Run(ctx context.Context) {
	for _, name := range c.forgetRemoved() {
		if c.s.store.Mark(name) != markDone && ctx.Err() == nil {
			if t, ended := c.outputs.Recorded(name); t != nil {
				c.tell(name, news{ended: ended})
			}
		}
	}
	for {
		select {
		case <-c.woken:
		case <-ctx.Done():
			return
		}
		c.mu.Lock()
		round := c.news
		c.news = map[string]news{}
		c.mu.Unlock()
		behind := false
		for name, n := range round {
			if ctx.Err() == nil && c.visit(name, n) {
				behind = true
				c.tell(name, n)
			}
		}
		if c.ended >= forgetEvery {
			c.forgetRemoved()
		}
		if !behind {
			retry.Sleep(ctx, roundPause)
		}
	}
}

// forgetRemoved returns the attempts that are left.
func (c *Collector) forgetRemoved() []string {
	names, err := c.outputs.Attempts()
	if c.ended = 0; err == nil {
		slices.Sort(names)
		exists := func(name string) bool { _, found := slices.BinarySearch(names, name); return found }
		c.s.store.KeepMarks(exists)
	}
	return names
}

// visit gives a task its turn, and tells whether it needs another.
func (c *Collector) visit(name string, n news) (more bool) {
	t := c.tasks[name]
	if t == nil {
		mark := c.s.store.Mark(name)
		if mark == markDone {
			return false
		}
		t = &task{name: name}
		_, _ = fmt.Sscanf(mark, markFormat, &t.offsets[0], &t.offsets[1], &t.offsets[2]) // without a mark they are 0
		c.tasks[name] = t
	}
	for stream := range streams {
		if !n.silent && c.copy(t, stream, n.ended) {
			more = true
		}
	}
	if n.ended && !more {
		delete(c.tasks, name)
		if t.offsets != [len(streams)]int64{} {
			c.ended++
			c.s.offer(&store.Batch{Marks: map[string]string{name: markDone}})
		}
	}
	return more
}

// copy stores a turn's worth of one stream. While the job is over its rate, it only counts lines, up to the end that
// the stream had at first.
func (c *Collector) copy(t *task, stream int, ended bool) (more bool) {
	stored, until := 0, int64(-1)
	for stored < chunksPerTurn {
		text, end := c.read(t, stream)
		if until < 0 {
			until = end
		}
		last, b := ended && t.offsets[stream]+int64(len(text)) == end, &c.batch
		b.Reset()
		b.Origin = t.origin
		used := bytes.LastIndexByte(text, '\n') + 1
		if used > 0 && c.s.charge(b) > 0 {
			c.s.lost(t.origin, uint64(bytes.Count(text, []byte{'\n'})), c.s.tooFast())
		} else if used = eachLine(text, last, func(line []byte) { c.add(stream, line) }); used > 0 {
			stored++
		}
		if used == 0 {
			return false
		}
		t.offsets[stream] += int64(used)
		b.Marks = map[string]string{t.name: fmt.Sprintf(markFormat, t.offsets[0], t.offsets[1], t.offsets[2])}
		if c.s.offer(b); t.offsets[stream] >= until {
			return false // the shim tells of what has come since
		}
	}
	return true
}

func (c *Collector) add(stream int, line []byte) {
	switch streams[stream] {
	case shim.SyslogStream:
		c.batch.Add(c.parser.Parse(line))
	case shim.Streams[0]:
		c.batch.Add(logs.Info, line)
	default:
		c.batch.Add(logs.Warn, line)
	}
}

// read returns the next chunk of a stream, and where the stream ends now. If the shim has overwritten that chunk, it
// skips to a line that is still there.
func (c *Collector) read(t *task, stream int) (text []byte, end int64) {
	off := &t.offsets[stream]
	text, start, end := c.readAt(t.name, stream, *off)
	if end <= *off || !c.identify(t) {
		return nil, end
	}
	for from := *off; start > *off; {
		*off = start + (end-start)/2 // not the oldest, which is the next to go
		if text, start, end = c.readAt(t.name, stream, *off); start <= *off {
			linesPerByte := float64(bytes.Count(text, []byte{'\n'})) / float64(max(1, len(text)))
			cut := bytes.IndexByte(text, '\n') + 1
			text, *off = text[cut:], *off+int64(cut)
			c.s.lost(t.origin, max(1, uint64(float64(*off-from)*linesPerByte)),
				"a task overwrote them before they were read, so the number is an estimate")
		}
	}
	return text, end
}

// readAt reads across the end of one of the shim's files. What cannot be read now is tried again at the next news.
func (c *Collector) readAt(name string, stream int, off int64) (text []byte, start, end int64) {
	text, start, end, _ = c.outputs.ReadOutput(name, streams[stream], off, chunkBytes)
	for rest := text; len(rest) > 0 && len(text) < chunkBytes && off+int64(len(text)) < end; {
		limit := int(min(end-off, chunkBytes)) - len(text)
		rest, _, _, _ = c.outputs.ReadOutput(name, streams[stream], off+int64(len(text)), limit)
		text = append(text, rest...)
	}
	return text, start, end
}

func (c *Collector) identify(t *task) bool {
	if t.origin.Source == "" {
		if r, _ := c.outputs.Recorded(t.name); r != nil {
			t.origin = store.Origin{UID: r.Owner.GetUid(), Job: r.Job}
			t.origin.Source = fmt.Sprintf("job:%s/%d", r.Job, r.Attempt.GetTask())
		}
	}
	return t.origin.Source != ""
}
