package inspect

import (
	"context"
	"debug/elf"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"missingos/tests/need"
)

func run(t testing.TB, command ...string) string {
	t.Helper()
	need.Program(t, command[0])
	out, err := exec.Command(command[0], command[1:]...).CombinedOutput()
	if err != nil {
		t.Fatalf("%v: %v\n%s", command, err, out)
	}
	return string(out)
}

func buildC(t testing.TB, flags string) string {
	program := filepath.Join(t.TempDir(), "threads")
	run(t, append([]string{"gcc", "-pthread", "-o", program, "testdata/threads.c"}, strings.Fields(flags)...)...)
	return program
}

// start runs a program whose input stays open until the test ends.
func start(t testing.TB, command ...string) Target {
	t.Helper()
	need.Program(t, command[0])
	if scope, _ := os.ReadFile("/proc/sys/kernel/yama/ptrace_scope"); os.Geteuid() != 0 && string(scope) > "0\n" {
		t.Skip("Yama lets only root trace")
	}
	cmd := exec.CommandContext(t.Context(), command[0], command[1:]...)
	if _, err := cmd.StdinPipe(); err != nil {
		t.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = cmd.Wait() })
	return newTarget(cmd.Process.Pid, uint32(os.Geteuid()))
}

func look(ctx context.Context, target Target) (found Process) {
	Stacks(ctx, []Target{target}, func(p Process) { found = p })
	return found
}

// describe gives a line for each stack and problem.
func describe(p Process) (text string) {
	for _, s := range p.Stacks {
		text += fmt.Sprintf("%d %s [%s]", s.Count, s.Kind, s.State)
		for _, f := range s.Frames {
			if text += " " + f.Function; f.Line > 0 {
				text += fmt.Sprint(":", f.Line)
			}
		}
		text += " (" + s.Incomplete + ")\n"
	}
	return text + strings.Join(p.Problems, "\n")
}

// await polls until one result of read matches all patterns.
func await(t testing.TB, read func() string, patterns ...string) {
	t.Helper()
	for deadline := time.Now().Add(time.Minute); ; time.Sleep(20 * time.Millisecond) {
		got := read()
		i := slices.IndexFunc(patterns, func(p string) bool { return !regexp.MustCompile("(?m)" + p).MatchString(got) })
		switch {
		case i < 0:
			return
		case regexp.MustCompile(`perf_event_open: (permission|operation not|function not)`).MatchString(got):
			t.Skip("this machine does not allow perf_event_open")
		case time.Now().After(deadline):
			t.Fatalf("no match for %s in:\n%s", patterns[i], got)
		}
	}
}

func awaitStacks(t testing.TB, target Target, patterns ...string) {
	t.Helper()
	await(t, func() string { return describe(look(t.Context(), target)) }, patterns...)
}

func stop(t *testing.T, target Target) {
	t.Helper()
	if err := syscall.Kill(target.PID, syscall.SIGSTOP); err != nil {
		t.Fatal(err)
	}
	await(t, func() string { return procDir(target.PID).status("State") }, "^T")
}

var threadsOfC = []string{
	`read inner\S* (inlined\S* )?outer\S* main.* _start \(\)`,
	`\] spin\S* spinner.*\(\)`,
	`^2 thread .*pause compare.* sorter.*\(\)`,
	`pause handler.* signalled.*\(\)`,
	`read grown\S* grower.*\(\)`,
	`recurse\S* \(more than 256 frames\)`,
}

func TestCThreadsAreUnwoundRunningAndStopped(t *testing.T) {
	for _, flags := range []string{"-O0", "-O2 -fomit-frame-pointer", "-O2 -fno-omit-frame-pointer -static"} {
		t.Run(flags, func(t *testing.T) {
			target := start(t, buildC(t, flags))
			awaitStacks(t, target, threadsOfC...)
			stop(t, target)
			awaitStacks(t, target, threadsOfC...)
			await(t, func() string { return procDir(target.PID).read("status") }, `^State:\tT`, `^TracerPid:\t0`)
		})
	}
}

func TestDWARFGivesLinesAndInlinedCalls(t *testing.T) {
	awaitStacks(t, start(t, buildC(t, "-O2 -g")), `read inner:41 inlined:42 outer:43 main:57 `)
}

func TestLookingInterruptsNoSystemCall(t *testing.T) {
	target := start(t, buildC(t, "-O2"), "poll")
	for range 30 {
		awaitStacks(t, target, " poller ")
	}
}

func TestGoroutinesOfAStrippedProgram(t *testing.T) {
	for _, mode := range []string{"exe", "pie"} {
		program := filepath.Join(t.TempDir(), "parked")
		run(t, "go", "build", "-buildmode="+mode, "-ldflags=-s -w", "-o", program, "./testdata/parked")
		// On a busy machine a goroutine that can be preempted has moved on whenever its thread gets a processor.
		awaitStacks(t, start(t, "env", "GODEBUG=asyncpreemptoff=1", "GOMAXPROCS=2", program),
			`^50 goroutine \[chan receive\] .* main.receive:11 main.worker:14 .*runtime.goexit\S* \(\)`,
			`^1 goroutine \[sync.Mutex.Lock\] .* main.locker:19 `,
			`^1 goroutine \[syscall\] .* main.main:34 `,
			`^1 thread \[\] main.spin:2\d runtime.goexit`)
	}
}

