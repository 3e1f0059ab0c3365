package cluster

import (
	"bufio"
	"bytes"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"missingos/srv/node"
	"missingos/tests/need"
)

// A logRig is /dc/log on three nodes.
type logRig struct {
	*testing.T
	c    *Cluster
	data func(int) string
}

func (r logRig) path(node int, name string) string {
	return filepath.Join(r.data(node), "../log", name)
}

func (r logRig) check(err error) {
	r.Helper()
	if err != nil {
		r.Fatal(err)
	}
}

func (r logRig) write(node int, name, text string) {
	r.Helper()
	f, err := os.OpenFile(r.path(node, name), os.O_WRONLY|os.O_APPEND, 0)
	r.check(err)
	_, err = f.WriteString(text)
	r.check(err)
	r.check(f.Close())
}

func (r logRig) read(node int, name string) string {
	r.Helper()
	text, err := os.ReadFile(r.path(node, name))
	r.check(err)
	return string(text)
}

func (r logRig) ask(node int, query string) *os.File {
	r.Helper()
	f, err := os.OpenFile(r.path(node, ".dc/query"), os.O_RDWR, 0)
	r.check(err)
	_, err = f.WriteString(query)
	r.check(err)
	return f
}

func (r logRig) query(node int, query string) string {
	r.Helper()
	f := r.ask(node, query)
	defer f.Close()
	text, err := io.ReadAll(f)
	r.check(err)
	return string(text)
}

// whole repeats a read until no node was too slow for it, which on a busy machine can happen.
func (r logRig) whole(read func() string) (text string) {
	r.Helper()
	until(r.T, "all nodes answer", func() bool {
		text = read()
		return !strings.Contains("\n"+text, "\n# ")
	})
	return text
}

// messages returns the last field of the lines from sources with that prefix.
func messages(text, source string) string {
	var b strings.Builder
	for line := range strings.Lines(text) {
		if fields := strings.SplitN(line, " ", 5); len(fields) == 5 && strings.HasPrefix(fields[2], source) {
			b.WriteString(fields[4])
		}
	}
	return b.String()
}

func (r logRig) same(what, got, want string) {
	r.Helper()
	if got != want {
		r.Fatalf("%s: got %d bytes, want %d:\n%.300s\n%.300s", what, len(got), len(want), got, want)
	}
}

func (r logRig) run(input string, command ...string) string {
	r.Helper()
	cmd := exec.Command(command[0], command[1:]...)
	cmd.Stdin, cmd.Stderr = strings.NewReader(input), os.Stderr
	out, err := cmd.Output()
	if err != nil && (command[0] != "grep" || cmd.ProcessState.ExitCode() != 1) {
		r.Fatal(command, err)
	}
	return string(out)
}

func (r logRig) syslogAddress(node int) (address string) {
	form := regexp.MustCompile(fmt.Sprintf(`node%d=(\S+)`, node))
	until(r.T, "the address is known", func() bool {
		m := form.FindStringSubmatch(r.read(node, ".dc/stat"))
		if m != nil {
			address = m[1]
		}
		return m != nil
	})
	return address
}

func sampleLines(tag string, n int) string {
	var b strings.Builder
	words := []string{"GET /index", "timeout after", "Timeouts: 3", "größe", `C:\tmp`, "tab\there"}
	for i := range n {
		fmt.Fprintf(&b, "%s %d %s id=%016x\n", tag, i, words[rand.IntN(len(words))], rand.Uint64())
	}
	return b.String()
}

func TestLog(t *testing.T) {
	t.Parallel()
	mount, data := mounted(t)
	c := Start(t, 3, mount, Configure(func(cfg *node.Config) { cfg.Trees.Syslog = "127.0.0.1:0" }))
	for _, step := range []struct {
		name string
		test func(logRig)
	}{
		{"files and queries", logFilesAndQueries},
		{"logger", logFromLogger},
		{"rsyslog", logFromRsyslog},
		{"UDP flood", logFlood},
		{"dead nodes", logWithDeadNodes},
	} {
		t.Run(step.name, func(t *testing.T) { step.test(logRig{t, c, data}) })
	}
}

