package main

import (
	"slices"
	"strings"
)

// A way is a tool, an idiom or a system call.
type way struct {
	name    string
	traits  trait
	program string // the command line of a shell or a worker
	script  string // for a shell
}

// A trait says in which cells a way is tried.
type trait int

const (
	reads       trait = 1 << iota // from the mount into a pipe
	copies                        // from the mount into a file
	writes                        // from a local file into the mount
	followsFile                   // goes on after the end of the file
	followsPipe                   // passes on each line when it arrives
	timesOut                      // notices that no line arrives
	byName                        // opens the file itself, so it cannot write a request first
	slow                          // makes a call for each byte or line, and gets at most maxSlowBytes
	partial                       // does not pass on the whole content
	removes                       // leaves no destination after an error, as on a full disk
	counts                        // prints the size
	inKernel                      // has the kernel move the bytes

	moves = reads | copies | writes
	waits = followsPipe | timesOut

	maxSlowBytes = 4096
)

var ways = slices.Concat(
	systemCalls, idioms(), otherTools,
	coreutils("gnu", ""), coreutils("busybox", "busybox "), coreutils("uutils", "coreutils "),
	builtins("bash", "bash"), builtins("dash", "dash"), builtins("ash", "busybox sh"),
)

const (
	// toStdin opens the source, unless it is a clone file and open already.
	toStdin   = `[ $# = 0 ] || exec <"$1"; exec >"$DST"; `
	announced = toStdin + "echo open; "
	// loadText keeps a final newline.
	loadText = `text=$(cat "$1"; echo .); text=${text%.}; `
)

func coreutils(family, prefix string) []way {
	tool := func(name string, traits trait, script string) way {
		return way{family + "-" + name, traits, "dash", strings.ReplaceAll(script, "RUN ", "exec "+prefix)}
	}
	return []way{
		tool("cat", moves, `RUN cat "$@" >"$DST"`),
		tool("cp", copies|writes|byName, `RUN cp "$1" "$DST"`),
		tool("dd", reads, toStdin+`RUN dd bs=5000`),
		tool("head", reads|partial, `RUN head -n 2 "$@" >"$DST"`),
		tool("tail", reads|partial, `RUN tail -n 2 "$@" >"$DST"`),
		tool("tail-c", reads|partial, `RUN tail -c 9 "$@" >"$DST"`),
		tool("wc-c", reads|partial|counts, toStdin+`RUN wc -c`),
		tool("sort", reads|partial, `RUN sort "$@" >"$DST"`),
		tool("tac", reads|partial, `RUN tac "$@" >"$DST"`),
		tool("tee", writes, `RUN tee "$DST" <"$1" >/dev/null`),
		tool("dd-pieces", writes|slow, `RUN dd bs=14 if="$1" of="$DST"`),
		tool("cat-on", followsPipe, announced+`RUN cat`),
		tool("tail-f", followsFile, `exec >"$DST"; echo open; RUN tail -f "$1"`),
		tool("tail-F", followsFile, `exec >"$DST"; echo open; RUN tail -F "$1"`),
	}
}

func builtins(name, shell string) []way {
	const echoLines = `while IFS= read -r line; do printf '%s\n' "$line"; done`
	const twoPieces = `{ printf %s "${text%% *} " && printf %s "${text#* }"; } >"$DST"`
	all := []way{
		{name + "-read", reads | slow, shell, toStdin + echoLines},
		{name + "-read-cat", reads | partial, shell, toStdin + `read -r line && exec cat`},
		{name + "-printf", writes, shell, loadText + `printf %s "$text" >"$DST"`},
		{name + "-append", writes | slow, shell, loadText + `printf %s "$text" >>"$DST"`},
		{name + "-pieces", writes | slow, shell, loadText + twoPieces},
		{name + "-read-on", followsPipe, shell, announced + echoLines},
		{name + "-reread", followsFile, shell, announced + "while :; do " + echoLines + "; sleep 0.1; done"},
	}
	if name == "dash" { // it has no read -t
		return all
	}
	const none = `read -rt 0.2 line || echo idle; `
	const next = `read -rt 600 line && echo "$line"; `
	return append(all, way{name + "-read-t", waits, shell, announced + next + none + next})
}

const (
	sftp = `sftp -q -b - -D /usr/lib/openssh/sftp-server`
	// viaArchive follows the name of a tar.
	viaArchive = ` -cf "$TMP" -C "${1%/*}" "${1##*/}" && exec tar -xOf "$TMP" >"$DST"`
)

