package upgrade

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sync/errgroup"
)

// writerScript writes to all five stores of a mount until the file "stop" exists, and prints each write that was
// acknowledged. It is a process of its own, so that the test's other children inherit none of its descriptors.
const writerScript = `
mount=$1 node=$2
for ((i = 0; ; i++)); do
	[ -e stop ] && exit
	key=$node-$i
	echo $key > $node.small
	yes $key | head -n 10000 > $node.large
	cp $node.small $mount/kv/load/$key && echo kv $key
	cp $node.small $mount/lock/load/$key && echo lock $key
	cp $node.large $mount/data/load/$key && echo data $key
	dd if=$node.small of=$mount/topics/load/log oflag=append conv=notrunc,nocreat && echo topics $key
	if ((i % 4 == 0)); then
		printf 'name: %s\ncommand: [echo, %s]\nretries: 3\n' $key $key > $node.job
		dd if=$node.job of=$mount/jobs/new conv=notrunc,nocreat && echo jobs $key
		echo $key >> $mount/log/all
	fi
	sleep 0.1
done`

// taskSpec is a task that notes its start, and then shows that it lives and has its /dc.
const taskSpec = `#!/bin/sh
#dc name=witness constraint=node==second
echo started >> $DC_ROOT/data/load/starts
while sleep 0.2; do true 2> /dev/null >> $DC_ROOT/data/load/starts && echo alive; done
`

type load struct {
	*cluster
	writers []*exec.Cmd
	starts  int // how often the task is to have begun
}

func startLoad(c *cluster) *load {
	l, mount := &load{cluster: c, starts: 1}, c.nodes[0].mount()
	for _, tree := range []string{"kv", "lock", "data", "topics"} {
		must(c.t, os.Mkdir(filepath.Join(mount, tree, "load"), 0o755))
	}
	must(c.t, os.WriteFile(mount+"/jobs/new", []byte(taskSpec), 0o644))
	c.t.Cleanup(func() {
		for _, w := range l.writers {
			_ = syscall.Kill(-w.Process.Pid, syscall.SIGKILL)
		}
	})
	for _, m := range c.nodes {
		acknowledged, err := os.Create(m.home + "/acknowledged")
		must(c.t, err)
		w := exec.Command("bash", "-c", writerScript, "bash", m.mount(), m.name)
		w.Dir, w.Stdout, w.SysProcAttr = c.root, acknowledged, &syscall.SysProcAttr{Setpgid: true}
		must(c.t, errors.Join(w.Start(), acknowledged.Close()))
		l.writers = append(l.writers, w)
	}
	return l
}

// progress counts the acknowledged writes by node and store, and the signs of life of the task.
func (l *load) progress() map[string]int {
	counts := map[string]int{}
	for _, m := range l.nodes {
		for _, w := range l.acknowledged(m) {
			counts[m.name+" "+w.tree]++
		}
	}
	out, _ := os.ReadFile(l.nodes[0].mount() + "/jobs/witness/tasks/0/stdout")
	if len(out) > 0 {
		counts["task"] = len(out)
	}
	return counts
}

// goesOn waits until every node has written to every store again, and the task has shown that it lives.
func (l *load) goesOn() {
	l.t.Helper()
	var before map[string]int
	l.await("all writers have begun", func() error {
		if before = l.progress(); len(before) < 5*len(l.nodes)+1 {
			return fmt.Errorf("so far: %v", before)
		}
		return nil
	})
	l.await("all writers go on", func() error {
		now := l.progress()
		for what, was := range before {
			if now[what] < was+2 {
				return fmt.Errorf("%s is still at %d", what, now[what])
			}
		}
		return nil
	})
}

func (l *load) stopWriters() {
	must(l.t, os.WriteFile(l.root+"/stop", nil, 0o644))
	for _, w := range l.writers {
		must(l.t, w.Wait())
	}
	l.writers = nil
}

type write struct{ tree, key string }

func (l *load) acknowledged(m *machine) (writes []write) {
	text, err := os.ReadFile(m.home + "/acknowledged")
	must(l.t, err)
	for line := range strings.Lines(string(text)) {
		if line, whole := strings.CutSuffix(line, "\n"); whole {
			tree, key, _ := strings.Cut(line, " ")
			writes = append(writes, write{tree, key})
		}
	}
	return writes
}

// verify reads every acknowledged write through another node than its writer's, and compares the replicas.
func (l *load) verify() {
	l.t.Helper()
	total := 0
	var readers errgroup.Group
	readers.SetLimit(16)
	for i, m := range l.nodes {
		writes, mount := l.acknowledged(m), l.nodes[(i+1)%len(l.nodes)].mount()
		messages := "\n" + l.read(mount+"/topics/load/log")
		for _, w := range writes {
			readers.Go(func() error { return w.check(mount, messages) })
		}
		total += len(writes)
	}
	must(l.t, readers.Wait())
	l.checkTaskWasLeftRunning()
	l.output(newVersion, "group", "check")
	l.t.Logf("%s: %d acknowledged writes are there", time.Now().Format(time.TimeOnly), total)
}

// check reads a write through a mount, or finds it among the topic's messages.
func (w write) check(mount, messages string) error {
	got, want := "", w.key+"\n"
	files := []string{filepath.Join(mount, w.tree, "load", w.key)}
	switch w.tree {
	case "topics":
		got, files = strings.Repeat(want, strings.Count(messages, "\n"+want)), nil
	case "jobs":
		dir := filepath.Join(mount, "jobs", w.key)
		files, want = []string{dir + "/wait", dir + "/tasks/0/stdout"}, "succeeded\n"+want
	case "data":
		want = strings.Repeat(want, 10000)
	}
	for _, file := range files {
		text, err := os.ReadFile(file)
		if err != nil {
			return err
		}
		got += string(text)
	}
	if got != want {
		return fmt.Errorf("%v was acknowledged, and reads as %.100q", w, got)
	}
	return nil
}

// taskStarts counts how often the task has begun.
func (l *load) taskStarts() int {
	return strings.Count(l.read(l.nodes[0].mount()+"/data/load/starts"), "\n")
}

func (l *load) checkTaskWasLeftRunning() {
	l.t.Helper()
	if n := l.taskStarts(); n != l.starts {
		l.t.Fatalf("the task was not left running: it has started %d times, want %d\n%s", n, l.starts,
			l.read(l.nodes[0].mount()+"/jobs/witness/status"))
	}
}

func (l *load) read(path string) string {
	l.t.Helper()
	text, err := os.ReadFile(path)
	must(l.t, err)
	return string(text)
}
