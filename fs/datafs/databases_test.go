package datafs_test

import (
	"fmt"
	"os"
	"os/exec"
	"testing"

	"golang.org/x/sys/unix"

	"missingos/srv/data/datatest"
	"missingos/srv/dc/file"
	"missingos/tests/need"
)

// databaseUser evaluates each line, and prints the result. add gives the new number of rows.
const databaseUser = `
import concurrent.futures, lmdb, os, sqlite3, sys
engine, path, sync = sys.argv[1:]
if engine == "sqlite":
    db = sqlite3.connect("file:" + path, uri=True, isolation_level=None)
    db.executescript(f"pragma journal_mode=wal; pragma synchronous={sync}; create table if not exists t (x)")
    count = lambda: db.execute("select count(*) from t").fetchall()[0][0]
    add = lambda: db.execute("insert into t values (1)").lastrowid
else:
    db = lmdb.open(path, subdir=False, sync=sync != "off", writemap=engine == "writemap")
    def count():
        with db.begin() as txn:
            return len(list(txn.cursor()))
    def add():
        with db.begin(write=True) as txn:
            rows = len(list(txn.cursor())) + 1
            txn.put(b"%d" % rows, b"")
        return rows
    def begin():
        global txn
        txn = db.begin(write=True)
        return txn.put(b"open", b"")
    def add_later():
        global later
        later = concurrent.futures.ThreadPoolExecutor().submit(add)
        return not concurrent.futures.wait([later], 1).done
for line in sys.stdin:
    try:
        print(repr(eval(line)), flush=True)
    except Exception as e:
        print(e, flush=True)
os._exit(0)
`

// useDatabase starts a databaseUser, and returns a function that checks its answer.
func useDatabase(t *testing.T, engine, path, sync string) func(line string, want any) {
	if _, err := os.Stat("/usr/lib/python3/dist-packages/lmdb"); err != nil {
		need.Missing(t, "python3-lmdb")
	}
	ask := converse(t, exec.Command("/usr/bin/python3", "-c", databaseUser, engine, path, sync))
	ask("None")
	return func(line string, want any) {
		t.Helper()
		if got := ask(line); got != fmt.Sprintln(want) {
			t.Fatalf("%s in %s gives %q, want %v", line, path, got, want)
		}
	}
}

func eachEngine(t *testing.T, test func(t *testing.T, engine string)) {
	for _, engine := range []string{"sqlite", "lmdb", "writemap"} {
		t.Run(engine, func(t *testing.T) { test(t, engine) })
	}
}

func TestAllConnectionsSeeEachUnsyncedCommitOfADatabase(t *testing.T) {
	n := newSharingNode(t)
	eachEngine(t, func(t *testing.T, engine string) {
		var users []func(string, any)
		rows := 0
		for _, dir := range []string{n.task, n.other, n.data, n.holder} {
			users = append(users, useDatabase(t, engine, dir+"/"+engine, "off"))
			for _, user := range users {
				user("count()", rows)
				rows++
				user("add()", rows)
			}
		}
		for _, user := range users {
			rows++
			user("add()", rows)
			user("db.close()", "None")
		}
	})
}

func TestSQLiteReadsBesideAnOpenTransactionOfAnotherNode(t *testing.T) {
	a, b := twoMounts(t)
	writer := useDatabase(t, "sqlite", a+"/db", "off")
	reader := useDatabase(t, "sqlite", b+"/db?readonly_shm=1", "off")
	writer(`add() and db.execute("begin") and add()`, 2)
	reader(`db.execute("begin") and count()`, 1)
	useDatabase(t, "sqlite", b+"/db", "off")(`db.execute("pragma busy_timeout=0") and add()`, "database is locked")
	writer(`db.commit() or db.execute("pragma wal_checkpoint").fetchall() and add()`, 3)
	reader("count()", 1)
	reader("db.commit() or count()", 3)
}

func TestADatabaseKeepsTheSyncedCommitsOfANodeThatIsLostInItsTurn(t *testing.T) {
	eachEngine(t, func(t *testing.T, engine string) {
		c := datatest.New(t, 3, datatest.ShortLocks())
		a, b := mount(t, c, 1), mount(t, c, 2)
		survivor, lost := useDatabase(t, engine, a+"/db", "full"), useDatabase(t, engine, b+"/db", "full")
		survivor("add()", 1)
		lost("add()", 2)
		c.Deafen(2, true)
		defer c.Deafen(2, false)
		survivor("count()", 2)
		survivor("add()", 3)
	})
}

func TestTurnsAtADatabaseOutliveARestart(t *testing.T) {
	eachEngine(t, func(t *testing.T, engine string) {
		n := newRestartingNode(t)
		var users []func(string, any)
		for _, dir := range []string{n.other, n.runTask(t).data, n.data} {
			users = append(users, useDatabase(t, engine, dir+"/db", "off"))
		}
		for i, user := range users {
			user("add()", i+1)
			n.restart(t, nil)
			for _, user := range users {
				user("count()", i+1)
			}
		}
	})
}

