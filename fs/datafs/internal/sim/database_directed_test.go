package sim

import (
	"fmt"
	"os"
	"testing"
	"testing/synctest"
	"time"
)

// playLMDB runs a script with a reader on node 3 and a writer on node 2, with several choices of the delays.
func playLMDB(t *testing.T, times uint64, script func(db *database, reader, writer *user)) {
	for seed := range times {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				d := newDice(seed)
				db := newDatabase(t, plan{attempts: true}, databasePlan{engine: "lmdb", longest: time.Millisecond}, d)
				db.newUser(d.split(), 2, false).run(func(writer *user) {
					writer.transact(true)
					db.newUser(d.split(), 3, seed%2 == 1 && os.Geteuid() == 0).run(func(reader *user) {
						script(db, reader, writer)
					})
				})
				db.finish(d)
			})
		})
	}
}

// growDuringRestart has the writer commit while the reader's node has no daemon, and then the reader read.
func growDuringRestart(db *database, reader, writer *user) {
	writer.transact(true) // so that it has the turn
	db.running.Go(func() {
		db.restart(reader.node, 3*time.Second)
		db.impose(reader.node, slowOpens, time.Second)
	})
	time.Sleep(time.Second)
	for range 4 {
		writer.transact(true)
	}
	reader.transact(false)
}

func TestTheFirstTurnAfterARestartBringsTheSizeOfTheData(t *testing.T) {
	playLMDB(t, 12, func(db *database, reader, writer *user) {
		reader.transact(false)
		growDuringRestart(db, reader, writer)
	})
}

func TestATurnBringsTheSizeOfTheDataAlsoBeforeItsFirstPage(t *testing.T) {
	playLMDB(t, 12, growDuringRestart)
}
