package unwind

import (
	"errors"
	"fmt"
	"go/version"
	"slices"
	"strings"
)

// MaxGoroutines is the number of goroutines of one process that are read.
const MaxGoroutines = 100_000

// Positions of words in runtime.g.
const (
	gStackLow  = 0
	gStackHigh = 1
	gSavedSP   = 7
	gSavedPC   = 8
	gSelf      = 9
	gWords     = 24
)

// A gLayout has the positions in runtime.g that depend on the version of Go.
type gLayout struct{ syscallSP, status int }

func layoutOf(goVersion string) gLayout {
	switch language := version.Lang(goVersion); {
	case language == "" || version.Compare(language, "go1.25") >= 0:
		return gLayout{13, 18}
	case version.Compare(language, "go1.23") >= 0:
		return gLayout{14, 19}
	}
	return gLayout{14, 18}
}

func (l gLayout) id(g []uint64) uint64      { return g[l.status+1] }
func (l gLayout) waitReason(g []uint64) int { return int(uint8(g[l.status+4])) }

// state is empty for a goroutine that has ended or not begun.
func (l gLayout) state(g []uint64) string {
	const beingScanned = 0x1000
	return goroutineStates[uint32(g[l.status])&^beingScanned]
}

var goroutineStates = map[uint32]string{
	1: "runnable", 2: "running", 3: "syscall", 4: "waiting", 8: "copystack", 9: "preempted", 10: "leaked",
}

// A Goroutine is the stack of one goroutine.
type Goroutine struct {
	State  string // as in Go's own tracebacks, such as "chan receive"
	Frames []Frame
	Err    error // why there are no more frames
}

// Goroutines calls visit for each goroutine, if the binary that is mapped at pc is a Go program. It leaves out those
// of the runtime itself, and the running ones whose frames are on the stack of one of the threads.
func (p *Process) Goroutines(pc uint64, threads []Registers, visit func(Goroutine)) (err error) {
	defer catch(&err)
	at := p.locate(pc)
	if at.binary == nil || at.binary.elf.Section(".go.buildinfo") == nil {
		return nil
	}
	t := at.binary.goTable
	if t == nil {
		return errors.New("the tables of this Go program cannot be read: it must be built with Go 1.20 or later")
	}
	segment := func(s [2]uint64) []uint64 { return readWords(p.Memory, s[0]+at.bias, (s[1]-s[0])/wordBytes) }
	layout, reasons := layoutOf(t.version), p.findWaitReasons(segment(t.data))
	list, count := p.findGoroutines(segment(t.bss), layout)
	if count == 0 {
		return fmt.Errorf("the goroutines of this %s program cannot be found", t.version)
	}
	for _, addr := range readWords(p.Memory, list, min(count, MaxGoroutines)) {
		g := readWords(p.Memory, addr, gWords)
		if len(g) == 0 {
			continue
		}
		runsIt := func(r Registers) bool { return g[gStackLow] <= r[SP] && r[SP] < g[gStackHigh] }
		state := layout.state(g)
		if state == "" || state == "running" && slices.ContainsFunc(threads, runsIt) {
			continue
		}
		if i := layout.waitReason(g); state == "waiting" && i > 0 && i < len(reasons) {
			state = reasons[i]
		}
		frames, err := p.goroutineStack(g, layout)
		if err != nil || slices.ContainsFunc(frames, outsideRuntime) {
			visit(Goroutine{state, frames, err})
		}
	}
	if count > MaxGoroutines {
		return fmt.Errorf("only %d of %d goroutines were read", MaxGoroutines, count)
	}
	return nil
}

func outsideRuntime(f Frame) bool { return !strings.HasPrefix(f.Function, "runtime.") }

func (p *Process) goroutineStack(g []uint64, layout gLayout) ([]Frame, error) {
	regs := Registers{SP: g[gSavedSP], PC: g[gSavedPC]}
	if sp := g[layout.syscallSP]; sp != 0 {
		regs = Registers{SP: sp, PC: g[layout.syscallSP+1]}
	}
	if regs[SP] == 0 {
		return nil, errors.New("its registers are not saved while it runs")
	}
	c := &cursor{Process: p, thread: Registers{}, regs: regs}
	if at := p.locate(regs[PC]); at.binary != nil { // a new goroutine is at its first instruction
		f := at.binary.goTable.find(at.addr)
		c.interrupted = f != nil && f.entry == at.addr
	}
	return c.walk()
}

// findGoroutines finds runtime.allgs among the variables: a slice that starts with goroutine 1, which points to itself.
func (p *Process) findGoroutines(variables []uint64, layout gLayout) (list, count uint64) {
	for v := variables; len(v) >= 3; v = v[1:] {
		if length, capacity := v[1], v[2]; length == 0 || length > capacity || capacity > 4*length || length > 1<<28 {
			continue
		}
		first, last := p.word(v[0]), p.word(v[0]+(v[1]-1)*wordBytes)
		g := readWords(p.Memory, first, gWords)
		if len(g) > 0 && g[gSelf] == first && layout.id(g) == 1 && last != 0 && v[1] > count {
			list, count = v[0], v[1]
		}
	}
	return list, count
}

// findWaitReasons finds runtime.waitReasonStrings among the variables. The numbers change between versions of Go.
// Unrelated strings may follow in the result.
func (p *Process) findWaitReasons(variables []uint64) []string {
	const first, maxLength = "GC assist marking", 64
	for v := variables; len(v) >= 2; v = v[1:] {
		if v[1] != uint64(len(first)) || string(readBytes(p.Memory, v[0], v[1])) != first {
			continue
		}
		reasons := []string{""}
		for ; len(v) >= 2 && v[1] <= maxLength && len(reasons) < 256; v = v[2:] {
			reasons = append(reasons, string(readBytes(p.Memory, v[0], v[1])))
		}
		return reasons
	}
	return nil
}
