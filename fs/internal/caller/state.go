package caller

import (
	"bytes"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

// Fields of proc_pid_stat(5).
const stateField, flagsField, startField, exitCodeField = 3, 9, 22, 52

// Running tells whether a thread runs, or waits uninterruptibly.
func Running(thread uint32) Answer {
	stat, known := read(thread, "stat")
	state := statField(stat, stateField)
	return answer(state == "R" || state == "D", known)
}

// Exiting tells whether a thread has begun to exit.
func Exiting(thread uint32) Answer {
	const exiting = 0x4 // PF_EXITING
	stat, _ := read(thread, "stat")
	flags, err := strconv.ParseUint(statField(stat, flagsField), 10, 64)
	return answer(flags&exiting != 0, err == nil)
}

// Started returns how long after the boot a process was started.
func Started(process uint32) (_ time.Duration, known bool) {
	const tick = 10 * time.Millisecond
	stat, _ := read(process, "stat")
	ticks, err := strconv.ParseUint(statField(stat, startField), 10, 64)
	return time.Duration(ticks) * tick, err == nil
}

// Killed tells whether a thread is closing its files because a signal ends its process.
func Killed(thread uint32) Answer {
	// An exiting thread gives up its memory before its files. Any other must be left alone: reading its stat waits
	// for an execve, which may be waiting for this flush.
	if len(StatusOf(thread).line("VmSize")) > 0 {
		return No
	}
	stat, known := read(thread, "stat")
	return answer(endedBySignal(stat), known)
}

func endedBySignal(stat string) bool {
	code, _ := strconv.ParseUint(statField(stat, exitCodeField), 10, 32)
	status := unix.WaitStatus(code)
	// Shells and the JVM catch a signal and exit with 128 plus its number.
	const caught, lastSignal = 128, 64
	return status.Signaled() || status.ExitStatus() > caught && status.ExitStatus() <= caught+lastSignal
}

// statField returns a field after the command's name in the content of /proc/PID/stat, or "" if it is missing.
func statField(stat string, number int) string {
	fields := strings.Fields(stat[strings.LastIndexByte(stat, ')')+1:])
	if len(fields) <= number-stateField {
		return ""
	}
	return fields[number-stateField]
}

// Stopping tells whether a thread in the process of this one has taken a signal that stops them all.
func Stopping(thread uint32) Answer {
	for _, sibling := range Threads(thread) {
		state, _, _ := bytes.Cut(StatusOf(sibling).line("State"), []byte(" "))
		if bytes.ContainsAny(state, "ST") { // the first that is able to stop speaks for all
			return answer(state[0] == 'T', true)
		}
	}
	return Unknown
}

// SleepsIn names the kernel function in which a thread of a process sleeps. That is unknown while it runs.
func SleepsIn(process, thread uint32) (function string, known bool) {
	function, _ = read(process, "task/"+decimal(thread)+"/wchan")
	return function, len(function) > 1 // or it is "0"
}
