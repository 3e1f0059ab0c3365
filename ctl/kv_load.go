package ctl

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"missingos/srv/dc"
	"missingos/srv/dc/lazyregexp"
	"missingos/srv/dc/strict"
)

const exitLinesLeftOut = 3

// sampleBytes is how much of the input is looked at to tell its format and its delimiter.
const sampleBytes = 64 * dc.KiB

// quotedTSV matches input whose first key is in quotes, as R and spreadsheets can write it.
var quotedTSV = lazyregexp.New(`^"[^\t\n]*"\t`)

// startsAsJSON matches a JSON object, or an array of them.
var startsAsJSON = lazyregexp.New(`^\s*(\[\s*)?\{\s*"[^"\n]*"\s*:`)

type loadOptions struct {
	format    string // json, tsv, csv or binary; empty: detect it
	keepGoing bool
	csv       csvOptions

	isCSV, isBinary bool // the flags that are short for a format
}

func kvLoad() *Command {
	return &Command{
		Noun: "kv", Verb: "load", Args: "TABLE [FILE]",
		Short: "load rows in bulk from JSON lines, TSV, CSV or binary frames",
		Long: "Reads FILE, or standard input, and prints the number of rows loaded. Each line is " +
			"{\"key\":..,\"value\":..} or KEY<TAB>VALUE, in UTF-8 or UTF-16, and ends in LF or CRLF. " +
			"The input may be compressed with gzip. A JSON row with the field \"expires\" expires at that time, " +
			"and is left out if that has passed.\n" +
			"The input is read as CSV if a flag says so, if FILE ends in .csv, or if it has commas or " +
			"semicolons and no line in the other formats. By default the key is the first column. With " +
			"--header, the value is a JSON object of all columns. Without it, the value is the second column " +
			"if there are two, or a JSON array if there are more.\n" +
			"With plain tools (not for CSV): cat rows > /dc/kv/TABLE/.dc/load",
		Example: "dcctl kv load users < users.jsonl\ndcctl kv load users users.csv --header --key email",
		Exits:   ", 3 invalid lines were skipped",
		Flags: func(fs *flag.FlagSet) any {
			o := &loadOptions{}
			fs.StringVar(&o.format, "format", "", "the `format` of the input: json, tsv, csv or binary")
			fs.BoolVar(&o.keepGoing, "keep-going", false, "skip invalid lines and report each one")
			fs.BoolVar(&o.isBinary, "binary", false, "read the frames that kv scan --format binary writes")
			fs.BoolVar(&o.isCSV, "csv", false, "the same as --format csv")
			fs.BoolVar(&o.csv.header, "header", false, "CSV: the first row names the columns")
			fs.StringVar(&o.csv.key, "key", "", "CSV: the `column` that holds the key, by name or by number from 1")
			fs.StringVar(&o.csv.value, "value", "", "CSV: store only this `column` as the value")
			fs.StringVar(&o.csv.delimiter, "delimiter", "", "CSV: the `character` between columns, or tab (default: detect it)")
			return o
		},
		Run: func(ctx context.Context, env *Env, opts any, args []string) error {
			o := opts.(*loadOptions)
			if len(args) != 1 && len(args) != 2 {
				return usagef("kv load needs a table and at most one file")
			}
			if err := o.settleFormat(); err != nil {
				return err
			}
			args = append(args, "-")
			return until(ctx, func() error { return runKVLoad(ctx, env, o, args[0], args[1]) })
		},
	}
}

// settleFormat reduces the flags to one format, and refuses flags that contradict each other.
func (o *loadOptions) settleFormat() error {
	wantsCSV := o.isCSV || o.csv != (csvOptions{})
	switch {
	case !slices.Contains([]string{"", "json", "tsv", "csv", "binary"}, o.format):
		return usagef("--format must be json, tsv, csv or binary, not %q", o.format)
	case o.isBinary && cmp.Or(o.format, "binary") != "binary":
		return usagef("--binary contradicts --format %s", o.format)
	case o.isBinary:
		o.format = "binary"
	}
	if !wantsCSV {
		return nil
	}
	if o.format == "tsv" && !o.isCSV && o.csv.delimiter == "" {
		o.format, o.csv.delimiter = "csv", "tab"
	}
	if cmp.Or(o.format, "csv") != "csv" {
		return usagef("--csv, --header, --key, --value and --delimiter cannot be used with the format %s", o.format)
	}
	o.format = "csv"
	return o.csv.check()
}

