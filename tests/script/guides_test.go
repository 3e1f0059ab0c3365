package script

import (
	"bytes"
	"context"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"missingos/tests/internal/binaries"
	"missingos/tests/internal/evidence"
	"missingos/tests/internal/images"
	"missingos/tests/internal/registry"
	"missingos/tests/need"
)

var (
	// A shell block, and the text block right after it, which holds what it must print.
	guideStep = regexp.MustCompile("(?ms)^```sh\n(.*?)^```\n(?:```text\n(.*?)^```\n)?")
	// A program whose first line is a comment with its file name.
	guideProgram = regexp.MustCompile("(?ms)^```(?:python|js|go|java)\n((?:#|//) (\\S+)\n.*?)^```\n")
)

// TestGuides follows the README's tour, the page for programs and the tutorials as a reader would: all shell blocks of
// a page run in one bash, in the root of the first node's mount.
func TestGuides(t *testing.T) {
	if testing.Short() {
		t.Skip("runs real daemons")
	}
	t.Parallel()
	for _, page := range []string{"README.md", "docs/programs.md", "docs/debugging.md", "docs/tutorial.md"} {
		t.Run(filepath.Base(page), func(t *testing.T) {
			t.Parallel()
			if licenses := "/usr/share/common-licenses"; page == "README.md" && !exists(licenses) {
				need.Missing(t, "Debian's "+licenses)
			}
			followGuide(t, up(t, 20*time.Second), filepath.Join("../..", page))
		})
	}
}

// TestTourWithOtherTools puts each set of tools first in PATH. They copy with sendfile and splice where GNU's read.
func TestTourWithOtherTools(t *testing.T) {
	if testing.Short() {
		t.Skip("runs real daemons")
	}
	const uutils = "/usr/lib/cargo/bin/coreutils"
	need.Program(t, "busybox", uutils+"/cat")
	t.Parallel()
	busybox := t.TempDir()
	install := exec.Command("sh", "-c", `"$(command -v busybox)" --install -s "$0"`, busybox)
	if out, err := install.CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	for name, tools := range map[string]string{"busybox": busybox, "uutils": uutils} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c := up(t, 20*time.Second)
			followGuide(t, c, "../../README.md", "PATH="+tools+":"+c.Bin+":"+os.Getenv("PATH"))
		})
	}
}

func TestPostgreSQLGuide(t *testing.T) {
	if testing.Short() || os.Geteuid() != 0 {
		t.Skip("runs real daemons, and needs root")
	}
	need.Program(t, "psql", "pg_isready", "pg_ctlcluster")
	if sandbox, err := condition("sandbox"); err != nil || !sandbox {
		need.Missing(t, fmt.Sprintf("support for sandboxes (%v)", err))
	}
	t.Parallel()
	followGuide(t, up(t, time.Minute), "../../docs/postgresql.md")
}

// beforeLoggingIn adds a worker and switches to mode enforce. OpenSSH ignores $HOME, so the guide gets an ssh that
// expands ~ for it, and an ssh-keygen that asks for no passphrase. A workspace has a loopback of its own, so commands
// of dcctl get tunnels to the registry and its server of tokens.
const beforeLoggingIn = `unset BASH_ENV; cd; DC1=$DC_MOUNT
trap 'set +e; fusermount3 -quz ~/cluster; kill -INT $worker; wait $worker; kill $(jobs -p); wait' EXIT
. ssh.sh; DCD_NESTED_CONTAINERS=true worker w; worker=$(cat w/pid); enforce
mkdir clients
cat > clients/ssh <<END
#!/bin/sh
sed "s|~|\$HOME|" ~/.ssh/config > ~/config.\$\$
hub=${REGISTRY%%/*}
case "\$*" in *"dcctl compose up"*) set -- -R "\${hub##*:}:\$hub" -R ${TOKENS##*:}:$TOKENS "\$@" ;; esac
exec $(type -p ssh) -F ~/config.\$\$ -o UserKnownHostsFile=\$HOME/.ssh/known_hosts -o IdentityAgent=none "\$@"
END
chmod +x clients/ssh; PATH=~/clients:$PATH
ssh-keygen() { command ssh-keygen -N '' "$@"; }
`

func TestLoggingInGuide(t *testing.T) {
	if testing.Short() {
		t.Skip("runs real daemons")
	}
	need.Program(t, "runc", "curl", "busybox", "ssh", "ssh-keygen", "rsync", "sshfs", "openssl", registry.Program)
	if ok, err := condition("images"); err != nil || !ok || os.Geteuid() != 0 {
		need.Missing(t, fmt.Sprintf("root, and support for images (%v)", err))
	}
	t.Parallel()
	build(t, programs(t, binaries.Real), "dc-ssh")
	build(t, programs(t, binaries.Real), "dc-ingress")
	build(t, programs(t, binaries.Real), "dc-build")
	c := up(t, 90*time.Second)
	hub, layout := registry.Start(t, registry.Token), t.TempDir()
	images.Write(t, "base", layout, images.Options{})
	hub.Push(t, layout, "library/busybox:latest")
	home := filepath.Dir(c.Dir)
	setup := filepath.Join(home, "setup.sh")
	if err := os.WriteFile(setup, []byte(prelude+beforeLoggingIn), 0o644); err != nil {
		t.Fatal(err)
	}
	free, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	_ = free.Close()
	followGuide(t, c, withColleague(t, "../../docs/logging-in.md"), "HOME="+home, "TMPDIR="+home, "BASH_ENV="+setup,
		"REGISTRY="+hub.Host+"/library", "TOKENS="+hub.TokenHost, fmt.Sprint("PORT=", free.Addr().(*net.TCPAddr).Port))
}

