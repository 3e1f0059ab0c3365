package ctl

import (
	"bufio"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"text/tabwriter"

	"golang.org/x/sys/unix"
)

// A table is a file of the tree with a heading after # and a row a line, whose last column may hold spaces.
type table struct {
	columns []string
	rows    [][]string
}

func (e *Env) readTable(path string) (*table, error) {
	path, err := e.inTree(path)
	if err != nil {
		return nil, err
	}
	text, err := os.ReadFile(path)
	return parseTable(string(text)), err
}

func parseTable(text string) *table {
	heading, rest, _ := strings.Cut(text, "\n")
	t := &table{columns: strings.Fields(strings.TrimPrefix(heading, "#"))}
	for line := range strings.Lines(rest) {
		t.rows = append(t.rows, strings.SplitN(strings.TrimSuffix(line, "\n"), " ", len(t.columns)))
	}
	return t
}

func (e *Env) printTable(path string) error {
	t, err := e.readTable(path)
	if err != nil {
		return err
	}
	return t.print(e.Stdout, e.JSON)
}

func (t *table) cell(row []string, column string) string { return row[slices.Index(t.columns, column)] }

// print aligns the columns, or writes an object a row.
func (t *table) print(to io.Writer, asJSON bool) error {
	w := bufio.NewWriter(to)
	if asJSON {
		for _, row := range t.rows {
			_ = json.NewEncoder(w).Encode(t.object(row)) // Flush tells
		}
		return w.Flush()
	}
	aligned := tabwriter.NewWriter(w, 0, 8, 2, ' ', 0)
	fmt.Fprintln(aligned, strings.ToUpper(strings.Join(t.columns, "\t")))
	for _, row := range t.rows {
		fmt.Fprintln(aligned, strings.Join(row, "\t"))
	}
	_ = aligned.Flush()
	return w.Flush()
}

func (t *table) object(row []string) map[string]any {
	object := map[string]any{}
	for i, word := range row {
		switch column := t.columns[i]; {
		case word == "-":
			object[column] = nil
		case json.Valid([]byte(word)) && !slices.Contains([]string{"job", "node", "table", "start", "end"}, column):
			object[column] = json.RawMessage(word)
		default:
			object[column] = word
		}
	}
	return object
}

// screen gives the size of w; nil if it is no terminal.
func screen(w io.Writer) *unix.Winsize {
	if f, ok := w.(*os.File); ok {
		if size, err := unix.IoctlGetWinsize(int(f.Fd()), unix.TIOCGWINSZ); err == nil && size.Col > 0 {
			return size
		}
	}
	return nil
}

// fit cuts a line so that it does not wrap, and clears what is left of the screen's.
func fit(line string, size *unix.Winsize) string {
	return fmt.Sprintf("%.*s\x1b[K", size.Col-1, line)
}

// showLine replaces the line of progress, if standard error is a terminal; "" clears it.
func (e *Env) showLine(line string) {
	if size := lineScreen(e.Stderr); size != nil {
		fmt.Fprint(e.Stderr, "\r", fit(line, size))
	}
}
