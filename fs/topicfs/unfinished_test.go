package topicfs_test

import (
	"bufio"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"missingos/srv/topic/topictest"
	"missingos/tests/need"
)

// show is a shell function that prints the messages of a topic between bars.
const show = `show() { tr '\n' '|' < $1/log; echo; }; `

func TestLinesStayWholeHoweverALibraryCutsThem(t *testing.T) {
	const lines = 20000
	scratch := t.TempDir()
	writers := []struct{ name, tool, script string }{
		{"python", "python3", `python3 -c 'for i in range(20000): print("order", i, "paid")'`},
		{"forks", "python3", `python3 -c '
import subprocess
for i in range(20000):
    print("order", i, "paid")
    if i % 1000 == 0: subprocess.run("true")'`},
		{"awk", "awk", `awk 'BEGIN { for (i = 0; i < 20000; i++) print "order", i, "paid" }'`},
		{"pipe", "dd", `seq -f 'order %g paid' 0 19999 | dd obs=10007 status=none | cat`},
		{"node", "node", `node -e '
const out = require("fs").createWriteStream(null, {fd: 1});
for (let i = 0; i < 20000; i++) for (const s of i ? ["order ", i + " paid", "\n"] : ["order 0 paid\n"]) out.write(s)'`},
		{"java", "javac", `echo 'class W { public static void main(String[] a) {
	var out = new java.io.PrintWriter(new java.io.BufferedWriter(new java.io.OutputStreamWriter(System.out), 3000));
	for (int i = 0; i < 20000; i++) { out.print("order " + i); if (i % 999 == 1) out.flush(); out.println(" paid"); }
	out.close();
}}' > ` + scratch + `/W.java; java ` + scratch + `/W.java`},
		{"stdio", "gcc", `gcc -x c -o ` + scratch + `/w - <<< '#include <stdio.h>
int main() {
	static char buffer[5000];
	setvbuf(stdout, buffer, _IOFBF, sizeof buffer);
	for (int i = 0; i < 20000; i++) printf("order %d paid\n", i);
}' && ` + scratch + `/w`},
	}
	ms := members(t, 2)
	for _, w := range writers {
		t.Run(w.name, func(t *testing.T) {
			need.Program(t, w.tool)
			ms[0].expect(t, fmt.Sprintf("unset PYTHONUNBUFFERED; mkdir %s; { %s; } >> %[1]s/log", w.name, w.script), "")
			ms[1].expect(t, fmt.Sprintf(`seq -f 'order %%g paid' 0 %d | cmp - %s/log`, lines-1, w.name), "")
		})
	}
}

func TestLinesOfAGoProgramThatRunsCommandsStayWhole(t *testing.T) {
	m := members(t, 1)[0]
	f := m.appendTo(t, "")
	w := bufio.NewWriterSize(f, 1000)
	for i := range 1000 {
		if fmt.Fprintln(w, "order", i); i%100 == 0 {
			m.expect(t, "true", "")
		}
	}
	if err := errors.Join(w.Flush(), f.Close()); err != nil {
		t.Fatal(err)
	}
	m.expect(t, `seq -f 'order %g' 0 999 | cmp - t/log`, "")
}

func TestOnlyTheLastCloseEndsALine(t *testing.T) {
	m := members(t, 1)[0]
	for i, c := range []struct{ script, want string }{
		{`exec 3>> $t/log; printf 'a ' >&3; printf b >&3; echo ' c' >&3`, "a b c|"},
		{`{ printf 'a '; env printf b; env true; echo ' c'; printf d; } >> $t/log`, "a b c|d|"},
		{`exec 3>> $t/log; printf a >&3; show $t; exec 3>&-`, "\na|"},
		{`exec 3>> $t/log 4< $t/log; printf a >> $t/log`, "a|"},
		{`python3 -u -c 'print("order", 17, "paid")' >> $t/log`, "order 17 paid|"},
		// The opener has gone; a process between it and the writer has the descriptor.
		{`{ (sh -c 'read go; env printf a; env printf b; echo c' >&3 3>&- <&4 &) 3>> $t/log; } 4< <(echo go)
			until grep -q c $t/log; do sleep 0.02; done`, "abc|"},
		{`python3 -c 'import os; os.write(1, b"a\nb"); os.kill(os.getpid(), 9)' >> $t/log & wait $! 2> /dev/null`, "a|b|"},
	} {
		start := fmt.Sprintf("t=t%d; mkdir $t; echo unterminated hold > $t/.dc/ctl\n", i)
		m.expect(t, show+start+c.script+"\nshow $t", c.want)
	}
}

