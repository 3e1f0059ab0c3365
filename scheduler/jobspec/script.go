package jobspec

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"unicode/utf8"

	"missingos/srv/dc/lazyregexp"
)

const (
	dcPrefix     = "#dc"
	sbatchPrefix = "#SBATCH"
)

// script reads the directives in the comments at the head of a script, and warns of those that it does not read.
func (p *parser) script(text []byte) error {
	if err := p.scriptLines(text); err != nil {
		return err
	}
	return p.applyOptions()
}

// scriptLines only collects the options of sbatch.
func (p *parser) scriptLines(text []byte) error {
	p.spec.Script = string(text)
	// #dc lines end at the first line that is not empty and does not begin with #. Those of sbatch end at the first
	// command. After a second #! come the directives of a script that this one writes.
	var number, dcEnd, firstCommand int
	var embedded, mixed bool
	for line := range strings.Lines(p.spec.Script) {
		number++
		if strings.HasSuffix(line, "\r\n") && !mixed {
			mixed = true
			p.warn(at{number, 1}, "this line ends with CR LF and the first does not, so the script keeps its CRs")
		}
		line = strings.TrimRight(line, "\r\n")
		if line != "" && line[0] != '#' {
			dcEnd = cmp.Or(dcEnd, number)
		}
		var err error
		switch bare := strings.TrimSpace(line); {
		case bare != "" && bare[0] != '#':
			firstCommand, embedded = cmp.Or(firstCommand, number), false
		case firstCommand > 0 && strings.HasPrefix(bare, "#!"):
			embedded = true
		case embedded:
		case isDirective(line, dcPrefix) && dcEnd == 0:
			err = p.dcLine(number, line)
		case isDirective(line, dcPrefix):
			p.warnOfLine(number, line, fmt.Sprintf("#dc lines must come before line %d, which is not a comment", dcEnd))
		case isDirective(line, sbatchPrefix) && firstCommand == 0:
			err = p.sbatchLine(number, line)
		case isDirective(line, sbatchPrefix):
			p.warnOfLine(number, line, fmt.Sprintf("it comes after the first command, in line %d", firstCommand))
		case nearDirective.MatchString(line):
			p.warnOfLine(number, line, "a directive has exactly #dc or #SBATCH in the first column, then a space")
		case otherDirective.MatchString(line) && firstCommand == 0:
			p.warnOfLine(number, line, "only #dc and #SBATCH lines are read")
		}
		if err != nil {
			return err
		}
	}
	return nil
}

var (
	// nearDirective matches what was probably meant as a directive. ##dc and ##SBATCH are how people turn one off.
	nearDirective = lazyregexp.New(`(?i)^\s*#(?:(?:dc|sbatch)[\s\pZ]+\S|` +
		`[\s!]*(?:dc|s?batch)(?:[\s\pZ:]+[\w.-]+=|[\s\pZ:]*--?\w))`)
	otherDirective = lazyregexp.New(`^#(?:PBS|BSUB|\$)\s+-`)
)

func isDirective(line, prefix string) bool {
	return strings.HasPrefix(line, prefix+" ") || strings.HasPrefix(line, prefix+"\t")
}

func (p *parser) warnOfLine(number int, line, why string) {
	p.warn(at{number, 1}, "%.60q is ignored: %s", line, why)
}

// warnOfDirectives looks for directives in YAML, as comments or in its script.
func (p *parser) warnOfDirectives(text string) {
	number := 0
	for line := range strings.Lines(text) {
		if number++; nearDirective.MatchString(line) {
			p.warnOfLine(number, strings.TrimSpace(line), "a spec in YAML has keys in place of directives")
		}
	}
}

type word struct {
	at   at
	text string
}

// directiveWords splits what follows the prefix at white space; a value may be in single or double quotes. A comment
// begins with a word that begins with #; for sbatch with any # that is not quoted or escaped by a backslash.
func (p *parser) directiveWords(line int, l, prefix string) (words []word, err error) {
	var text []byte
	var quote rune
	var open, escaped bool
	sbatch, column := prefix == sbatchPrefix, len(prefix)
	end := func() {
		if open {
			w := &words[len(words)-1]
			w.text, text, open = string(text), nil, false
		}
	}
	for i, r := range l[len(prefix):] {
		column++
		switch plain := quote == 0 && !escaped; {
		case plain && (r == ' ' || r == '\t'):
			end()
			continue
		case plain && r == '#' && (sbatch || !open):
			end()
			return words, nil
		case !open:
			words, open = append(words, word{at: at{line, column}}), true
		}
		if r == utf8.RuneError && !strings.HasPrefix(l[len(prefix)+i:], "\ufffd") && !sbatch {
			p.object(at{line, column}, "invalid UTF-8 after %.80q; save the script as UTF-8", text)
		}
		switch {
		case escaped:
			text, escaped = utf8.AppendRune(text, r), false
		case sbatch && r == '\\':
			escaped = true
		case quote != 0 && r == quote:
			quote = 0
		case quote == 0 && (r == '\'' || r == '"'):
			quote = r
		default:
			text = utf8.AppendRune(text, r)
		}
	}
	if end(); quote != 0 {
		return nil, refuse(words[len(words)-1].at, "a quote %c is not closed", quote)
	}
	return words, nil
}

func (p *parser) dcLine(number int, line string) error {
	words, err := p.directiveWords(number, line, dcPrefix)
	for err == nil && len(words) > 0 {
		words, err = p.directive(words)
	}
	return err
}

// directive takes KEY=VALUE, --KEY=VALUE, --KEY VALUE, a flag or an option of sbatch, and gives the remaining words.
func (p *parser) directive(words []word) (rest []word, err error) {
	w, rest := words[0], words[1:]
	text, dashed := strings.CutPrefix(w.text, "--")
	name, v, valued := strings.Cut(text, "=")
	known := aliases[name] != "" || slices.ContainsFunc(p.keys, func(k key) bool { return k.name == name })
	if o, after := nextOption(words); !known && strings.HasPrefix(w.text, "-") && o.exact {
		p.newer = cmp.Or(p.newer, fmt.Sprintf("line %d: %.60s", w.at.line, w.text))
		p.keepOption(o)
		return after, nil
	}
	k, err := p.find(w.at, name)
	switch {
	case err != nil:
		return nil, err
	case valued:
	case k.form == flagForm:
		v = "true"
	case dashed && len(rest) > 0 && !strings.HasPrefix(rest[0].text, "--"):
		p.newer = cmp.Or(p.newer, fmt.Sprintf("line %d: %.60s without =", w.at.line, w.text))
		v, rest = rest[0].text, rest[1:]
	default:
		return nil, refuse(w.at, "%q is not KEY=VALUE", w.text)
	}
	p.slurm = dashed
	return rest, p.setLine(w.at, k, v)
}
