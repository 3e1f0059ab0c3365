package ctl

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/gdamore/tcell/v3"
	"github.com/gdamore/tcell/v3/color"

	"missingos/srv/dc/retry"
	"missingos/srv/dc/units"
	"missingos/srv/proc"
)

const topKeys = `Keys:
  q, Ctrl-C        quit
  Tab, 0 1 2 3     show all tables, or only nodes, jobs or processes
  c m n p j u s    sort by cpu, memory (rss), node, pid, job, user or start
  < >, r           sort by the previous or next column; reverse the order
  arrows, PgUp, PgDn, Home, End   scroll
`

const topFooter = "q quit  Tab tables  sort: c cpu  m rss  n node  j job  < > other  r reverse"

// sortKeys also has the capital letters of top(1).
var sortKeys = map[rune]proc.Order{
	'c': proc.ByCPU, 'P': proc.ByCPU, 'm': proc.ByRSS, 'M': proc.ByRSS, 'n': proc.ByNode, 'p': proc.ByPID,
	'N': proc.ByPID, 'j': proc.ByJob, 'u': proc.ByUser, 's': proc.ByStarted,
}

// A topView is a choice of tables.
type topView int

const (
	allTables topView = iota
	nodesOnly
	jobsOnly
	processesOnly
	topViews
)

// sideStep is how many columns the left and right arrows scroll.
const sideStep = 20

// A topScreen is the state of the full-screen top.
type topScreen struct {
	screen  tcell.Screen
	options psOptions
	view    topView
	// firstRow and firstColumn are the scroll position of the last table, of which pageRows are visible.
	firstRow, firstColumn, pageRows int

	listing *listing // nil before the first answer
	readAt  time.Time
	err     error // of the latest reading
}

type reading struct {
	listing *listing
	err     error
}

func runTopScreen(ctx context.Context, o *topOptions, s *sampler) error {
	terminal, err := tcell.NewScreen()
	if err == nil {
		err = terminal.Init()
	}
	if err != nil {
		return fmt.Errorf("cannot use the terminal: %w; dcctl top --once prints the tables", err)
	}
	defer terminal.Fini()
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	readings := make(chan reading)
	go s.run(ctx, o.every, readings)
	t := &topScreen{screen: terminal, options: o.psOptions}
	for {
		t.draw()
		select {
		case <-ctx.Done():
			return nil
		case r := <-readings:
			if t.err = r.err; r.err == nil {
				t.listing, t.readAt = r.listing, time.Now()
			} else if t.listing == nil { // later errors may pass, as when the daemon restarts
				return r.err
			}
		case event := <-terminal.EventQ():
			switch e := event.(type) {
			case nil:
				return nil
			case *tcell.EventError: // the terminal is gone
				return e
			case *tcell.EventResize:
				terminal.Sync()
			case *tcell.EventKey:
				if e.Key() == tcell.KeyCtrlC || e.Key() == tcell.KeyRune && e.Str() == "q" {
					return nil
				}
				t.press(e)
			}
		}
	}
}

// run sends a reading after each pause, until ctx ends.
func (s *sampler) run(ctx context.Context, pause time.Duration, readings chan<- reading) {
	for {
		l, err := s.next(ctx)
		if ctx.Err() != nil {
			return
		}
		select {
		case readings <- reading{l, err}:
		case <-ctx.Done():
			return
		}
		if !retry.Sleep(ctx, pause) {
			return
		}
	}
}

func (t *topScreen) press(key *tcell.EventKey) {
	const end = 1 << 30 // draw brings it into range
	switch key.Key() {
	case tcell.KeyRune:
		r, _ := utf8.DecodeRuneInString(key.Str())
		t.pressRune(r)
	case tcell.KeyTab:
		t.view, t.firstRow, t.firstColumn = (t.view+1)%topViews, 0, 0
	case tcell.KeyUp:
		t.firstRow--
	case tcell.KeyDown:
		t.firstRow++
	case tcell.KeyPgUp:
		t.firstRow -= t.pageRows
	case tcell.KeyPgDn:
		t.firstRow += t.pageRows
	case tcell.KeyHome:
		t.firstRow, t.firstColumn = 0, 0
	case tcell.KeyEnd:
		t.firstRow = end
	case tcell.KeyLeft:
		t.firstColumn = max(0, t.firstColumn-sideStep)
	case tcell.KeyRight:
		t.firstColumn += sideStep
	case tcell.KeyCtrlL:
		t.screen.Sync()
	}
}