func TestAPauseEndsALineUnlessTheTopicHoldsIt(t *testing.T) {
	m := members(t, 1)[0]
	// The last topic is the clock: when its line is out, the others have paused for longer.
	m.expect(t, show+`mkdir hold pages frames t; echo unterminated hold > hold/.dc/ctl; echo framing length > frames/.dc/ctl
		exec 3>> hold/log 4>> pages/log 5>> frames/log 6>> t/log
		printf 'a\nb' >&3; printf 'a\n%4094s' b | dd bs=4096 iflag=fullblock status=none >&4
		printf '\0\0\0\3a\n' >&5; printf 'a\nb' >&6
		until grep -q b t/log; do sleep 0.05; done
		show hold; show pages; wc -c < frames/log
		echo c >&3; echo c >&4; printf b >&5; printf '\n\nc\n' >&6
		show hold; show pages | tr -d ' '; wc -c < frames/log; show t`,
		"a|\na|\n0\na|bc|\na|bc|\n7\na|b||c|")
}

func TestWritersWithoutNewlinesSendAMessageAWrite(t *testing.T) {
	m := members(t, 1)[0]
	m.expect(t, show+`mkdir t; exec 3>> t/log; printf a >&3; show t; printf b >&3; show t`, "a|\na|b|")
	m.expect(t, show+`mkdir u; python3 -u -c 'print("a"); print("b", 1)' >> u/log; show u`, "a|b 1|")
}

func TestTheKernelsCutOfAFirstLineIsNotItsEnd(t *testing.T) {
	m := members(t, 1)[0]
	m.expect(t, `mkdir t; python3 -c '
import mmap, os
size = (1 << 20) - 10
memory = mmap.mmap(-1, 2 << 20)
memory[100:101 + size] = b"x" * size + b"\n"
os.write(1, memoryview(memory)[100:101 + size])' >> t/log; wc -lc < t/log | xargs`, "1 1048567")
}

func TestFsyncPublishesALineThatWaitsForAPause(t *testing.T) {
	m := members(t, 1)[0]
	f := m.appendTo(t, "")
	if _, err := f.WriteString("a\nb"); err != nil {
		t.Fatal(err)
	}
	if err := f.Sync(); err != nil {
		t.Fatal(err)
	}
	if got, err := os.ReadFile(f.Name()); string(got) != "a\nb\n" {
		t.Errorf("the log has %q, %v", got, err)
	}
}

// appendTo makes the topic t with a setting and opens its log.
func (m *member) appendTo(t *testing.T, setting string) *os.File {
	t.Helper()
	m.expect(t, "mkdir t; echo "+setting+" > t/.dc/ctl", "")
	f, err := os.OpenFile(filepath.Join(m.dir, "t/log"), os.O_WRONLY|os.O_APPEND, 0)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { f.Close() })
	return f
}

func TestTheWriterHearsOfALastLineThatWasRefused(t *testing.T) {
	const await = `until grep -q 'last line.*no such string' ../.dc/errors; do sleep 0.05; done`
	for name, c := range map[string]struct {
		wait string
		next func(*os.File) error
	}{
		"close":               {"", (*os.File).Close},
		"close after a pause": {await, (*os.File).Close},
		"fsync after a pause": {await, (*os.File).Sync},
		"write after a pause": {await, func(f *os.File) error { _, err := f.WriteString(`{"id":2}` + "\n"); return err }},
	} {
		t.Run(name, func(t *testing.T) {
			m := members(t, 1)[0]
			f := m.appendTo(t, "key json:.id")
			if _, err := f.WriteString(`{"id":1}` + "\n{}"); err != nil {
				t.Fatal(err)
			}
			m.expect(t, c.wait, "") // the shell closes the descriptor that it has inherited
			if err := c.next(f); err == nil || !strings.Contains(err.Error(), "invalid argument") {
				t.Errorf("got %v, want EINVAL", err)
			}
			m.expect(t, "cat t/log", `{"id":1}`)
		})
	}
}