func runKVLoad(ctx context.Context, env *Env, o *loadOptions, table, file string) error {
	rows := env.Stdin
	if file != "-" {
		f, err := os.Open(file)
		if err != nil {
			return err
		}
		defer f.Close()
		rows = f
	}
	rows = interruptible(ctx, rows) // a named file can be a pipe too
	if o.format == "binary" {
		return o.send(env, table, rows, nil)
	}
	rows, err := gunzipped(rows)
	if err != nil {
		return err
	}
	file = strings.TrimSuffix(file, ".gz")
	text := bufio.NewReaderSize(&stickyReader{r: strict.NewReader(rows)}, sampleBytes)
	if o.format == "" && looksLikeCSV(text, strings.EqualFold(filepath.Ext(file), ".csv")) {
		o.format = "csv"
		fmt.Fprintln(env.Stderr,
			"dcctl: reading CSV; the first row is loaded too (use --header if it holds column names)")
	}
	if start, _ := text.Peek(text.Buffered()); o.format == "" && quotedTSV.Match(start) {
		fmt.Fprintln(env.Stderr, "dcctl: in TSV, quotes are part of keys and values (--delimiter tab removes them)")
	}
	if o.format != "csv" {
		return o.send(env, table, text, nil)
	}
	if start, _ := text.Peek(text.Size()); startsAsJSON.Match(start) {
		return errors.New("the input is JSON, but --key, --value, --header and --delimiter are for CSV; " +
			`make rows of it with jq -c '{key: (.FIELD | tostring), value: tojson}', or '.[] | ...' for an array`)
	}
	converted, err := newCSVRows(text, o.csv, o.keepGoing)
	if err != nil {
		return err
	}
	return o.send(env, table, converted, &converted.rejected)
}

// A stickyReader repeats its first error. A bufio.Reader forgets an error that Peek has met.
type stickyReader struct {
	r   io.Reader
	err error
}

func (s *stickyReader) Read(p []byte) (n int, _ error) {
	if s.err == nil {
		n, s.err = s.r.Read(p)
	}
	return n, s.err
}

// looksLikeCSV tells whether input of no stated format is CSV. It does not wait for more than the first row of a
// stream that .dc/load understands.
func looksLikeCSV(text *bufio.Reader, csvName bool) bool {
	native := func(line []byte) bool {
		line = bytes.TrimLeft(strict.TrimBOM(line), " ")
		if bytes.HasPrefix(line, []byte(`{"`)) || bytes.HasPrefix(line, []byte("#dc ")) {
			return true
		}
		return !csvName && (bytes.ContainsRune(line, '\t') || bytes.IndexAny(line, "{[") == 0)
	}
	for seen := 0; ; {
		_, err := text.Peek(seen + 1)
		sample, _ := text.Peek(text.Buffered())
		seen = len(sample)
		for line := range bytes.Lines(sample) {
			if native(line) {
				return false
			}
			if csvName && len(bytes.TrimSpace(line)) > len(`{"`) {
				return true // later lines may be part of a quoted cell
			}
		}
		if err != nil {
			return csvName || bytes.ContainsAny(sample, ",;")
		}
	}
}

// send writes rows to the table's load file and prints its report. rejected, if not nil, are the lines that were
// left out while rows was read.
func (o *loadOptions) send(env *Env, table string, rows io.Reader, rejected *[]string) error {
	first := "#dc "
	if o.keepGoing {
		first += "keep-going "
	}
	if o.format != "" && o.format != "csv" {
		first += "format=" + o.format
	}
	f, err := env.openInTable(table, "load", strings.TrimSuffix(first, "#dc "))
	if err != nil {
		return err
	}
	defer f.Close()
	if o.format != "binary" {
		expired := &expiredRows{now: time.Now()}
		defer expired.warn(env)
		rows = io.TeeReader(wholeLines(rows), expired)
	}
	failed := env.pour(f, rows)
	if pe, ok := errors.AsType[*os.PathError](failed); failed != nil && (!ok || pe.Op != "write") {
		return failed
	}
	report, err := io.ReadAll(f)
	count, rest, some := strings.Cut(string(report), "\n")
	lines := slices.Collect(strings.Lines(rest))
	if rejected != nil {
		lines = append(lines, *rejected...)
		slices.SortFunc(lines, func(a, b string) int { // both start with "line N:"
			return cmp.Or(cmp.Compare(strings.Index(a, ":"), strings.Index(b, ":")), cmp.Compare(a, b))
		})
	}
	if fmt.Fprint(env.Stderr, strings.Join(lines, "")); some {
		fmt.Fprintln(env.Stdout, count)
	}
	if err = cmp.Or(failed, err); err == nil && len(lines) > 0 {
		return exitError(exitLinesLeftOut)
	}
	return err
}

// expiredRows counts the rows of a dump that have expired since it was made. It serves only a warning, and so may miss
// one that is split between two writes.
type expiredRows struct {
	now   time.Time
	count int
}

func (e *expiredRows) Write(text []byte) (int, error) {
	field := []byte(`,"expires":"`)
	if !bytes.Contains(text, field) {
		return len(text), nil
	}
	for line := range bytes.Lines(text) {
		_, rest, _ := bytes.Cut(line, field)
		value, _, _ := bytes.Cut(rest, []byte(`"`))
		at, err := time.Parse(time.RFC3339, string(value))
		if err == nil && bytes.HasPrefix(line, []byte(`{"key`)) && at.Before(e.now) {
			e.count++
		}
	}
	return len(text), nil
}

func (e *expiredRows) warn(env *Env) {
	if e.count > 0 {
		fmt.Fprintf(env.Stderr, "dcctl: %d of the rows have expired, and were left out; "+
			"to load them too, filter the input with jq -c 'del(.expires)'\n", e.count)
	}
}
