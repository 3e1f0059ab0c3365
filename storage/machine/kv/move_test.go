package kv

import (
	"errors"
	"strings"
	"testing"

	"missingos/srv/dc"
	"missingos/storage/command"
	"missingos/storage/storagetest"
)

// twoGroups are a table's home, whose range from m on is about to leave, and a member.
type twoGroups struct {
	*testing.T
	source, target *storagetest.Run
	move           *command.KVMove
}

func newTwoGroups(t *testing.T) *twoGroups {
	g := &twoGroups{T: t, source: storagetest.New(New()), target: storagetest.New(New()), move: &command.KVMove{Table: table, Start: []byte("m"), Source: 1, Target: 2}}
	must(t, g.source, put("a", "1"), put("z", "1"), splitAt("m", 1), &command.KVJoin{Table: table, Group: 2})
	var tell *command.KVTell
	look(g.source, func(r Rows) { tell, _ = Telling(r, 1, table) })
	must(t, g.target, tell)
	return g
}

func (g *twoGroups) step(step command.KVMoveStep_Step) error {
	c, run := &command.KVMoveStep{Step: step, Move: g.move}, g.target
	if step < command.KVMoveStep_ARRIVE {
		run = g.source
	}
	if step == command.KVMoveStep_FILL {
		look(g.source, func(r Rows) { c.Records, _ = Records(r, g.move, nil, dc.MiB) })
	}
	res, err := do(run, c)
	if err == nil && run == g.source {
		g.move = res.Move
	}
	return err
}

// rights tells what the source and the target do for the row z: r, w, or nothing.
func (g *twoGroups) rights() string {
	var both []string
	for _, run := range []*storagetest.Run{g.source, g.target} {
		rights := ""
		look(run, func(r Rows) {
			if open, _ := Open(r, "", table); open.Readable("", []byte("z")) == nil {
				rights = "r"
			}
		})
		if _, err := do(run, put("z", "1")); err == nil {
			rights += "w"
		} else if !errors.Is(err, dc.WrongEpoch) {
			g.Fatal(err)
		}
		both = append(both, rights)
	}
	return strings.Join(both, "/")
}

func TestWhoServesARangeAtEachStep(t *testing.T) {
	const leave, freeze, release, callOff, finish = "LEAVE", "FREEZE", "RELEASE", "CALL_OFF", "FINISH"
	type step struct{ name, rights string } // a step that is refused has no rights
	copied := []step{{leave, "rw/"}, {"ARRIVE", "rw/"}, {"FILL", "rw/"}}
	for name, steps := range map[string][]step{
		"whole":                    append(copied, step{freeze, "r/"}, step{release, "/"}, step{"ADOPT", "/rw"}, step{"ADOPT", "/rw"}, step{"FILL", ""}, step{finish, "/rw"}, step{finish, ""}),
		"called off too late":      append(copied, step{freeze, "r/"}, step{release, "/"}, step{callOff, "/"}, step{"ADOPT", "/rw"}, step{"DISCARD", "/rw"}),
		"called off while frozen":  append(copied, step{freeze, "r/"}, step{callOff, "rw/"}, step{release, ""}, step{freeze, ""}, step{"DISCARD", "rw/"}, step{"ADOPT", "rw/"}, step{finish, "rw/"}),
		"released, and not frozen": append(copied, step{release, ""}, step{finish, ""}, step{leave, ""}),
		"arriving after its end":   {{leave, "rw/"}, {callOff, "rw/"}, {"DISCARD", "rw/"}, {"ARRIVE", ""}, {"FILL", ""}},
	} {
		t.Run(name, func(t *testing.T) {
			g := newTwoGroups(t)
			for i, s := range steps {
				before := g.rights()
				err := g.step(command.KVMoveStep_Step(command.KVMoveStep_Step_value[s.name]))
				if now := g.rights(); s.rights == "" && (err == nil || now != before) || s.rights != "" && (err != nil || now != s.rights) {
					t.Fatalf("step %d, %s: %v, and then %s; want %q", i, s.name, err, now, s.rights)
				}
			}
		})
	}
}
