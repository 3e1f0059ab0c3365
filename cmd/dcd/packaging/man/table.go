package main

import (
	"fmt"
	"io"
	"regexp"
	"slices"
	"strings"
	"unicode/utf8"

	md "github.com/russross/blackfriday/v2"
)

// A table must fit into the text of a terminal of 80 columns.
const (
	textColumns = 70
	columnGap   = 3
)

// table writes a table for tbl(1) with columns that wrap, or a list if even its longest words do not fit side by side.
// md2man sets no widths, so its tables run over the right margin.
func (p *page) table(w io.Writer, table *md.Node) {
	var rows [][]string
	table.Walk(func(node *md.Node, entering bool) md.WalkStatus {
		if node.Type == md.TableRow && entering {
			rows = append(rows, nil)
		} else if node.Type == md.TableCell {
			rows[len(rows)-1] = append(rows[len(rows)-1], p.inline(node))
			return md.SkipChildren
		}
		return md.GoToNext
	})
	widths, widest, ok := columnWidths(rows)
	if !ok {
		list(w, rows)
		return
	}
	format := make([]string, len(widths))
	for i, width := range widths {
		if format[i] = fmt.Sprintf("lw(%dn)", width); i == widest {
			format[i] = "lx" // it takes what a wider terminal adds
		}
	}
	columns := strings.Join(format, " ")
	fmt.Fprintf(w, "\n.PP\n.TS\nnokeep;\n%s\n%s.\n", strings.ReplaceAll(columns, "l", "lb"), columns)
	for i, row := range rows {
		if i == 1 {
			fmt.Fprint(w, "_\n")
		} else if i > 1 && widest >= 0 {
			fmt.Fprint(w, ".sp\n") // to tell wrapped rows apart
		}
		fmt.Fprintf(w, "T{\n.na\n\\&%s\nT}\n", strings.Join(row, "\nT}\tT{\n.na\n\\&"))
	}
	fmt.Fprint(w, ".TE\n")
}

// columnWidths shares the line among the columns. widest is the one that wraps most, or -1 if none wraps.
func columnWidths(rows [][]string) (widths []int, widest int, ok bool) {
	widths = make([]int, len(rows[0]))
	wanted := make([]int, len(widths))
	for _, row := range rows {
		for i, cell := range row {
			wanted[i] = max(wanted[i], printedWidth(cell))
			for word := range strings.FieldsSeq(cell) {
				widths[i] = max(widths[i], printedWidth(word))
			}
		}
	}
	left := textColumns - columnGap*(len(widths)-1)
	for _, width := range widths {
		left -= width
	}
	for ok = left >= 0; ; left-- {
		lines := make([]float64, len(widths))
		for i := range widths {
			lines[i] = float64(wanted[i]) / float64(max(widths[i], 1))
		}
		if widest = slices.Index(lines, slices.Max(lines)); lines[widest] <= 1 {
			return widths, -1, ok
		}
		if left <= 0 {
			return widths, widest, ok
		}
		widths[widest]++
	}
}

var (
	unprinted = regexp.MustCompile(`\\f.|\\&`)
	character = regexp.MustCompile(`\\\(..|\\.`)
)

func printedWidth(roff string) int {
	return utf8.RuneCountInString(character.ReplaceAllString(unprinted.ReplaceAllString(roff, ""), "x"))
}

// list writes a paragraph for each row but the first, which has the names of the columns.
func list(w io.Writer, rows [][]string) {
	fmt.Fprintln(w)
	for _, row := range rows[1:] {
		fmt.Fprintf(w, ".TP\n\\&%s\n", row[0])
		for i := 1; i < len(row); i++ {
			if row[i] != "" && len(row) > 2 {
				fmt.Fprintf(w, "\\fI%s:\\fR %s\n.br\n", rows[0][i], row[i])
			} else if row[i] != "" {
				fmt.Fprintf(w, "\\&%s\n", row[i])
			}
		}
	}
}
