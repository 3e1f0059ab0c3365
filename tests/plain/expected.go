package main

import (
	"regexp"
	"slices"
)

// An expectation allows the cells that match an outcome other than right. It does not demand it, because kernels and
// the versions of tools differ: keep its pattern narrow. With -v, "listed right" marks a cell that does not need it.
type expectation struct {
	outcome outcome
	reason  string
	cells   *regexp.Regexp
}

// asOnProc is a reason that the table verifies.
const asOnProc = "the tool believes the size 0, and fails on /proc too"

func allow(o outcome, reason, verb, kinds, ways, variants string) expectation {
	pattern := "^(" + verb + ")/(" + kinds + ")/(" + ways + ")/(" + variants + ")$"
	return expectation{o, reason, regexp.MustCompile(pattern)}
}

// expectationOf returns the first expectation that matches.
func expectationOf(cell string) expectation {
	for _, e := range expectations {
		if e.cells.MatchString(cell) {
			return e
		}
	}
	return expectation{}
}

const (
	every      = `[^/]+`
	cloneKinds = `clone|clone-large|txn`
	sizeZero   = `unsized|listing|stream|document|` + cloneKinds
	notValues  = `ctl|setting|document|txn|load|log|log-hold`
	goodInput  = `good|good-bare`

	wholeCommand = "released rule: a write that can be a whole command runs without a newline"
	onlyAtClose  = "kernel: only close tells that a last line has no newline, and the tool ignores its error"

	// These do not look at the result of close(2).
	ignoreClose = `(bash|dash|ash)-(printf|append|pieces)|busybox-(cat|tee)|uutils-(cat|cp|tee|dd-pieces)|rust-.*`
)

var expectations = slices.Concat(exceptions, visibleErrors)

// exceptions are wrong answers that the kernel or a released rule forces. The manual lists them in
// docs/man/dc-corner-cases.md.
var exceptions = []expectation{
	allow(wrong, asOnProc, "read", sizeZero, `(gnu|busybox)-tar|rsync|node-copy`, every),
	allow(wrong, "kernel: a private mapping succeeds without a request, and the tool believes its size 0",
		"read", sizeZero, `uutils-tac`, every),
	allow(wrong, asOnProc, "read", `unsized|listing|document`, `c-whole|java-channel`, every),
	allow(wrong, "released rule: a clone file shows the size 0, and Java 21 copies nothing from an offset beyond that",
		"read", cloneKinds, `java-stream`, every),
	allow(wrong, "released rule: each open of a clone file is independent, and the tool opens its input again",
		"read", cloneKinds, `uutils-tail(-c)?`, every),
	allow(wrong, "released rule: a value is read as of the first read, and the tool takes its size before that",
		"busy", every, `busybox-tar|java-channel|sys-mmap-.*`, every),
	allow(wrong, "kernel: a stream must be a regular file, for which bash drops the timeout",
		"follow", every, `bash-read-t`, every),
	allow(wrong, "kernel: sendfile ends at the size that the kernel last saw, without a request",
		"follow", every, `sys-resend`, every),
	allow(wrong, "kernel: inotify reports only the writes of this mount, and the tool does not poll",
		"follow", `output`, `uutils-tail-[fF]`, every),
	allow(wrong, "released rule: a first write to a log is a message, even without a newline",
		"write", `log`, `(python|rust)-pieces`, goodInput),
	allow(wrong, wholeCommand, "write", `ctl`, `.*-dd-pieces|sys-pieces-end`, every),
	allow(wrong, wholeCommand, "write", `setting`, `(python|rust)-pieces|sys-pieces-(end|thirds)`, every),
	allow(silent, onlyAtClose, "write", `ctl|setting`, `(bash|dash|ash|rust)-pieces`, `bad-bare`),
	allow(silent, onlyAtClose, "write", `document|policy|load|log-hold`, ignoreClose, `bad-bare`),
	allow(silent, "released rule: a transaction runs at the close, and the tool ignores its error",
		"write", `txn`, ignoreClose, `bad|bad-bare`),
}

var visibleErrors = []expectation{
	allow(failed, "EINVAL, on which tools fall back to read",
		"read", sizeZero, `sys-(sendfile|splice|copy_file_range|mmap-.*)`, every),
	allow(failed, "EINVAL if the value has changed, on which tools fall back to read",
		"busy", every, `sys-(sendfile|splice|copy_file_range)`, every),
	allow(failed, "a verb that is cut is an unknown command", "write", `ctl`, `sys-pieces-thirds`, goodInput),
	allow(failed, "ENODEV: older kernels share no mapping of a file with direct I/O",
		"read", every, `sys-mmap-shared`, every),
	allow(failed, "ESPIPE: Java seeks in a regular file to learn how much is available",
		"follow", `queue|stream`, `java-buffered-on`, every),
	allow(failed, "the file changed as it was read", "busy", every, `gnu-tar`, every),
	allow(failed, "ESPIPE, as for a pipe", "read", `stream`, `sys-pread|c-whole|java-(channel|stream)|sftp-get`, every),
	allow(failed, "an answer keeps only 64 KiB behind its reader", "read", `clone-large`, `gnu-tac`, every),
	allow(failed, "the tool removes the file or renames another over it",
		"write", notValues, `java-copy|rsync`, goodInput),
	allow(failed, "ESPIPE, as for a pipe", "write", `txn|load`, `sftp-put|uutils-dd-pieces`, goodInput),
}
