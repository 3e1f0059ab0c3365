package main

import (
	"regexp"
	"strings"
)

// helpToRoff converts the help of dcd or dcctl. Prose is filled to the width of the terminal, indented lines in two
// columns become a list, and other indented lines stay as they are. A paragraph "# TITLE" begins a subsection.
func helpToRoff(help string) string {
	var b strings.Builder
	for paragraph := range strings.SplitSeq(strings.Trim(help, "\n"), "\n\n") {
		if title, ok := strings.CutPrefix(paragraph, "# "); ok {
			b.WriteString(".SS " + literal(title) + "\n")
			continue
		}
		b.WriteString(".PP\n")
		lines, isExample := strings.Split(paragraph, "\n"), strings.HasPrefix(paragraph, "example")
		for len(lines) > 0 {
			n := 0
			for n < len(lines) && strings.HasPrefix(lines[n], " ") {
				n++
			}
			switch column := secondColumn(lines[:n]); {
			case n == 0:
				b.WriteString(prose(lines[0]) + "\n")
				n = 1
			case strings.HasPrefix(paragraph, "exit status"): // continuation lines
				b.WriteString(prose(strings.Join(strings.Fields(strings.Join(lines[:n], " ")), " ")) + "\n")
			case column == 0 || isExample:
				b.WriteString(".EX\n" + literal(strings.Join(lines[:n], "\n")) + "\n.EE\n")
			default:
				b.WriteString(".RS 2\n.PD 0\n" + items(lines[:n], column) + ".PD\n.RE\n")
			}
			lines = lines[n:]
		}
	}
	return b.String()
}

var (
	gap      = regexp.MustCompile(`\S {2,}\S`)
	codeSpan = regexp.MustCompile(`\\\(ga(.+?)\\\(ga`)
	label    = regexp.MustCompile(`^(usage|flags[a-z, \\-]*|examples?|signals|exit status):`)
)

// secondColumn returns where most descriptions begin, or 0 if the lines have none.
func secondColumn(lines []string) (column int) {
	votes := map[int]int{}
	for _, line := range lines {
		if at := gap.FindStringIndex(line); at != nil {
			if votes[at[1]-1]++; votes[at[1]-1] > votes[column] {
				column = at[1] - 1
			}
		}
	}
	return column
}

func items(lines []string, column int) string {
	var b strings.Builder
	for _, line := range lines {
		term, text, isFlag := line, "", strings.HasPrefix(line, "  -")
		if at := gap.FindStringIndex(line); at != nil && !strings.HasPrefix(line, "   ") {
			term, text = line[:at[0]+1], line[at[1]-1:]
		} else if strings.HasPrefix(line, "   ") { // the rest of a description
			term, text = "", line
		} else if len(line) > column && line[column-1] == ' ' {
			term, text = line[:column], line[column:]
		} else if before, after, ok := strings.Cut(line[min(column, len(line)):], " "); ok && isFlag {
			term, text = line[:column]+before, after // a term that is longer than its column
		}
		if term != "" {
			b.WriteString(".TP 4\n" + bold(strings.TrimSpace(term)) + "\n")
		}
		if text != "" {
			b.WriteString(prose(strings.TrimSpace(text)) + "\n")
		}
	}
	return b.String()
}

func prose(line string) string {
	return label.ReplaceAllString(codeSpan.ReplaceAllString(literal(line), `\fB$1\fR`), `\fI$0\fR`)
}