// withColleague returns a page on which Bob follows all of the guide while Ada's application runs, before she cleans
// up. He has a laptop, a password and a page of his own, so that each would notice the other's. Only Ada goes on
// to work in a team.
func withColleague(t *testing.T, guide string) (page string) {
	text, err := os.ReadFile(guide)
	if err != nil {
		t.Fatal(err)
	}
	ada, cleanUp, _ := strings.Cut(string(text), "## Clean up")
	alone, _, _ := strings.Cut(string(text), "## Work as a team")
	bob := strings.NewReplacer(
		"mkdir auth/users/ada", "mkdir auth/users/bob; echo uid 71002 > auth/users/bob/ctl", // for the name of his job
		"ada", "bob", "sesame", "simsim", "version", "edition", "Hello", "Howdy",
		"JOB        ACTION", "JOB               ACTION", "hello-web  ", "hello-web-u71002  ").Replace(alone)
	const (
		toBob = "```sh\nfirst=$HOME HOME=$HOME/second; mkdir ~\n```\n"
		toAda = "```sh\nHOME=$first; ls \"$DC_MOUNT\"/{jobs,auth/secrets} | grep ^hello\n" +
			"ssh cluster 'cd app && dcctl compose exec -T web cat /run/secrets/users'\n```\n" +
			"```text\nhello_users\nhello-web\n/site:guest:sesame\n```\n"
	)
	page = filepath.Join(t.TempDir(), "guide.md")
	if err := os.WriteFile(page, []byte(ada+toBob+bob+toAda+cleanUp), 0o644); err != nil {
		t.Fatal(err)
	}
	return page
}

// followGuide runs the shell blocks of a page, or of one section if page is PATH#HEADING.
func followGuide(t *testing.T, c *cluster, page string, env ...string) {
	followGuideWithin(t, sessionTimeout, c, page, env...)
}

func followGuideWithin(t *testing.T, timeout time.Duration, c *cluster, page string, env ...string) {
	page, heading, _ := strings.Cut(page, "#")
	text, err := os.ReadFile(page)
	if err != nil {
		t.Fatal(err)
	}
	if heading != "" {
		_, text, _ = bytes.Cut(text, []byte("\n## "+heading+"\n"))
		text, _, _ = bytes.Cut(text, []byte("\n## "))
	}
	dir := t.TempDir()
	evidence.Watch(t, dir)
	for _, m := range guideProgram.FindAllStringSubmatch(string(text), -1) {
		if err := os.WriteFile(filepath.Join(dir, m[2]), []byte(m[1]), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	steps := guideStep.FindAllStringSubmatch(string(text), -1)
	if len(steps) == 0 {
		t.Fatal("the page has no shell blocks")
	}
	var script strings.Builder
	script.WriteString("cd \"$DC_ROOT\"\n")
	for i, step := range steps {
		fmt.Fprintf(&script, "echo 'block %d' >&2\n{\n%s} > \"$EXAMPLES/%[1]d.out\"\n", i, step[1])
	}
	ctx, cancel := context.WithTimeout(t.Context(), timeout)
	defer cancel()
	cmd := exec.CommandContext(ctx, "bash", "-eu", "-o", "pipefail", "-c", script.String())
	cmd.WaitDelay, cmd.SysProcAttr = time.Second, newSession()
	cmd.Env = append(os.Environ(), "LC_ALL=C", "PATH="+c.Bin+":"+os.Getenv("PATH"), "EXAMPLES="+dir,
		"DC_DIR="+c.Dir, "DC_MOUNT="+c.Mount(1), "DC_ROOT="+c.Mount(1))
	cmd.Env = append(cmd.Env, env...)
	out, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("%v\n%s\n%s", err, out, c.Logs())
	}
	t.Logf("standard error:\n%s", out)
	for i, step := range steps {
		got, err := os.ReadFile(filepath.Join(dir, fmt.Sprint(i, ".out")))
		if err != nil {
			t.Fatal(err)
		}
		t.Logf("%s%s", step[1], got)
		if diff := cmp.Diff(string(got), step[2]); step[2] != "" && diff != "" {
			t.Errorf("block %d prints something else than the page says (-got +want):\n%s", i, diff)
		}
	}
}
