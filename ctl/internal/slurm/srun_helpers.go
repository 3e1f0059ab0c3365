package slurm

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/signal"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"missingos/scheduler/jobspec"
	"missingos/srv/dc"
	"missingos/srv/dc/chans"
	"missingos/srv/dc/retry"
)

// runAsHelper is srun as a part of a task, where the task driver or another srun has started it.
func (e *Env) runAsHelper(ctx context.Context, args []string) error {
	switch verb, args := args[0], args[1:]; {
	case verb == "step":
		return e.runNodeStep()
	case verb == "relay" && len(args) > 0:
		return e.relay(args[0], args[1:])
	case verb == "detached" && len(args) > 1:
		return e.runDetached(ctx, args[0], args[1:])
	case verb == "watch" && len(args) > 0:
		return e.watch(ctx, args[0], args[1:])
	case verb == "pty":
		return e.serveTerminal(ctx)
	case verb == "batch" && len(args) > 0:
		return e.runBatch(ctx, args)
	case verb == "hold":
		return e.holdNode(ctx)
	case verb == "signal" && len(args) == 1:
		return e.signalRanks(args[0])
	case verb == "await":
		return e.awaitResult(ctx)
	case verb == "result":
		return e.passResult()
	case verb == "terminal" && len(args) > 3:
		return e.runOnTerminal(args[0], args[1], args[2], args[3:])
	case verb == "limit" && len(args) > 2:
		return e.runLimited(args[0], args[1], args[2:])
	case verb == "container-unpack" && len(args) == 1:
		return e.unpackHere(ctx, args[0])
	case verb == "container-image" && len(args) > 1:
		return e.runHelperInImage(args[0], args[1:])
	case verb == "container-script" && len(args) > 1:
		return e.runScriptInImage(ctx, args[0], args[1], args[2:])
	case verb == MountHelper:
		return e.printMount()
	case verb == "ping":
		return nil
	default:
		return fmt.Errorf("%s %.60s is unknown; do the nodes have different versions of dcctl?",
			jobspec.SrunHelper, verb)
	}
}

// runBatch waits until all tasks of the job run, and then becomes the command.
func (e *Env) runBatch(ctx context.Context, command []string) error {
	a, err := e.ownJob()
	if err != nil {
		return err
	}
	nodes, err := e.awaitNodes(ctx, a.job, len(a.hosts))
	if err != nil {
		return err
	}
	e.setenv(nodeListVariables(nodes)...)
	return fmt.Errorf("%s: %w", command[0], unix.Exec(command[0], command, e.Environ))
}

// nodeListVariables keep the order of the tasks, since programs take the first node for that of the script.
func nodeListVariables(nodes []string) []string {
	list := strings.Join(nodes, ",")
	return []string{"SLURM_JOB_NODELIST=" + list, "SLURM_NODELIST=" + list, jobspec.NodesVariable + "=" + list}
}

var errJobEnded = errors.New("the job has ended before all its tasks ran")

// awaitNodes returns the nodes of a job's tasks once all of them run.
func (e *Env) awaitNodes(ctx context.Context, job string, count int) ([]string, error) {
	var nodes []string
	err := e.persist(ctx, job+"/events", func(events *os.File) error {
		for buf := make([]byte, dc.MiB); ; {
			ps, err := os.ReadFile(filepath.Join(filepath.Dir(events.Name()), "ps"))
			if err == nil {
				nodes, err = runningNodes(string(ps))
			}
			if err != nil || len(nodes) == count {
				return err
			}
			if _, err := events.Read(buf); err == io.EOF {
				return errJobEnded
			} else if err != nil {
				return err
			}
		}
	})
	if err != nil {
		return nil, err
	}
	return nodes, nil
}

// runningNodes reads the file ps of a job.
func runningNodes(ps string) (nodes []string, _ error) {
	for line := range strings.Lines(ps) {
		switch columns := append(strings.Fields(line), "", "", ""); columns[1] {
		case "running":
			nodes = append(nodes, columns[2])
		case "succeeded", "failed", "stopped":
			return nil, errJobEnded
		}
	}
	return nodes, nil
}