// A page beyond the size that the kernel knows is a SIGBUS.
func TestTheFirstTurnAfterARestartWaitsForTheDatabasesSize(t *testing.T) {
	eachEngine(t, func(t *testing.T, engine string) {
		n := newRestartingNode(t)
		writer := useDatabase(t, engine, n.other+"/db", "off")
		reader := useDatabase(t, engine, n.runTask(t).data+"/db", "off")
		attr, err := n.c.Client(1).Lookup(t.Context(), file.Root, "db")
		check(t, err)
		n.slowFile = attr.Ino
		writer("add()", 1)
		n.restart(t, nil)
		reader("count()", 1)
	})
}

func TestStoresReachTheNextHolderAlsoFromAMappingThatIsProtectedAgain(t *testing.T) {
	need.Program(t, "python3")
	const increment = `
import ctypes, fcntl, mmap, os, sys
fd = os.open(sys.argv[1], os.O_RDWR); counter = ctypes.c_char.from_buffer(mmap.mmap(fd, 1))
def protect(how): assert ctypes.CDLL(None).mprotect(ctypes.byref(counter), 1, how) == 0
for _ in sys.stdin:
    fcntl.flock(fd, fcntl.LOCK_EX); protect(mmap.PROT_READ | mmap.PROT_WRITE)
    counter.value = value = counter.value[0] + 1
    protect(mmap.PROT_READ); fcntl.flock(fd, fcntl.LOCK_UN); print(value, flush=True)
`
	a, b := twoMounts(t)
	check(t, os.WriteFile(a+"/f", []byte{0}, 0o644))
	users := []func(string) string{
		converse(t, exec.Command("python3", "-c", increment, a+"/f")),
		converse(t, exec.Command("python3", "-c", increment, b+"/f")),
	}
	for i := range 6 {
		wantAnswer(t, users[i%2](""), fmt.Sprint(i+1))
	}
}

func TestALockOnTheWholeIndexKeepsNoReaderWaiting(t *testing.T) {
	a, b := twoMounts(t)
	here, there := useDatabase(t, "sqlite", a+"/db", "off"), useDatabase(t, "sqlite", b+"/db", "off")
	here("add()", 1)
	there("count()", 1)
	index := open(t, a+"/db-shm", unix.O_RDONLY, 0)
	check(t, unix.FcntlFlock(uintptr(index), unix.F_OFD_SETLK, &unix.Flock_t{Type: unix.F_RDLCK}))
	here("count()", 1)
	there("count()", 1)
}

func TestATaskFailsIfItClosesADatabaseWhoseCommitsCannotBeStored(t *testing.T) {
	eachEngine(t, func(t *testing.T, engine string) {
		for _, full := range []bool{false, true} {
			n := newRestartingNode(t)
			task := n.runTask(t)
			writer := useDatabase(t, engine, task.data+"/db", "off")
			writer("add()", 1)
			useDatabase(t, engine, n.other+"/db", "off")("count()", 1)
			writer("add()", 2)
			n.full.Store(full)
			writer("add()", 3)
			writer("db.close()", "None")
			n.full.Store(false)
			n.wantLost(t, task.guest.Attempt, full)
		}
	})
}

func TestALookupThatFailsAtTheCloseOfADatabaseEndsOnlyATaskThatHasLostCommits(t *testing.T) {
	eachEngine(t, func(t *testing.T, engine string) {
		for _, full := range []bool{false, true} {
			n := newRestartingNode(t)
			task := n.runTask(t)
			check(t, os.Mkdir(task.data+"/logs", 0o755))
			writer := useDatabase(t, engine, task.data+"/db", "off")
			writer("add()", 1)
			useDatabase(t, engine, n.other+"/db", "off")("count()", 1)
			writer("add()", 2)
			writer(fmt.Sprintf("os.write(os.open(%q, os.O_WRONLY | os.O_CREAT), b'x')", task.data+"/logs/log"), 1)
			n.full.Store(full)
			writer("add()", 3)
			n.noLookups.Store(true)
			writer("db.close()", "None")
			n.noLookups.Store(false)
			n.full.Store(false)
			n.wantLost(t, task.guest.Attempt, full)
		}
	})
}

// SQLite ignores the failure of an unlock, and would then wait for its own lock.
func TestSQLiteCanUnlockItsIndexWithoutSpace(t *testing.T) {
	n := newRestartingNode(t)
	writer := useDatabase(t, "sqlite", n.data+"/db", "off")
	index := open(t, n.data+"/db-shm", unix.O_RDONLY, 0)
	writer("add()", 1)
	n.full.Store(true)
	check(t, unix.SyncFileRange(index, 0, 0, unix.SYNC_FILE_RANGE_WRITE_AND_WAIT)) // as the kernel does at any time
	writer("add()", 2)
	writer("add()", 3)
	n.full.Store(false)
	useDatabase(t, "sqlite", n.other+"/db", "off")("add()", 4)
}
