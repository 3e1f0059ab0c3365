package kv

import (
	"bytes"
	"fmt"
	"regexp"
	"strings"
	"testing"

	"missingos/srv/dc"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/edit"
	"missingos/storage/storagetest"
)

var machineRows = storage.Span{Start: []byte("A")}

// salvageWithout loses a row of one group, salvages the groups in place, and returns what is reported.
func salvageWithout(t *testing.T, group int, row []byte, runs ...*storagetest.Run) (reported string) {
	var groups []edit.Group
	for i, run := range runs {
		e, err := edit.Open(t.TempDir(), run.Clock())
		if err != nil {
			t.Fatal(err)
		}
		defer e.Close()
		var gap storage.Span
		e.Do(func(tx storage.Tx) {
			for k, v := range run.Copy().Scan(machineRows) {
				if order := bytes.Compare(k, row); order == 0 && i == group {
					continue
				} else if order < 0 {
					gap.Start = append(bytes.Clone(k), 0)
				} else if gap.End == nil {
					gap.End = bytes.Clone(k)
				}
				tx.Set(bytes.Clone(k), append([]byte{}, v...))
			}
		})
		if groups = append(groups, edit.Group{Editor: e, ID: dc.GroupID(i + 1)}); i == group {
			groups[i].Gaps = storage.Gaps{gap}
		}
	}
	Salvage(groups, map[uint64]edit.Named{table: {Path: "t", Home: 1}}, recoveryFloor, func(_, problem string) {
		reported += problem + "\n"
	})
	for i, g := range groups {
		g.View(func(rd storage.Reader) {
			before := runs[i].Copy()
			runs[i].Edit(func(tx storage.Tx) {
				for k := range before.Scan(machineRows) {
					tx.Delete(bytes.Clone(k))
				}
				for k, v := range rd.Scan(machineRows) {
					tx.Set(bytes.Clone(k), append([]byte{}, v...))
				}
			})
		})
		if err := g.Err(); err != nil {
			t.Fatal(err)
		}
	}
	return reported
}

func TestALostEmptyDirectoryIsReported(t *testing.T) {
	run := storagetest.New(New())
	must(t, run, put("a", "1"), &command.KVMkdir{Table: table, Key: []byte("d")}, put("z", "1"))
	if got := salvageWithout(t, 0, rowKey(table, []byte("d")), run); !strings.Contains(got, `from "a" to "z"`) {
		t.Errorf("reported: %q", got)
	}
}

// loseEachRow salvages the state that begin returns without each of its rows in turn.
func loseEachRow(t *testing.T, name string, begin func(*testing.T) *twoGroups, end func(_ *twoGroups, lost string)) {
	whole := begin(t)
	for group, run := range []*storagetest.Run{whole.source, whole.target} {
		for row := range run.Copy().Scan(machineRows) {
			t.Run(fmt.Sprintf("%s %d %c%x", name, group, row[0], row[1:]), func(t *testing.T) {
				g := begin(t)
				lost := salvageWithout(t, group, row, g.source, g.target)
				end(g, regexp.MustCompile("has all its rows.*\n").ReplaceAllString(lost, ""))
			})
		}
	}
}

func TestAMoveEndsAfterASalvage(t *testing.T) {
	for _, steps := range []int{3, 5, 6} { // filled, released and adopted
		begin := func(t *testing.T) *twoGroups { return afterSteps(t, steps) }
		loseEachRow(t, fmt.Sprint(steps), begin, func(g *twoGroups, lost string) {
			g.endMove()
			_, inSource := value(g.T, g.source, "z")
			_, inTarget := value(g.T, g.target, "z")
			rights := g.rights()
			if rights != "rw/" && rights != "/rw" {
				g.Fatalf("the groups have the rights %q", rights)
			}
			if kept := rights == "rw/" && inSource || rights == "/rw" && inTarget; !kept && lost == "" {
				g.Error("the row is lost, and nothing is reported")
			}
		})
	}
}

func TestATransactionEndsAfterASalvage(t *testing.T) {
	id := []byte{1}
	for _, decided := range []bool{false, true} {
		begin := func(t *testing.T) *twoGroups {
			g := afterSteps(t, len(wholeMove))
			voted := must(t, g.source, &command.KVPrepare{Id: id, Coordinator: 2, Parts: putPart("a", "2")})
			parts := append([]*command.KVPart{{Group: 1, Vote: voted.Votes[0]}}, putPart("z", "2")...)
			if decided {
				must(t, g.target, &command.KVDecide{Id: id, Floor: voted.Revision, Parts: parts})
			}
			return g
		}
		loseEachRow(t, fmt.Sprint(decided), begin, func(g *twoGroups, lost string) {
			for _, intent := range Prepared(g.source.Copy()) {
				outcomes := must(g.T, g.target, &command.KVResolve{Ids: [][]byte{intent.Id}}).Outcomes
				must(g.T, g.source, &command.KVFinish{Outcomes: outcomes})
			}
			want := map[bool]string{false: "1", true: "2"}[decided]
			a, _ := value(g.T, g.source, "a")
			if z, _ := value(g.T, g.target, "z"); (a != want || z != want) && lost == "" {
				g.Errorf("the rows are %q and %q, want %q, and nothing is reported", a, z, want)
			}
			must(g.T, g.source, put("a", "3"))
			must(g.T, g.target, put("z", "3"))
		})
	}
}

func TestARenameEndsAfterASalvage(t *testing.T) {
	land := func(g *twoGroups, intent *command.KVLend) (*command.KVResult, error) {
		return do(g.target, Landing(Unpacked(g.source.Copy()), 1, intent))
	}
	for _, landed := range []bool{false, true} {
		begin := func(t *testing.T) *twoGroups {
			g := afterSteps(t, len(wholeMove))
			must(t, g.source, &command.KVLend{
				Target: 2, Rename: &command.KVRename{Table: table, From: []byte("a"), To: []byte("y")},
			})
			for intent := range Intents(g.source.Copy()) {
				if !landed {
					break
				} else if _, err := land(g, intent); err != nil {
					t.Fatal(err)
				}
				must(t, g.target, put("y", "2"))
			}
			return g
		}
		loseEachRow(t, fmt.Sprint(landed), begin, func(g *twoGroups, lost string) {
			for intent := range Intents(g.source.Copy()) {
				res, err := land(g, intent)
				if err != nil {
					g.Fatal(err)
				}
				must(g.T, g.source, &command.KVSettle{Id: intent.Id, Revision: res.Receipt.Revision})
			}
			a, _ := value(g.T, g.source, "a")
			if y, _ := value(g.T, g.target, "y"); a+y != map[bool]string{false: "1", true: "2"}[landed] && lost == "" {
				g.Errorf("the names have %q and %q, and nothing is reported", a, y)
			}
			must(g.T, g.source, put("a", "3"))
			must(g.T, g.target, put("y", "3"))
		})
	}
}
