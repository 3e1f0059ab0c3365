package kvfs

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/srv/dc/strict"
)

// optionsLine begins the first line of a load if that is no row.
const optionsLine = "#dc "

// A batch is rows that go into one command, and the numbers of their lines.
type batch struct {
	rows  []client.KVPair
	lines []int
	bytes int
}

// loadRecords commits the whole records of text, and gives the rest; with last, the rest is one too.
func (l *loader) loadRecords(ctx context.Context, text []byte, last bool) (rest []byte, err error) {
	var b batch
	for len(text) > 0 && err == nil {
		n := recordBytes(text, l.framed())
		if n > maxLine {
			err = dc.Errorf(dc.TooLarge, "kv.load", l.table.Name, "line %d is longer than %d bytes (all before are loaded)", l.lines+1, maxLine)
		}
		if err != nil || n > len(text) && !last {
			break
		}
		n = min(n, len(text))
		text, err = text[n:], l.take(ctx, &b, text[:n])
	}
	return text, cmp.Or(l.commit(ctx, b.rows, b.lines), err)
}

func (l *loader) take(ctx context.Context, b *batch, record []byte) error {
	if err := l.checkEncoding(record); err != nil {
		return dc.Wrap(err, "kv.load: line 1", l.table.Name) // no later line can be read, so keep-going ends too
	}
	words, ok := bytes.CutPrefix(strict.TrimBOM(record), []byte(optionsLine))
	if ok && !l.begun && !bytes.ContainsRune(record, '\t') {
		l.begun = true
		return l.setOptions(words)
	}
	if l.begun, l.lines = true, l.lines+1; l.blank(record) {
		return nil
	}
	p, err := l.parse(record)
	if err != nil {
		return l.reject(l.lines, err)
	}
	size := len(p.Key) + len(p.Value)
	if full := *b; b.bytes+size > dc.MaxBatchBytes/2 || len(b.rows) == dc.MaxKVLoadRows {
		*b = batch{}
		if err := l.commit(ctx, full.rows, full.lines); err != nil {
			return err
		}
	}
	*b = batch{append(b.rows, p), append(b.lines, l.lines), b.bytes + size}
	return nil
}

// checkEncoding refuses a load whose first line is UTF-16. With format=tsv, a key may start with any bytes.
func (l *loader) checkEncoding(record []byte) error {
	if l.lines > 0 || l.framed() || l.format == "tsv" {
		return nil
	}
	return strict.CheckEncoding(record)
}

func (l *loader) setOptions(line []byte) error {
	words, err := strict.Words(line)
	if err == nil {
		err = strict.Apply(words,
			strict.Flag("keep-going", &l.keepGoing), strict.Choice("format", &l.format, "json", "tsv", "binary"))
	}
	return dc.Wrap(err, "kv.load", l.table.Name)
}

func (l *loader) framed() bool { return l.format == "binary" }

func (l *loader) blank(record []byte) bool {
	return len(record) == 0 || !l.framed() && len(bytes.TrimSpace(strict.TrimBOM(record))) == 0
}

func (l *loader) parse(record []byte) (client.KVPair, error) {
	switch l.format {
	case "binary":
		return parseFrame(record)
	case "json":
		return parseJSONRow(record)
	case "tsv":
		return parseTSVRow(record)
	}
	return parseLine(record)
}

// ofARow are the kinds of error for which one row can be to blame.
var ofARow = []dc.Kind{dc.Invalid, dc.NameTooLong, dc.TooLarge, dc.IsDir, dc.NotDir, dc.Denied, dc.Exists}

// commit loads rows in order. A command that is refused has changed nothing, so halving what is left finds the lines at fault.
func (l *loader) commit(ctx context.Context, rows []client.KVPair, lines []int) error {
	if len(rows) == 0 {
		return nil
	}
	ctx = dc.WithPrincipal(ctx, l.principal)
	t, err := forCaller(ctx, l.store, l.table)
	if err != nil {
		return err
	}
	left, err := l.store.Load(ctx, t, rows)
	if l.rows += len(rows) - len(left); err == nil {
		return nil
	}
	if len(left) < len(rows) {
		l.reached = max(l.reached, lines[len(lines)-1])
		rows, lines = pick(rows, left), pick(lines, left)
	}
	switch {
	case !slices.Contains(ofARow, dc.KindOf(err)):
		return dc.Wrap(err, fmt.Sprintf("kv.load: lines %d to %d (any of them may be loaded; all before are, none after)", lines[0], max(l.reached, lines[len(lines)-1])), l.table.Name)
	case len(rows) == 1:
		return l.reject(lines[0], err)
	}
	half := len(rows) / 2
	if err := l.commit(ctx, rows[:half], lines[:half]); err != nil {
		return err
	}
	return l.commit(ctx, rows[half:], lines[half:])
}

func pick[T any](all []T, places []int) (some []T) {
	for _, i := range places {
		some = append(some, all[i])
	}
	return some
}

// reject notes a line that is left out, or gives the error that ends the load.
func (l *loader) reject(line int, err error) error {
	later := ""
	if l.reached > line { // other groups have taken their part of the batch
		later = fmt.Sprintf(", and some of those up to line %d", l.reached)
	}
	switch {
	case !l.keepGoing:
		return dc.Wrap(err, fmt.Sprintf("kv.load: line %d (all before are loaded%s)", line, later), l.table.Name)
	case len(l.rejected) == dc.MaxKVRejected:
		return dc.Wrap(err, fmt.Sprintf("kv.load: line %d, after %d others (MaxKVRejected; the rest before it are loaded%s)", line, len(l.rejected), later), l.table.Name)
	}
	l.rejected[line] = strings.ReplaceAll(err.Error(), "\n", " ")
	return nil
}

// report is the number of rows loaded, and a line for each that was left out.
func (l *loader) report() []byte {
	text := fmt.Appendf(nil, "%d\n", l.rows)
	for _, line := range slices.Sorted(maps.Keys(l.rejected)) {
		text = fmt.Appendf(text, "line %d: %s\n", line, l.rejected[line])
	}
	return text
}