// The nodes share a clock here, so the merged order is that of the writes.
func logFilesAndQueries(r logRig) {
	var input string
	for i := range 90 {
		lines := sampleLines(fmt.Sprint("w", i), 600)
		r.write(1+i%3, "all", lines)
		input += lines
	}
	var open *os.File
	text := r.whole(func() string {
		open.Close()
		var err error
		open, err = os.Open(r.path(2, "all"))
		r.check(err)
		text, err := io.ReadAll(open)
		r.check(err)
		return string(text)
	})
	defer open.Close()
	r.same("all", messages(text, "user:"), input)

	r.write(3, "all", "later\n")
	for range 20 {
		buf, off := make([]byte, 5000), rand.IntN(len(text)-5000)
		_, err := open.ReadAt(buf, int64(off))
		r.check(err)
		r.same(fmt.Sprint("offset ", off), string(buf), text[off:off+len(buf)])
	}
	until(r.T, "the open file has grown", func() bool {
		info, err := open.Stat()
		r.check(err)
		rest := make([]byte, info.Size()-int64(len(text)))
		_, err = open.ReadAt(rest, int64(len(text)))
		r.check(err)
		return messages(string(rest), "user:") == "later\n"
	})
	input += "later\n"
	tail := messages(r.whole(func() string { return r.run("", "tail", "-n", "20000", r.path(1, "all")) }), "user:")
	if !strings.HasSuffix(input, tail) || strings.Count(tail, "\n") < 19_000 {
		r.Fatalf("tail gives %d bytes that do not end the input", len(tail))
	}

	id := input[len(input)/2:][strings.Index(input[len(input)/2:], "id="):][3:19]
	for _, pattern := range []string{
		id, id[2:7], "imeout", "^w1 5[0-9] |größe id=00", `C:\\tmp id=f.*f$`, "nowhere",
	} {
		got := r.whole(func() string { return r.query(3, fmt.Sprintf("grep=%q", pattern)) })
		r.same(pattern, messages(got, "user:"), r.run(input, "grep", "-E", pattern))
	}
	for query, command := range map[string]string{
		"last=1500 grep=^w[0-9]":     "grep id= | tail -n 1500",
		"limit=700 grep=^w[0-9]":     "head -n 700",
		"last=5 limit=2 grep=^w7\\b": "grep '^w7 ' | tail -n 5 | head -n 2",
		"node=node2 grep=^w[0-3]\\b": "grep '^w1 '",
		"level=warn grep=id=":        "true",
		"until=1h":                   "true",
	} {
		got := r.whole(func() string { return r.query(1, query) })
		r.same(query, messages(got, "user:"), r.run(input, "sh", "-c", command))
	}
}

// awaitSyslog waits until the lines with a tag are those of the input. What precedes the tag is the sender's header.
func (r logRig) awaitSyslog(tag, input string) {
	r.Helper()
	header, got := regexp.MustCompile(`(?m)^\S+ app: `), ""
	defer func() { r.same(tag, got, input) }()
	until(r.T, "the lines have arrived", func() bool {
		got = header.ReplaceAllString(messages(r.query(1, fmt.Sprintf(`grep=": %s "`, tag)), "syslog:127.0.0.1"), "")
		return len(got) >= len(input)
	})
}

func logFromLogger(r logRig) {
	host, port, _ := net.SplitHostPort(r.syslogAddress(2))
	for i, flags := range []string{
		"-d --rfc3164", "-d --rfc5424", "-T --rfc3164", "-T --rfc5424",
		"-T --rfc3164 --octet-count", "-T --rfc5424 --octet-count",
	} {
		tag := fmt.Sprint("logger", i)
		input := sampleLines(tag, 100) // few enough for the smallest socket buffer
		r.run(input, append([]string{"logger", "-n", host, "-P", port, "-t", "app"}, strings.Fields(flags)...)...)
		r.awaitSyslog(tag, input)
	}
}

const rsyslogConfig = `global(workDirectory="%[1]s" parser.escapeControlCharacterTab="off")
module(load="imfile")
input(type="imfile" file="%[1]s/input" tag="app:" ruleset="forward")
ruleset(name="forward") { action(type="omfwd" target="%[2]s" port="%[3]s" protocol="tcp" %[4]s) }
`

func logFromRsyslog(r logRig) {
	const rsyslogd = "/usr/sbin/rsyslogd"
	if _, err := os.Stat(rsyslogd); err != nil {
		need.Missing(r.T, rsyslogd)
	}
	host, port, _ := net.SplitHostPort(r.syslogAddress(3))
	for i, options := range []string{"", `tcp_framing="octet-counted" template="RSYSLOG_ForwardFormat"`} {
		dir, tag := r.TempDir(), fmt.Sprint("rsyslog", i)
		input := sampleLines(tag, 10_000)
		r.check(os.WriteFile(dir+"/input", []byte(input), 0o644))
		r.check(os.WriteFile(dir+"/conf", fmt.Appendf(nil, rsyslogConfig, dir, host, port, options), 0o644))
		cmd := exec.Command(rsyslogd, "-n", "-f", dir+"/conf", "-i", dir+"/pid")
		cmd.Stderr = os.Stderr
		r.check(cmd.Start())
		r.Cleanup(func() { _, _ = cmd.Process.Signal(syscall.SIGKILL), cmd.Wait() })
		r.awaitSyslog(tag, input)
	}
}

