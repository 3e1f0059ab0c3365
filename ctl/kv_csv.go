package ctl

import (
	"bufio"
	"bytes"
	"cmp"
	"encoding/csv"
	"encoding/json/jsontext"
	"errors"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"
	"unicode"
	"unicode/utf8"

	"missingos/srv/dc"
	"missingos/srv/dc/strict"
)

// csvOptions are the flags of kv load that say how CSV becomes rows.
type csvOptions struct {
	header     bool
	key, value string // columns, by name or by number from 1
	delimiter  string
}

// check refuses flags that no input can fit. A column that is given by name implies a header.
func (o *csvOptions) check() error {
	if o.delimiter == "tab" || o.delimiter == `\t` {
		o.delimiter = "\t"
	}
	if o.delimiter != "" && !isDelimiter(o.delimiter) {
		return usagef("--delimiter must be one character or the word tab, not %q", o.delimiter)
	}
	for _, column := range []string{o.key, o.value} {
		if _, err := strconv.Atoi(column); err != nil && column != "" {
			o.header = true
		}
	}
	return nil
}

func isDelimiter(text string) bool {
	return utf8.RuneCountInString(text) == 1 && !strings.ContainsAny(text, "\x00\"\r\n\uFFFD")
}

// csvRows reads CSV (RFC 4180) as the JSON lines that a table's load file takes. Each row is on the line on which
// its record starts, with blank lines between, so that the daemon's errors name lines of the CSV.
type csvRows struct {
	options   csvOptions
	keepGoing bool
	source    csvSource
	records   *csv.Reader

	columns    int      // of the first record; 0 before it
	names      []string // of the columns, if there is a header
	key, value int      // column indexes; value is -1 if the value has all columns

	out      bytes.Buffer
	lines    int      // written to out so far
	err      error    // to return when out is empty
	rejected []string // with keepGoing, a line of text for each record that was left out
}

// csvSource is the input of the CSV reader. It bounds a record, which an unclosed quote would make of the whole file.
type csvSource struct {
	text   *bufio.Reader
	onlyCR bool // lines end in CR, as classic Mac OS and Excel's "CSV (Macintosh)" write them
	left   int  // bytes that may be read before the next record
}

var errLongRecord = fmt.Errorf("the row is longer than %d bytes (MaxLineBytes); is a quote not closed?", strict.MaxLineBytes)

func (s *csvSource) Read(p []byte) (n int, _ error) {
	for ; n < len(p); s.left-- {
		if s.left <= 0 {
			return n, errLongRecord
		}
		b, err := s.text.ReadByte()
		if err != nil {
			return n, err
		}
		if b == '\r' && s.onlyCR {
			b = '\n'
		} else if b == '\r' {
			if next, _ := s.text.Peek(2); string(next) == "\r\n" {
				continue // Python's csv module writes CR CR LF to a file in text mode on Windows
			}
		}
		p[n], n = b, n+1
	}
	return n, nil
}

func newCSVRows(text *bufio.Reader, o csvOptions, keepGoing bool) (*csvRows, error) {
	c := &csvRows{options: o, keepGoing: keepGoing, source: csvSource{text: text}}
	sample, _ := text.Peek(text.Size()) // an error comes again when the records are read
	if c.source.onlyCR = hasOnlyCR(sample); c.source.onlyCR {
		sample = bytes.ReplaceAll(sample, []byte("\r"), []byte("\n"))
	}
	first, _, _ := bytes.Cut(sample, []byte("\n"))
	if end := bytes.LastIndexByte(sample, '\n'); len(sample) == text.Size() && end > 0 {
		sample = sample[:end] // the last line may be cut
	}
	sample = bytes.ReplaceAll(sample, []byte("\r\r\n"), []byte("\n"))
	stated, ok := strings.CutPrefix(strings.Trim(string(first), "\"\r"), "sep=")
	if ok && isDelimiter(stated) { // Excel's way to state the delimiter
		_, _ = text.Discard(len(first)) // it is buffered; its newline stays, so that lines keep their numbers
		o.delimiter, sample = cmp.Or(o.delimiter, stated), sample[min(len(first), len(sample)):]
	}
	delimiter, _ := utf8.DecodeRuneInString(o.delimiter)
	if o.delimiter == "" {
		var err error
		if delimiter, err = detectDelimiter(sample); err != nil {
			return nil, err
		}
	}
	c.records = newCSVReader(maskBareQuotes(&c.source, delimiter, sample), delimiter, sample)
	return c, nil
}

