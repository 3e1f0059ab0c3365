package kv_test

import (
	"testing"
	"time"

	"missingos/srv/client"
	"missingos/srv/dc"
	"missingos/storage/command"
	machine "missingos/storage/machine/kv"
)

func TestDroppedTablesLeaveNoRecordAndStayRefused(t *testing.T) {
	inWorld(t, 2, func(s spread) {
		s.must(s.put("stays", "v"))
		var gone []client.Descriptor
		for i := range 20 {
			one := s
			one.table = s.w.Table()
			one.must(one.put("a", "v"), one.put("z", "v"))
			if i%2 == 0 {
				one.must(s.Split(s.ctx, one.table, "m"), s.Move(s.ctx, one.table, "m", home+1))
			}
			one.must(s.DropTable(s.ctx, one.table, false))
			gone = append(gone, one.table)
		}
		time.Sleep(time.Minute)
		for _, table := range gone {
			for _, g := range s.w.Groups {
				if g.Group() != home && table.ID%2 != gone[0].ID%2 { // it never had a range
					continue
				}
				// All of these may arrive late.
				apply := func(c *command.KVCommand) error {
					_, err := g.Propose(s.ctx, g.NewID(), command.Append(nil, c))
					return err
				}
				s.fails("put", apply(machine.Command(2, &command.KVPut{Table: table.ID, Key: []byte("a")})), dc.NotFound)
				s.must(apply(machine.Command(2, &command.KVSweep{Table: table.ID})),
					apply(machine.Command(2, &command.KVTold{Table: table.ID, Edition: 9})),
					apply(machine.Command(2, &command.KVTell{Table: table.ID, Edition: 9})))
			}
		}
		s.is("records of tables", len(s.w.Records("t")), 1)
		s.is("rows of ids", len(s.w.Records("z")), 2)
		s.is("the other table", s.get("stays", 0), "v")
	})
}
