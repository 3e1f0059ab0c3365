package data

import (
	"testing"

	"missingos/srv/dc/file"
	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/storagetest"
)

func TestADecisionCountsUntilItsLenderHasIt(t *testing.T) {
	lender, home := storagetest.New(New()), storagetest.New(New())
	lender.Edit(func(tx storage.Tx) {
		tx.Set(shareKey(), encode(&command.DataShare{Loans: []*command.DataLoan{{Id: 1, Home: 1}, {Id: 2, Home: 1}}}))
	})
	home.Edit(func(tx storage.Tx) {
		tx.Set(shareKey(), encode(&command.DataShare{Number: 1}))
		for id, name := range map[uint64]string{1: "open", 3: "settled"} { // 2 is not decided
			row := &command.DataRow{Key: dentryKey(file.Root, []byte(name)), Value: encode(&command.DataDentry{Ino: 5})}
			tx.Set(decidedKey(id), encode(&command.DataSettle{Id: id, Rows: []*command.DataRow{row}}))
		}
	})
	rows := Unsettled(lender.Copy(), []storage.GroupState{{Reader: lender.Copy()}, {Reader: home.Copy()}})
	lender.Edit(func(tx storage.Tx) { WriteRows(tx, rows) })
	var names []string
	for name := range Children(lender.Copy(), file.Root) {
		names = append(names, name)
	}
	if len(names) != 1 || names[0] != "open" {
		t.Errorf("the directory has %q, want only the entry of the open decision", names)
	}
}
