package cluster

import (
	"bytes"
	"context"
	"errors"
	"io/fs"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"

	"missingos/srv/node"
)

// An outcome is what damage to a kind of file does to a stopped node that has no peer to be rebuilt from.
type outcome int

const (
	harmless outcome = iota // it starts, and all answers are right
	failing                 // it starts, and some reads may fail
	noStart                 // it does not start, and names the file
	found                   // any of those
	rare                    // any of those, and the file need not exist in this test
)

// fileKinds has every kind of file of a data directory. docs/design/storage.md says how each is verified.
var fileKinds = map[string]outcome{
	"node.json": noStart, "node.key": noStart, "node.crt": found, "config.json": noStart,
	"map": harmless, "lock": harmless, "bootstrap": rare, "history": rare, "peers": rare,
	"format": found, "starting": harmless, "recovery": rare, "removed": rare, "reset-admin": rare,
	"auth": rare, "admin.key": rare, "ballast/*": harmless, "unsynced": rare,
	"metrics/head": harmless, "metrics/*.block": rare,
	"alerting/history/head": harmless, "alerting/history/*.block": rare, "alerting/config": rare, "alerting/state": rare,
	"disks.json": rare,
	"log/*.log":  found, "log/*.spare": rare,
	"syslog/journal": harmless, "syslog/*.open": rare, "syslog/*.seg": rare, "syslog/settings": rare,
	"blocks/IDENTITY": noStart, "blocks/INDEX": harmless, "blocks/seg-*": failing,
	"blocks/JOURNAL": rare, "blocks/SCRUB": rare,
	"audit/journal": rare, "audit/*.open": rare, "audit/*.seg": rare, "audit/held/*/*": rare,
	"groups/*/raft/SNAPSHOT": rare, "groups/*/raft/WRONG": rare, "groups/*/raft/JOINED": rare,
	"groups/*/raft/LOST":     rare,
	"groups/*/shard/CURRENT": noStart, "groups/*/shard/INCOMING": rare,
	"groups/*/shard/*/CHECKPOINT": noStart, "groups/*/shard/*/MANIFEST": noStart, "groups/*/shard/*/*.sst": noStart,
	"groups/*/shard/*/*.seg": failing, "groups/*/shard/*/KEYREGISTRY": harmless, "groups/*/shard/*/DISCARD": harmless,
	"groups/*/shard/*/*.vlog": harmless, "groups/*/shard/*/*.mem": rare, "groups/*/shard/*/LOCK": rare,
}

// filesByKind lists the files of a data directory that have content, and fails the test for one of an unknown kind.
func filesByKind(t *testing.T, dir string) map[string][]string {
	t.Helper()
	files := map[string][]string{}
	_ = filepath.WalkDir(dir, func(path string, d fs.DirEntry, err error) error {
		// A running node removes files, and replaces them through temporary ones.
		if err != nil || !d.Type().IsRegular() || isTemporary(d.Name()) {
			return nil
		}
		for kind := range fileKinds {
			if ok, _ := filepath.Match(kind, strings.TrimPrefix(path, dir+"/")); ok {
				files[kind] = append(files[kind], path)
				return nil
			}
		}
		t.Errorf("%s is a new kind of file: give it a checksum, and add it to fileKinds and to the design", path)
		return nil
	})
	return files
}

// isTemporary knows our names for a file that is about to be renamed, and Badger's.
func isTemporary(name string) bool {
	return strings.HasSuffix(name, ".tmp") || strings.HasPrefix(name, ".") ||
		name == "REWRITE-KEYREGISTRY" || name == "MANIFEST-REWRITE"
}

// kindsByStart lists the kinds to damage together. Starts that succeed are slow, so the kinds that allow one share it.
func kindsByStart(t *testing.T, files map[string][]string) [][]string {
	starts := make([][]string, failing+1)
	for kind, expected := range fileKinds {
		switch {
		case len(files[kind]) == 0 && expected != rare:
			t.Fatalf("there is no %s", kind)
		case len(files[kind]) == 0:
		case expected <= failing:
			starts[expected] = append(starts[expected], kind)
		default:
			starts = append(starts, []string{kind})
		}
	}
	return starts
}

// flipMiddle changes a bit in the middle of what precedes the zeros at the end of each file.
func flipMiddle(t *testing.T, paths []string) {
	t.Helper()
	for _, path := range paths {
		f, err := os.OpenFile(path, os.O_RDWR, 0)
		if errors.Is(err, fs.ErrNotExist) {
			continue
		}
		content, _ := os.ReadFile(path)
		if at := len(bytes.TrimRight(content, "\x00")) / 2; err == nil && at < len(content) {
			_, err = f.WriteAt([]byte{content[at] ^ 1}, int64(at))
		}
		if err = errors.Join(err, f.Close()); err != nil {
			t.Fatal(err)
		}
	}
}

// samples are files of the mounted tree, by path, with their content.
type samples map[string][]byte

