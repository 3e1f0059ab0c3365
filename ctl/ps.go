package ctl

import (
	"bufio"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"missingos/srv/proc"
)

func procCommands() []*Command { return []*Command{psCommand(), topCommand()} }

// psOptions are the flags that ps and top share.
type psOptions struct {
	filter  proc.Filter
	order   proc.Order
	reverse bool
	limit   uint
}

func (o *psOptions) addFlags(fs *flag.FlagSet, order proc.Order) {
	fs.StringVar(&o.filter.Node, "node", "", "ask only the node with this `name`")
	fs.StringVar(&o.filter.Job, "job", "", "show only the processes of the job with this `name`")
	fs.StringVar(&o.filter.User, "user", "", "show only the processes of this `user`, given by name or uid")
	fs.BoolVar(&o.filter.Tasks, "tasks", false, "show only the processes of tasks")
	fs.StringVar((*string)(&o.order), "sort", string(order), "sort by this `column`: "+orderNames())
	fs.BoolVar(&o.reverse, "reverse", false, "reverse the order")
	fs.UintVar(&o.limit, "limit", 0, "show only the first `n` processes")
}

func orderNames() string {
	names := make([]string, len(proc.Orders))
	for i, o := range proc.Orders {
		names[i] = string(o)
	}
	return strings.Join(names, ", ")
}

// finish takes the arguments and checks the options.
func (o *psOptions) finish(args []string) error {
	if len(args) > 1 {
		return usagef("give one regular expression at most")
	}
	o.filter.Grep = strings.Join(args, "")
	if _, err := o.filter.Compile(); err != nil {
		return usagef("%v", err)
	}
	if o.order = proc.Order(strings.ToLower(string(o.order))); !slices.Contains(proc.Orders, o.order) {
		return usagef("cannot sort by %q; use one of: %s", o.order, orderNames())
	}
	return nil
}

// arrange sorts list and returns as much of it as is to be shown.
func (o *psOptions) arrange(list []proc.Process) []proc.Process {
	if slices.SortFunc(list, o.order.Compare); o.reverse {
		slices.Reverse(list)
	}
	return list[:min(uint(len(list)), cmp.Or(o.limit, uint(len(list))))]
}

func psCommand() *Command {
	return &Command{
		Noun: "ps", Args: "[REGEXP]",
		Short: "list the processes of all nodes",
		Long: "REGEXP selects processes by their command line. CPU is the percentage of one core over the whole " +
			"life of the process; dcctl top shows the current rate. Nodes that do not answer within 2 s are named " +
			"on standard error.\nWith plain tools: cat /dc/proc/.dc/ps",
		Example: "dcctl ps postgres\ndcctl ps --job web\ndcctl ps --sort rss --limit 10",
		Flags: func(fs *flag.FlagSet) any {
			o := &psOptions{}
			o.addFlags(fs, proc.ByNode)
			return o
		},
		Run: func(ctx context.Context, env *Env, opts any, args []string) error {
			o := opts.(*psOptions)
			if err := o.finish(args); err != nil {
				return err
			}
			return runPs(ctx, env, o)
		},
	}
}

func runPs(ctx context.Context, env *Env, o *psOptions) error {
	done := showWaiting(env)
	l, err := readProcesses(ctx, env, o.filter)
	if done(); err != nil {
		return err
	}
	if o.filter.Grep != "" { // its own command line would always match
		l.processes = slices.DeleteFunc(l.processes, isThisProcess)
	}
	defer l.warn(env)
	list := o.arrange(l.processes)
	if !env.JSON {
		return printCut(env.Stdout, processTable(list))
	}
	w := bufio.NewWriter(env.Stdout)
	encoder := json.NewEncoder(w)
	encoder.SetEscapeHTML(false)
	for i := range list {
		_ = encoder.Encode(&list[i]) // Flush reports the error
	}
	return w.Flush()
}

// showWaiting shows a line on the terminal from a second after the call until done is called.
func showWaiting(env *Env) (done func()) {
	shown := make(chan struct{})
	timer := time.AfterFunc(time.Second, func() {
		env.showLine("waiting for nodes")
		close(shown)
	})
	return func() {
		if !timer.Stop() {
			<-shown
			env.showLine("")
		}
	}
}