func TestADeletedProgramKeepsItsNames(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("needs root")
	}
	program := buildC(t, "-O2")
	target := start(t, program)
	if err := errors.Join(os.Remove(program), syscall.Mkfifo(program, 0o600)); err != nil {
		t.Fatal(err)
	}
	awaitStacks(t, target, threadsOfC[0])
}

func TestDamagedCallFramesLeaveTheNames(t *testing.T) {
	program := buildC(t, "-O2")
	data, _ := os.ReadFile(program)
	f, err := elf.NewFile(strings.NewReader(string(data)))
	if err != nil {
		t.Fatal(err)
	}
	s := f.Section(".eh_frame")
	copy(data[s.Offset+8:], strings.Repeat("\xff", int(s.Size-8)))
	if err := os.WriteFile(program, data, 0o700); err != nil {
		t.Fatal(err)
	}
	awaitStacks(t, start(t, program), `read inner `)
}

func TestATableThatExhaustsMemoryEndsOnlyTheHelper(t *testing.T) {
	program := filepath.Join(t.TempDir(), "states")
	run(t, "gcc", "-o", program, "testdata/states.c")
	awaitStacks(t, start(t, program), `\Adc-inspect failed .*memory`)
}

func TestOnlyTheNamedProcessOfTheUserIsRead(t *testing.T) {
	target := start(t, "cat")
	awaitStacks(t, target, " read ")
	stranger, earlier := target, target
	stranger.UID++
	earlier.Start--
	awaitStacks(t, stranger, `\Athe process runs as another user or is not dumpable\z`)
	awaitStacks(t, earlier, `\A\z`)
}

func TestTheEndOfTheContextIsAProblem(t *testing.T) {
	ctx, cancel := context.WithCancelCause(t.Context())
	cancel(errors.New("too late"))
	if got := describe(look(ctx, start(t, "cat"))); got != "too late" {
		t.Errorf("got %q", got)
	}
}

func awaitRuntime(t *testing.T, target Target, patterns ...string) {
	t.Helper()
	await(t, func() string {
		p := look(t.Context(), target)
		if p.Runtime == "" {
			return "no runtime"
		}
		stacks, err := RuntimeStacks(p, func(c ...string) ([]byte, error) {
			return exec.Command(c[0], c[1:]...).Output()
		})
		return describe(Process{Stacks: stacks, Problems: []string{fmt.Sprint(err)}})
	}, patterns...)
}

func TestPython(t *testing.T) {
	need.Program(t, "py-spy")
	awaitRuntime(t, start(t, "python3", "-c", "def ask():\n input()\nask()"), `^1 python \[\] ask:2 <module>:3 `)
}

func TestJava(t *testing.T) {
	need.Program(t, "jstack")
	awaitRuntime(t, start(t, "java", "testdata/Nap.java"), `^1 java \[TIMED_WAITING.* Nap.nap:2 Nap.main:3 `)
}

func TestJstackThreadsAreCountedOnce(t *testing.T) {
	want := "1 java [BLOCKED (on object monitor)] A.take:7 A$$Lambda$1 java.lang.Thread.run:840 ()\n"
	if got := describe(Process{Stacks: parseJstack(jstackOutput)}); got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

const jstackOutput = `
"a" #12 prio=5 waiting for monitor entry
   java.lang.Thread.State: BLOCKED (on object monitor)
	at A.take(A.java:7)
	- waiting to lock <0x000000008bf13c48> (a java.lang.Object)
	at A$$Lambda$1/0x00007f3e0c000a08.run(Unknown Source)
	at java.lang.Thread.run(java.base@17.0.15/Thread.java:840)

"VM Thread" os_prio=0 runnable

Java stack information for the threads listed above:
"a":
	at A.take(A.java:7)
`

func FuzzParsers(f *testing.F) {
	f.Add(jstackOutput)
	f.Add(`[{"frames":[{"name":"f","filename":"a.py","line":1}]}]`)
	f.Add("1000-2000 r-xp 00000000 08:01 12 /root/a b (deleted)\nSwap: 4 kB\nVmFlags: rd dd\n")
	f.Fuzz(func(t *testing.T, text string) {
		python, _ := parsePySpy([]byte(text))
		for _, s := range append(python, parseJstack(text)...) {
			if len(s.Frames) == 0 || len(s.Frames) > 256 {
				t.Errorf("a stack has %d frames", len(s.Frames))
			}
		}
		for _, m := range parseMappings(text, "/root") {
			if m.start >= m.end {
				t.Errorf("empty mapping %+v", m)
			}
		}
	})
}
