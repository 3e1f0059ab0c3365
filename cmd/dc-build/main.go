// Command dc-build runs BuildKit for one build of an image (docs/design/images.md#builds). dcctl starts it in the
// build's task, as process 1 of new namespaces; package buildjob has their protocol. It is a module of its own, so that
// the other programs do not depend on BuildKit's libraries.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"

	_ "github.com/moby/buildkit/util/grpcutil/encoding/proto" // gRPC's own codec refuses names that are not UTF-8
	"github.com/sirupsen/logrus"
	"golang.org/x/sys/unix"

	"missingos/srv/dc/buildjob"
)

var version = "unknown"

const (
	memoryDir = "/tmp/memory" // a tmpfs
	usage     = "dc-build is started by `dcctl image build`, in a task; see dc-images(7)"
)

func main() {
	switch {
	case os.Args[0] == runtimeWrapper:
		fmt.Fprintln(os.Stderr, "dcctl:", execRuntime(os.Args[1:]))
		os.Exit(1)
	case os.Args[0] == xzProgram:
		if err := decompressXZ(); err != nil {
			fmt.Fprintln(os.Stderr, err)
			os.Exit(1)
		}
	case len(os.Args) == 2 && os.Args[1] == "--version":
		fmt.Println("dc-build", version)
	case len(os.Args) == 2 && (os.Args[1] == "--help" || os.Args[1] == "-h"):
		fmt.Println(usage)
	case len(os.Args) == 2 && os.Args[1] == buildjob.TrialFlag:
		if err := try(); err != nil {
			fmt.Println(err)
			os.Exit(1)
		}
	case len(os.Args) > 1 || os.Getpid() != 1:
		fmt.Fprintln(os.Stderr, usage)
		os.Exit(2)
	default:
		built, err := run()
		if err != nil {
			fmt.Print(err)
			os.Exit(1)
		}
		_ = json.NewEncoder(os.Stdout).Encode(built) // its reader reports what is missing
	}
}

func run() (*buildjob.Result, error) {
	var job buildjob.Job
	if err := json.NewDecoder(os.Stdin).Decode(&job); err != nil {
		return nil, err
	}
	return runJob(&job, os.Stdin)
}

// runJob stops the build when input ends.
func runJob(job *buildjob.Job, input io.Reader) (*buildjob.Result, error) {
	ctx, stop := context.WithCancel(context.Background())
	defer stop()
	go func() { // it ends with the process
		_, _ = io.Copy(io.Discard, input)
		stop()
	}()
	logrus.SetOutput(io.Discard) // BuildKit's log is that of a daemon, and repeats the errors that it returns
	unix.Umask(0)                // as in that daemon, which makes the directories of steps with their final modes

	err := errors.Join(mount("proc", "/proc"), mount("tmpfs", memoryDir), skipSyncs(), raiseOutputLimits(), provideXZ())
	if err == nil {
		err = openCache()
	}
	if err != nil {
		return nil, fmt.Errorf("prepare the build: %w", err)
	}
	e, err := openEngine(job.Serial)
	if err != nil && emptyCache() == nil {
		fmt.Fprintln(os.Stderr, "dcctl: emptied the cache, because BuildKit could not open it:", err)
		e, err = openEngine(job.Serial)
	}
	if err != nil {
		return nil, fmt.Errorf("start BuildKit: %w", err)
	}
	built, err := e.build(ctx, job)
	if err := closeCache(e, job); err != nil {
		fmt.Fprintln(os.Stderr, "dcctl: warning: the next build will empty the cache:", err)
	}
	return built, err
}

func mount(kind, dir string) error {
	if err := os.MkdirAll(dir, 0o711); err != nil {
		return err
	}
	return os.NewSyscallError("mount "+dir, unix.Mount(kind, dir, kind, unix.MS_NOSUID|unix.MS_NODEV, ""))
}

// linkSelf gives this program another name.
func linkSelf(name string) error {
	if err := os.Symlink(buildjob.Program, name); !errors.Is(err, os.ErrExist) {
		return err
	}
	return nil
}
