package newtree

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"missingos/fs/synth"
	"missingos/scheduler/driver/shim"
	"missingos/srv/dc"
	"missingos/srv/node"
	"missingos/srv/tree"
	"missingos/tests/cluster"
)

func TestMain(m *testing.M) {
	if len(os.Args) > 1 && os.Args[1] == "shim" {
		os.Exit(shim.Main())
	}
	cluster.AllowVirtualTime()
	os.Exit(m.Run())
}

// await polls until get returns a text that contains want.
func await(t *testing.T, want string, get func() string) {
	t.Helper()
	for deadline := time.Now().Add(2 * time.Minute); ; time.Sleep(50 * time.Millisecond) {
		got := get()
		if strings.Contains(got, want) {
			return
		}
		if time.Now().After(deadline) {
			t.Fatalf("got %q, want %q", got, want)
		}
	}
}

func file(path string) func() string {
	return func() string {
		text, err := os.ReadFile(path)
		return fmt.Sprintf("%s%v", text, err)
	}
}

func TestATreeIsAddedFromOutside(t *testing.T) {
	if _, err := os.Stat("/dev/fuse"); err != nil {
		t.Skip("no FUSE here")
	}
	root, first := filepath.Join(t.TempDir(), "dc"), &toy{}
	c := cluster.Start(t, 3, cluster.Configure(func(cfg *node.Config) {
		switch filepath.Base(cfg.Dir) {
		case "n1":
			cfg.NoMount, cfg.Mount, cfg.Shim = false, root, []string{"/proc/self/exe", "shim"}
			cfg.ExtraTrees = []tree.Tree{first.tree()}
		case "n2":
			cfg.ExtraTrees = []tree.Tree{(&toy{}).tree()}
		case "n3": // it does not know the RPC, like a node of an earlier version
			cfg.ExtraTrees = []tree.Tree{{Name: "toy", Open: func(*tree.Env) (tree.Parts, error) {
				return tree.Parts{Dirs: map[string]synth.Dir{"toy": synth.Static("toy")}}, nil
			}}}
		}
	}))
	env, me := first.env, fmt.Sprintf("uid=%d job=", os.Geteuid())
	await(t, fmt.Sprintf("node1 %s\nnode2 %[1]s\n# node3 %s\n", me, dc.Unsupported), file(root+"/toy/who"))
	await(t, "<nil>", func() string { return fmt.Sprint(env.Ready()) })
	await(t, "replica opened", first.logged)

	t.Run("a task with a read-only mount", func(t *testing.T) {
		if !strings.Contains(first.logged(), "sandbox=true") {
			t.Skip("no sandboxes here")
		}
		spec := "#!/bin/bash\n#dc name=guest mounts=/dc/toy=ro\nexec 2>&1\n" +
			"echo sees $(ls /dc); echo x > /dc/toy/tell\n" +
			"until (exec 3<>/dc/toy/ask; echo x >&3; grep node2 <&3); do sleep 0.1; done\n"
		if err := os.WriteFile(root+"/jobs/new", []byte(spec), 0o644); err != nil {
			t.Fatal(err)
		}
		for _, want := range []string{"sees toy\n", "tell: Read-only file system", "node2 " + me + "guest\n"} {
			await(t, want, file(root+"/jobs/guest/log"))
		}
	})

	c.Kill(2)
	c.Kill(3)
	await(t, fmt.Sprintf("node1 %s\n# node2 %s\n# node3 %[2]s\n", me, dc.Unavailable), file(root+"/toy/who"))
	await(t, "level=WARN msg=\"quorum lost", first.logged)
	await(t, "no contact", func() string { return fmt.Sprint(env.Ready()) })
	await(t, "meta false", func() string {
		meta := env.Replicas.Status()[0]
		return fmt.Sprint(meta.Name, " ", meta.NoQuorumSince.IsZero())
	})
	await(t, "true", func() string { n, _ := env.Directory.Named("node2"); return fmt.Sprint(n.Down) })
	c.Restart(2)
	await(t, "without_quorum=0", first.logged)

	c.Stop(1)
	want := []string{"start mounted", "stop mounted replicas", "close replicas", "release"}
	if !slices.Equal(first.events, want) {
		t.Errorf("got %q, want %q", first.events, want)
	}
}

func TestANodeThatFailsToStartClosesItsTrees(t *testing.T) {
	broken := errors.New("broken")
	for want, second := range map[string]func(*tree.Env) (tree.Parts, error){
		"close 1, release 1": func(*tree.Env) (tree.Parts, error) { return tree.Parts{}, broken },
		"close 1, release 2, release 1": func(*tree.Env) (tree.Parts, error) {
			return tree.Parts{Dirs: map[string]synth.Dir{"kv": synth.Static("kv")}}, nil
		},
		"start 1, stop 1, close 1, release 2, release 1": func(*tree.Env) (tree.Parts, error) {
			return tree.Parts{Start: func() error { return broken }}, nil
		},
	} {
		var events []string
		note := func(event string) error { events = append(events, event); return nil }
		dir := t.TempDir()
		if _, err := node.Init(dir, "127.0.0.1:0", "one", ""); err != nil {
			t.Fatal(err)
		}
		_, err := node.Start(node.Config{Dir: dir, NoMount: true, ExtraTrees: []tree.Tree{
			{Name: "first", Open: func(*tree.Env) (tree.Parts, error) {
				return tree.Parts{
					Start:   func() error { return note("start 1") },
					Stop:    func(context.Context) error { return note("stop 1") },
					Close:   func(context.Context) error { return note("close 1") },
					Release: func() error { return note("release 1") },
				}, nil
			}},
			{Name: "second", Open: func(env *tree.Env) (tree.Parts, error) {
				parts, err := second(env)
				parts.Release = func() error { return note("release 2") }
				return parts, err
			}},
		}})
		if got := strings.Join(events, ", "); err == nil || got != want {
			t.Errorf("got %q and %v, want %q and an error", got, err, want)
		}
	}
}
