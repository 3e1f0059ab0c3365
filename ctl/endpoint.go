package ctl

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"time"
)

const (
	endpointStartTimeout = time.Minute      // for each further task to become ready
	portReleaseTimeout   = 10 * time.Second // for a daemon to close the listeners of a job that has ended

	// findProgram is a line for the script of an endpoint. The parent of a task is dc-shim, so each node finds the
	// program that is installed beside its daemon.
	findProgram = "parent=$(readlink /proc/$PPID/exe) && PATH=${parent%/*}:$PATH"
)

// An endpoint is one of root's services that listen on every full member: S3, the ingress and SSH.
type endpoint struct {
	*Env
	root  string // the mount
	job   string // also the noun of its commands
	title string
}

// endpointRun checks the number of arguments, finds the mount, and lets Ctrl-C end a verb that waits for it.
func endpointRun(job, title string, arguments int, run func(context.Context, endpoint, any, []string) error,
) func(context.Context, *Env, any, []string) error {
	return func(ctx context.Context, env *Env, opts any, args []string) error {
		if len(args) != arguments {
			return usagef("wrong number of arguments")
		}
		return until(ctx, func() error {
			mount, err := env.mount()
			if err != nil {
				return err
			}
			return run(ctx, endpoint{env, mount, job, title}, opts, args)
		})
	}
}

// An endpointVerb gets the value that its command's Flags has returned.
type endpointVerb func(ctx context.Context, e endpoint, opts any) error

// withoutArguments is endpointRun for the verbs of one endpoint that take only flags.
func withoutArguments(job, title string) func(endpointVerb) func(context.Context, *Env, any, []string) error {
	return func(verb endpointVerb) func(context.Context, *Env, any, []string) error {
		return endpointRun(job, title, 0,
			func(ctx context.Context, e endpoint, opts any, _ []string) error { return verb(ctx, e, opts) })
	}
}

func stopEndpoint(_ context.Context, e endpoint, _ any) error { return e.stop() }

func (e endpoint) path(below string) string { return filepath.Join(e.root, below) }

// start submits a spec, and waits until all tasks run it.
func (e endpoint) start(ctx context.Context, spec string) error {
	env := *e.Env
	env.Stdin = strings.NewReader(spec)
	dir, err := env.submit(ctx, "-")
	if err != nil {
		return err
	}
	return e.awaitReady(ctx, dir)
}

// checkPort refuses a port that is taken on this machine. The tasks of a local cluster share their port, and would
// also share it with those of another cluster.
func (e endpoint) checkPort(flag string, port int) error {
	if _, err := os.Stat(e.path("svc/" + e.job)); err == nil {
		return nil
	}
	_, err := os.Stat(e.path("jobs/" + e.job))
	hasRun := err == nil
	for since := time.Now(); ; time.Sleep(lookEvery) {
		switch l, err := net.Listen("tcp", "127.0.0.1:"+strconv.Itoa(port)); {
		case err == nil:
			return l.Close()
		case !errors.Is(err, syscall.EADDRINUSE):
			return nil
		case !hasRun || time.Since(since) > portReleaseTimeout:
			return fmt.Errorf("port %d is in use on this machine; choose another with --%s", port, flag)
		}
	}
}

// awaitReady waits until all tasks run the new spec. Unlike `job run --wait`, it gives up on tasks that keep failing.
func (e endpoint) awaitReady(ctx context.Context, dir string) error {
	defer e.showLine("")
	var first jobStatus
	if err := readStatus(dir+"/status", &first); err != nil {
		return err
	}
	for s, best, since := first, 0, time.Now(); ctx.Err() == nil; time.Sleep(lookEvery) {
		if err := readStatus(dir+"/status", &s); err != nil {
			return err
		}
		if done := s.Ready - s.Outdated; done > best {
			best, since = done, time.Now()
		}
		e.showLine(s.String())
		switch {
		case s.Version != first.Version || s.Update == "halted" || time.Since(since) > endpointStartTimeout:
			return fmt.Errorf("the endpoint has not started on all nodes; see `dcctl job logs %s`\n%s", e.job,
				strings.TrimSpace(whyOf(dir)))
		case s.Ready > 0 && s.Ready == s.Desired && s.Outdated == 0:
			return nil
		}
	}
	return ctx.Err()
}

func (e endpoint) stop() error {
	dir := e.path("jobs/" + e.job)
	if _, err := os.Stat(dir); errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err := tellJob(dir, "stop"); err != nil {
		return err
	}
	return (<-awaitEnd(dir)).err
}

// listed gives the node and the URL of each ready task that has the port.
func (e endpoint) listed(port, scheme string) (rows [][]string, _ error) {
	text, err := os.ReadFile(e.path("svc/" + e.job + ":" + port))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	for line := range strings.Lines(string(text)) {
		if words := strings.Fields(line); len(words) >= 3 {
			rows = append(rows, []string{words[2], scheme + "://" + words[0]})
		}
	}
	return rows, nil
}

// urls fails if there are none.
func (e endpoint) urls() (*table, error) {
	t := &table{columns: []string{"node", "url"}}
	for _, scheme := range []string{"https", "http"} {
		rows, err := e.listed(scheme, scheme)
		if err != nil {
			return nil, err
		}
		t.rows = append(t.rows, rows...)
	}
	if len(t.rows) == 0 {
		return nil, e.errNotReady()
	}
	return t, e.checkOwner()
}

func (e endpoint) errNotReady() error {
	return fmt.Errorf("%s is not ready on any node; run `dcctl %s start`, or see `dcctl job ps %[2]s`", e.title, e.job)
}

func (e endpoint) checkOwner() error {
	var job struct{ Owner int }
	err := readStatus(e.path("jobs/"+e.job+"/status"), &job)
	if err == nil && job.Owner != 0 {
		err = fmt.Errorf("the service %s is a job of uid %d, and not %s", e.job, job.Owner, e.title)
	}
	return err
}
