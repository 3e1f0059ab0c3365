package script

import (
	"bufio"
	"bytes"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"missingos/tests/internal/evidence"
)

// sessionTimeout bounds one session; eventually's patience is well below it.
const sessionTimeout = 10 * time.Minute

// A step is a command of a session and what it should print.
type step struct {
	line    int // in the session's file
	command string
	want    []string
	status  int
}

// parseSession reads a session in the form that the package describes.
func parseSession(text string) ([]step, error) {
	var steps []step
	for i, line := range strings.Split(strings.TrimRight(text, "\n"), "\n") {
		last := len(steps) - 1
		switch {
		case strings.HasPrefix(line, "$ "):
			steps = append(steps, step{line: i + 1, command: line[2:]})
		case strings.HasPrefix(line, "# ") || line == "" && last < 0:
		case last < 0:
			return nil, fmt.Errorf("line %d: output before the first command", i+1)
		case strings.HasPrefix(line, "> "):
			steps[last].command += "\n" + line[2:]
		case len(line) > 2 && line[0] == '[' && line[len(line)-1] == ']':
			status, err := strconv.Atoi(line[1 : len(line)-1])
			if err != nil {
				steps[last].want = append(steps[last].want, line)
				continue
			}
			steps[last].status = status
		default:
			steps[last].want = append(steps[last].want, line)
		}
	}
	for i := range steps { // empty lines between commands are for the eye
		for w := &steps[i].want; len(*w) > 0 && (*w)[len(*w)-1] == ""; {
			*w = (*w)[:len(*w)-1]
		}
	}
	return steps, nil
}

const prelude = `exec 2>&1
set +m
PATIENCE=180
eventually() {
	local end=$((SECONDS + PATIENCE)) out tries=0
	until out=$("$@" 2>&1); do
		if [ $SECONDS -ge $end ]; then printf '%s\n' "$out"; echo "still not after $PATIENCE s: $*"; return 1; fi
		if ((++tries < 10)); then sleep 0.1; elif ((tries < 20)); then sleep 0.3; else sleep 0.7; fi
	done
}
# worker NAME [TOKEN FLAGS] joins a worker to the cluster of $DC_DIR and mounts it at NAME/dc. Kill $(cat NAME/pid).
# A cache keeps nothing on a nearly full drive. With CACHE=SIZE it gets a tmpfs; unmount NAME/node/cache.
worker() {
	local at=$PWD/$1 name=$1; shift
	mkdir -p $at/dc
	dcctl node token --role worker "$@" > $at/token 2> $at/log
	dcd join --dir $at/node --name $name --mount $at/dc --listen 127.0.0.1:0 --token $(cat $at/token) \
		>> $at/log 2>&1 || { cat $at/log; return 1; }
	if [ -n "${CACHE-}" ]; then mkdir -p $at/node/cache; mount -t tmpfs -o size=$CACHE,mode=700 cache $at/node/cache; fi
	dcd run --dir $at/node >> $at/log 2>&1 &
	echo $! > $at/pid
	eventually sh -c "test -d $at/dc/.dc && dcctl node ls | grep -q '^$name .* up '"
}
# sleep_scaled SECONDS waits for a timeout of the daemons, which is shorter in a fast script.
sleep_scaled() { sleep $(($1 * 1000 / SCALE))e-3; }
# abort_mounts NODE... fails the calls that wait for the daemons of these nodes, as if their machines had died.
abort_mounts() {
	local n mount
	for n; do
		mount=DC$n
		for c in $(awk -v at="${!mount}" '$5 == at { sub(/.*:/, "", $3); print $3 }' /proc/self/mountinfo); do
			echo 1 > /sys/fs/fuse/connections/$c/abort
		done
	done
}
xattr() { getfattr --absolute-names --only-values -n "$@"; }
`

// script is the bash program of a session: each step followed by a line that tells its number and status, and by a
// pause.
func script(steps []step, mark string) string {
	var b strings.Builder
	b.WriteString(prelude)
	for i, s := range steps {
		fmt.Fprintf(&b, "echo '%s begin %d'; __step=%[2]d __began=$SECONDS\n%[3]s\n", mark, i, s.command)
		fmt.Fprintf(&b, "{ printf '\\n%s end %d %%d\\ntook %%d\\n' $? $((SECONDS - __began)); } 2>/dev/null\n", mark, i)
		b.WriteString("__pause\n")
	}
	return b.String()
}

// play runs a session and reports where it differs from what is written. When it takes too long it is killed, after release was called.
func play(t *testing.T, dir string, env []string, text string, release func()) error {
	steps, err := parseSession(text)
	if err != nil {
		return err
	}
	mark := fmt.Sprintf("@@%d@@", time.Now().UnixNano())
	program, output := filepath.Join(dir, ".session.sh"), filepath.Join(dir, ".session.log")
	pauses := servePauses(t, func(i int) {
		printed, _ := os.ReadFile(output) // an error is reported below
		if difference, _ := steps[i].compare(i, string(printed), mark, false); difference != "" {
			evidence.Keep(t)
		}
	})
	if err := os.WriteFile(program, []byte(pauses+script(steps, mark)), 0o600); err != nil {
		return err
	}
	// A file, not a pipe: what a session leaves in the background must not hold it up.
	out, err := os.Create(output)
	if err != nil {
		return err
	}
	defer out.Close()
	cmd := exec.Command("bash", "--norc", program)
	cmd.Dir, cmd.Env, cmd.Stdout, cmd.Stderr = dir, env, out, out
	cmd.SysProcAttr = newSession()
	if err := cmd.Start(); err != nil {
		return err
	}
	timer := time.AfterFunc(sessionTimeout, func() {
		evidence.Keep(t)
		release()
		_ = syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL)
	})
	_ = cmd.Wait()
	hung := !timer.Stop()
	_ = syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) // what it left in the background
	printed, err := os.ReadFile(out.Name())
	if err != nil {
		return err
	}
	logSlowSteps(t, steps, string(printed), mark)
	if err = compare(steps, string(printed), mark, hung); err != nil {
		evidence.Keep(t)
	}
	return err
}