func TestHoldingIsASetting(t *testing.T) {
	w := topictest.New(t)
	m := mount(t, 1, w.Client(1))
	w.Release011.Store(true)
	m.expect(t, `mkdir t; saved=$(cat t/.dc/ctl); echo "$saved" > t/.dc/ctl; grep unt t/.dc/ctl`, "unterminated publish")
	m.refuse(t, `echo unterminated hold > t/.dc/ctl`, "not supported")
	w.Release011.Store(false)
	m.expect(t, `printf 'unterminated hold\ndedupe 2h\n' > t/.dc/ctl; grep unt t/.dc/ctl`, "unterminated hold")
	m.refuse(t, `echo unterminated > t/.dc/ctl`, "publish|hold")
	m.expect(t, show+`echo unterminated publish > t/.dc/ctl; { printf a; printf b; } >> t/log; show t`, "a|b|")
}

func TestTextIsLinesInATopicThatIsFramedByLength(t *testing.T) {
	members(t, 1)[0].expect(t, `mkdir l; echo framing length > l/.dc/ctl
		echo 42 >> l/log; printf 'order 1\nb' >> l/log; { printf '\0\0\0\2'; echo c; } >> l/log
		{ printf '\2\0\0\0' || echo d; } 2> /dev/null >> l/log || echo refused
		{ echo e; printf '\0\0\0\2f\n'; } >> l/log
		tr '\0-\7\n' '0-7|' < l/log`,
		"refused\n0002420007order 10001b0002c|0001e0002f|")
}

func TestAFirstLineInPiecesIsOneMessage(t *testing.T) {
	m := members(t, 1)[0]
	for i, c := range []struct{ script, want string }{
		{`env -u PYTHONUNBUFFERED python3 -u -c 'print("order", 17, "paid")'`, "order 17 paid|"},
		{`PYTHONUNBUFFERED=1 python3 -c 'print("order", 17)'`, "order 17|"},
		{`printf 'order '; printf 17; echo`, "order 17|"},
		{`printf id=; echo 17`, "id=17|"},
		{`printf '{"id":'; echo 17}`, `{"id":17}|`},
		// Without a newline each write stays a message.
		{`printf 'a '; printf b; printf c`, "a |b|c|"},
		{`printf 'a '; printf b; until grep -q b $t/log; do sleep 0.05; done; printf c`, "a |b|c|"},
	} {
		m.expect(t, show+fmt.Sprintf("t=t%d; mkdir $t; { %s; } >> $t/log; show $t", i, c.script), c.want)
	}
}

func TestAPauseEndsNoLineOfAWriterThatCutsLines(t *testing.T) {
	members(t, 1)[0].expect(t, show+`mkdir cuts space clock; exec 3>> cuts/log 4>> space/log 5>> clock/log
		printf 'a\nb' >&3; printf 'c\nd' >&3; printf 'a\nb ' >&4; printf 'a\nb' >&5
		until grep -q b clock/log; do sleep 0.05; done
		echo e >&3; echo c >&4; show cuts; show space`, "a|bc|de|\na|b c|")
}

func TestAnAckOfAWholeBufferDoesNotSwallowTheNext(t *testing.T) {
	members(t, 1)[0].expect(t, `mkdir -p t/groups/g; seq 3 >> t/log; exec 3> t/groups/g/ack; width=4096
		for id in $(sed 3q t/groups/g/take | cut -f 1); do
			printf "%-${width}s" "$id	x" | dd bs=8192 iflag=fullblock status=none >&3; width=1
		done
		exec 3>&-; cat t/groups/g/lag`, "0")
}
