package compat

import (
	"bytes"
	"encoding/json"
	"flag"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"filippo.io/age"
)

var (
	recordRelease = flag.String("release", "", "the directory in testdata to record")
	recordDaemon  = flag.String("dcd", "", "the dcd of that release")
)

// TestRecord is the generator that `make compat-fixture` runs.
func TestRecord(t *testing.T) {
	if *recordRelease == "" {
		t.Skip("a generator: run it with make compat-fixture")
	}
	release := filepath.Join("testdata", *recordRelease)
	t.Run("node", func(t *testing.T) { recordNode(t, release) })
	if _, err := os.Stat(filepath.Join(release, clusterDir)); err == nil {
		t.Run("cluster", func(t *testing.T) { recordCluster(t, filepath.Join(release, clusterDir)) })
	}
}

func recordNode(t *testing.T, release string) {
	m := newMachine(t)
	command(t, *recordDaemon, "init", "--dir", m.dir, "--name", "n1", "--listen", "127.0.0.1:0", "--mount", m.mount)
	// Builds need this. Later starts lack it, as those of today's code do, because it gives the node a label.
	t.Setenv("DCD_NESTED_CONTAINERS", "true")
	m.startRelease()
	m.run(release, "write")
	m.stop(syscall.SIGINT)
	t.Setenv("DCD_NESTED_CONTAINERS", "false")
	m.startRelease()
	m.run(release, "write-more")
	m.stop(syscall.SIGKILL)
	saveRecording(t, release)
	checkCoverage(t, m.dir)
	m.pack(filepath.Join(release, archiveFile))

	m = unpack(t, release)
	m.startRelease()
	save(t, release, "read.out", m.run(release, "read"))
	if _, err := os.Stat(filepath.Join(release, "restored.sh")); err == nil {
		save(t, release, "restored.out", m.recordBackup(release))
	}
	save(t, release, "continue.out", m.run(release, "continue"))
	m.stop(syscall.SIGKILL)
	m.startRelease()
	save(t, release, "reread.out", m.run(release, "reread"))
}

func save(t *testing.T, release, name, text string) {
	must(t, os.WriteFile(filepath.Join(release, name), []byte(text), 0o644))
}

// saveRecording notes that the release has just been killed.
func saveRecording(t *testing.T, release string) {
	boot, err := os.ReadFile("/proc/sys/kernel/random/boot_id")
	must(t, err)
	version := strings.TrimSpace(command(t, *recordDaemon, "version"))
	rec, err := json.MarshalIndent(recording{version, time.Now().UTC(), strings.TrimSpace(string(boot))}, "", "  ")
	must(t, err)
	save(t, release, recordingFile, string(rec)+"\n")
}

// pack leaves out the directories of ended tasks, which name cgroups and processes of this machine. Their output is in
// /dc/data.
func (m *machine) pack(archive string) {
	// The keeper outlives a killed daemon, and tar would fail if it removed its socket meanwhile.
	for deadline := time.Now().Add(stepTimeout); ; time.Sleep(50 * time.Millisecond) {
		if _, err := os.Stat(m.dir + "/keeper.sock"); err != nil {
			break
		} else if time.Now().After(deadline) {
			m.t.Fatal("the keeper still runs")
		}
	}
	command(m.t, "tar", "-czf", archive, "-C", m.dir, "--sparse", "--sort=name",
		"--exclude=./tasks", "--exclude=./dcd.sock", ".")
}

// recordBackup stores a backup of m, and returns what the release prints after restoring it.
func (m *machine) recordBackup(release string) string {
	t := m.t
	//lint:ignore SA1019 backups may have X25519 keys
	key, err := age.GenerateX25519Identity()
	must(t, err)
	must(t, os.WriteFile(m.scratch+"/key.txt", []byte(key.String()+"\n"), 0o600))
	command(t, m.scratch+"/dcctl", "--dir", m.dir, "backup", "create", m.scratch+"/backup",
		"--encrypt-to", key.Recipient().String())
	command(t, "tar", "-czf", filepath.Join(release, backupFile), "-C", m.scratch, "--sort=name", "backup", "key.txt")

	r := unpackBackup(t, release)
	command(t, *recordDaemon, "restore", "--from", r.scratch+"/backup", "--identity", r.scratch+"/key.txt",
		"--dir", r.dir, "--name", r.name, "--listen", "127.0.0.1:0", "--mount", r.mount, "--reserve", "1")
	r.startRelease()
	return r.run(release, "restored")
}

func (m *machine) startRelease() {
	m.t.Helper()
	m.launchRelease()
	m.awaitTrees()
}

func (m *machine) launchRelease() {
	m.installDcctl(filepath.Join(filepath.Dir(*recordDaemon), "dcctl"))
	args := []string{"run", "--dir", m.dir, "--listen", m.listen, "--mount", m.mount, "--reserve", "1"}
	for _, peer := range m.peers {
		args = append(args, "--peer", peer)
	}
	m.launch(*recordDaemon, args...)
}

// checkCoverage makes sure that the directory has the forms of storage that the test is meant to cover.
func checkCoverage(t *testing.T, dir string) {
	last := []byte("only in the log") // the last row of write-more.sh
	if !bytes.Contains(content(t, dir+"/log"), last) || bytes.Contains(content(t, dir+"/groups"), last) {
		t.Errorf("%q must be in the log, and in no group's state", last)
	}
	if tables, _ := filepath.Glob(dir + "/groups/*/shard/*/*.sst"); len(tables) == 0 {
		t.Error("no group has a Badger table")
	}
	if size := len(content(t, dir+"/blocks")); size > 1<<20 {
		t.Errorf("the blocks take %d bytes, so the 2.7 MB of text are not compressed", size)
	}
}

// content joins all files below dir.
func content(t *testing.T, dir string) (all []byte) {
	must(t, filepath.WalkDir(dir, func(path string, entry fs.DirEntry, err error) error {
		if err != nil || entry.IsDir() {
			return err
		}
		file, err := os.ReadFile(path)
		all = append(all, file...)
		return err
	}))
	return all
}