func writeSamples(t *testing.T, root string) samples {
	random := make([]byte, 300_000)
	_, _ = rand.NewChaCha8([32]byte{}).Read(random)
	want := samples{
		root + "/data/large": random, root + "/data/small": []byte("inline"), root + "/kv/t/row": random[:50_000],
		root + "/lock/value": []byte("held"), root + "/topics/t/log": []byte("a message\n"),
	}
	for path, content := range want {
		until(t, "the directory of "+path, func() bool { return os.MkdirAll(filepath.Dir(path), 0o755) == nil })
		f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o644)
		if err != nil {
			t.Fatal(err)
		}
		_, err = f.Write(content)
		if err = errors.Join(err, f.Sync(), f.Close()); err != nil {
			t.Fatal(err)
		}
	}
	return want
}

// read fails the test for a wrong answer, and tells whether there was no error either.
func (want samples) read(t *testing.T) bool {
	var wg sync.WaitGroup
	failed := make(chan error, len(want))
	for path, content := range want {
		wg.Go(func() {
			got, err := os.ReadFile(path)
			short := err == nil && len(got) < len(content)
			if short || errors.Is(err, fs.ErrNotExist) || !bytes.HasPrefix(content, got) {
				t.Errorf("%s: a wrong answer of %d bytes, %v", path, len(got), err)
			} else if err != nil {
				failed <- err
			}
		})
	}
	wg.Wait()
	return len(failed) == 0
}

// The cluster has one node, so that every answer comes from the damaged directory.
func TestAFlippedBitInAnyKindOfFileGivesRightAnswersOrErrors(t *testing.T) {
	t.Parallel()
	mount, data := mounted(t)
	c := Start(t, 1, mount)
	dir, root, intact := c.nodes[0].dir, filepath.Dir(data(1)), t.TempDir()
	want := writeSamples(t, root)
	c.Stop(1)
	if err := os.CopyFS(intact, os.DirFS(dir)); err != nil {
		t.Fatal(err)
	}
	// start runs the node on a fresh copy of its directory, with the files of some kinds damaged.
	start := func(t *testing.T, kinds ...string) (damaged []string, err error) {
		if err := errors.Join(os.RemoveAll(dir), os.CopyFS(dir, os.DirFS(intact))); err != nil {
			t.Fatal(err)
		}
		files := filesByKind(t, dir)
		for _, kind := range kinds {
			damaged = append(damaged, files[kind]...)
		}
		flipMiddle(t, damaged)
		cfg := node.Config{Dir: dir, Mount: root, Listen: "127.0.0.1:0", Log: c.log}
		cfg.Fatal = func(err error) { c.log.Error("the daemon would exit", "err", err) }
		n, err := node.Start(cfg)
		if err == nil {
			t.Cleanup(func() {
				ctx, cancel := context.WithTimeout(context.Background(), patience)
				defer cancel()
				_ = n.Close(ctx) // it may report the damage
			})
		}
		return damaged, err
	}
	for _, kinds := range kindsByStart(t, filesByKind(t, intact)) {
		t.Run("stopped "+strings.Join(kinds, ","), func(t *testing.T) {
			expected := fileKinds[kinds[0]]
			damaged, err := start(t, kinds...)
			named := func(path string) bool { return strings.Contains(err.Error(), filepath.Base(path)) }
			switch {
			case err != nil && (expected <= failing || !slices.ContainsFunc(damaged, named)):
				t.Errorf("the node does not start: %v", err)
			case err != nil:
			case expected == noStart:
				t.Error("the node starts")
			case expected == harmless:
				until(t, "all answers", func() bool { return want.read(t) })
			default:
				want.read(t)
			}
		})
	}
	t.Run("running", func(t *testing.T) {
		if _, err := start(t); err != nil {
			t.Fatal(err)
		}
		// Badger leaves goroutines behind if a file is damaged just as it opens it, so every group is used first.
		until(t, "all shards to be open", func() bool {
			_, err := os.Stat(root + "/topics/t/log")
			for _, tree := range []string{"/kv/t", "/data", "/lock", "/jobs"} {
				err = errors.Join(err, errOf(os.ReadDir(root+tree)))
			}
			return err == nil
		})
		running := filesByKind(t, dir)
		if len(running["groups/*/shard/*/*.mem"]) == 0 {
			t.Error("there is no log of a memtable")
		}
		for _, paths := range running {
			flipMiddle(t, paths)
		}
		want.read(t)
	})
}

func TestEveryFileOfALargerClusterIsOfAKnownKindAndItsMapIsRestored(t *testing.T) {
	t.Parallel()
	c := Start(t, 3)
	c.put(t, 1, "precious")
	c.Stop(2)
	for _, m := range c.nodes {
		filesByKind(t, m.dir)
	}
	flipMiddle(t, filesByKind(t, c.nodes[1].dir)["map"])
	c.Restart(2)
	c.WaitWhole()
	c.has(t, 2, "precious")
}