var otherTools = []way{
	{"bash-substitute", reads | byName, "bash", `text=$(<"$1") && echo "$text" >"$DST"`},
	{"bash-mapfile", reads | slow, "bash", toStdin + `mapfile all && printf %s "${all[@]}"`},
	{"gnu-grep", reads, "dash", `exec grep '' "$@" >"$DST"`},
	{"gnu-sed", reads, "dash", `exec sed '' "$@" >"$DST"`},
	{"gnu-grep-on", followsPipe, "dash", announced + `exec grep --line-buffered ''`},
	{"gnu-sed-on", followsPipe, "dash", announced + `exec sed -u ''`},
	{"gnu-tar", reads | byName, "dash", "tar" + viaArchive},
	{"busybox-grep", reads, "dash", `exec busybox grep '' "$@" >"$DST"`},
	{"busybox-tar", reads | byName, "dash", "busybox tar" + viaArchive},
	{"rsync", copies | writes | byName, "dash", `exec rsync -I "$1" "$DST"`},
	{"sftp-get", copies | byName, "dash", `echo "get $1 $DST" | ` + sftp},
	{"sftp-put", writes, "dash", `echo "put $1 $DST" | ` + sftp},
}

const goWorker = "./plain worker"

// systemCalls are the compact table.
var systemCalls = []way{
	{"sys-read-1", reads | slow, goWorker, ""},
	{"sys-read-1000", reads, goWorker, ""},
	{"sys-read-4096", reads, goWorker, ""},
	{"sys-read-1M", reads, goWorker, ""},
	{"sys-pread", reads, goWorker, ""},
	{"sys-readv", reads, goWorker, ""},
	{"sys-sendfile", moves | inKernel, goWorker, ""},
	{"sys-splice", moves | inKernel, goWorker, ""},
	{"sys-copy_file_range", copies | inKernel, goWorker, ""},
	{"sys-mmap-private", reads | byName, goWorker, ""},
	{"sys-mmap-shared", reads | byName, goWorker, ""},
	{"sys-poll-read", reads, goWorker, ""},
	{"sys-write", writes, goWorker, ""},
	{"sys-writev", writes, goWorker, ""},
	{"sys-pieces-thirds", writes, goWorker, ""},
	{"sys-pieces-words", writes | slow, goWorker, ""},
	{"sys-pieces-end", writes | slow, goWorker, ""},
	{"sys-reread", followsFile, goWorker, ""},
	{"sys-fstat-read", followsFile, goWorker, ""},
	{"sys-resend", followsFile, goWorker, ""},
	{"sys-read-on", followsPipe, goWorker, ""},
	{"sys-poll", waits, goWorker, ""},
	{"sys-select", waits, goWorker, ""},
	{"sys-epoll", waits, goWorker, ""},
	{"sys-epoll-edge", waits, goWorker, ""},
}

// idioms returns the ways of the languages. Each has the first seven, as its own library does them.
func idioms() (all []way) {
	const (
		python = "/usr/bin/python3 ways.py"
		node   = "node ways.js"
		java   = "java -XX:TieredStopAtLevel=1 -XX:+UseSerialGC -XX:-UsePerfData -Xmx64m Ways"
		rust   = "./ways-rust"
		c      = "./ways-c"
	)
	for _, l := range []struct{ name, worker string }{
		{"python", python}, {"node", node}, {"go", goWorker}, {"java", java}, {"rust", rust}, {"c", c},
	} {
		all = append(all,
			way{l.name + "-whole", reads | byName, l.worker, ""},
			way{l.name + "-lines", reads, l.worker, ""},
			way{l.name + "-stream", moves, l.worker, ""},
			way{l.name + "-write", writes, l.worker, ""},
			way{l.name + "-pieces", writes | slow, l.worker, ""},
			way{l.name + "-lines-on", followsPipe, l.worker, ""},
			way{l.name + "-reread", followsFile, l.worker, ""},
		)
	}
	const copyFile = copies | writes | byName | inKernel
	return append(all,
		way{"python-copy", copyFile, python, ""},
		way{"python-selectors", waits, python, ""},
		way{"node-copy", copyFile | removes, node, ""},
		way{"go-deadline", waits, goWorker, ""},
		way{"java-copy", copyFile | removes, java, ""},
		way{"java-channel", copies | byName | inKernel, java, ""},
		way{"java-buffered-on", followsPipe, java, ""},
		way{"java-scanner-on", followsPipe, java, ""},
		way{"rust-copy", copyFile, rust, ""},
	)
}
