package main

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"time"
)

var (
	smallText = lines(5)
	lockText  = lines(315) // 51 KiB, since a lock file holds 64
	largeText = lines(800) // 320 KiB
)

// A source is a kind of file with content that ends, and does not change.
type source struct {
	kind    string
	request string // for a clone file
	content string // if the test has chosen it
	make    func(s *setup, content string) (path string)
}

var sources = []source{
	{"row", "", smallText, makeRow},
	{"row-large", "", largeText, makeRow},
	{"lock", "", smallText, makeLockFile},
	{"lock-large", "", lockText, makeLockFile},
	{"past", "", smallText, makePastRow},
	{"generated", "", "", fileOfJob("spec.yaml")},
	{"unsized", "", "", func(*setup, string) string { return "auth/protocols/kafka/status" }},
	{"listing", "", "", fileOfJob("ps")},
	{"stream", "", "", fileOfJob("events")},
	{"clone", "keys-only", "", fileOfTable("scan")},
	{"clone-large", "from=earliest format=raw", largeText, func(s *setup, text string) string {
		return strings.TrimSuffix(makeLog(s, text), "log") + ".dc/fetch"
	}},
	{"txn", `{"do":[{"get":"a"}]}`, "", fileOfTable("txn")},
	{"ctl", "", "", fileOfTable("ctl")},
	{"document", "", documentText, makeDocument},
	{"log", "", smallText, makeLog},
	{"log-large", "", largeText, makeLog},
	{"output", "", smallText, fileOfJob("tasks/0/stdout")},
	{"output-large", "", largeText, fileOfJob("tasks/0/stdout")},
	{"workfile", "", smallText, func(s *setup, text string) string {
		task := s.job("work", "", "printf %s "+quote(text)+" >file; echo up; exec sleep 3600") + "/tasks/0"
		s.await(task+"/stdout", "up")
		return task + "/files/file"
	}},
	{"joblog", "", "", func(s *setup, _ string) string { return s.await(s.endedJob(smallText)+"/log", "line 4") }},
	{"syslog", "", "", func(s *setup, _ string) string {
		return s.await("log/job"+strings.TrimPrefix(s.endedJob(smallText), "jobs"), "line 4")
	}},
}

func makeRow(s *setup, text string) string      { return s.write(s.dir("kv")+"/value", text) }
func makeLockFile(s *setup, text string) string { return s.write(s.dir("lock")+"/value", text) }
func makeDocument(s *setup, text string) string { return s.write("metrics/notify", text) }
func makeLog(s *setup, text string) string      { return s.append(s.dir("topics")+"/log", text) }

func makePastRow(s *setup, text string) string {
	control := s.dir("kv") + "/.dc"
	s.write(control+"/ctl", "history 1h\n")
	makeRow(s, text)
	return control + "/at/" + s.field(control+"/stat", "revision") + "/value"
}

func fileOfJob(name string) func(*setup, string) string {
	return func(s *setup, text string) string { return s.endedJob(text) + "/" + name }
}

func fileOfTable(name string) func(*setup, string) string {
	return func(s *setup, _ string) string {
		s.write(s.dir("kv")+"/.dc/load", "a\t1\nb\t2\nc\t3\n")
		return s.dir("kv") + "/.dc/" + name
	}
}

func (t *table) readGroups() (groups []group) {
	for _, k := range sources {
		var without trait
		if k.kind == "txn" { // its answer has the revision, whose length changes
			without |= counts
		}
		if k.request != "" {
			without |= byName
		}
		if len(k.content) > maxSlowBytes {
			without |= slow
		}
		cells := slices.Concat(t.cross("read", k.kind, "pipe", reads, without),
			t.cross("read", k.kind, "file", copies, without), t.cross("read", k.kind, "data", copies, without))
		groups = append(groups, group{cells, func(s *setup) func(cell) result {
			from := call{src: s.abs(k.make(s, k.content)), request: k.request}
			content := k.content
			if content == "" {
				content = s.ask(from.src, from.request)
			}
			if content == "" && s.err == nil {
				s.err = fmt.Errorf("%s is empty", from.src)
			}
			return func(c cell) result { return t.read(s, c, from, content) }
		}})
	}
	return groups
}