func isThisProcess(p proc.Process) bool {
	return p.PID == os.Getpid() && p.Command == proc.Escape(strings.TrimSpace(strings.Join(os.Args, " ")))
}

// A listing is one answer of /dc/proc/.dc/query.
type listing struct {
	processes []proc.Process
	missing   []string
	gpus      []heldGPU // only for top
}

func (l *listing) warn(env *Env) {
	if len(l.missing) > 0 {
		fmt.Fprintln(env.Stderr, proc.MissingPrefix+strings.Join(l.missing, " "))
	}
}

func readProcesses(ctx context.Context, env *Env, f proc.Filter) (*listing, error) {
	path, err := env.inTree("proc/.dc/query")
	if err != nil {
		return nil, err
	}
	f.User = env.processUser(ctx, f.User)
	request := fmt.Sprintf("format=json job=%q user=%q grep=%q tasks=%t", f.Job, f.User, f.Grep, f.Tasks)
	if f.Node != "" {
		if _, err := os.Stat(filepath.Join(path, "../..", f.Node)); errors.Is(err, os.ErrNotExist) {
			return nil, fmt.Errorf("the cluster has no node %q; `dcctl node ls` lists the nodes", f.Node)
		}
		request += fmt.Sprintf(" node=%q", f.Node)
	}
	var l listing
	err = until(ctx, func() error {
		file, err := os.OpenFile(path, os.O_RDWR, 0)
		if err != nil {
			return err
		}
		defer file.Close()
		if _, err := io.WriteString(file, request+"\n"); err != nil {
			return err
		}
		return l.read(file)
	})
	if err != nil {
		return nil, err
	}
	if !env.JSON {
		env.nameProcesses(ctx, &l)
	}
	return &l, nil
}

func (l *listing) read(r io.Reader) error {
	lines := bufio.NewScanner(r)
	lines.Buffer(make([]byte, 64<<10), 16<<20) // the last line can name every node
	for lines.Scan() {
		if names, ok := strings.CutPrefix(lines.Text(), proc.MissingPrefix); ok {
			l.missing = strings.Fields(names)
			continue
		}
		var p proc.Process
		if err := json.Unmarshal(lines.Bytes(), &p); err != nil {
			return cmp.Or(lines.Err(), err)
		}
		l.processes = append(l.processes, p)
	}
	return lines.Err()
}

func processTable(list []proc.Process) *table {
	t := &table{columns: strings.Fields(strings.ToLower(proc.Header))}
	for _, p := range list {
		started := "-"
		if !p.Started.IsZero() {
			started = p.Started.Format(time.RFC3339)
		}
		t.rows = append(t.rows, []string{
			p.Node, strconv.Itoa(p.PID), p.User, cmp.Or(p.Job, "-"), p.TaskText(), p.State, fmt.Sprintf("%.1f", p.CPU),
			bytesText(uint64(p.RSSBytes)), started, p.Command,
		})
	}
	return t
}

// minCommandColumns is how much of a command line is shown on a terminal that is too narrow for it.
const minCommandColumns = 40

// printCut prints a table. On a terminal it cuts the last column, as ps(1) does.
func printCut(w io.Writer, t *table) error {
	size := screen(w)
	if size == nil {
		return t.print(w, false)
	}
	lines := t.lines()
	start := len(lines[0]) - len(t.columns[len(t.columns)-1])
	width := int(size.Col) - 1
	if width < start+minCommandColumns/2 {
		width = start + minCommandColumns
	}
	out := bufio.NewWriter(w)
	for _, line := range lines {
		fmt.Fprintf(out, "%.*s\n", width, line)
	}
	return out.Flush()
}

// lines returns the heading and the rows, aligned.
func (t *table) lines() []string {
	var text strings.Builder
	_ = t.print(&text, false) // a Builder does not fail
	return strings.Split(strings.TrimSuffix(text.String(), "\n"), "\n")
}
