package jobspec

import (
	"strings"
	"unicode/utf8"
)

// A BatchScript is a script for the command sbatch.
type BatchScript struct {
	Text string // in UTF-8, with Unix line ends
	// Directives has the words of each #SBATCH line before the first command.
	Directives [][]string
	// DcLine is the number of the first #dc line there, or 0.
	DcLine int
}

// ReadBatchScript decodes a script as [Parse] does, and splits its directives into words without interpreting them.
func ReadBatchScript(text []byte) (*BatchScript, error) {
	text, err := decode(text)
	if err != nil {
		return nil, err
	}
	if !utf8.Valid(text) {
		where, line := invalidUTF8(text)
		return nil, refuse(where, "invalid UTF-8 in %.80q; save the script as UTF-8", line)
	}
	script, number := &BatchScript{Text: string(text)}, 0
	for line := range strings.Lines(script.Text) {
		number++
		line = strings.TrimRight(line, "\r\n")
		if bare := strings.TrimSpace(line); bare != "" && bare[0] != '#' {
			break
		}
		if isDirective(line, dcPrefix) && script.DcLine == 0 {
			script.DcLine = number
		}
		if !isDirective(line, sbatchPrefix) {
			continue
		}
		words, err := new(parser).directiveWords(number, line, sbatchPrefix)
		if err != nil {
			return nil, err
		}
		texts := make([]string, len(words))
		for i, w := range words {
			texts[i] = w.text
		}
		script.Directives = append(script.Directives, texts)
	}
	return script, nil
}