func newCSVReader(text io.Reader, delimiter rune, sample []byte) *csv.Reader {
	r := csv.NewReader(text)
	r.Comma, r.FieldsPerRecord, r.TrimLeadingSpace = delimiter, -1, isSpaced(sample, delimiter)
	return r
}

// isSpaced tells whether a space follows every delimiter, as in CSV that was typed. Otherwise spaces are data.
func isSpaced(sample []byte, delimiter rune) (spaced bool) {
	if unicode.IsSpace(delimiter) {
		return false
	}
	for i, text := range bytes.Split(sample, []byte(`"`)) {
		if i%2 == 1 {
			continue // in quotes
		}
		for _, cell := range bytes.Split(text, []byte(string(delimiter)))[1:] {
			if bytes.IndexAny(cell, " \r\n") != 0 {
				return false
			}
			spaced = spaced || cell[0] == ' '
		}
	}
	return spaced
}

// hasOnlyCR tells whether the first line end outside quotes is a CR without an LF.
func hasOnlyCR(sample []byte) bool {
	quoted := false
	for i, b := range sample {
		if quoted = quoted != (b == '"'); !quoted && (b == '\r' || b == '\n') {
			rest := bytes.TrimLeft(sample[i:], "\r")
			return len(rest) > 0 && rest[0] != '\n'
		}
	}
	return false
}

// detectDelimiter returns the delimiter with which most records from the start have the same number of columns.
func detectDelimiter(sample []byte) (rune, error) {
	best, rival, most := ',', rune(0), 0
	for _, delimiter := range ",;\t" {
		// Of two that fit, the one wins with which quotes are only around cells.
		text := func() io.Reader { return bytes.NewReader(sample) }
		n := regularRecords(maskBareQuotes(text(), delimiter, sample), delimiter, sample)
		switch n += regularRecords(text(), delimiter, sample); {
		case n > most:
			best, rival, most = delimiter, 0, n
		case n == most && n > 0:
			rival = delimiter
		}
	}
	if rival != 0 {
		return 0, fmt.Errorf("both %q and %q could separate the columns; choose one with --delimiter", best, rival)
	}
	return best, nil
}

func regularRecords(text io.Reader, delimiter rune, sample []byte) (n int) {
	r := newCSVReader(text, delimiter, sample)
	for columns := 0; ; {
		cells, err := r.Read()
		if err == nil && allBlank(cells) {
			continue
		}
		if columns = cmp.Or(columns, len(cells)); err != nil || columns < 2 || len(cells) != columns {
			return n
		}
		n++
	}
}

func allBlank(cells []string) bool {
	return !slices.ContainsFunc(cells, func(cell string) bool { return strings.TrimSpace(cell) != "" })
}

// Read fills p, because a load is fastest in large writes.
func (c *csvRows) Read(p []byte) (int, error) {
	for c.err == nil && c.out.Len() < len(p) {
		c.err = c.convertRecord()
	}
	if c.out.Len() == 0 {
		return 0, c.err
	}
	return c.out.Read(p)
}

// convertRecord reads one record. It returns io.EOF after the last, or the error that ends the load.
func (c *csvRows) convertRecord() error {
	c.source.left = strict.MaxLineBytes
	cells, err := c.records.Read()
	if e, ok := errors.AsType[*csv.ParseError](err); ok {
		// If a broken quote spans lines, there is no telling where the next record starts.
		return c.reject(e.StartLine, e.Err, c.columns > 0 && e.StartLine == e.Line)
	}
	if errors.Is(err, errLongRecord) {
		return fmt.Errorf("after line %d (all up to it are loaded): %w", c.lines, err)
	}
	if err != nil || allBlank(cells) {
		return err
	}
	line, _ := c.records.FieldPos(0)
	for i, cell := range cells {
		cell = unmaskQuotes(cell)
		if cells[i] = cell; !utf8.ValidString(cell) {
			err := fmt.Errorf("column %d is not UTF-8: %.40q; save the file as CSV UTF-8, or convert it with iconv", i+1, cell)
			return c.reject(line, err, c.columns > 0)
		}
	}
	cells[0] = strings.TrimPrefix(cells[0], "\uFEFF") // files get concatenated
	if c.columns == 0 {
		if err := c.chooseColumns(cells); err != nil {
			return fmt.Errorf("line %d: %w", line, err)
		}
		if c.options.header {
			return nil
		}
	}
	key, value, err := c.row(cells)
	if err != nil {
		return c.reject(line, err, true)
	}
	c.out.WriteString(strings.Repeat("\n", line-1-c.lines))
	b := appendQuoted(append(c.out.AvailableBuffer(), `{"key":`...), key)
	c.out.Write(append(appendQuoted(append(b, `,"value":`...), value), "}\n"...))
	c.lines = line
	return nil
}

