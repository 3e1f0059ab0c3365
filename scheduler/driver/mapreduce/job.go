package mapreduce

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"runtime/debug"
	"strconv"
	"syscall"
)

// Argument, after the name of a file with a [Job] as JSON, makes the shim's program run [Main].
const Argument = "mapreduce"

// These equal the constants of package work, which would slow the start of every shim.
const (
	maxSplits        = 90_000
	maxLocatedSplits = 4096
	maxSplitNodes    = 3
	exitPermanent    = 78
)

// A Job is what all tasks of a job know. Its paths begin with /dc, which the task finds at Root.
type Job struct {
	Root                                string
	Input                               []string
	InputList, Workdir, Output, Scratch string
	Map, Combine, Reduce                []string // one word is a line for the shell
	Reducers                            int
	SplitBytes, MemoryBytes             int64
	OOMFile                             string // the file of the task's cgroup that counts OOM kills, if it has one
	EndLines                            bool   // the end of a file ends its last line
	Format013                           bool   // no node runs release 0.12 any more
	KeepPacked                          bool   // bzip2 and xz are left to the mapper

	unpackAll bool // bzip2 and xz are unpacked too, as the plan says
	held      []heldDir
}

// A task is one attempt.
type task struct {
	Job
	index           int // says what to do; a backup has that of the task which it repeats
	number, attempt int
	stdout, stderr  io.Writer
}

// An exitError says with which status the task ends.
type exitError struct {
	error
	status int
}

// permanentf describes a failure that another attempt would meet too.
func permanentf(format string, args ...any) error {
	return exitError{fmt.Errorf(format, args...), exitPermanent}
}

// Main runs one task and returns its exit status.
func Main() int {
	debug.SetGCPercent(20) // most of the heap is the sorter's table, which has no pointers
	t := &task{stdout: os.Stdout, stderr: os.Stderr}
	text, err := os.ReadFile(os.Args[len(os.Args)-2])
	if err == nil {
		err = json.Unmarshal(text, &t.Job)
	}
	for name, field := range map[string]*int{"DC_INDEX": &t.index, "DC_TASK": &t.number, "DC_ATTEMPT": &t.attempt} {
		if err == nil {
			*field, err = strconv.Atoi(os.Getenv(name))
		}
	}
	if err != nil {
		fmt.Fprintf(os.Stderr, "dc-shim mapreduce: dcd starts this for each task; do not run it by hand (%v)\n", err)
		return 2
	}
	return t.exit(t.run())
}

func (t *task) exit(err error) int {
	defer t.release()
	if err == nil {
		return 0
	}
	fmt.Fprintln(t.stderr, t.withNames(err.Error()))
	if e, ok := errors.AsType[exitError](err); ok {
		return e.status
	}
	if t.index == 0 && (errors.Is(err, fs.ErrNotExist) || errors.Is(err, fs.ErrPermission)) {
		return exitPermanent
	}
	if errors.Is(err, syscall.ENOSPC) {
		fmt.Fprintln(t.stderr, "the disk is full: free some space, and run the job again")
	}
	return 1
}

// run follows the numbering of work.Stages.
func (t *task) run() error {
	if err := t.holdStateDir(); err != nil {
		return err
	}
	if t.index == 0 {
		return t.plan()
	}
	if err := t.holdScratch(); err != nil {
		return err
	}
	info, err := os.Stat(t.scratch(cutsFile))
	if err != nil {
		return err
	}
	switch n, splits := t.index-1, int(info.Size()/cutBytes)-1; {
	case n < splits:
		return t.mapSplit(n, splits)
	case n < splits+t.Reducers:
		return t.reduce(n-splits, splits)
	}
	return t.publish()
}

// Names in the scratch directory.
const (
	inputsFile = "inputs"
	cutsFile   = "cuts"
	outputDir  = "output"
)

func (j *Job) scratch(name string) string { return j.local(j.Scratch + "/" + name) }
func (j *Job) shuffleFile(n int) string   { return j.scratch(fmt.Sprintf("shuffle-%05d", n)) }
func (j *Job) partFile(n int) string      { return j.scratch(fmt.Sprintf("%s/part-%05d", outputDir, n)) }
