package compat

import (
	"crypto/tls"
	"encoding/json"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"missingos/srv/dc"
	"missingos/srv/pki"
)

// Files in the directory of a release, beside its scripts and their output.
const (
	archiveFile   = "node.tar.gz"
	backupFile    = "backup.tar.gz" // has the directory backup, and the identity that decrypts it in key.txt
	recordingFile = "recording.json"
)

// A recording tells by what and when an archive was written.
type recording struct {
	Daemon string    `json:"daemon"`
	Killed time.Time `json:"killed"`
	BootID string    `json:"boot_id"`
}

func readRecording(t *testing.T, release string) (rec recording) {
	text, err := os.ReadFile(filepath.Join(release, recordingFile))
	must(t, err)
	must(t, json.Unmarshal(text, &rec))
	return rec
}

// clockOffset sets a node's clock to a minute after the recording.
func (r recording) clockOffset() time.Duration { return time.Until(r.Killed.Add(time.Minute)) }

// After a crash of the daemon a node trusts what it wrote since its last checkpoint. After a reboot it does not, and
// replays the log from the checkpoint. The directory must open both ways.
func TestWhatAReleaseStoredOpensWhole(t *testing.T) {
	eachRecording(t, []string{"*/" + archiveFile}, func(t *testing.T, release string) {
		t.Run("after a crash", func(t *testing.T) { upgrade(t, release, false) })
		t.Run("after a reboot", func(t *testing.T) { upgrade(t, release, true) })
	})
}

// eachRecording runs a parallel test for the directory of each file in testdata that matches a pattern.
func eachRecording(t *testing.T, patterns []string, test func(t *testing.T, release string)) {
	if os.Getuid() != 0 {
		t.Skip("needs root: the stored files have several owners")
	}
	for _, pattern := range patterns {
		files, err := filepath.Glob("testdata/" + pattern)
		if err != nil || len(files) == 0 {
			t.Fatalf("no recording matches %s: %v", pattern, err)
		}
		for _, file := range files {
			release := filepath.Dir(file)
			t.Run(strings.ReplaceAll(strings.TrimPrefix(release, "testdata/"), "/", "-"), func(t *testing.T) {
				t.Parallel()
				test(t, release)
			})
		}
	}
}

func upgrade(t *testing.T, release string, rebooted bool) {
	rec := readRecording(t, release)
	m := unpack(t, release)
	// One of the two runs always replaces the certificate, so that this works on the day when both have to.
	if rebooted || !certificateIsValid(t, m.dir) {
		replaceCertificate(t, m.dir)
	}
	boot, offset := rec.BootID, rec.clockOffset()
	if rebooted {
		boot = "another boot"
	}

	m.startToday(boot, offset)
	compare(t, release, "read", m.run(release, "read"))
	if rebooted { // so that the writes are checked with the gate open and with it closed
		m.finalize()
	}
	compare(t, release, "continue", m.run(release, "continue"))
	m.stop(syscall.SIGKILL)

	m.startToday(boot, offset)
	m.finalize()
	compare(t, release, "reread", m.run(release, "reread"))
	m.stop(syscall.SIGINT)

	m.startToday(boot, offset+10*24*time.Hour)
	m.run(release, "later")
}

func unpack(t *testing.T, release string) *machine {
	m := newMachine(t)
	command(t, "tar", "-xzf", filepath.Join(release, archiveFile), "-C", m.dir)
	return m
}

// certificateIsValid asks the machine's real clock, as TLS does.
func certificateIsValid(t *testing.T, dir string) bool {
	pair, err := tls.LoadX509KeyPair(filepath.Join(dir, "node.crt"), filepath.Join(dir, "node.key"))
	must(t, err)
	return time.Since(pair.Leaf.NotBefore) > 0 && time.Until(pair.Leaf.NotAfter) > time.Hour
}

// replaceCertificate signs the node's key with a new authority. The only node of a cluster has no peer to object.
func replaceCertificate(t *testing.T, dir string) {
	var old struct {
		Cluster, Name string
		Node          uint64
	}
	text, err := os.ReadFile(filepath.Join(dir, "node.json"))
	must(t, err)
	must(t, json.Unmarshal(text, &old))
	key, err := pki.CreateKey(dir) // reads the existing key
	must(t, err)
	request, err := pki.NewRequest(key)
	must(t, err)
	authority, err := pki.NewAuthority(old.Cluster)
	must(t, err)
	cert, err := authority.Sign(request, dc.NodeID(old.Node))
	must(t, err)
	issuer, _, err := authority.Marshal()
	must(t, err)
	id, err := pki.NewIdentity(old.Cluster, dc.NodeID(old.Node), old.Name, key, cert, issuer)
	must(t, err)
	must(t, id.Save(dir))
}

// compare checks the output of a script against what the release printed.
func compare(t *testing.T, release, script, output string) {
	t.Helper()
	want, err := os.ReadFile(filepath.Join(release, script+".out"))
	must(t, err)
	if diff := difference(output, string(want)); diff != "" {
		t.Errorf("%s.sh prints something else than in the release (-today +release):\n%s", script, diff)
	}
}

// difference compares two outputs, leaving out the lines of "fields" sections whose first word the release did not
// print there: later releases may add keys to ctl, stat and status files.
func difference(got, want string) string {
	gotSections, wantSections := sections(got), sections(want)
	for i, old := range wantSections[:min(len(gotSections), len(wantSections))] {
		if strings.HasPrefix(old[0], "== fields of ") {
			gotSections[i] = slices.DeleteFunc(gotSections[i], func(line string) bool {
				return !slices.ContainsFunc(old, func(known string) bool { return firstWord(known) == firstWord(line) })
			})
		}
	}
	return cmp.Diff(gotSections, wantSections)
}

// sections splits an output into lines, and those before each heading.
func sections(output string) (all [][]string) {
	for line := range strings.Lines(output) {
		if len(all) == 0 || strings.HasPrefix(line, "== ") {
			all = append(all, nil)
		}
		all[len(all)-1] = append(all[len(all)-1], line)
	}
	return all
}

func firstWord(line string) string {
	word, _, _ := strings.Cut(strings.TrimSuffix(line, "\n"), " ")
	return word
}

func TestOnlyNewFieldsAreIgnored(t *testing.T) {
	const want = "== cat log\na\n== fields of stat\nrows 2\nbytes 6\n"
	for got, same := range map[string]bool{
		want: true,
		"== cat log\na\n== fields of stat\nrows 2\nnew 1\nbytes 6\n":  true,
		"== cat log\na\n== fields of stat\nrows 3\nbytes 6\n":         false,
		"== cat log\na\n== fields of stat\nrows 2\n":                  false,
		"== cat log\na\n== fields of stat\nrows 2\nrows 2\nbytes 6\n": false,
		"== cat log\na\nb\n== fields of stat\nrows 2\nbytes 6\n":      false,
		"== cat log\na\n": false,
	} {
		if diff := difference(got, want); (diff == "") != same {
			t.Errorf("%q: got the difference %q, want same = %v", got, diff, same)
		}
	}
}
