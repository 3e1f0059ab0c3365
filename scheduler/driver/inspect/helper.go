package inspect

import (
	"bufio"
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"os/exec"
	"runtime/debug"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"missingos/srv/dc"
)

const (
	helperName     = "dc-inspect"
	maxHelperBytes = dc.GiB
	maxResultBytes = 16 * dc.MiB // of one process, as JSON
)

// A request is the helper's input. It answers with a line of JSON for each target.
type request struct {
	Targets []Target
	Core    *coreRequest
	Traps   *trapsRequest // with neither: stacks
}

// The helper starts here and not in main, so that it works in every program that contains a node, such as a test.
func init() {
	if len(os.Args) == 1 && os.Args[0] == helperName {
		if err := serve(); err != nil {
			fmt.Fprintln(os.Stderr, err)
			os.Exit(1)
		}
		os.Exit(0)
	}
}

func serve() error {
	_ = unix.Setrlimit(unix.RLIMIT_DATA, &unix.Rlimit{Cur: maxHelperBytes, Max: maxHelperBytes}) // or it is lower
	_ = os.WriteFile("/proc/self/oom_score_adj", []byte("1000"), 0)
	debug.SetMemoryLimit(maxHelperBytes / 2)
	var r request
	if err := json.NewDecoder(os.Stdin).Decode(&r); err != nil {
		return err
	}
	go func() {
		_, _ = io.Copy(io.Discard, os.Stdin)
		os.Exit(1) // the caller has died
	}()
	out := json.NewEncoder(os.Stdout)
	if r.Core != nil {
		return out.Encode(serveCore(r.Targets[0], r.Core))
	}
	if r.Traps != nil {
		return out.Encode(serveTraps(r.Targets[0], r.Traps))
	}
	return serveStacks(r.Targets, out)
}

// ask runs the helper and passes on its answers as they come.
func ask[Answer Process | coreResult | Traps](ctx context.Context, r request, receive func(Answer)) error {
	running, kill := context.WithCancel(ctx)
	defer kill()
	cmd := exec.CommandContext(running, "/proc/self/exe")
	stderr := &firstLine{}
	cmd.Args, cmd.Env, cmd.Stderr, cmd.WaitDelay = []string{helperName}, []string{"GOMAXPROCS=4"}, stderr, time.Second
	stdin, err := cmd.StdinPipe()
	if err != nil {
		return err
	}
	stdout, err := cmd.StdoutPipe()
	if err != nil {
		return err
	}
	if err := cmd.Start(); err != nil {
		return cmp.Or(context.Cause(ctx), err)
	}
	_ = json.NewEncoder(stdin).Encode(r) // Wait reports a helper that has failed
	lines := bufio.NewScanner(stdout)
	for lines.Buffer(nil, maxResultBytes); lines.Scan(); {
		var a Answer
		if json.Unmarshal(lines.Bytes(), &a) == nil {
			receive(a)
		}
	}
	if lines.Err() != nil {
		kill()
	}
	switch err := cmd.Wait(); {
	case err == nil:
		return nil
	case ctx.Err() != nil:
		return context.Cause(ctx)
	default:
		return fmt.Errorf("%s failed (%w): %s", helperName, err, stderr.text)
	}
}

// firstLine keeps the first line of the first write.
type firstLine struct{ text string }

func (f *firstLine) Write(data []byte) (int, error) {
	if f.text == "" {
		f.text, _, _ = strings.Cut(string(data), "\n")
	}
	return len(data), nil
}
