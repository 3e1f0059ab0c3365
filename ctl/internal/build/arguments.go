package build

import (
	"crypto/sha256"
	"fmt"
	"slices"
	"strings"

	"missingos/srv/dc/lazyregexp"
)

var (
	word         = lazyregexp.New(`\w+`)
	variable     = lazyregexp.New(`\$\{?(\w+)`)
	hereDocument = lazyregexp.New(`\s\d*<<-?["']?([^\s"'<]+)`)
	otherEscape  = lazyregexp.New("(?im)^\\W*#\\s*escape\\s*=\\s*`")
)

// markArguments works around Buildah's cache, which compares instructions other than RUN before it expands them, and so
// reuses `ENV V=$V` after V has changed. It does compare the names of arguments. Each such instruction therefore
// follows an empty argument, whose name is a digest of all that could decide the values.
func markArguments(dockerfile string, args []string) (marked []byte) {
	origins := map[string]string{} // by the name of an argument
	for _, arg := range args {
		name, _, _ := strings.Cut(arg, "=")
		origins[name] = arg
	}
	for _, text := range instructions(dockerfile) {
		words, sum := word.FindAllString(text, -1), sha256.New()
		if len(words) == 0 || isComment(text) {
			marked = append(marked, text...)
			continue
		}
		for _, w := range words {
			fmt.Fprintf(sum, "%q", origins[w])
		}
		fmt.Fprint(sum, text)
		switch origin := fmt.Sprintf("%.8x", sum.Sum(nil)); strings.ToUpper(words[0]) {
		case "ARG":
			for _, w := range words[1:] {
				origins[w] = origin
			}
		case "ADD", "COPY", "ENV", "EXPOSE", "LABEL", "STOPSIGNAL", "USER", "VOLUME", "WORKDIR":
			isArgument := func(match []string) bool { return origins[match[1]] != "" }
			if slices.ContainsFunc(variable.FindAllStringSubmatch(text, -1), isArgument) {
				marked = fmt.Appendf(marked, "ARG dc_cache_%s=\n", origin)
			}
		}
		marked = append(marked, text...)
	}
	return marked
}

func isComment(text string) bool { return strings.HasPrefix(strings.TrimLeft(text, "\ufeff \t"), "#") }

// instructions cuts a Dockerfile where a line can be added: not in a continued line or a here-document.
func instructions(dockerfile string) (all []string) {
	escape := `\`
	if otherEscape.MatchString(dockerfile) {
		escape = "`"
	}
	lastEnd, size := map[string]int{}, 0 // of each line
	for line := range strings.Lines(dockerfile) {
		size += len(line)
		lastEnd[strings.TrimSpace(line)] = size
	}
	var start, end int
	var continued bool
	var delimiters []string
	for line := range strings.Lines(dockerfile) {
		end += len(line)
		switch trimmed := strings.TrimSpace(line); {
		case !continued && len(delimiters) > 0:
			if trimmed == delimiters[0] {
				delimiters = delimiters[1:]
			}
		case trimmed != "" && !isComment(line):
			continued = strings.HasSuffix(trimmed, escape)
			for _, match := range hereDocument.FindAllStringSubmatch(line, -1) {
				if lastEnd[match[1]] > end { // or it is a shift, or quoted
					delimiters = append(delimiters, match[1])
				}
			}
		}
		if !continued && len(delimiters) == 0 || end == size {
			all, start = append(all, dockerfile[start:end]), end
		}
	}
	return all
}
