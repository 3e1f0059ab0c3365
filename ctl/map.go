package ctl

import (
	"bytes"
	"context"
	"errors"
	"flag"
	"fmt"
	"path/filepath"
	"strings"
	"unicode"
	"unicode/utf8"

	"missingos/scheduler/jobspec"
	"missingos/srv/dc"
	"missingos/srv/dc/lazyregexp"
	"missingos/srv/dc/pathname"
	"missingos/srv/dc/strict"
)

// specPosition begins the errors of a spec. It would mean nothing to a user who has given flags.
var specPosition = lazyregexp.New(`^.*?line \d+, column \d+: `)

// A mapSpec is the spec that `dcctl map` submits, as JSON.
type mapSpec struct {
	Name        string   `json:"name,omitempty"`
	Type        string   `json:"type"`
	Input       []string `json:"input,omitempty"`
	InputList   string   `json:"input-list,omitempty"`
	Split       string   `json:"split,omitempty"`
	EndLines    bool     `json:"end-lines,omitempty"`
	Map         string   `json:"map"`
	Combine     *string  `json:"combine,omitempty"`
	Reduce      *string  `json:"reduce,omitempty"`
	Reducers    string   `json:"reducers,omitempty"`
	Output      string   `json:"output"`
	Workdir     string   `json:"workdir,omitempty"`
	Image       string   `json:"image,omitempty"`
	CPU         string   `json:"cpu,omitempty"`
	Memory      string   `json:"memory,omitempty"`
	Time        string   `json:"time,omitempty"`
	Retries     string   `json:"retries,omitempty"`
	Parallel    string   `json:"parallel,omitempty"`
	Constraints string   `json:"constraints,omitempty"`
	Preemptible bool     `json:"preemptible,omitempty"`
	KeepPacked  bool     `json:"keep-packed,omitempty"`

	Env map[string]string `json:"env,omitempty"`
}

// A mapRun is one `dcctl map`.
type mapRun struct {
	spec     mapSpec
	stateDir string

	env     *Env
	out     *printer
	area    scratchArea
	scratch *scratch // nil until it is needed
}

func mapCommand() *Command {
	return &Command{
		Noun: "map", Args: "MAPPER INPUT ...", Short: "run a command over the splits of files, and reduce its output",
		Long: "MAPPER is a line for the shell. Each INPUT is a file, a directory or a pattern in /dc/data. The input " +
			"is unpacked and cut at line ends, and each split is the standard input of one task. With --reduce, the " +
			"lines that the mappers print are sorted as bytes and given to the reducers. The outputs are printed in " +
			"order when all tasks have succeeded. Ctrl-C kills the job.\n" +
			"With --json, each line of output is an object with part and line; with --output too, there is one " +
			"object that describes the result.\n" +
			"With plain tools: submit a job of type `mapreduce`; see dc-mapreduce(7).",
		Example: "dcctl map 'grep -c error' /dc/data/logs/*\n" +
			`dcctl map --reduce 'uniq -c' 'grep -oE "[A-Za-z]+"' /dc/data/books`,
		Exits: ", 3 the job failed",
		Flags: func(fs *flag.FlagSet) any { return newMapRun(fs) },
		Run: func(ctx context.Context, env *Env, opts any, args []string) error {
			if len(args) < 2 {
				return usagef("map needs a command and at least one input")
			}
			r := opts.(*mapRun)
			r.env, r.spec.Map = env, args[0]
			return r.run(ctx, args[1:])
		},
	}
}

func newMapRun(fs *flag.FlagSet) *mapRun {
	r := &mapRun{spec: mapSpec{Type: "mapreduce"}}
	s := &r.spec
	fs.Func("reduce", "a `command` that reads a range of the sorted lines",
		func(v string) error { s.Reduce = &v; return nil })
	fs.Func("combine", "a `command` that reads the sorted lines of each mapper, before they go to the reducers",
		func(v string) error { s.Combine = &v; return nil })
	fs.StringVar(&s.Reducers, "reducers", "", "`number` of reducers (default 1)")
	fs.StringVar(&s.Output, "output", "", "create this `directory` with the outputs, instead of printing them")
	fs.StringVar(&s.Split, "split", "", "the input of one mapper, a `size` (default 64M)")
	fs.BoolVar(&s.EndLines, "end-lines", false, "add a newline to each input file that does not end with one")
	fs.BoolVar(&s.KeepPacked, "keep-packed", false, "do not unpack bzip2 and xz, for a script that does it")
	fs.StringVar(&s.Memory, "memory", "", "memory limit of a task, a `size` (default 256M)")
	fs.StringVar(&s.CPU, "cpu", "", "`cores` to reserve for a task (default 0.5)")
	fs.StringVar(&s.Time, "timeout", "", "`time` limit of a task")
	fs.StringVar(&s.Retries, "retries", "", "`number` of further attempts for a task that fails (default 2)")
	fs.StringVar(&s.Parallel, "parallel", "", "run at most this many `tasks` at once")
	fs.StringVar(&s.Constraints, "where", "", "only nodes that satisfy these `constraints`")
	fs.StringVar(&s.Image, "image", "", "run the commands in the container image at this `path`")
	fs.BoolVar(&s.Preemptible, "preemptible", false, "use capacity that services have reserved but leave idle")
	fs.StringVar(&s.Name, "name", "", "give the job this `name`, and keep it in /dc/jobs when it has ended")
	stateDirFlag(fs, &r.stateDir)
	return r
}

