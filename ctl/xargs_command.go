package ctl

import (
	"fmt"
	"path"
	"regexp"
	"slices"
	"strings"
)

const (
	placeholder = "{}"
	// rootMark stands for the mount in a word. No argument can contain it.
	rootMark = "\x00"
)

// A commandTemplate makes the command of a task from its items.
type commandTemplate struct {
	words  []string
	script int    // the index of the word that a shell runs as code; -1 if there is none
	mount  string // the caller's
}

func newCommandTemplate(command []string, mount string) *commandTemplate {
	t := &commandTemplate{words: slices.Clone(viaShell(command)), mount: mount}
	t.script = findScript(t.words)
	switch {
	case strings.Contains(strings.Join(command, " "), placeholder):
	case len(t.words) > len(command):
		t.words[t.script] = strings.TrimRight(t.words[t.script], " \t\n;") + " " + placeholder
	default:
		t.words = append(t.words, placeholder)
	}
	if inWord, err := regexp.Compile(`(^|[\s=:,<>("'])` + regexp.QuoteMeta(mount) + `/`); err == nil {
		for i, word := range t.words {
			t.words[i] = inWord.ReplaceAllString(word, "${1}"+rootMark+"/")
		}
	}
	return t
}

var shells = []string{"sh", "ash", "bash", "dash", "ksh", "mksh", "zsh"}

// findScript finds the argument of a shell's -c, also after a program such as env or timeout. A script that is only {}
// does not count: it asks for the items to be run.
func findScript(words []string) int {
	inShell, hasC := false, false
	for i := 0; i < len(words); i++ {
		switch word := words[i]; {
		case inShell && (word == "--rcfile" || word == "--init-file"):
			i++
		case inShell && strings.HasPrefix(word, "--"):
		case inShell && (strings.HasPrefix(word, "-") || strings.HasPrefix(word, "+")):
			hasC = hasC || strings.Contains(word, "c")
			i += strings.Count(strings.ToLower(word), "o") // each takes the name of an option
		case hasC && word == placeholder:
			return -1
		case hasC:
			return i
		case word == "-c" || word == "--command":
			hasC = startsShell(words[:i])
		default:
			inShell = slices.Contains(shells, path.Base(word))
		}
	}
	return -1
}

// shellStarter matches words, joined by NUL, after which -c gives its argument to a shell.
var shellStarter = regexp.MustCompile(`^(?s:(.*[\x00/])?flock(\x00-[^\x00]*(\x00[0-9.]+)?)*\x00[^\x00]+` +
	`|(su|runuser|script)(\x00.*)?)$`)

func startsShell(words []string) bool { return shellStarter.MatchString(strings.Join(words, "\x00")) }

// mark replaces the mount at the start of an item.
func (t *commandTemplate) mark(item string) string {
	if rest, ok := strings.CutPrefix(item, t.mount); ok && (rest == "" || rest[0] == '/') {
		return rootMark + rest
	}
	return item
}

// line returns the shell code that runs the command. Each item is in a quoted literal.
func (t *commandTemplate) line(items []string) string {
	var exports, words []string
	for i, word := range t.words {
		switch {
		case !strings.Contains(word, placeholder):
			words = append(words, t.quote(word))
		case i == t.script:
			for n, item := range items {
				exports = append(exports, "export "+t.quote(fmt.Sprintf("DC_ARG%d=%s", n+1, t.mark(item)))+"; ")
			}
			words = append(words, t.quote(bindScript(word, len(items))))
		default:
			for _, item := range items {
				words = append(words, t.quote(strings.ReplaceAll(word, placeholder, t.mark(item))))
			}
		}
	}
	return strings.Join(exports, "") + "exec " + strings.Join(words, " ")
}

// quote makes a literal of a word, in which the mount is where the task sees it.
func (t *commandTemplate) quote(word string) string {
	root := `'"$DC_ROOT"'`
	if t.mount == "/dc" { // it is right as it is, and may be text that only looks like a path
		root = t.mount
	}
	return "'" + strings.ReplaceAll(strings.ReplaceAll(word, "'", `'\''`), rootMark, root) + "'"
}

// bindScript replaces each {} of a script by the variables that hold the items, quoted to suit its place. If it
// misjudges the place, the script gets wrong text, but still no item as code.
func bindScript(script string, items int) string {
	var out strings.Builder
	closers := []string{""} // of the open constructs
	for i := 0; i < len(script); {
		rest, closer, n := script[i:], closers[len(closers)-1], 1
		switch {
		case strings.HasPrefix(rest, placeholder):
			out.WriteString(itemVariables(closer, items))
			i += len(placeholder)
			continue
		case closer != "" && strings.HasPrefix(rest, closer):
			closers, n = closers[:len(closers)-1], len(closer)
		case closer == "'" || closer == "\n":
		case rest[0] == '\\':
			n = min(2, len(rest))
		case strings.HasPrefix(rest, "$(("):
			closers, n = append(closers, "))"), 3
		case strings.HasPrefix(rest, "$("):
			closers, n = append(closers, ")"), 2
		case rest[0] == '`':
			closers = append(closers, "`")
		case closer == `"`:
		case rest[0] == '(':
			closers = append(closers, ")")
		case rest[0] == '"' || rest[0] == '\'':
			closers = append(closers, rest[:1])
		case rest[0] == '#' && (i == 0 || strings.ContainsAny(script[i-1:i], " \t\n;")):
			closers = append(closers, "\n")
		}
		out.WriteString(rest[:n])
		i += n
	}
	return out.String()
}

func itemVariables(closer string, items int) string {
	form := `${DC_ARG%[1]d+"$DC_ARG%[1]d"}` // one word without quotes, and plain text in a here-document
	switch closer {
	case `"`, "))":
		form = `${DC_ARG%d}`
	case "'":
		form = `'"$DC_ARG%d"'`
	}
	variables := make([]string, items)
	for i := range variables {
		variables[i] = fmt.Sprintf(form, i+1)
	}
	return strings.Join(variables, " ")
}