func (t *topScreen) pressRune(r rune) {
	o, column := &t.options, slices.Index(proc.Orders, t.options.order)
	switch {
	case sortKeys[r] != "":
		o.order, o.reverse = sortKeys[r], false
	case r == '>':
		o.order = proc.Orders[(column+1)%len(proc.Orders)]
	case r == '<':
		o.order = proc.Orders[(column+len(proc.Orders)-1)%len(proc.Orders)]
	case r == 'r':
		o.reverse = !o.reverse
	case r >= '0' && r < '0'+rune(topViews):
		t.view, t.firstColumn = topView(r-'0'), 0
	default:
		return
	}
	t.firstRow = 0
}

func (t *topScreen) draw() {
	t.screen.Clear()
	defer t.screen.Show()
	_, height := t.screen.Size()
	bold := tcell.StyleDefault.Bold(true)
	t.put(height-1, topFooter, tcell.StyleDefault.Dim(true))
	if t.listing == nil {
		t.put(0, "waiting for the nodes", bold)
		return
	}
	v := newOverview(t.listing, &t.options)
	order := string(t.options.order)
	if t.options.reverse {
		order += ", reversed"
	}
	t.put(0, fmt.Sprintf("%s  nodes %d  jobs %d  processes %d  sorted by %s",
		t.readAt.UTC().Format(time.RFC3339), len(v.Nodes), len(v.Jobs), len(t.listing.processes), order), bold)
	if t.err != nil {
		t.put(1, proc.Escape(t.err.Error()), bold.Foreground(color.Red))
	} else if len(v.Missing) > 0 {
		t.put(1, proc.MissingPrefix+strings.Join(v.Missing, " "), bold.Foreground(color.Red))
	}
	y, bottom := 2, height-1
	if t.view == allTables {
		most := max(1, (bottom-y)/5)
		y = t.putTable(y, withGPUs(totalTable("node", v.Nodes[:min(len(v.Nodes), most)]), v.GPUs), 0) + 1
		y = t.putTable(y, withGPUs(totalTable("job", v.Jobs[:min(len(v.Jobs), most)]), v.GPUs), 0) + 1
	}
	t.pageRows = max(0, bottom-y-1)
	switch t.view {
	case nodesOnly:
		t.putTable(y, withGPUs(totalTable("node", visibleRows(t, v.Nodes)), v.GPUs), 0)
	case jobsOnly:
		t.putTable(y, withGPUs(totalTable("job", visibleRows(t, v.Jobs)), v.GPUs), 0)
	default:
		t.putTable(y, t.fitProcesses(visibleRows(t, v.Processes)), t.firstColumn)
	}
}

// visibleRows brings the scroll position into range, and returns the rows at that position.
func visibleRows[T any](t *topScreen, rows []T) []T {
	t.firstRow = max(0, min(t.firstRow, len(rows)-t.pageRows))
	return rows[t.firstRow:min(len(rows), t.firstRow+t.pageRows)]
}

// fitProcesses shows the age of each process instead of its start, which leaves space for the command in 80 columns.
func (t *topScreen) fitProcesses(list []proc.Process) *table {
	table := processTable(list)
	column := slices.Index(table.columns, "started")
	table.columns[column] = "age"
	for i, p := range list {
		if !p.Started.IsZero() {
			table.rows[i][column] = ageText(time.Duration(p.AgeMs) * time.Millisecond)
		}
	}
	return table
}

func ageText(age time.Duration) string {
	switch {
	case age >= 2*units.Day:
		return fmt.Sprintf("%dd", age/units.Day)
	case age >= 2*time.Hour:
		return fmt.Sprintf("%dh", age/time.Hour)
	case age >= 2*time.Minute:
		return fmt.Sprintf("%dm", age/time.Minute)
	}
	return fmt.Sprintf("%ds", age/time.Second)
}

// putTable draws a table without its first skip columns of text, and returns the first line below it.
func (t *topScreen) putTable(y int, table *table, skip int) int {
	style := tcell.StyleDefault.Reverse(true)
	for _, line := range table.lines() {
		runes := []rune(line)
		t.put(y, string(runes[min(skip, len(runes)):]), style)
		y, style = y+1, tcell.StyleDefault
	}
	return y
}

// put fills one line of the screen.
func (t *topScreen) put(y int, text string, style tcell.Style) {
	width, _ := t.screen.Size()
	t.screen.PutStrStyled(0, y, text+strings.Repeat(" ", width), style)
}
