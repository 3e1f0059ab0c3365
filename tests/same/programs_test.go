package same

import (
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"sync"
	"testing"

	"missingos/tests/internal/admit"
	"missingos/tests/internal/binaries"
	"missingos/tests/need"
)

const releaseCommit, releaseVersion = "11baea55", "0.15.0"

// A version names a directory of programs.
type version string

const today, release version = "today", "release"

// programs has a directory for each version, and the test's own program under the names of its roles.
var programs string

func TestMain(m *testing.M) {
	var err error
	switch filepath.Base(os.Args[0]) {
	case "walk":
		err = printWalk(os.Args[1], os.Args[2:])
	case "receiver": // of alerts
		err = http.ListenAndServe(os.Args[1], http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	default:
		os.Setenv("CGO_ENABLED", "0") // as the Makefile does; the endpoints do not start otherwise
		if programs, err = os.MkdirTemp("", "dc-same-programs-"); err == nil {
			defer os.RemoveAll(programs)
			m.Run()
		}
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(2)
	}
}

func (v version) dir() string { return filepath.Join(programs, string(v)) }

// build builds the programs of a version, once for all tests.
func (v version) build(t *testing.T) {
	once := buildToday
	if v == release {
		if os.Getenv("DC_RELEASE_BIN") == "" && exec.Command("git", "cat-file", "-e", releaseCommit).Run() != nil {
			need.Missing(t, "commit "+releaseCommit+" (git fetch --unshallow, or set DC_RELEASE_BIN)")
		}
		once = buildRelease
	}
	t.Attr(admit.WaitingAttr, "build")
	must(t, once())
}

var buildToday = sync.OnceValue(func() error {
	if err := binaries.Install(today.dir(), binaries.Real); err != nil {
		return err
	}
	self, err := os.Executable()
	if err != nil {
		return err
	}
	return runBuild(`chmod 755 "$1"; ln -s "$3" "$1/walk"; ln -s "$3" "$1/receiver"
		go -C cmd/dc-s3 build -ldflags '-s -w' -o "$2/" .`, programs, today.dir(), self)
})

var buildRelease = sync.OnceValue(func() error {
	return runBuild(`if [ -n "$DC_RELEASE_BIN" ]; then exec cp -r "$DC_RELEASE_BIN" "$1"; fi
		mkdir "$1.source"
		git archive "$2" | tar -x -C "$1.source"
		cd "$1.source"
		flags=(-trimpath -buildvcs=false -ldflags "-s -w -X missingos/srv/node.Version=$3" -o "$1/")
		go build "${flags[@]}" ./cmd/...
		go -C cmd/dc-s3 build "${flags[@]}" .`, release.dir(), releaseCommit, releaseVersion)
})

// runBuild runs a script at the top of the repository.
func runBuild(script string, args ...string) error {
	cmd := exec.Command("bash", append([]string{"-eo", "pipefail", "-c", script, "bash"}, args...)...)
	cmd.Dir = filepath.Join("..", "..")
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("build the programs: %w\n%s", err, out)
	}
	return nil
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