func logFlood(r logRig) {
	r.write(1, ".dc/ctl", "rate 1K\n")
	defer until(r.T, "all nodes have the usual rate", func() bool {
		r.write(1, ".dc/ctl", "rate 4M\n")
		return strings.Count(r.read(2, ".dc/ctl")+r.read(3, ".dc/ctl"), "rate 4M") == 2
	})
	conn, err := net.Dial("udp", r.syslogAddress(1))
	r.check(err)
	defer conn.Close()
	const sent = 60
	for range sent {
		_, err = conn.Write(append([]byte("<13>flood"), bytes.Repeat([]byte{'.'}, 1000)...))
		r.check(err)
		r.write(1, "all", "another sender\n") // which also keeps the datagrams from becoming one batch
	}
	until(r.T, "every line is stored or counted", func() bool {
		kept, dropped := 0, 0
		for line := range strings.Lines(messages(r.query(2, "node=node1"), "syslog:")) {
			n := 0
			if _, err := fmt.Sscanf(line, "%d lines dropped: the limit is 1024", &n); err != nil {
				kept++
			}
			dropped += n
		}
		return kept+dropped == sent
	})
}

func logWithDeadNodes(r logRig) {
	copied := sampleLines("copied", 15_000)
	r.write(3, "all", copied)
	until(r.T, "the segment is copied", func() bool {
		return os.WriteFile(r.path(3, ".dc/ctl"), []byte("seal"), 0) == nil
	})
	r.write(3, "all", "copied not\n")
	if entries, _ := os.ReadDir(r.data(1)); len(entries) > 0 {
		r.Fatalf("/dc/data shows %v", entries)
	}
	follower := r.ask(1, "since=0s follow")
	defer follower.Close()
	followed := make(chan string, 10_000)
	go func() {
		for lines := bufio.NewScanner(follower); lines.Scan(); {
			if followed <- lines.Text(); strings.HasSuffix(lines.Text(), "the end") {
				return
			}
		}
	}()
	await := func(text string) {
		r.Helper()
		for timeout := time.After(patience); ; {
			select {
			case line := <-followed:
				if strings.Contains(line, text) {
					return
				}
			case <-timeout:
				r.Fatalf("the follower has not got %q", text)
			}
		}
	}
	defer r.write(1, "all", "the end\n") // lets the follower's read return

	r.c.Kill(3)
	await("# node3 did not answer")
	for _, read := range []func() string{
		func() string { return r.query(1, "grep=^copied") },
		func() string { text, _ := os.ReadFile(r.path(2, "node/node3")); return string(text) },
	} {
		until(r.T, "the copies are read", func() bool {
			text := read()
			return strings.HasSuffix(messages(text, "user:"), copied) && strings.Contains(text, "\n# node3 ") &&
				strings.HasSuffix(text, "from copies in /dc/data\n")
		})
	}

	r.c.Kill(2)
	until(r.T, "the loss of the quorum is logged", func() bool {
		return strings.Contains(r.query(1, "level=warn node=node1"), "quorum lost")
	})
	r.write(1, ".dc/ctl", "retention 3d\n")
	r.write(1, "all", "alone\n")
	until(r.T, "one node reads its own lines", func() bool {
		content, _ := os.ReadFile(r.path(1, "all"))
		text := string(content)
		return strings.Contains(text, " info alone\n") && strings.Count(text, "\n# node") == 2 &&
			strings.Contains(r.read(1, ".dc/stat"), "\nmissing node2 node3\n")
	})

	r.c.Restart(2)
	r.c.Restart(3)
	r.write(3, "all", "back\n")
	await("node3 user:")
	until(r.T, "the nodes have caught up", func() bool {
		return strings.HasPrefix(r.read(2, ".dc/ctl"), "retention 3d\n") &&
			messages(r.query(2, "grep=^copied"), "user:") == copied+"copied not\n" &&
			strings.Contains(r.query(3, "node=node1"), "quorum restored")
	})
}