func (c *csvRows) reject(line int, err error, canGoOn bool) error {
	switch {
	case !c.keepGoing || !canGoOn:
		return fmt.Errorf("line %d (all before are loaded): %w", line, err)
	case len(c.rejected) == dc.MaxKVRejected:
		return fmt.Errorf("line %d, after %d others (MaxKVRejected; the rest before it are loaded): %w",
			line, len(c.rejected), err)
	}
	c.rejected = append(c.rejected, fmt.Sprintf("line %d: %v\n", line, err))
	return nil
}

// chooseColumns finds the columns of the key and the value in the first record.
func (c *csvRows) chooseColumns(first []string) (err error) {
	if len(first) < 2 {
		return fmt.Errorf("%.60q is one column, but a row needs a key and a value; "+
			"remove any title, or give the --delimiter", first[0])
	}
	c.columns = len(first)
	if c.options.header {
		for _, name := range first {
			if name = strings.TrimSpace(name); name != "" && slices.Contains(c.names, name) {
				return fmt.Errorf("duplicate column %.60q in the header", name)
			}
			c.names = append(c.names, name)
		}
	}
	if c.options.key != "" {
		if c.key, err = c.column("--key", c.options.key); err != nil {
			return err
		}
	}
	switch c.value = -1; {
	case c.options.value != "":
		c.value, err = c.column("--value", c.options.value)
	case c.columns == 2 && (c.names == nil || strings.EqualFold(c.names[1-c.key], "value")):
		c.value = 1 - c.key
	}
	return err
}

// column finds a column by its exact name, else by its name in any case, else by its number.
func (c *csvRows) column(flag, wanted string) (int, error) {
	if i := slices.Index(c.names, wanted); i >= 0 {
		return i, nil
	}
	similar := func(name string) bool { return strings.EqualFold(name, wanted) }
	if i := slices.IndexFunc(c.names, similar); i >= 0 && !slices.ContainsFunc(c.names[i+1:], similar) {
		return i, nil
	}
	if n, err := strconv.Atoi(wanted); err == nil && n >= 1 && n <= c.columns {
		return n - 1, nil
	}
	if c.names == nil {
		return 0, fmt.Errorf("%s %s: the columns are 1 to %d", flag, wanted, c.columns)
	}
	return 0, fmt.Errorf("%s %s: no such column; the header has %.60q", flag, wanted, c.names)
}

func (c *csvRows) row(cells []string) (key, value string, err error) {
	if len(cells) < c.columns || !allBlank(cells[c.columns:]) {
		return "", "", fmt.Errorf("expected %d columns as in the first row, found %d", c.columns, len(cells))
	}
	if key = cells[c.key]; key == "" {
		return "", "", fmt.Errorf("the key (column %d) is empty", c.key+1)
	}
	if c.value >= 0 {
		return key, cells[c.value], nil
	}
	var members []byte
	for i, cell := range cells[:c.columns] {
		switch {
		case c.names == nil:
			members = appendQuoted(append(members, ','), cell)
		case c.names[i] != "" || i == 0: // pandas and R give the column of row labels no name
			members = appendQuoted(append(appendQuoted(append(members, ','), c.names[i]), ':'), cell)
		case cell != "":
			return "", "", fmt.Errorf("column %d has no name in the header; is the first row a title?", i+1)
		}
	}
	if c.names == nil {
		return key, "[" + string(members[1:]) + "]", nil
	}
	return key, "{" + string(members[1:]) + "}", nil
}

// appendQuoted appends valid UTF-8 as a JSON string.
func appendQuoted(b []byte, text string) []byte {
	b, _ = jsontext.AppendQuote(b, text) // it fails only for invalid UTF-8
	return b
}
