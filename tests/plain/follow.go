package main

import (
	"context"
	"errors"
	"time"
)

// A feed is a kind of file that gets more lines while it is read.
type feed struct {
	kind    string
	ways    trait // followsFile if a read at the end returns nothing, followsPipe if it waits
	request string
	// make returns the file to read, and the one to which lines are appended.
	make func(s *setup) (path, input string)
}

var feeds = []feed{
	{"row", followsFile, "", feedItself(makeRow)},
	{"lock", followsFile, "", feedItself(makeLockFile)},
	{"log", followsFile, "", feedOfTopic("log")},
	{"output", followsFile, "", func(s *setup) (string, string) {
		next, input := feedOfTopic("groups/g/next")(s)
		task := s.job("echo", "", "echo up >&2; exec sed -u '' /dc/"+next) + "/tasks/0"
		s.await(task+"/stderr", "up")
		return task + "/stdout", input
	}},
	{"queue", followsPipe, "", feedOfTopic("groups/g/next")},
	{"stream", followsPipe, "", feedOfTopic("tail")},
	{"clone", followsPipe, "from=earliest follow format=raw", feedOfTopic(".dc/fetch")},
}

func feedItself(makeValue func(*setup, string) string) func(*setup) (string, string) {
	return func(s *setup) (string, string) {
		path := makeValue(s, "")
		return path, path
	}
}

func feedOfTopic(name string) func(*setup) (string, string) {
	return func(s *setup) (string, string) {
		topic := s.dir("topics")
		s.mkdir(topic + "/groups/g")
		return topic + "/" + name, topic + "/log"
	}
}

// followGroups gives each cell a file of its own, since the calls of one reader could refresh it for another.
func (t *table) followGroups() (groups []group) {
	for _, k := range feeds {
		for _, c := range t.cross("follow", k.kind, "pipe", k.ways, 0) {
			groups = append(groups, group{[]cell{c}, func(s *setup) func(cell) result {
				return func(c cell) result { return t.follow(s, c, k) }
			}})
		}
	}
	return groups
}

func (t *table) follow(s *setup, c cell, k feed) result {
	want := t.reference(s, referenceKey{"follow", c.way.name, ""}, func(path string) (string, error) {
		if k.ways == followsPipe {
			defer s.pipe(path).Close()
		}
		return t.converse(context.Background(), s, c.way, call{src: s.write(path, "")}, path)
	})
	path, input := k.make(s)
	timeout := t.timeout
	if expectationOf(c.name).outcome == wrong {
		timeout = 3 * time.Second // it may hang
	}
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	got, err := t.converse(ctx, s, c.way, call{src: s.abs(path), request: k.request}, input)
	return compare(got, err, want)
}

// converse appends each line only after the way has printed the one before. The way prints "open" when it has opened
// the file, and then gets "first" and "end". One that times out prints "idle" between those.
func (t *table) converse(ctx context.Context, s *setup, w way, c call, input string) (string, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	replies := map[string]string{"open\n": "first\n", "first\n": "end\n"}
	if w.traits&timesOut != 0 {
		replies = map[string]string{"open\n": "first\n", "idle\n": "end\n", "ready\n": "end\n"}
	}
	got, err := t.intoPipe(ctx, s, w, c, func(line string) {
		if reply, ok := replies[line]; ok {
			time.Sleep(50 * time.Millisecond) // so that the reader is likely to be waiting
			s.append(input, reply)
			delete(replies, line)
		} else if line == "end\n" && w.script != "" {
			cancel() // cat and tail do not end by themselves
		}
	})
	if errors.Is(ctx.Err(), context.Canceled) {
		return got, nil
	}
	return got, err
}
