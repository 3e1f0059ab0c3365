package caller

import (
	"strconv"
	"strings"
	"time"
)

// Uninterruptible tells whether the thread waits without regard to signals, as for most locks of the kernel.
func (s Status) Uninterruptible() Answer { return s.inState("D") }

// Stopped tells whether a signal or a debugger has stopped the thread.
func (s Status) Stopped() Answer { return s.inState("Tt") }

// Runnable tells whether the thread runs or waits for a processor.
func (s Status) Runnable() Answer { return s.inState("R") }

func (s Status) inState(letters string) Answer {
	state := s.line("State")
	return answer(len(state) > 0 && strings.IndexByte(letters, state[0]) >= 0, len(state) > 0)
}

// RunTime returns how much processor time a thread has had.
func RunTime(thread uint32) (_ time.Duration, known bool) {
	text, _ := read(thread, "schedstat")
	field, _, _ := strings.Cut(text, " ")
	ns, err := strconv.ParseInt(field, 10, 64)
	return time.Duration(ns), err == nil && ns > 0 // a kernel that does not count shows 0
}