func (r *mapRun) run(ctx context.Context, inputs []string) (err error) {
	r.out = newPrinter(r.env)
	defer r.out.close()
	if r.area, err = newScratchArea(r.env, r.stateDir); err != nil {
		return err
	}
	defer func() {
		if r.scratch != nil {
			r.env.removeScratch(r.scratch)
		}
	}()
	printing := r.spec.Output == ""
	if err := r.setPaths(inputs); err != nil {
		return err
	}
	text, err := strict.Marshal(r.spec)
	if errors.Is(err, strict.ErrNotUTF8) {
		return usagef(`map: a command or a flag is not UTF-8; write such a byte as $'\xe9' inside the command`)
	} else if err != nil {
		return err
	}
	if _, err := jobspec.Parse(text); err != nil {
		return usagef("map: %s", specPosition.ReplaceAllString(err.Error(), ""))
	}
	r.env.Stdin = bytes.NewReader(text)
	dir, err := r.env.submit(ctx, "-")
	if err != nil {
		return err
	}
	if r.spec.Name == "" {
		defer r.env.removeJob(dir)
	} else {
		defer killJob(dir)
	}
	status, err := r.follow(ctx, dir)
	if err != nil {
		return err
	}
	return until(ctx, func() error { return r.report(dir, status, printing) })
}

// setPaths fills in the paths of the spec as tasks see them.
func (r *mapRun) setPaths(inputs []string) (err error) {
	s := &r.spec
	s.Input = inputs
	paths := []*string{&s.Output, &s.Image}
	for i, name := range inputs {
		if name == "" {
			return usagef("map: the name of an input is empty")
		}
		paths = append(paths, &inputs[i])
	}
	for _, p := range paths {
		if *p == "" {
			continue
		}
		if *p, err = r.dataPath(*p); err != nil {
			return err
		}
	}
	for i, name := range inputs {
		if name+"/" == jobspec.DataPath { // a spec can name only what is below it
			inputs[i] += "/*"
		}
	}
	s.Workdir, _ = r.dataPath(".")
	if s.Output == "" {
		if s.Output, err = r.temporaryPath("output"); err != nil {
			return err
		}
	}
	all := strings.Join(inputs, "")
	if len(inputs) <= jobspec.MaxItems && len(all) < dc.MaxSpecBytes/8 && utf8.ValidString(all) &&
		!strings.ContainsFunc(all, unicode.IsControl) {
		return nil
	}
	s.Input = nil
	if s.InputList, err = r.temporaryPath("inputs"); err != nil {
		return err
	}
	return r.scratch.publish("inputs", []byte(strings.Join(inputs, "\x00")+"\x00"))
}

// dataPath converts a path in the caller's mount to one that begins with /dc/data. It keeps one that already does.
func (r *mapRun) dataPath(name string) (string, error) {
	abs, err := absolute(name)
	if err != nil {
		return "", err
	}
	if strings.HasPrefix(abs, jobspec.DataPath) {
		return abs, nil
	}
	if rest, ok := strings.CutPrefix(abs, r.area.mount+"/data/"); ok {
		return jobspec.DataPath + rest, nil
	}
	for dir := abs; dir != "/"; dir = pathname.Dir(dir) { // a symbolic link may lead to the mount
		if inside, ok := belowMount(r.area.mount+"/data", dir); ok {
			return pathname.Join(jobspec.DataPath+inside, abs[len(dir):]), nil
		}
	}
	return "", usagef("map: %s is not in %s/data, where tasks could reach it", name, r.area.mount)
}

// local is the inverse of dataPath.
func (r *mapRun) local(name string) string { return r.area.mount + strings.TrimPrefix(name, "/dc") }

func (r *mapRun) temporaryPath(name string) (_ string, err error) {
	if r.scratch == nil {
		_, _ = r.area.sweep("map") // this run does not depend on it
		if r.scratch, err = r.area.create(r.area.newName("map")); err != nil {
			return "", err
		}
	}
	dir, err := r.dataPath(r.scratch.named)
	r.spec.Env = map[string]string{"DC_STATE_DIR": fmt.Sprint(r.scratch.ino, " ", dir)} // which the tasks check
	return filepath.Join(dir, name), err
}
