package upgrade

import (
	"os"
	"path/filepath"
	"strings"
	"syscall"
)

// backUpAndRestore makes a backup under load with the dcctl of a version, and finds in a node that today's code has
// restored what was acknowledged before it.
func (l *load) backUpAndRestore(version string) {
	l.t.Helper()
	var writes []write
	for _, m := range l.nodes {
		writes = append(writes, l.acknowledged(m)...)
	}
	backup := l.root + "/backup-" + version
	l.output(version, "backup", "create", backup)

	m := &machine{name: "restored", home: l.root + "/restored-" + version, address: freeAddress(l.t)}
	must(l.t, os.MkdirAll(m.mount(), 0o755))
	l.install(newVersion, m)
	run(l.t, "", m.home+"/dcd", "restore", "--from", backup,
		"--dir", m.dir(), "--name", m.name, "--listen", m.address, "--mount", m.mount())
	l.start(m)
	defer l.stop(syscall.SIGINT, m)
	var messages []byte
	l.await("the restored node serves", func() (err error) {
		messages, err = os.ReadFile(m.mount() + "/topics/load/log")
		return err
	})
	for _, w := range writes {
		got, want := "", w.key+"\n"
		switch w.tree {
		case "topics":
			got = strings.Repeat(want, strings.Count("\n"+string(messages), "\n"+want))
		case "jobs":
			if strings.Contains(l.read(filepath.Join(m.mount(), "jobs", w.key, "spec")), w.key) {
				got = want
			}
		case "data":
			want = strings.Repeat(want, 10000)
			fallthrough
		default:
			got = l.read(filepath.Join(m.mount(), w.tree, "load", w.key))
		}
		if got != want {
			l.t.Fatalf("%v was acknowledged before the backup, and is restored as %.100q", w, got)
		}
	}
}