// persist opens a file of /dc/jobs and uses it, again and again while the cluster does not answer.
func (e *Env) persist(ctx context.Context, name string, use func(*os.File) error) error {
	path, err := e.path(name)
	if err != nil {
		return err
	}
	_, err = chans.Await(ctx, 0, func() error {
		mounted := time.Now()
		for pause := (retry.Backoff{First: 100 * time.Millisecond, Max: 2 * time.Second}); ; {
			f, err := os.Open(path)
			if err == nil {
				err = use(f)
				f.Close()
			}
			final := isRefusal(err)
			if e.mayLackMount(err, path) {
				final = time.Since(mounted) > resumeTimeout
			} else {
				mounted = time.Now()
			}
			if err == nil || err == errJobEnded || final || !pause.Wait(ctx) {
				return e.explain(err)
			}
		}
	})
	return err
}

// isRefusal tells an error that waiting does not cure.
func isRefusal(err error) bool {
	return errors.Is(err, os.ErrPermission) || errors.Is(err, os.ErrNotExist) || errors.Is(err, unix.EBUSY)
}

// mayLackMount tells whether a path was not found only because /dc was not mounted, as between a stop and a start.
func (e *Env) mayLackMount(err error, path string) bool {
	if !errors.Is(err, os.ErrNotExist) {
		return false
	}
	jobs, _ := e.path()
	_, unmounted := os.Stat(jobs)
	_, missing := os.Stat(path) // it may be back by now
	return unmounted != nil || missing == nil
}

// holdNode keeps a task running until task 0 has ended for good. Signals for the job's script are not for it.
func (e *Env) holdNode(ctx context.Context) error {
	signal.Ignore(unix.SIGHUP, unix.SIGINT, unix.SIGQUIT)
	return e.persist(ctx, e.getenv("DC_JOB")+"/tasks/0/wait", func(f *os.File) error {
		_, err := io.Copy(io.Discard, f)
		return err
	})
}

const signalsSuffix = ".signals"

// listenForSignals makes the FIFO from which a step reads the numbers of signals.
func (e *Env) listenForSignals() (*os.File, error) {
	return e.openFIFO(strconv.Itoa(os.Getpid())+signalsSuffix, os.O_RDWR)
}

func (e *Env) openFIFO(name string, flags int) (*os.File, error) {
	dir, err := e.stepsDir()
	if err != nil {
		return nil, err
	}
	path := filepath.Join(dir, name)
	if err := unix.Mkfifo(path, 0o600); err != nil && err != unix.EEXIST {
		return nil, &os.PathError{Op: "mkfifo", Path: path, Err: err}
	}
	return os.OpenFile(path, flags, 0)
}

// signalRanks signals the steps in this task. Task 0 also has the job's other nodes do so.
func (e *Env) signalRanks(word string) error {
	number, ok := jobspec.ParseSignal(word)
	if !ok {
		return fmt.Errorf("%.60q is not a signal", word)
	}
	a, err := e.ownJob()
	if err != nil {
		return err
	}
	dir, err := e.stepsDir()
	if err != nil {
		return err
	}
	entries, err := os.ReadDir(dir)
	for _, entry := range entries {
		if !strings.HasSuffix(entry.Name(), signalsSuffix) {
			continue
		}
		// The step may have ended.
		if f, err := os.OpenFile(filepath.Join(dir, entry.Name()), os.O_WRONLY|unix.O_NONBLOCK, 0); err == nil {
			_, _ = f.Write([]byte{byte(number)})
			f.Close()
		}
	}
	var others errgroup.Group
	for task := 1; task < len(a.hosts) && e.getenv("DC_TASK") == "0"; task++ {
		others.Go(func() error { return e.runHelper(a.job, task, "signal", word) })
	}
	return errors.Join(err, others.Wait())
}
