package main

import (
	"fmt"
	"io"
	"slices"
	"strings"
	"text/tabwriter"
)

// A comparison has the tables of all builds.
type comparison struct {
	cells    []cell
	now      table
	releases []table
}

// verdict is the heaviest of those against each release.
func (m comparison) verdict(c cell) verdict {
	now := m.now.Cells[c.String()]
	if len(m.releases) == 0 {
		return judge(c, result{}, now)
	}
	v := fine
	for _, release := range m.releases {
		v = max(v, judge(c, release.Cells[c.String()], now))
	}
	return v
}

// report prints the outcomes, the costs and the verdicts, and tells whether the new build has passed.
func (m comparison) report(w io.Writer) bool {
	fmt.Fprintln(w, "\nA cell shows the first program, the newcomer and the data: . ok, r refused, D died, H hang,")
	fmt.Fprintln(w, "W wrong result, X damage, - not run. In task+host the task is first.")
	for _, t := range append(slices.Clone(m.releases), m.now) {
		m.printOutcomes(w, t)
	}
	m.printCosts(w)
	failures := m.printVerdicts(w)
	for _, broken := range m.now.Broken {
		fmt.Fprintf(w, "\nFAIL: the cluster broke: %s\n", broken)
	}
	fmt.Fprintf(w, "\n%d of %d cells fail on %s\n", failures, len(m.cells), m.now.Build)
	return failures == 0 && len(m.now.Broken) == 0
}

var letters = map[outcome]string{notRun: "-", ok: ".", refused: "r", died: "D", hang: "H", wrong: "W", damage: "X"}

func (m comparison) rows() (rows []*row) {
	for _, c := range m.cells {
		rows = append(rows, c.row)
	}
	return slices.Compact(rows)
}

func (m comparison) printOutcomes(w io.Writer, t table) {
	fmt.Fprintf(w, "\nOutcomes on %s\n", t.Build)
	columns := tabwriter.NewWriter(w, 0, 0, 1, ' ', 0)
	var companies, places string
	var last role
	for _, c := range new(row).cells() {
		companies += "\t"
		if c.company != last {
			companies += string(c.company)
		}
		places, last = places+"\t"+c.place.name, c.company
	}
	fmt.Fprintf(columns, "%s\n%s\n", companies, places)
	for _, r := range m.rows() {
		line := r.name
		for _, c := range r.cells() {
			line += "\t"
			for _, p := range t.Cells[c.String()].parts() {
				line += letters[p.Outcome]
			}
		}
		fmt.Fprintln(columns, line)
	}
	_ = columns.Flush()
}

func (m comparison) printCosts(w io.Writer) {
	fmt.Fprintf(w, "\nProcessor time of each program alone and the daemons on %s, and its ratio to each release's.\n",
		m.now.Build)
	fmt.Fprintf(w, "* marks a ratio above %v, which is no failure.\n", costLimit)
	columns := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	for _, p := range placesAlone {
		fmt.Fprintf(columns, "\t%s", p.name)
		for _, release := range m.releases {
			fmt.Fprintf(columns, "\t/ %s", release.Build)
		}
	}
	fmt.Fprintln(columns)
	for _, r := range m.rows() {
		line := r.name
		for _, p := range placesAlone {
			name := cell{r, alone, p}.String()
			now := m.now.Cells[name]
			line += fmt.Sprintf("\t%d ms", now.CPU.Milliseconds())
			for _, release := range m.releases {
				line += "\t" + formatRatio(costRatio(release.Cells[name], now))
			}
		}
		fmt.Fprintln(columns, line)
	}
	_ = columns.Flush()
}

func formatRatio(ratio float64) string {
	switch {
	case ratio == 0:
		return "-"
	case ratio > costLimit:
		return fmt.Sprintf("%.2f *", ratio)
	}
	return fmt.Sprintf("%.2f", ratio)
}

// printVerdicts prints the failures last, and returns their number.
func (m comparison) printVerdicts(w io.Writer) (failures int) {
	for v := fine + 1; v <= worse; v++ {
		cells := slices.DeleteFunc(slices.Clone(m.cells), func(c cell) bool { return m.verdict(c) != v })
		if len(cells) > 0 {
			fmt.Fprintf(w, "\n%v\n%s\n", v, strings.Repeat("-", len(v.String())))
		}
		for _, c := range cells {
			if v == refusedAsKnown {
				fmt.Fprintf(w, "%v: %s\n", c, c.row.unsafe)
				continue
			}
			fmt.Fprintln(w, c)
			for _, t := range append(slices.Clone(m.releases), m.now) {
				fmt.Fprintf(w, "    %s: %v\n", t.Build, t.Cells[c.String()])
			}
		}
		if v.fails() {
			failures += len(cells)
		}
	}
	return failures
}
