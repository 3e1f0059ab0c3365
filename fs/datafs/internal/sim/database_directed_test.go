package sim

import (
	"fmt"
	"os"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/sys/unix"

	"missingos/fs/datafs/internal/dbindex"
	"missingos/srv/dc"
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

// A node that joins or leaves a database has the presence lock without a member's lock, for as long as one of its
// requests takes. A process that takes only the presence lock stands for that node here.
func TestANewcomerWaitsForAUserThatJoinsOrLeavesSlowly(t *testing.T) {
	for engine, presence := range map[string]dbindex.Engine{"lmdb": dbindex.LMDB, "sqlite": dbindex.SQLite} {
		t.Run(engine, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				d := newDice(1)
				db := newDatabase(t, plan{attempts: true}, databasePlan{engine: engine, longest: time.Millisecond}, d)
				db.alone(d, 1, true)
				slow := db.newUser(d.split(), 3, false)
				slow.index = slow.open(db.index, unix.O_RDWR)
				if !slow.lock(opSetLk, unix.F_RDLCK, uint64(presence)) {
					t.Error("the presence lock is taken")
				}
				db.running.Go(func() {
					time.Sleep(dc.OpTimeout - time.Second)
					slow.exit()
				})
				db.alone(d, 2, true)
				db.finish(d)
			})
		})
	}
}