// pauseFunctions let the shell report the number of a step, and wait for an answer. It opens the pipes only for that,
// so its children inherit nothing, and it goes on alone if the test has died. An exit pauses too, before any trap.
const pauseFunctions = `__test=/proc/%d/fd
__pause() {
	[[ $BASHPID = $$ && $__test ]] || return 0
	echo $__step > $__test/%d && read -r __answer < $__test/%d || __test=
} 2> /dev/null
exit() { local __status=$?; __pause; builtin exit "${1-$__status}"; }
`

// servePauses calls check at each pause of the shell that has the returned functions, until the test ends. So a failure
// is seen before the next step can stop a daemon or remove a log.
func servePauses(t *testing.T, check func(step int)) (functions string) {
	pipe := func() (r, w *os.File) {
		r, w, err := os.Pipe()
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _, _ = w.Close(), r.Close() })
		return r, w
	}
	var serving sync.WaitGroup
	t.Cleanup(serving.Wait)
	reports, reporting := pipe()
	answers, answering := pipe()
	serving.Go(func() {
		for lines := bufio.NewScanner(reports); lines.Scan(); fmt.Fprintln(answering) {
			step, _ := strconv.Atoi(lines.Text())
			check(step)
		}
	})
	return fmt.Sprintf(pauseFunctions, os.Getpid(), reporting.Fd(), answers.Fd())
}

// logSlowSteps shows where a session waits.
func logSlowSteps(t *testing.T, steps []step, printed, mark string) {
	const slowSeconds = 5
	for i, s := range steps {
		_, rest, _ := strings.Cut(printed, fmt.Sprintf("\n%s end %d ", mark, i))
		var status, seconds int
		if _, err := fmt.Sscanf(rest, "%d\ntook %d", &status, &seconds); err == nil && seconds >= slowSeconds {
			t.Logf("line %d took %d s: %.160q", s.line, seconds, s.command)
		}
	}
}

// killedNotice is bash's report of a killed job. Bash may print it during any later command, even after `wait`.
var killedNotice = regexp.MustCompile(`(?m)^\S+: line \d+: +\d+ Killed .*\n`)

// compare finds the steps that printed something else.
func compare(steps []step, printed, mark string, hung bool) error {
	var b bytes.Buffer
	for i, s := range steps {
		difference, ended := s.compare(i, printed, mark, hung)
		if b.WriteString(difference); !ended {
			break
		}
	}
	if b.Len() > 0 {
		return fmt.Errorf("\n%s", b.String())
	}
	return nil
}

// compare says how step number i differs from what is written; nothing if it does not.
func (s step) compare(i int, printed, mark string, hung bool) (difference string, ended bool) {
	head := fmt.Sprintf("line %d: $ %s\n", s.line, s.command)
	_, rest, begun := strings.Cut(printed, fmt.Sprintf("%s begin %d\n", mark, i))
	if !begun {
		return head + "  was not reached\n", false
	}
	got, rest, ended := strings.Cut(rest, fmt.Sprintf("\n%s end %d ", mark, i))
	got = killedNotice.ReplaceAllString(got, "")
	if !ended {
		why := "ended the session"
		if hung {
			why = "hangs: not done when the session's time was up"
		}
		return fmt.Sprintf("%s  %s\n  got:\n%s\n", head, why, indent(got)), false
	}
	number, _, _ := strings.Cut(rest, "\n")
	status, _ := strconv.Atoi(number)
	if matches(s.want, lines(got)) && status == s.status {
		return "", true
	}
	return fmt.Sprintf("%s  got (status %d):\n%s\n  want (status %d):\n%s\n",
		head, status, indent(got), s.status, indent(strings.Join(s.want, "\n"))), true
}

func lines(text string) []string {
	text = strings.TrimRight(text, "\n")
	if text == "" {
		return nil
	}
	return strings.Split(text, "\n")
}

// matches compares output with expectations: `~ REGEXP`, `...` for any number of lines, or the line itself.
func matches(want, got []string) bool {
	if len(want) == 0 {
		return len(got) == 0
	}
	if want[0] == "..." {
		for skip := 0; skip <= len(got); skip++ {
			if matches(want[1:], got[skip:]) {
				return true
			}
		}
		return false
	}
	if len(got) == 0 {
		return false
	}
	ok := want[0] == got[0]
	if pattern, isPattern := strings.CutPrefix(want[0], "~ "); isPattern {
		re, err := regexp.Compile("^(?:" + pattern + ")$")
		ok = err == nil && re.MatchString(got[0])
	}
	return ok && matches(want[1:], got[1:])
}

func indent(text string) string {
	if strings.TrimSpace(text) == "" {
		return "    (nothing)"
	}
	return "    " + strings.ReplaceAll(strings.TrimRight(text, "\n"), "\n", "\n    ")
}
