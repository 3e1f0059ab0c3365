package when

import (
	"regexp"
	"slices"
	"strings"
	"unicode"
	"unicode/utf8"

	"missingos/srv/dc"
	"missingos/srv/dc/span"
	"missingos/srv/dc/strict"
	"missingos/srv/logs"
	"missingos/srv/trace"
)

const (
	// MaxBreakpoints is how many breakpoints a job can have.
	MaxBreakpoints = 16
	// MaxBreakpointBytes bounds their lines together.
	MaxBreakpointBytes = 4 * dc.KiB

	maxDetailBytes = 256
)

// A kind is the first word of a line.
type kind string

const (
	kindLog    kind = "log"
	kindTrace  kind = "trace"
	kindExit   kind = "exit"
	kindChange kind = "change"
)

// A breakpoint is a parsed line.
type breakpoint struct {
	line    string
	kind    kind
	pattern *regexp.Regexp // of log
	filter  trace.Filter   // of trace
	path    string         // of change, below /dc
}

// Lines splits what was written to the file, and leaves out empty lines and comments.
func Lines(data []byte) (lines []string, err error) {
	text, err := strict.Text(data)
	if err != nil {
		return nil, err
	}
	if !utf8.Valid(text) {
		return nil, invalid("the text is not valid UTF-8")
	}
	for line := range strings.Lines(string(text)) {
		if line = strings.Trim(line, strict.Space); line != "" && line[0] != '#' {
			lines = append(lines, line)
		}
	}
	return lines, checkLimits(lines)
}

func checkLimits(lines []string) error {
	if len(lines) > MaxBreakpoints || len(strings.Join(lines, "\n")) >= MaxBreakpointBytes {
		return dc.Errorf(dc.TooLarge, "", "",
			"a job can have %d breakpoints (MaxBreakpoints) of %d bytes together (MaxBreakpointBytes)",
			MaxBreakpoints, MaxBreakpointBytes)
	}
	return nil
}

// parse reads a line. Its paths may begin with mount.
func parse(line, mount string) (b breakpoint, err error) {
	word, rest := line, ""
	if i := strings.IndexAny(line, strict.Space); i >= 0 {
		word, rest = line[:i], strings.TrimLeft(line[i:], strict.Space)
	}
	switch b.line, b.kind = line, kind(word); {
	case strings.ContainsAny(line, "\x00\n"):
		err = invalid("a line cannot contain a NUL or a newline")
	case b.kind == kindExit && rest == "":
	case b.kind == kindLog && rest != "":
		if _, err = logs.ParsePattern(rest); err == nil {
			b.pattern, err = regexp.Compile(rest)
		}
	case b.kind == kindTrace && rest != "":
		b.filter, err = trace.ParseFilter([]byte(rest), mount)
		if b.filter.Children || b.filter.Others || b.filter.JSON {
			err = invalid("children, others and format apply only to /dc/trace/live")
		}
	case b.kind == kindChange && rest != "":
		b.path, err = parsePath(rest, mount)
	default:
		err = invalid("expected log REGEXP, trace FILTER, exit or change PATH")
	}
	return b, err
}

var slowerInDays = regexp.MustCompile(`slower=\S*[0-9.][dw]`)

// checkFormat013 refuses a line that a node of release 0.12 would not read, and so would never arm.
func checkFormat013(line string, format013 dc.Gate) error {
	shut := format013.Check()
	if shut != nil && strings.HasPrefix(line, string(kindTrace)) && slowerInDays.MatchString(line) {
		return dc.Errorf(dc.Unsupported, "", "", "%.80q: days and weeks in slower: %w", line, shut)
	}
	return nil
}

func parsePath(text, mount string) (string, error) {
	path := strings.TrimSuffix(strings.TrimPrefix(trace.TreePath(text, mount), span.Root+"/"), "/")
	switch names := strings.Split(path, "/"); {
	case len(names) < 2 || !slices.Contains([]string{"data", "kv", "lock", "topics"}, names[0]):
		return "", invalid("expected a path below /dc/data, /dc/kv, /dc/lock or /dc/topics")
	case slices.Contains(names, ".dc"):
		return "", invalid("control files cannot be watched")
	case names[0] != "topics" || len(names) == 2:
		return path, nil
	case len(names) == 3 && names[2] == "log":
		return strings.TrimSuffix(path, "/log"), nil
	}
	return "", invalid("expected a topic or its log")
}

func invalid(text string) error { return dc.Errorf(dc.Invalid, "", "", "%s", text) }

// printable makes a short line of what a task has written or named.
func printable(text string) string {
	if len(text) > maxDetailBytes {
		text = text[:maxDetailBytes] + "..."
	}
	return strings.Map(func(r rune) rune {
		if !unicode.IsPrint(r) {
			return ' '
		}
		return r
	}, text)
}