// read tries a way on a file that has one of these contents.
func (t *table) read(s *setup, c cell, from call, contents ...string) result {
	var want []string
	for _, content := range contents {
		key := referenceKey{"read", c.way.name, content}
		want = append(want, t.reference(s, key, func(path string) (string, error) {
			return t.transfer(s, c.way, call{src: s.write(path, withoutRevision(content))}, "file")
		}))
	}
	got, err := t.transfer(s, c.way, from, c.variant)
	return compare(withoutRevision(got), err, want...)
}

var revision = regexp.MustCompile(`"revision":\d+`)

func withoutRevision(text string) string { return revision.ReplaceAllString(text, `"revision":0`) }

func (t *table) readProc(s *setup, c cell) result {
	const path = "/proc/filesystems"
	return t.read(s, c, call{src: path}, s.read(path))
}

// transfer returns what a way puts into a pipe, a new local file, or a new file of /dc/data.
func (t *table) transfer(s *setup, w way, c call, destination string) (string, error) {
	switch destination {
	case "pipe":
		return t.intoPipe(context.Background(), s, w, c, func(string) {})
	case "file":
		c.dst = t.localPath()
		defer os.Remove(c.dst)
	case "data":
		c.dst = s.abs(s.dir("data") + "/" + uniqueName())
	}
	if err := t.perform(context.Background(), w, c); err != nil {
		return "", err
	}
	return s.read(c.dst), nil
}

// busyValues take turns in a file. They differ in their first byte, and in their number of pages.
var busyValues = []string{"a=5\n", "b=1000000\n", lines(150)}

// busyGroups copy a value while a writer on the same or another node keeps replacing it.
func (t *table) busyGroups() (groups []group) {
	for _, kind := range []string{"row-same", "row-other", "lock-same", "lock-other"} {
		cells := slices.Concat(t.cross("busy", kind, "pipe", reads, slow|partial),
			t.cross("busy", kind, "file", copies, 0), t.cross("busy", kind, "data", copies|inKernel, 0))
		groups = append(groups, group{cells, func(s *setup) func(cell) result {
			path := startReplacing(s, kind)
			if path == "" {
				return nil
			}
			return func(c cell) (worst result) {
				attempts := 4
				if c.way.traits&inKernel != 0 {
					attempts = 20
				}
				for ; attempts > 0 && worst.outcome != wrong; attempts-- {
					if r := t.read(s, c, call{src: s.abs(path)}, busyValues...); r.outcome > worst.outcome {
						worst = r
					}
				}
				return worst
			}
		}})
	}
	return groups
}

// startReplacing returns the path of the value, or "" if there is no node for the writer.
func startReplacing(s *setup, kind string) string {
	makeValue := makeRow
	if strings.HasPrefix(kind, "lock") {
		makeValue = makeLockFile
	}
	path := makeValue(s, "not replaced yet\n")
	if strings.HasSuffix(kind, "other") {
		node := s.otherNode()
		if node == "" {
			fmt.Printf("%s/busy/%s is left out: the cluster has one node\n", s.place, kind)
			return ""
		}
		s.job("writer", "constraints: [node == "+node+"]", "exec "+quote(s.program)+" replace /dc/"+path)
	} else if s.err == nil {
		writer := exec.Command(s.program, "replace", s.abs(path))
		writer.Stderr = os.Stderr
		if s.err = writer.Start(); s.err == nil {
			s.undo = append(s.undo, func() { _, _ = writer.Process.Kill(), writer.Wait() })
		}
	}
	return s.await(path, "=")
}

// keepReplacing leaves half of the time to the readers, who wait during a replacement.
func keepReplacing(path string) error {
	for i := 0; ; i++ {
		began := time.Now()
		if err := os.WriteFile(path, []byte(busyValues[i%len(busyValues)]), 0o644); err != nil {
			return err
		}
		time.Sleep(time.Since(began))
	}
}
