package cell_test

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/exec"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"missingos/ctl"
	"missingos/fs/datafs"
	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/dc/work"
	"missingos/srv/job/archive"
	"missingos/tests/sim/cell"
)

var eachNodes = flag.Int("each-nodes", 20_000, "the hollow nodes of BenchmarkEach")

// TestMain lets this program be dcctl, because a process must not use a mount that it serves.
func TestMain(m *testing.M) {
	if os.Getenv("BE_DCCTL") != "" {
		env := &ctl.Env{Stdin: os.Stdin, Stdout: os.Stdout, Stderr: os.Stderr, Getenv: os.Getenv}
		os.Exit(ctl.Main(context.Background(), env, os.Args[1:]))
	}
	m.Run()
}

func TestEachReachesMoreNodesThanOneSpecCanName(t *testing.T) {
	if testing.Short() {
		t.Skip("takes several seconds")
	}
	each(t, 1000, 16, t.Output())
}

// BenchmarkEach runs dcctl each through a mount and three voters. The hollow nodes start no process. They report a
// start and an end, and store their output as agents do, but through one client of /dc/data.
func BenchmarkEach(b *testing.B) {
	for b.Loop() {
		each(b, *eachNodes, *eachNodes, os.Stdout)
	}
}

// each lets so many writers store output at once. The calls of more wait for each other, and time out on a busy machine.
func each(t testing.TB, nodes, writers int, out io.Writer) {
	c, mount, h := startVoters(t)
	data := client.NewData(c.Client(1), client.DataConfig{
		Worker: true, Nodes: func() []dc.NodeID { return voters{}.Replicas(0) },
	})
	defer data.Close()
	files := datafs.New(datafs.Config{Service: data, Node: 1})
	defer files.Close(t.Context())
	var output atomic.Pointer[string]
	writing := make(chan struct{}, writers)
	h.started = func(ctx context.Context, o *work.Outcome) {
		writing <- struct{}{}
		defer func() { <-writing }()
		h.finish(ctx, &archive.Archive{Files: files.Files(), Node: 1}, o, *output.Load())
	}
	defer h.nodes.Wait()
	ctx, stop := context.WithTimeout(t.Context(), 9*time.Minute)
	defer stop()
	load := cell.NewWorkload(nodes, 1)
	if err := inParallel(load.Nodes, func(n *work.Node) error { return h.add(ctx, n) }); err != nil {
		t.Fatal(err)
	}
	all := fmt.Sprintf("h[0-%d]", nodes-1)
	for _, run := range []struct{ args, output string }{
		{"-- true", ""},
		{"--parallel 1000 -- true", ""},
		{"--parallel 1000 --n " + all + " -- true", ""},
		{"-- uname -r", "6.1.0\n"},
		{"--parallel 1000 -- uname -r", "6.1.0\n"},
	} {
		output.Store(&run.output)
		cmd := exec.CommandContext(ctx, os.Args[0], strings.Fields("each --merge --json "+run.args)...)
		cmd.Env, cmd.Stderr = append(os.Environ(), "BE_DCCTL=1", "DC_MOUNT="+mount), out
		began := time.Now()
		got, err := cmd.Output()
		fmt.Fprintf(out, "dcctl each --merge %s: %d hollow nodes in %v; %d leases lost\n",
			run.args, nodes, time.Since(began).Round(time.Millisecond), h.lost.Load())
		want := fmt.Sprintf(
			`{"nodes":%q,"count":%d,"state":"succeeded","exit":0,"reason":null,"stdout":%q,"stderr":""}`,
			all, nodes, run.output)
		if err != nil || string(got) != want+"\n" {
			t.Fatalf("got %.2000s, %v; want %s", got, err, want)
		}
	}
}

// finish stores a task's output and reports its end.
func (h *hollows) finish(ctx context.Context, outputs *archive.Archive, o *work.Outcome, output string) {
	end := &work.Outcome{
		Job: o.Job, Task: o.Task, Fence: o.Fence, Node: o.Node, What: work.Outcome_SUCCEEDED, Sealed: &work.Sealed{},
	}
	if output != "" {
		end.Sealed.Stdout = &work.Span{End: int64(len(output))}
		attempt := &work.Attempt{Job: o.Job, Task: o.Task, Number: 1}
		if err := errors.Join(
			outputs.Log(ctx, o.Job, fmt.Appendf(nil, "%d| %s", o.Task, output)),
			outputs.Seal(ctx, attempt, work.Look_STDOUT, 0, []byte(output)),
		); err != nil {
			end.What, end.Reason = work.Outcome_FAILED, err.Error()
		}
	}
	for h.jobs.Report(ctx, []*work.Outcome{end}) != nil && sleep(ctx, time.Second) == nil {
	}
}
