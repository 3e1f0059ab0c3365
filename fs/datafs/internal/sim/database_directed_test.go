package sim

import (
	"fmt"
	"os"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"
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

// eachEngine runs a script on a database that has a commit, and no user.
func eachEngine(t *testing.T, script func(db *database, d *dice, presence uint64)) {
	for engine, presence := range map[string]dbindex.Engine{"lmdb": dbindex.LMDB, "sqlite": dbindex.SQLite} {
		t.Run(engine, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				d := newDice(1)
				db := newDatabase(t, plan{attempts: true}, databasePlan{engine: engine, longest: time.Millisecond}, d)
				db.alone(d, 1, true)
				script(db, d, uint64(presence))
				db.finish(d)
			})
		})
	}
}

// A node that joins or leaves a database has the presence lock without a member's lock, for as long as one of its
// requests takes. A process that takes only the presence lock stands for that node here.
func joinSlowly(db *database, d *dice, presence uint64) {
	slow := db.newUser(d.split(), 3, false)
	slow.index = slow.open(db.index, unix.O_RDWR)
	if !slow.lock(opSetLk, unix.F_RDLCK, presence) {
		db.t.Error("the presence lock is taken")
	}
	db.running.Go(func() {
		time.Sleep(dc.OpTimeout - time.Second)
		slow.exit()
	})
}

func TestANewcomerWaitsForAUserThatJoinsOrLeavesSlowly(t *testing.T) {
	eachEngine(t, func(db *database, d *dice, presence uint64) {
		joinSlowly(db, d, presence)
		db.alone(d, 2, true)
	})
}

func TestANewcomerGoesOnWaitingAfterARestart(t *testing.T) {
	eachEngine(t, func(db *database, d *dice, presence uint64) {
		joinSlowly(db, d, presence)
		db.running.Go(func() {
			time.Sleep(time.Second)
			db.restart(2, time.Second)
		})
		db.alone(d, 2, true)
	})
}

// SQLite maps more of its index as soon as fstat shows that another user has extended it.
func TestTheKernelHasTheSizeOfAnIndexThatStatShows(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := newDice(1)
		db := newDatabase(t, plan{attempts: true}, databasePlan{engine: "sqlite", longest: time.Millisecond}, d)
		db.newUser(d.split(), 3, false).run(func(reader *user) {
			reader.transact(false)
			db.newUser(d.split(), 2, false).run(func(writer *user) {
				writer.transact(true)
				writer.write(writer.index, 2*walIndexBytes-1, []byte{0})
			})
			var size int64
			reader.must(reader.index.kernel, "a stat", func() (st fuse.Status) {
				go reader.index.notify() // it runs during the request, so the kernel discards the answer
				size, st = reader.index.stat(reader.pid, 0)
				return st
			})
			if size != 2*walIndexBytes {
				t.Errorf("the index has %d bytes, want %d", size, 2*walIndexBytes)
			}
			reader.load(reader.index, size-1, 1)
		})
		db.finish(d)
	})
}
